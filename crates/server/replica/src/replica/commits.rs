//! Decides which commits must not wait for the leader's next message (rule 37, decision 80).
//!
//! A follower defers commits while nothing waits for its feed and none of its calls is parked. Its
//! other calls need not count: the leader announces the commit of a forwarded proposal to its sender,
//! and a read index carries its own (`routing.rs`).

use crate::replica::{AppliedReport, Jobs, Replica};
use quorate_raft::Input;
use quorate_types::{Duration, Instant};

/// A node defers again this long after the last wait. A client that repeats a long poll or an acquire
/// would otherwise make it ask for each commit.
const DEFERRAL_DELAY: Duration = Duration::from_millis(100);

impl Replica {
    /// What the last [`Event::Awaited`](super::Event::Awaited) has reported.
    pub const fn is_awaited(&self) -> bool {
        !self.deferral.is_feed_idle
    }

    /// Notifies the core if the first wait has begun, or the last one has ended.
    pub(super) fn update_deferral(&mut self, now: Instant, jobs: &mut Jobs) {
        if self.is_awaited() || self.calls.any_parked() {
            self.deferral.from = now.after(DEFERRAL_DELAY);
        }
        let defers = now >= self.deferral.from;
        if core::mem::replace(&mut self.deferral.is_on, defers) != defers {
            self.step(now, Input::DeferCommits(defers), jobs);
        }
    }

    /// Announces entries that have changed the permissions, the roster, the instance of a node or the
    /// feature level. Every node acts on these without a call that counts as waiting.
    pub(super) fn announce_changes(&mut self, report: &AppliedReport) {
        if report.permissions_changed
            || report.nodes_changed
            || report.roster.is_some()
            || report.feature_level != self.levels.applied
        {
            self.raft.announce_commit(report.index);
        }
    }
}
