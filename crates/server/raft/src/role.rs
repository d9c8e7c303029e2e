//! The only functions that assign a role.
//!
//! ```text
//! Follower     -> PreCandidate   silence, or the connection to the leader broke
//! Follower     -> Candidate      the leader said TimeoutNow
//! PreCandidate -> Candidate      a quorum would vote for it
//! Candidate    -> PreCandidate   no majority in the time that an election takes
//! Candidate    -> Leader         a quorum voted, its own durable vote included
//! any          -> Follower       a leader or a later term appeared, or the quorum was lost
//! ```

use crate::{
    CampaignReason, Campaigned, LogMark, Payload, Raft, Ready, RoleKind,
    progress::Progress,
    state::{Campaign, FollowerState, LeaderState, PendingReads, Role, Verification},
};
use quorate_types::{NodeId, Term, plant};

impl Campaign {
    const fn reason(&self) -> CampaignReason {
        match (self.transfer, self.leader_lost) {
            (true, _) => CampaignReason::Transfer,
            (false, true) => CampaignReason::ConnectionLost,
            (false, false) => CampaignReason::Timeout,
        }
    }
}

impl Raft {
    /// Whether this member leads.
    pub(crate) const fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    pub(crate) const fn role_kind(&self) -> RoleKind {
        match self.role {
            Role::Follower(_) => RoleKind::Follower,
            Role::PreCandidate(_) => RoleKind::PreCandidate,
            Role::Candidate(_) => RoleKind::Candidate,
            Role::Leader(_) => RoleKind::Leader,
        }
    }

    /// Who leads, as far as this member knows.
    pub(crate) const fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(following) => following.leader,
            Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.config.id),
        }
    }

    /// Becomes a follower in this term or a later one. A leader completes its pending requests.
    pub(crate) fn become_follower(
        &mut self,
        term: Term,
        leader: Option<NodeId>,
        ready: &mut Ready,
    ) {
        if self.is_leader() {
            self.needed = self.first_needed();
            self.needed_at = self.now;
        }
        assert!(term >= self.hard.term, "terms never go back");
        match leader {
            Some(_) => self.syncs.elected(self.now),
            None if term > self.hard.term => self.syncs.not_elected(self.now),
            None => self.syncs.decided(),
        }
        plant!(VoteForgottenInTerm => self.hard.vote = None);
        if term > self.hard.term {
            // The vote resets only with the term (rule 17).
            self.hard.term = term;
            self.hard.vote = None;
        }
        let following = FollowerState { leader, contact: self.now };
        let before = std::mem::replace(&mut self.role, Role::Follower(following));
        ready.role_changed = true;
        let timeout = match leader {
            Some(_) => self.draw_election_timeout(),
            None => self.draw_campaign_timeout(),
        };
        self.deadline = self.now.after(timeout);
        if let Role::Leader(leading) = before {
            self.resolve_leader_requests(*leading, leader, ready);
        }
        if let Some(leader) = leader {
            self.complete_handover(leader, ready);
        }
    }

    /// Starts a pre-vote, which changes neither term nor vote (thesis §9.6).
    pub(crate) fn become_pre_candidate(&mut self, campaign: Campaign, ready: &mut Ready) {
        assert!(!self.is_leader(), "a leader does not campaign");
        ready.campaigns.push(Campaigned { pre_vote: true, reason: campaign.reason() });
        self.role = Role::PreCandidate(campaign);
        ready.role_changed = true;
    }

    /// Starts a campaign in the next term (Raft §5.2).
    pub(crate) fn become_candidate(&mut self, campaign: Campaign, ready: &mut Ready) {
        assert!(!self.is_leader(), "a leader does not campaign");
        self.hard.term = self.hard.term.next();
        self.hard.vote = Some(self.config.id);
        ready.campaigns.push(Campaigned { pre_vote: false, reason: campaign.reason() });
        // Every voter reports its clock again, so a new leader knows those of a quorum.
        self.clocks.forget_others(self.config.id);
        self.role = Role::Candidate(campaign);
        self.await_own_vote();
        ready.role_changed = true;
    }

    /// Becomes the leader and appends the first entry of the term (Raft §8).
    pub(crate) fn become_leader(&mut self, ready: &mut Ready) {
        assert!(matches!(self.role, Role::Candidate(_)), "only a candidate is elected");
        self.syncs.elected(self.now);
        self.verification = Verification::Done;
        let last = self.log.last_index();
        let own_id = self.config.id;
        let others = self.membership.members().into_iter().filter(|&member| member != own_id);
        let progress = others.map(|member| (member, Progress::new(last.next(), self.now)));
        self.role = Role::Leader(Box::new(LeaderState {
            progress: progress.collect(),
            term_start: last.next(),
            heartbeat_due: self.now,
            reads: PendingReads::new(self.round),
            transfer: None,
            uncommitted_bytes: 0,
            unreplicated_since: None,
        }));
        // The leader's whole log counts as the log of its term.
        self.accepted = LogMark { leader_term: self.hard.term, index: last };
        self.recount_uncommitted();
        self.append_own([(Payload::Noop, self.log.last_time())]);
        ready.role_changed = true;
        self.complete_handover(own_id, ready);
    }
}
