//! Serializes the waiting fetches of a consumer group on this node.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
};

use quorate_state_machine::SearchCursor;
use quorate_types::{LogIndex, lock};

/// One lock for each group with waiting fetches. The fetches search for events one at a time, so
/// that an event leads to one command of this node and not to one for each consumer.
#[derive(Debug, Default)]
pub(crate) struct FetchLocks(Mutex<BTreeMap<String, Weak<FetchLock>>>);

type FetchLock = tokio::sync::Mutex<FetchProgress>;

/// The result of this node's last search for the events of a group.
#[derive(Debug, Default)]
pub(crate) struct FetchProgress {
    pub(crate) seen: SearchCursor,
    /// The log index at which no consumer had an event to fetch.
    pub(crate) empty_at: Option<LogIndex>,
}

impl FetchLocks {
    pub(crate) fn of(&self, group: &str) -> Arc<FetchLock> {
        // Each change of the map is atomic, so a poisoned lock is harmless.
        let mut locks = lock(&self.0);
        if let Some(fetch_lock) = locks.get(group).and_then(Weak::upgrade) {
            return fetch_lock;
        }
        locks.retain(|_, fetch_lock| fetch_lock.strong_count() > 0);
        let fetch_lock = Arc::default();
        locks.insert(group.to_owned(), Arc::downgrade(&fetch_lock));
        fetch_lock
    }
}
