//! Acts on the roster: the leader executes changes of members, and a voter with a higher priority
//! asks for the leadership.

use std::sync::Arc;

use crate::{
    calls::{Call, CallKind, stamps::SlotId},
    members::reconcile::MembershipStep,
    replica::{Jobs, Replica, state::Route},
};
use quorate_proto::{
    cluster::v1::MemberState,
    command::v1::{AdvanceTime, RetireMembers, command::Op},
};
use quorate_raft::{Input, TRANSFER_RETRY_INTERVAL};
use quorate_state_machine::Roster;
use quorate_types::{Duration, Instant, LogTime, backoff};

/// How long a preferred voter must follow one leader without trouble before it asks to lead.
const CLAIM_DELAY: Duration = Duration::from_secs(3);
/// [`CLAIM_DELAY`] doubles up to this limit if the voter does not get the leadership or loses it
/// again.
const CLAIM_DELAY_MAX: Duration = Duration::from_secs(192);
/// A node that has led for this long resets its delay to [`CLAIM_DELAY`].
const CLAIM_BACKOFF_RESET: Duration = Duration::from_secs(60);
/// A preferred voter must apply what is committed within this time.
const APPLY_LAG_MAX: Duration = Duration::from_millis(500);

impl Replica {
    pub(super) fn on_roster(&mut self, roster: Arc<Roster>) {
        if roster != self.members.roster {
            self.members.attempts = 0;
            self.members.reconciler.roster_changed();
        }
        self.members.roster = roster;
    }

    pub(super) fn follow_roster(&mut self, now: Instant, time: LogTime, jobs: &mut Jobs) {
        if now < self.members.due {
            return;
        }
        self.members.due = now.after(self.config.raft.heartbeat_interval);
        self.status = self.raft.status();
        // A stuck applier may have missed a change of the roster.
        if self.lessor.leading() && !self.repair.is_stuck() {
            self.change_members(now, time, jobs);
        }
        self.claim_leadership(now);
    }

    fn change_members(&mut self, now: Instant, time: LogTime, jobs: &mut Jobs) {
        let members = &mut self.members;
        let status = &self.status;
        members.reconciler.observe(now, status.commit, self.config.raft.election_timeout_min);
        // The roster is outdated until the last retirement of this leader is applied.
        let (term, index) = members.proposed;
        let waits = term == status.term && self.applied < index;
        let settled =
            *members.roster.membership() == status.membership && !status.membership.is_joint();
        if waits || !settled || !self.raft.may_change_members() {
            return;
        }
        match members.reconciler.step(now, self.config.raft.id, &members.roster, &self.raft.peers())
        {
            Some(MembershipStep::Change { voters, learners }) => {
                tracing::info!(?voters, ?learners, "changing the members");
                self.step(now, Input::ChangeMembers { voters, learners }, jobs);
            }
            Some(MembershipStep::Retire(node_ids)) => {
                self.propose_own(now, time, Op::RetireMembers(RetireMembers { node_ids }), jobs);
                self.members.proposed = (self.status.term, self.raft.status().last);
            }
            Some(MembershipStep::HandOver(target)) => {
                tracing::info!(
                    to = target.value(),
                    "this node is being removed: transferring leadership"
                );
                members.due = now.after(TRANSFER_RETRY_INTERVAL);
                let ticket = self.ticket(Route::Own);
                let target = Some(target).filter(|target| !self.raft.is_isolated(*target));
                self.step(now, Input::Transfer { ticket, target }, jobs);
            }
            None => {}
        }
    }

    /// The preferred voter asks, not the leader, because only it knows whether it is fit to lead.
    fn claim_leadership(&mut self, now: Instant) {
        let own_id = self.config.raft.id;
        let members = &mut self.members;
        let status = &self.status;
        // The lag of the applier is the age of one sampled commit index that it has not reached.
        let (committed_at, commit) = members.to_apply;
        if status.applied >= commit {
            members.to_apply = (now, status.commit);
        }
        let voter =
            |node| members.roster.get(node).filter(|member| member.state() == MemberState::Voter);
        let preferred = voter(own_id).zip(status.leader.and_then(voter));
        let preferred = preferred.is_some_and(|(own, leader)| own.priority > leader.priority);
        let fit = self.raft.is_fit_to_lead()
            && !self.leaving.is_stopping
            && now.since(committed_at) <= APPLY_LAG_MAX;
        let leads = status.leader == Some(own_id);
        let (term, since) = members.steady;
        let delay = backoff::doubled(CLAIM_DELAY, members.attempts, CLAIM_DELAY_MAX);
        if term != status.term || !(leads || (preferred && fit)) {
            members.steady = (status.term, now);
        } else if leads && now.since(since) >= CLAIM_BACKOFF_RESET {
            members.attempts = 0;
        } else if !leads && now.since(since) >= delay {
            members.steady = (term, now);
            if self.raft.last_sync_was_slow() {
                // In an idle cluster, only a write shows whether the disk has recovered.
                return self.call_own(now, Op::AdvanceTime(AdvanceTime {}));
            }
            members.attempts = members.attempts.saturating_add(1);
            self.ask_to_lead(now);
        }
    }

    fn ask_to_lead(&mut self, now: Instant) {
        tracing::info!("this node has a higher priority than the leader: asking to lead");
        let sequence = self.calls.internal_sequence();
        let deadline = now.after(self.config.raft.election_timeout_max);
        let kind = CallKind::Transfer { target: Some(self.config.raft.id) };
        self.calls.insert(now, Call { sequence, deadline, slot: SlotId::NONE, kind });
    }
}
