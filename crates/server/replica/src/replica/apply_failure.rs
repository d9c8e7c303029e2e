//! A member that cannot apply a committed entry (decision 49).
//!
//! It keeps voting and storing entries, so that the others can continue and nothing is lost. It
//! proposes nothing, runs no timers of sessions, and refuses all calls except transfers of the
//! leadership. It never skips the entry: only another program, or the snapshot of a member that has
//! applied it, ends this.

use crate::{
    calls::{Call, CallKind, Reply},
    replica::{Jobs, Replica},
};
use quorate_raft::Input;
use quorate_types::{Instant, LogIndex};

impl Replica {
    /// Whether this node has stopped applying entries.
    pub(super) const fn has_failed(&self) -> bool {
        self.service.failed_at.is_some() || self.service.is_held
    }

    /// The open calls end later in this turn, as in any outage. The core hands over.
    pub(super) fn on_apply_failed(&mut self, now: Instant, index: LogIndex, jobs: &mut Jobs) {
        self.service.failed_at = Some(index);
        self.on_failure_changed(now, jobs);
    }

    /// This node has stopped applying entries, or may have resumed.
    pub(super) fn on_failure_changed(&mut self, now: Instant, jobs: &mut Jobs) {
        if self.has_failed() {
            // The state no longer shows which sessions exist. The next leader starts all timers again.
            self.lessor.follow();
            self.renew_confirmed(now, jobs);
        }
        self.step(now, Input::ApplyFailed(self.service.is_unproven || self.has_failed()), jobs);
    }

    /// A snapshot has replaced the state, so the state has the effects of the failed entry.
    pub(super) fn end_apply_failure(&mut self, now: Instant, jobs: &mut Jobs) {
        if self.service.failed_at.take().is_some() {
            self.on_failure_changed(now, jobs);
        }
    }

    /// A learner reports itself like a member that has stopped, until it has applied all that was
    /// committed at its first heartbeat. So a program that cannot apply the log gets no vote, and
    /// replaces no member (rule 36). It must run before that heartbeat is answered.
    pub(super) fn check_learner(&mut self, now: Instant, jobs: &mut Jobs) {
        let is_unproven = self.service.first_commit.is_some_and(|commit| self.applied < commit)
            && !self.status.membership.is_voter(self.config.raft.id);
        if core::mem::replace(&mut self.service.is_unproven, is_unproven) != is_unproven {
            self.step(now, Input::ApplyFailed(is_unproven || self.has_failed()), jobs);
        }
    }

    /// Accepts a call of this node's services, or refuses it at once.
    pub(super) fn on_call(&mut self, now: Instant, call: Call, jobs: &mut Jobs) {
        match self.service.failure() {
            Some(outage) if !matches!(call.kind, CallKind::Transfer { .. }) => {
                let refusal = self.outage_refusal(outage);
                jobs.replies.push((call.sequence, Reply::Refused(refusal)));
            }
            _ => self.calls.insert(now, call),
        }
    }
}
