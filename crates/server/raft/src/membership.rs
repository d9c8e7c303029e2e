//! Membership changes, which take effect when their entry is applied (Raft §6).
//!
//! The paper lets them take effect when they are appended. Applying them later keeps truncated
//! entries from ever having changed a membership. The driver names the desired members; the core
//! enters the joint membership and leaves it.

use std::collections::BTreeSet;

use crate::{Membership, Payload, Raft, Ready, progress::Progress, state::Role};
use quorate_types::{LogIndex, NodeId, Term, plant};

impl Raft {
    /// Whether this member may append a membership: it leads, an entry of its own term is committed
    /// (rule 1), it is not handing over, and every membership in its log is applied.
    #[must_use]
    pub fn may_change_members(&self) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let pending = self.log.memberships(self.applied, self.log.last_index()).next().is_some();
        leading.transfer.is_none() && self.leader_ready() && !pending
    }

    pub(crate) fn on_change_members(
        &mut self,
        voters: BTreeSet<NodeId>,
        learners: &BTreeSet<NodeId>,
    ) {
        if !self.may_change_members() || self.membership.is_joint() || voters.is_empty() {
            return;
        }
        let learners = learners - &voters;
        let mut next = Membership { voters, learners, outgoing: BTreeSet::new() };
        if next.voters != self.membership.voters {
            next.outgoing.clone_from(&self.membership.voters);
        }
        plant!(OneStepChange => next.outgoing.clear());
        if next != self.membership {
            self.append_own([(Payload::Membership(next), self.log.last_time())]);
        }
    }

    /// The last committed entry, for the messages of an election.
    pub(crate) fn last_committed(&self) -> (LogIndex, Term) {
        (self.hard.commit, self.log.term(self.hard.commit).unwrap_or_default())
    }

    /// Learns in an election that a membership is committed (rule 31). Without this, the member with
    /// the longest log may believe that it has no vote, while the others wait for its vote.
    pub(crate) fn learn_commit(&mut self, index: LogIndex, term: Term, ready: &mut Ready) {
        if self.is_leader() || index <= self.hard.commit || self.log.term(index) != Some(term) {
            return;
        }
        let changes = self.log.memberships(self.hard.commit, index).any(|at| {
            let payload = self.log.get(at).map(|entry| &entry.payload);
            matches!(payload, Some(Payload::Membership(next)) if *next != self.membership)
        });
        if changes {
            self.commit_through(index, ready);
        }
    }

    /// The state machine has applied up to `applied`: the last membership after `before` takes
    /// effect.
    pub(crate) fn apply_memberships(&mut self, before: LogIndex, ready: &mut Ready) {
        let last = self.log.memberships(before, self.applied).last();
        let entry = last.and_then(|index| self.log.get(index));
        if let Some(Payload::Membership(membership)) = entry.map(|entry| entry.payload.clone()) {
            self.membership = membership;
            ready.role_changed = true;
            self.sync_progress_with_membership(ready);
        }
    }

    /// A leader starts to replicate to members that joined and drops those that left. It hands over
    /// leadership if it no longer votes itself (rule 5).
    fn sync_progress_with_membership(&mut self, ready: &mut Ready) {
        let own_id = self.config.id;
        let next = self.log.last_index().next();
        let campaigns = matches!(self.role, Role::PreCandidate(_) | Role::Candidate(_));
        if campaigns && !self.membership.is_voter(own_id) {
            self.become_follower(self.hard.term, None, ready);
        }
        let Role::Leader(leading) = &mut self.role else { return };
        leading.progress.retain(|&id, _| self.membership.contains(id));
        for member in self.membership.members().into_iter().filter(|&member| member != own_id) {
            leading.progress.entry(member).or_insert_with(|| Progress::new(next, self.now));
        }
        self.abort_transfer_to_non_voter(ready);
        if !self.membership.is_voter(own_id) {
            self.hand_over(ready);
        }
        // A smaller quorum may already have acknowledged more entries.
        self.advance_commit(ready);
        self.confirm_rounds(ready);
    }

    /// Ends a joint membership, whichever leader began it (rule 5).
    pub(crate) fn finish_joint(&mut self) {
        if self.membership.is_joint() && self.may_change_members() {
            let voters = self.membership.voters.clone();
            let learners = self.membership.learners.clone();
            let left = Membership { voters, learners, ..Membership::default() };
            self.append_own([(Payload::Membership(left), self.log.last_time())]);
        }
    }
}
