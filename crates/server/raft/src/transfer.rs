//! Leadership transfer, to a member that a client names or away from a leader that should not lead
//! (thesis §3.10).
//!
//! Proposals are rejected during a transfer, so that the target can catch up; then the leader sends
//! it TimeoutNow. Each request gets one outcome, even if this member no longer leads by then.

pub(crate) mod fitness;

use std::cmp::Reverse;

use crate::{
    Message, Raft, Reach, ReadOutcome, Ready, Ticket, TimeoutNow, TransferOutcome,
    progress::{Progress, ProgressState},
    state::{Handover, LeaderState, Role, Transfer},
};
use quorate_types::{Instant, LogIndex, NodeId};

/// How well a voter is suited to lead next. The fields are compared in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct TargetRank {
    /// The voter needs no snapshot, and reaches a quorum without this leader, which may be about to stop.
    is_independent: bool,
    /// The voter responds, and reaches a quorum.
    is_usable: bool,
    /// The voter is usable, has all committed entries, and reports no reason not to lead.
    is_fit: bool,
    matched: LogIndex,
    intact: bool,
    contact: Instant,
    id: Reverse<NodeId>,
}

impl Raft {
    /// Whether this member leads, and rejects proposals because it is handing over.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        matches!(&self.role, Role::Leader(leading) if leading.transfer.is_some())
    }

    pub(crate) fn on_transfer(
        &mut self,
        ticket: Ticket,
        target: Option<NodeId>,
        ready: &mut Ready,
    ) {
        if !self.is_leader() {
            let outcome = TransferOutcome::NotLeader { leader: self.leader() };
            ready.transfers.push((ticket, outcome));
            return;
        }
        let own_id = self.config.id;
        if target == Some(own_id) {
            ready.transfers.push((ticket, TransferOutcome::Done { leader: own_id }));
            return;
        }
        let target = target.or_else(|| self.best_target(|_| true));
        let Some(target) = target.filter(|&target| self.membership.is_voter(target)) else {
            ready.transfers.push((ticket, TransferOutcome::NotAVoter));
            return;
        };
        self.begin_transfer(target, Some(ticket), false, ready);
    }

    /// Hands over because this member has lost its vote: to the voter with the longest log, or, if
    /// there is none, by stepping down (rule 5).
    pub(crate) fn hand_over(&mut self, ready: &mut Ready) {
        match self.best_target(|rank| rank.is_usable) {
            Some(target) => self.begin_transfer(target, None, true, ready),
            None => self.become_follower(self.hard.term, None, ready),
        }
    }

    pub(crate) fn begin_transfer(
        &mut self,
        target: NodeId,
        ticket: Option<Ticket>,
        step_down: bool,
        ready: &mut Ready,
    ) {
        let until = self.now.after(self.config.election_timeout_max + self.syncs.catch_up_time());
        let Role::Leader(leading) = &mut self.role else { return };
        let fresh =
            Transfer { target, tickets: Vec::new(), until, step_down, timeout_now_sent: false };
        // A transfer to another target replaces the current one.
        let same = leading.transfer.as_ref().is_some_and(|before| before.target == target);
        if !same && let Some(before) = leading.transfer.take() {
            let step_down = step_down || before.step_down;
            leading.transfer = Some(Transfer { step_down, ..fresh });
            let timed_out = before.tickets.into_iter().map(|t| (t, TransferOutcome::TimedOut));
            ready.transfers.extend(timed_out);
        } else if !same {
            leading.transfer = Some(fresh);
        }
        if let Some(transfer) = &mut leading.transfer {
            transfer.tickets.extend(ticket);
            transfer.step_down |= step_down;
        }
        self.send_timeout_now_if_ready(ready);
    }

    /// Sends TimeoutNow once the target has the whole log, and reaches a quorum. Otherwise its
    /// campaign would depose this leader and then fail.
    pub(crate) fn send_timeout_now_if_ready(&mut self, ready: &mut Ready) {
        let last = self.log.last_index();
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(transfer) =
            leading.transfer.as_mut().filter(|transfer| !transfer.timeout_now_sent)
        else {
            return;
        };
        let progress = leading.progress.get(&transfer.target);
        if progress.is_some_and(|target| target.matched == last && target.reach != Reach::NoQuorum)
        {
            transfer.timeout_now_sent = true;
            let timeout = TimeoutNow { term: self.hard.term };
            ready.messages.push((transfer.target, Message::TimeoutNow(timeout)));
        }
    }

    /// TimeoutNow may have been lost: sends it again.
    pub(crate) const fn repeat_timeout_now(&mut self) {
        if let Role::Leader(leading) = &mut self.role
            && let Some(transfer) = &mut leading.transfer
        {
            transfer.timeout_now_sent = false;
        }
    }

    /// Abandons the transfer after an election timeout, and the time that slow disks add.
    pub(crate) fn expire_transfer(&mut self, ready: &mut Ready) {
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(transfer) = leading.transfer.take_if(|transfer| self.now >= transfer.until) else {
            return;
        };
        if transfer.step_down {
            leading.transfer = Some(transfer);
            self.become_follower(self.hard.term, None, ready);
        } else {
            let tickets = transfer.tickets.into_iter();
            ready.transfers.extend(tickets.map(|t| (t, TransferOutcome::TimedOut)));
        }
    }

    /// Abandons a transfer whose target lost its vote (rule 9).
    pub(crate) fn abort_transfer_to_non_voter(&mut self, ready: &mut Ready) {
        let Role::Leader(leading) = &mut self.role else { return };
        let membership = &self.membership;
        let demoted = |transfer: &mut Transfer| !membership.is_voter(transfer.target);
        if let Some(transfer) = leading.transfer.take_if(demoted) {
            let tickets = transfer.tickets.into_iter();
            ready.transfers.extend(tickets.map(|t| (t, TransferOutcome::NotAVoter)));
        }
    }

    /// Refuses the pending reads of a leader that steps down, and keeps its transfer requests until
    /// their outcome is known.
    pub(crate) fn resolve_leader_requests(
        &mut self,
        leading: LeaderState,
        leader: Option<NodeId>,
        ready: &mut Ready,
    ) {
        let outcome = ReadOutcome::NotLeader { leader };
        ready.reads.extend(leading.reads.into_tickets().map(|t| (t, outcome.clone())));
        let tickets = leading.transfer.map(|transfer| transfer.tickets).unwrap_or_default();
        if !tickets.is_empty() {
            let until = self.now.after(self.config.election_timeout_max);
            self.handover = Some(Handover { tickets, until });
        }
    }

    /// Completes the transfer requests once a leader is known.
    pub(crate) fn complete_handover(&mut self, leader: NodeId, ready: &mut Ready) {
        let Some(handover) = self.handover.take() else { return };
        let own_id = self.config.id;
        let outcome = if leader == own_id {
            TransferOutcome::TimedOut
        } else {
            TransferOutcome::Done { leader }
        };
        ready.transfers.extend(handover.tickets.into_iter().map(|t| (t, outcome.clone())));
    }

    /// Completes the transfer requests with `NotLeader` if no leader appeared in time.
    pub(crate) fn expire_handover(&mut self, ready: &mut Ready) {
        let leader = self.leader();
        if let Some(handover) = self.handover.take_if(|handover| self.now >= handover.until) {
            let outcome = TransferOutcome::NotLeader { leader };
            ready.transfers.extend(handover.tickets.into_iter().map(|t| (t, outcome.clone())));
        }
    }

    /// The best of the voters that are fit to lead.
    pub(crate) fn fit_successor(&self) -> Option<NodeId> {
        self.best_target(|rank| rank.is_fit)
    }

    /// The remaining voter with the highest [`TargetRank`] among those that qualify.
    fn best_target(&self, qualifies: impl Fn(&TargetRank) -> bool) -> Option<NodeId> {
        let Role::Leader(leading) = &self.role else { return None };
        let voters = leading.progress.iter().filter(|(id, _)| self.membership.voters.contains(id));
        let ranks = voters.map(|(&id, progress)| self.rank(id, progress));
        ranks.filter(qualifies).max().map(|rank| rank.id.0)
    }

    fn rank(&self, id: NodeId, progress: &Progress) -> TargetRank {
        let is_usable = progress.has_responded
            && self.is_recent(progress.contact)
            && progress.reach != Reach::NoQuorum;
        let is_independent = is_usable
            && progress.reach == Reach::WithoutLeader
            && !matches!(progress.state, ProgressState::Snapshot { .. });
        // Even a stalled disk is better than one that it outpaces.
        let is_disk_better = !progress.disk_stalled || self.is_disk_outpaced();
        let is_healthy = progress.intact && !progress.unfit && is_disk_better;
        TargetRank {
            is_independent,
            is_usable,
            is_fit: is_usable && is_healthy && progress.matched >= self.hard.commit,
            matched: progress.matched,
            intact: progress.intact,
            contact: progress.contact,
            id: Reverse(id),
        }
    }
}
