//! The memory that all engines of a process may use for what they can also read from their files.
//!
//! It decides only where a row is read from, and never refuses a write. The engines share it, because
//! a node has a second one while it receives a snapshot.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The largest cache of summaries, in bytes.
const CACHE_BYTES_MAX: u64 = 256 << 20;

/// The budget of all engines, except in tests.
pub(super) static PROCESS: Budget = Budget::new();

#[derive(Debug)]
pub(super) struct Budget {
    /// The bytes of the segments of the index that are in memory.
    pub(super) resident: AtomicU64,
    resident_max: AtomicU64,
    cache_max: AtomicU64,
}

impl Budget {
    pub(super) const fn new() -> Self {
        Self {
            resident: AtomicU64::new(0),
            resident_max: AtomicU64::new(u64::MAX),
            cache_max: AtomicU64::new(CACHE_BYTES_MAX),
        }
    }

    pub(super) fn limit(&self, index_bytes: u64, cache_bytes: u64) {
        self.resident_max.store(index_bytes, Relaxed);
        self.cache_max.store(cache_bytes.min(CACHE_BYTES_MAX), Relaxed);
    }

    /// Whether one more segment of the index may stay in memory.
    pub(super) fn has_space(&self) -> bool {
        self.resident.load(Relaxed) < self.resident_max.load(Relaxed)
    }

    pub(super) fn cache_max(&self) -> u64 {
        self.cache_max.load(Relaxed)
    }
}

/// Limits the memory of this process for the index of keys, and that of each engine's cache, in bytes.
/// The rest of a larger index is read from the file like any other table.
pub fn limit_memory(index_bytes: u64, cache_bytes: u64) {
    PROCESS.limit(index_bytes, cache_bytes);
}
