//! Whether a member is fit to lead, and what a leader does that is not (rules 21 and 35).
//!
//! One rule serves damage, a lack of space, a stalled state machine and a slow disk: the leader hands
//! over to a voter that is fit. Without one it stays, because a trouble that all members have is not
//! cured by an election.

use crate::{Raft, Reach, Ready, state::Role};
use quorate_types::{Duration, plant};

/// The delay before a leader retries a transfer. Writes wait during a transfer.
pub const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// A leader hands over after this many slow syncs in a row that the other members have outpaced.
const OUTPACED_SYNCS_MAX: u32 = 3;

impl Raft {
    /// Whether this member's last sync took 250 ms or more.
    #[must_use]
    pub const fn last_sync_was_slow(&self) -> bool {
        self.syncs.slow
    }

    /// Whether this follower has no trouble, reaches a quorum, and has all that its leader has
    /// reported as committed.
    #[must_use]
    pub fn is_fit_to_lead(&self) -> bool {
        !self.stalled
            && !self.unfit
            && !self.is_damaged()
            && !self.is_lagging
            && self.reach() != Reach::NoQuorum
            && self.accepted.leader_term == self.hard.term
    }

    pub(crate) fn on_disk_stalled(&mut self, stalled: bool, ready: &mut Ready) {
        self.stalled = stalled;
        self.syncs.slow |= stalled;
        plant!(StalledLeaderStepsDown if stalled && self.is_leader() => self.become_follower(self.hard.term, None, ready));
        self.transfer_if_unfit(ready);
    }

    pub(crate) fn on_unfit(&mut self, unfit: bool, ready: &mut Ready) {
        self.unfit = unfit;
        self.transfer_if_unfit(ready);
    }

    /// Whether this member leads, and the others commit without its disk and much faster.
    pub(crate) fn is_disk_outpaced(&self) -> bool {
        self.is_leader() && self.syncs.is_outpaced(self.hard.commit, self.now)
    }

    /// Whether a quorum of the others could commit if this leader's disk gave them the old entries
    /// that they wait for. A disk that hangs then stops the commits that would outpace it.
    fn is_disk_awaited(&self) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        self.is_quorum(|id| {
            leading.progress.get(&id).is_some_and(|member| {
                let is_ahead = member.matched > self.hard.commit;
                let advances = member.advanced_at.is_some_and(|at| self.is_recent(at));
                let waits = member.reading.is_some() && !advances;
                member.is_fit() && self.is_recent(member.contact) && (is_ahead || waits)
            })
        })
    }

    /// Begins a transfer if this member leads and is unfit, and another voter is fit.
    pub(crate) fn transfer_if_unfit(&mut self, ready: &mut Ready) {
        if !self.is_leader() || self.is_transferring() || self.now < self.transfer_retry_at {
            return;
        }
        let Some(reason) = self.reason_to_hand_over() else { return };
        let Some(target) = self.fit_successor() else { return };
        self.transfer_retry_at = self.now.after(TRANSFER_RETRY_INTERVAL);
        self.syncs.outpaced = 0;
        tracing::warn!(node = %self.config.id, to = %target, reason, "transferring leadership");
        self.begin_transfer(target, None, false, ready);
    }

    fn reason_to_hand_over(&self) -> Option<&'static str> {
        plant!(DamagedLeaderStays if self.is_damaged() => return None);
        plant!(StalledLeaderStays if self.stalled => return None);
        // A leader responds only after its own sync. Its disk is judged by those of the others.
        let is_disk_slow = self.syncs.outpaced >= OUTPACED_SYNCS_MAX;
        plant!(SlowLeaderStays => let is_disk_slow = false);
        if self.apply_failed {
            Some("this node cannot apply entries")
        } else if self.damaged {
            Some("this node's data is damaged")
        } else if self.unfit {
            Some("this node lacks disk space, or its state machine has stalled")
        } else if self.stalled && (self.is_disk_outpaced() || self.is_disk_awaited()) {
            Some("the log's disk has stalled")
        } else if is_disk_slow {
            Some("the log's disk is slow")
        } else {
            None
        }
    }
}
