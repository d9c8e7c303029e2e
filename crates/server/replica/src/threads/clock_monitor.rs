//! The leader's check of the nodes' wall clocks. Deviations are reported in the log, the metrics
//! and the node's status. Log time does not depend on it. Each node also publishes the cluster's time here.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use crate::{
    replica::{Event, Replica},
    threads::shared::NodeShared,
    time::cluster_clock::DEVIATION_MAX,
};
use quorate_raft::{RoleKind, TimeReport};
use quorate_types::{Duration, Instant, LogTime, NodeId};

/// The interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A smaller change of the cluster's time is not published, in milliseconds.
const CHANGE_MIN_MS: u64 = 100;

/// The reported deviations.
#[derive(Debug, Default)]
pub(crate) struct ClockMonitor {
    checked_at: Instant,
    wrong: BTreeSet<NodeId>,
    /// How long the machine had been suspended at the last turn.
    suspended: Duration,
}

impl ClockMonitor {
    /// Reports a suspension of the machine since the last call.
    pub(crate) fn suspension(&mut self) -> Option<Event> {
        let before = core::mem::replace(&mut self.suspended, quorate_runtime::suspended());
        (self.suspended > before).then(|| Event::Suspended(self.suspended - before))
    }

    /// Checks the clocks if the interval has passed.
    pub(crate) fn check(&mut self, now: Instant, replica: &Replica, shared: &NodeShared) {
        publish(now, replica.cluster_time(now), shared);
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
        let quorum = replica.quorum_clock(now);
        let mut worst = Duration::ZERO;
        for (node, clock) in replica.raft().voter_clocks(now) {
            let deviation = clock.since(quorum).max(quorum.since(clock));
            worst = worst.max(deviation);
            if deviation <= DEVIATION_MAX {
                if self.wrong.remove(&node) {
                    tracing::info!(peer = node.value(), "clock is right again");
                }
            } else if self.wrong.insert(node) {
                let deviation_ms = deviation.as_millis();
                let ahead = clock > quorum;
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

fn publish(now: Instant, report: TimeReport, shared: &NodeShared) {
    let at_start = report.time.before(now.since(Instant::ZERO)).as_millis();
    if shared.time_at_start_ms.load(Ordering::Relaxed).abs_diff(at_start) >= CHANGE_MIN_MS {
        shared.time_at_start_ms.store(at_start, Ordering::Relaxed);
    }
    let jump_ms = u64::try_from(report.jump.as_millis()).unwrap_or(u64::MAX);
    if shared.clock_jump_ms.load(Ordering::Relaxed) == jump_ms {
        return;
    }
    shared.clock_jump_ms.store(jump_ms, Ordering::Relaxed);
    shared.metrics.set_clock_jump(report.jump);
    if jump_ms == 0 {
        tracing::info!("log time follows the clocks again");
    } else {
        let next = "set the clocks right, or run `quorate cluster repair-time --accept-jump`";
        tracing::error!(jump_ms, next, "the clocks have jumped ahead: log time does not follow");
    }
}

impl NodeShared {
    /// The time by this node's clock, or the cluster's if that clock is wrong.
    pub(crate) fn time_of_day(&self) -> LogTime {
        let wall = self.faults.wall();
        let at_start = self.time_at_start_ms.load(Ordering::Relaxed);
        let agreed = LogTime::from_millis(at_start).after(self.clock.now().since(Instant::ZERO));
        let is_wrong = at_start > 0 && wall.since(agreed).max(agreed.since(wall)) > DEVIATION_MAX;
        if is_wrong { agreed } else { wall }
    }
}
