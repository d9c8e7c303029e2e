//! What a restored cluster holds back, as the head row stores it. `machine/restore/holds.rs` has the logic.

use quorate_types::{Duration, LogTime};

/// What a restored cluster holds back. The default is nothing.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct RestoreHolds {
    /// How long no lock is granted, in milliseconds from `counted_ms`.
    #[prost(uint64, tag = "1")]
    pub(crate) wait_ms: u64,
    /// When that was last counted down, in milliseconds of log time.
    #[prost(uint64, tag = "2")]
    pub(crate) counted_ms: u64,
    /// Whether a free lock may have a queue: during the wait, and until all queues were served.
    #[prost(bool, tag = "3")]
    pub(crate) has_queues: bool,
    /// Whether nothing is deleted by age.
    #[prost(bool, tag = "4")]
    pub(crate) retention: bool,
    /// Whether timers may be set aside: while retention is held, and until all are back.
    #[prost(bool, tag = "5")]
    pub(crate) has_timers: bool,
}

impl RestoreHolds {
    /// How long the cluster still grants no lock, to a second; `None` if it grants them.
    #[must_use]
    pub fn lock_wait(&self) -> Option<Duration> {
        self.holds_locks().then(|| Duration::from_millis(self.wait_ms))
    }

    /// Whether the cluster deletes nothing by age.
    #[must_use]
    pub const fn holds_retention(&self) -> bool {
        self.retention
    }

    pub(crate) const fn holds_locks(&self) -> bool {
        self.wait_ms > 0
    }

    /// What is left of the wait at this time, at least.
    pub(crate) fn wait_at(&self, now: LogTime) -> Duration {
        LogTime::from_millis(self.counted_ms.saturating_add(self.wait_ms)).since(now)
    }
}
