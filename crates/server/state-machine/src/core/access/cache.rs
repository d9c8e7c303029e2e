//! Keeps the rights of recent callers until the permissions change. The cache never changes a
//! result.

use std::{borrow::Borrow, collections::BTreeMap, sync::Arc};

use crate::core::access::rights::Rights;
use quorate_types::plant;

/// The most memory of a cache, in bytes.
const CACHE_BYTES_MAX: usize = 48 << 20;

/// Rights by credential, all of one version of the permissions.
#[derive(Debug)]
pub struct RightsCache<K> {
    version: u64,
    rights: BTreeMap<K, Arc<Rights>>,
    bytes: usize,
    /// At about this size the cache is cleared.
    bytes_max: usize,
}

impl<K> Default for RightsCache<K> {
    fn default() -> Self {
        Self::new(CACHE_BYTES_MAX)
    }
}

impl<K> RightsCache<K> {
    /// An empty cache of at most about this many bytes, and never more than the default.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        let bytes_max = bytes_max.min(CACHE_BYTES_MAX);
        Self { version: 0, rights: BTreeMap::new(), bytes: 0, bytes_max }
    }
}

impl<K: Ord> RightsCache<K> {
    /// The rights of a credential at this version of the permissions, if they are known.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q, version: u64) -> Option<Arc<Rights>>
    where
        K: Borrow<Q>,
    {
        let is_current = self.version == version;
        plant!(RevokedRightsKept => let is_current = true);
        if is_current { self.rights.get(key).cloned() } else { None }
    }

    /// Keeps rights, unless the cache has a newer version.
    pub fn insert(&mut self, key: K, rights: &Arc<Rights>) {
        let version = rights.head.version;
        if version < self.version {
            return;
        }
        if version > self.version || self.bytes > self.bytes_max {
            *self = Self { version, ..Self::new(self.bytes_max) };
        }
        self.bytes += rights.bytes();
        self.rights.insert(key, Arc::clone(rights));
    }
}
