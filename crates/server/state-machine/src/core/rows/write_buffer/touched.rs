//! The rows that a unit of work has changed in its newest revision.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::core::rows::effect::Keyspace;

/// The rows that changed in one revision. Usually there is only one, which needs no tree.
#[derive(Debug, Default)]
pub(super) struct Touched {
    first: Option<Keyspace>,
    first_key: Vec<u8>,
    more: BTreeSet<(Keyspace, Bytes)>,
    /// The number of changes whose rows are not listed.
    reserved: u32,
}

impl Touched {
    pub(super) const fn is_empty(&self) -> bool {
        self.first.is_none() && self.reserved == 0
    }

    pub(super) const fn reserve(&mut self, count: u32) {
        self.reserved += count;
    }

    pub(super) fn count(&self) -> u32 {
        u32::from(self.first.is_some()) + self.more.len() as u32 + self.reserved
    }

    pub(super) fn clear(&mut self) {
        self.first = None;
        self.reserved = 0;
        self.first_key.clear();
        if !self.more.is_empty() {
            self.more.clear();
        }
    }

    pub(super) fn insert(&mut self, keyspace: Keyspace, key: &[u8]) {
        if self.first.is_none() {
            self.first = Some(keyspace);
            self.first_key.extend_from_slice(key);
        } else {
            self.more.insert((keyspace, Bytes::copy_from_slice(key)));
        }
    }

    pub(super) fn contains(&self, keyspace: Keyspace, key: &[u8]) -> bool {
        self.first == Some(keyspace) && self.first_key == key
            || !self.more.is_empty() && self.more.contains(&(keyspace, Bytes::copy_from_slice(key)))
    }
}
