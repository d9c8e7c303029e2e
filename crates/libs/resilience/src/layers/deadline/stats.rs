//! Statistics of deadlines. The counters never decrease.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The statistics of a deadline layer since it was created, including its clones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Calls with a deadline.
    pub calls: u64,
    /// Calls whose deadline expired before any work was done.
    pub refused: u64,
    /// Calls without a response by the deadline.
    pub expired: u64,
    /// Calls whose response had begun but did not end by the deadline.
    pub expired_streams: u64,
}

/// The counters behind [`Stats`].
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) calls: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) expired: AtomicU64,
    pub(super) expired_streams: AtomicU64,
}

impl Counters {
    pub(super) fn read(&self) -> Stats {
        Stats {
            calls: self.calls.load(Relaxed),
            refused: self.refused.load(Relaxed),
            expired: self.expired.load(Relaxed),
            expired_streams: self.expired_streams.load(Relaxed),
        }
    }
}
