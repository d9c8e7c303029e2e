//! The values of the metrics from which a node finds its own problems.

use quorate_raft::CampaignReason;
use quorate_types::Duration;

use super::{Metrics, reason_label};
use crate::Limit;

/// A longer sync is slow. It is a bound of the histograms.
pub const SLOW_SYNC: Duration = Duration::from_millis(500);

/// Some metrics at one time. The counters begin at zero when the process starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// Counts the syncs of the log and of the probe of the data directory.
    pub syncs: u64,
    /// Counts those that took longer than [`SLOW_SYNC`].
    pub slow_syncs: u64,
    /// Counts the calls that were rejected at each of [`Limit::ALL`].
    pub overload_refusals: [u64; Limit::ALL.len()],
    /// Counts the calls that ended with `INTERNAL` or `DATA_LOSS`.
    pub internal_errors: u64,
    /// Counts the scrubs that have compared this node's state.
    pub scrubs: u64,
    /// The repairs of the last 7 days.
    pub recent_repairs: u64,
    /// The restarts of the last 30 minutes.
    pub recent_restarts: u64,
    /// The memory of the index of keys, in bytes.
    pub index_bytes: u64,
    /// Its limit; 0 is no limit.
    pub index_limit_bytes: u64,
    /// The issuers whose keys could not be fetched the last time.
    pub failing_issuers: u64,
    /// When this process last sent a complete backup, in seconds since 1970; 0 if never.
    pub backup_seconds: u64,
}

impl Metrics {
    /// The current values.
    #[must_use]
    pub fn reading(&self) -> Reading {
        let inner = &*self.inner;
        let log = &inner.histograms.fsync;
        let probe = &inner.histograms.probe;
        Reading {
            syncs: log.count() + probe.count(),
            slow_syncs: log.count_above(SLOW_SYNC) + probe.count_above(SLOW_SYNC),
            overload_refusals: inner.overload.refusals(),
            internal_errors: inner.methods.internal_errors(),
            scrubs: inner.scrub.comparisons.get(),
            recent_repairs: inner.repairs.recent.get().unsigned_abs(),
            recent_restarts: inner.cluster.recent_restarts.get().unsigned_abs(),
            index_bytes: inner.index.bytes.get().unsigned_abs(),
            index_limit_bytes: inner.index.limit.get().unsigned_abs(),
            failing_issuers: inner.jwts.failing.get().unsigned_abs(),
            backup_seconds: inner.cluster.backup.get().unsigned_abs(),
        }
    }

    /// The elections that this process has started, except for transfers.
    #[must_use]
    pub fn unplanned_elections(&self) -> u64 {
        let count = |reason| self.inner.elections.get_or_create(&reason_label(reason)).get();
        count(CampaignReason::Timeout) + count(CampaignReason::ConnectionLost)
    }
}
