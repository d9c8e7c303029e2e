//! The leader's check of the nodes' wall clocks. Deviations are reported in the log, the metrics
//! and the node's status. Log time does not depend on it.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use crate::{replica::Replica, threads::shared::NodeShared};
use quorate_raft::RoleKind;
use quorate_types::{Duration, Instant, NodeId};

/// The interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Deviations of a clock above this are reported, and so is log time that is further ahead.
const DEVIATION_MAX: Duration = Duration::from_secs(5);

/// The reported deviations.
#[derive(Debug, Default)]
pub(crate) struct ClockMonitor {
    checked_at: Instant,
    wrong: BTreeSet<NodeId>,
}

impl ClockMonitor {
    /// Checks the clocks if the interval has passed.
    pub(crate) fn check(&mut self, now: Instant, replica: &Replica, shared: &NodeShared) {
        if now < self.checked_at.after(CHECK_INTERVAL) {
            return;
        }
        self.checked_at = now;
        if replica.status().role != RoleKind::Leader {
            self.wrong.clear();
            shared.log_time_ahead.store(false, Ordering::Relaxed);
            shared.metrics.set_clocks(Duration::ZERO, Duration::ZERO);
            return;
        }
        let quorum = replica.raft().quorum_clock(now);
        let mut worst = Duration::ZERO;
        for (node, clock) in replica.raft().voter_clocks(now) {
            let deviation = clock.since(quorum).max(quorum.since(clock));
            worst = worst.max(deviation);
            if deviation <= DEVIATION_MAX {
                if self.wrong.remove(&node) {
                    tracing::info!(peer = node.value(), "clock is right again");
                }
            } else if self.wrong.insert(node) {
                let (deviation_ms, ahead) = (deviation.as_millis(), clock > quorum);
                tracing::warn!(peer = node.value(), deviation_ms, ahead, "clock is wrong");
            }
        }
        let lead = replica.log_time_lead(now);
        let ahead = lead > DEVIATION_MAX;
        if ahead && !shared.log_time_ahead.swap(ahead, Ordering::Relaxed) {
            let next = "set the clocks right, then run `quorate cluster repair-time`";
            tracing::warn!(lead_ms = lead.as_millis(), next, "log time is ahead of the clocks");
        }
        shared.log_time_ahead.store(ahead, Ordering::Relaxed);
        shared.metrics.set_clocks(worst, lead);
    }
}
