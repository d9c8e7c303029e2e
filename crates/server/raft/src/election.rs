//! Elections: pre-vote, vote, and the reasons to reject a candidate (Raft §5.2, §5.4.1; thesis
//! §6.2, §9.6).
//!
//! A vote is sent only after it is durable, and so is a request for votes: a candidate that crashed
//! and lost its term would otherwise collect responses to a campaign that it does not remember.

use crate::{
    Held, LogMark, Message, Raft, Ready, TimeoutNow, VoteRequest, VoteResponse,
    quorum::{self, VoteResult},
    state::{Campaign, Role},
};
use quorate_types::{Duration, NodeId, Term, plant};

/// How many pre-votes after a broken connection are repeated at the interval of heartbeats: the
/// others may notice the break a little later.
const EARLY_ATTEMPTS_MAX: u32 = 4;

impl Raft {
    pub(crate) fn on_election_timeout(&mut self, ready: &mut Ready) {
        if self.stalled && self.is_own_vote_pending() {
            // Another campaign would only queue one more write behind this vote (rule 21).
            self.await_own_vote();
            return;
        }
        // The votes are late, so the disks of other members may be slower than this one.
        self.syncs.not_elected(self.now);
        let (lost, attempts) = match &self.role {
            Role::Follower(following) => (self.lost_leader(following.leader), 0),
            Role::PreCandidate(campaign) => (campaign.leader_lost, campaign.attempts + 1),
            Role::Candidate(_) | Role::Leader(_) => (false, 0),
        };
        let waited_since = match &self.role {
            Role::PreCandidate(campaign) => campaign.waits_since,
            _ => None,
        };
        if !self.may_campaign() {
            // The member cannot campaign, but still records that the leader is silent.
            self.become_follower(self.hard.term, None, ready);
            return;
        }
        plant!(NoPreVote => return self.campaign(Campaign::default(), ready));
        let leader_lost = lost && attempts < EARLY_ATTEMPTS_MAX;
        self.deadline = if leader_lost {
            let pace = self.config.heartbeat_interval;
            self.now.after(pace + self.rng.between(Duration::ZERO, pace))
        } else {
            self.now.after(self.draw_campaign_timeout())
        };
        let campaign = Campaign { leader_lost, attempts, waited_since, ..Campaign::default() };
        self.become_pre_candidate(campaign, ready);
        let request = self.vote_request(self.hard.term.next(), true, leader_lost, false);
        for voter in self.other_voters() {
            ready.messages.push((voter, Message::VoteRequest(request.clone())));
        }
        self.tally(ready);
    }

    pub(crate) fn on_timeout_now(&mut self, from: NodeId, timeout: &TimeoutNow, ready: &mut Ready) {
        if timeout.term > self.hard.term {
            self.become_follower(timeout.term, Some(from), ready);
        }
        let is_from_leader = timeout.term == self.hard.term && self.leader() == Some(from);
        // The leader may count on entries that this member has lost. The leader repeats TimeoutNow.
        if is_from_leader && !self.is_leader() && !self.is_unverified() && self.may_campaign() {
            self.campaign(Campaign { transfer: true, ..Campaign::default() }, ready);
        }
    }

    pub(crate) fn on_vote_request(
        &mut self,
        from: NodeId,
        request: &VoteRequest,
        ready: &mut Ready,
    ) {
        let (commit_index, commit_term) = request.committed;
        self.learn_commit(commit_index, commit_term, ready);
        if let Err(reason) = self.check_before_term(from, request) {
            self.respond_to_vote(from, request, Err(reason), ready);
            return;
        }
        if request.pre_vote {
            let decision = self.check_log_up_to_date(request);
            if self.is_unverified() {
                self.pre_votes.insert(from, request.term);
            }
            self.respond_to_vote(from, request, decision, ready);
            return;
        }
        if request.term > self.hard.term {
            self.become_follower(request.term, None, ready);
        }
        let decision = match self.hard.vote {
            Some(vote) if vote != from => Err("already voted"),
            None if self.leader().is_some() => Err("a leader is elected"),
            _ => self.check_log_up_to_date(request),
        };
        if decision.is_ok() {
            self.hard.vote = Some(from);
            self.await_own_vote();
        }
        self.respond_to_vote(from, request, decision, ready);
    }

    pub(crate) fn on_vote_response(
        &mut self,
        from: NodeId,
        response: &VoteResponse,
        ready: &mut Ready,
    ) {
        if !self.membership.is_voter(from) {
            return;
        }
        self.clocks.report(from, response.clock, self.now);
        let (commit_index, commit_term) = response.committed;
        self.learn_commit(commit_index, commit_term, ready);
        let echo = response.pre_vote && response.granted;
        if response.term > self.hard.term && !echo {
            // A rejection carries the voter's term, even that of a pre-vote (rule 7).
            self.become_follower(response.term, None, ready);
            return;
        }
        let (campaign, asked) = match &mut self.role {
            Role::PreCandidate(campaign) if response.pre_vote => (campaign, self.hard.term.next()),
            Role::Candidate(campaign) if !response.pre_vote => (campaign, self.hard.term),
            _ => return,
        };
        // A grant counts only for the term that it names (rule 7).
        if !response.granted || response.term == asked {
            // The pre-vote has not waited for this voter, which has restarted since (rule 34).
            let has_restarted = response.unverified && campaign.trusted.contains(&from);
            plant!(UnverifiedVoteTrusted => let has_restarted = false);
            campaign.votes.entry(from).or_insert(response.granted && !has_restarted);
            if response.unverified {
                campaign.unverified.insert(from);
            }
            campaign.outranked |= response.outranks;
            self.tally(ready);
        }
    }

    /// Counts the votes of the current campaign, if there is one.
    pub(crate) fn tally(&mut self, ready: &mut Ready) {
        let own_id = self.config.id;
        let durable = self.durable_hard >= self.hard_mark();
        let campaign = match &mut self.role {
            Role::PreCandidate(campaign) => campaign,
            Role::Candidate(campaign) if durable => campaign,
            _ => return,
        };
        campaign.votes.insert(own_id, true);
        let result = quorum::vote_result(&self.membership, |id| campaign.votes.get(&id).copied());
        let leader_lost = campaign.leader_lost;
        let voters = campaign.votes.keys().copied();
        let trusted = voters.filter(|voter| !campaign.unverified.contains(voter)).collect();
        match (result, &self.role) {
            (VoteResult::Pending, _) => {}
            (VoteResult::Lost, _) => self.become_follower(self.hard.term, None, ready),
            (VoteResult::Won, Role::Candidate(_)) => self.become_leader(ready),
            (VoteResult::Won, _) => {
                if !self.awaits_other_voters() {
                    self.campaign(Campaign { leader_lost, trusted, ..Campaign::default() }, ready);
                }
            }
        }
    }

    /// The connection to a member broke. If it was the leader, campaigns without waiting for the
    /// election timeout.
    pub(crate) fn on_disconnected(&mut self, peer: NodeId) {
        self.lost.insert(peer, self.now);
        match &mut self.role {
            Role::Leader(leading) => {
                if let Some(progress) = leading.progress.get_mut(&peer) {
                    progress.on_connection();
                }
            }
            Role::Follower(following) => {
                if following.leader == Some(peer) {
                    let pace = self.config.heartbeat_interval;
                    let early = self.now.after(self.rng.between(Duration::ZERO, pace));
                    self.deadline = self.deadline.min(early);
                }
            }
            Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
    }

    /// The connection to a member is established.
    pub(crate) fn on_connected(&mut self, peer: NodeId) {
        let back = self.lost.remove(&peer).is_some();
        match &mut self.role {
            Role::Leader(leading) => {
                if let Some(progress) = leading.progress.get_mut(&peer) {
                    progress.on_connection();
                }
            }
            Role::Follower(following) if back && following.leader == Some(peer) => {
                let contact = following.contact;
                let timeout = self.draw_election_timeout();
                self.deadline = contact.after(timeout).max(self.deadline);
            }
            _ => {}
        }
    }

    /// Asks for votes in the next term once this member's own vote is durable.
    fn campaign(&mut self, campaign: Campaign, ready: &mut Ready) {
        let leader_lost = campaign.leader_lost;
        let transfer = campaign.transfer;
        self.become_candidate(campaign, ready);
        let request = self.vote_request(self.hard.term, false, leader_lost, transfer);
        for voter in self.other_voters() {
            let message = Message::VoteRequest(request.clone());
            self.send_when_durable(voter, LogMark::default(), message, ready);
        }
    }

    /// Reasons to reject a request before its term is considered. Such a request changes no term.
    /// The membership is no reason: the candidate may know a later one (rule 4, thesis §4.1).
    fn check_before_term(&self, from: NodeId, request: &VoteRequest) -> Result<(), &'static str> {
        if request.term < self.hard.term || (request.pre_vote && request.term == self.hard.term) {
            return Err("the term is old");
        }
        if !request.transfer && self.has_leader(request.leader_lost) {
            return Err("a leader is alive");
        }
        if self.has_missed_pre_vote(from, request) {
            return Err("restarted since the pre-vote");
        }
        Ok(())
    }

    /// The candidate's log must be at least as up to date as this one (Raft §5.4.1).
    fn check_log_up_to_date(&self, request: &VoteRequest) -> Result<(), &'static str> {
        let theirs = (request.last_term, request.last_index);
        let ours = (self.log.last_term(), self.log.last_index());
        if theirs >= ours { Ok(()) } else { Err("the log is behind") }
    }

    /// Whether a leader is alive, so that other candidates are rejected. A candidate that lost its
    /// connection to the leader may ask early if this member lost it too (rule 28).
    fn has_leader(&self, leader_lost: bool) -> bool {
        match &self.role {
            Role::Leader(_) => true,
            Role::Follower(following) => {
                let silence = self.now.since(following.contact);
                let early = leader_lost && self.lost_leader(following.leader);
                following.leader.is_some() && silence < self.config.election_timeout_min && !early
            }
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        }
    }

    /// Whether the connection to the leader broke, which may start an election early.
    pub(crate) fn lost_leader(&self, leader: Option<NodeId>) -> bool {
        leader.is_some_and(|leader| self.lost.contains_key(&leader))
    }

    /// Rule 2: no campaign while a committed membership is not applied, nor before everything is
    /// applied that was committed before a restart. A member that cannot apply need not wait for the
    /// latter: it may be the only one whose log can win (rule 36).
    fn may_campaign(&self) -> bool {
        let unapplied = self.log.memberships(self.applied, self.hard.commit).next().is_some();
        // A peer may have sent the largest possible term, after which no election is possible.
        let term_left = self.hard.term < self.hard.term.next();
        self.membership.is_voter(self.config.id)
            && term_left
            && !self.stalled
            && (self.applied >= self.campaign_floor || self.apply_failed)
            && !unapplied
    }

    fn respond_to_vote(
        &self,
        to: NodeId,
        request: &VoteRequest,
        decision: Result<(), &'static str>,
        ready: &mut Ready,
    ) {
        let granted = decision.is_ok();
        let echo = granted && request.pre_vote;
        let could_lead = self.membership.is_voter(self.config.id)
            && !self.stalled
            && (!self.apply_failed || self.may_campaign());
        let message = Message::VoteResponse(VoteResponse {
            term: if echo { request.term } else { self.hard.term },
            granted,
            pre_vote: request.pre_vote,
            reason: decision.err().unwrap_or_default(),
            unverified: self.is_unverified(),
            // A leader may commit more at any moment.
            outranks: could_lead
                && (self.is_leader() || self.check_log_up_to_date(request).is_err()),
            call: request.call,
            committed: self.last_committed(),
            clock: self.clocks.of(self.config.id, self.now),
            time: crate::TimeReport::default(),
        });
        let binds = granted && !request.pre_vote;
        plant!(VoteSentBeforeDurable => let binds = false);
        if binds {
            self.send_when_durable(to, LogMark::default(), message, ready);
        } else {
            ready.messages.push((to, message));
        }
    }

    /// Sends the message once the term and vote are durable, and the log up to the mark (rule 13).
    pub(crate) fn send_when_durable(
        &self,
        to: NodeId,
        log: LogMark,
        message: Message,
        ready: &mut Ready,
    ) {
        let hard = self.hard_mark();
        if self.durable_hard >= hard && self.durable >= log.index {
            ready.messages.push((to, message));
        } else {
            ready.held.push(Held { hard, log, to, message });
        }
    }

    fn vote_request(
        &self,
        term: Term,
        pre_vote: bool,
        leader_lost: bool,
        transfer: bool,
    ) -> VoteRequest {
        let last_index = self.log.last_index();
        let last_term = self.log.last_term();
        VoteRequest {
            term,
            last_index,
            last_term,
            pre_vote,
            leader_lost,
            transfer,
            committed: self.last_committed(),
            call: 0,
        }
    }

    fn other_voters(&self) -> Vec<NodeId> {
        let voters = self.membership.voters.union(&self.membership.outgoing).copied();
        voters.filter(|&voter| voter != self.config.id).collect()
    }
}
