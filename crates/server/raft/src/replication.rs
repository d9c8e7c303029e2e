//! Replication: proposals, append messages, heartbeats and their responses (Raft §5.3).
//!
//! The leader sends entries without waiting for responses or for its own disk. A follower truncates
//! only at a conflict and answers only after its log is durable (rules 13 and 17). A conflict below
//! its commit index changes nothing and is reported, because the node must stop.

mod sender;
pub(crate) mod stored;

use bytes::Bytes;

use crate::{
    AppendRequest, AppendResponse, AppendResult, Diverged, Entry, Heartbeat, HeartbeatResponse,
    LogMark, Message, Payload, ProposeOutcome, Raft, Ready, Ticket,
    log::cost_bytes,
    quorum::{self, VoteResult},
    state::Role,
};
use quorate_types::{LogIndex, LogTime, NodeId, Term, plant};

impl Raft {
    pub(crate) fn on_propose(
        &mut self,
        time: LogTime,
        expected_term: Option<Term>,
        commands: Vec<(Ticket, Bytes)>,
        ready: &mut Ready,
    ) {
        if let Some(refusal) = self.proposal_refusal(expected_term, &commands) {
            plant!(ProposalDroppedInTransfer if self.is_leader() => return);
            ready.proposals.extend(commands.into_iter().map(|(t, _)| (t, refusal.clone())));
            return;
        }
        let term = self.hard.term;
        let first = self.log.last_index().next();
        let accepted = commands.iter().enumerate().map(|(offset, &(ticket, _))| {
            (ticket, ProposeOutcome::Accepted { index: first.forward(offset as u64), term })
        });
        ready.proposals.extend(accepted);
        self.append_own(commands.into_iter().map(|(_, data)| (Payload::Command(data), time)));
    }

    /// The reason to reject a batch of commands, if there is one.
    fn proposal_refusal(
        &self,
        expected_term: Option<Term>,
        commands: &[(Ticket, Bytes)],
    ) -> Option<ProposeOutcome> {
        let not_leader = ProposeOutcome::NotLeader { leader: self.leader() };
        let Role::Leader(leading) = &self.role else { return Some(not_leader) };
        if expected_term.is_some_and(|term| term != self.hard.term) {
            return Some(not_leader);
        }
        if let Some(transfer) = &leading.transfer {
            return Some(ProposeOutcome::Transferring { target: transfer.target });
        }
        let bytes: usize = commands.iter().map(|(_, data)| data.len()).sum();
        let total = leading.uncommitted_bytes.saturating_add(bytes);
        // A batch that exceeds the limit by itself is accepted if nothing else is uncommitted.
        if total > self.config.uncommitted_bytes_max && leading.uncommitted_bytes > 0 {
            return Some(ProposeOutcome::Overloaded);
        }
        None
    }

    /// Appends entries of this leader's term. Their time never goes back along the log (rule 30).
    pub(crate) fn append_own(&mut self, payloads: impl IntoIterator<Item = (Payload, LogTime)>) {
        let Role::Leader(leading) = &mut self.role else { return };
        for (payload, time) in payloads {
            let entry = Entry {
                index: self.log.last_index().next(),
                term: self.hard.term,
                time: time.max(self.log.last_time()),
                payload,
            };
            leading.uncommitted_bytes += cost_bytes(&entry);
            self.write.entries.push(entry.clone());
            self.log.append(entry);
        }
        self.accepted.index = self.log.last_index();
        self.syncs.appended(self.accepted.index, self.now);
    }

    pub(crate) fn on_append_response(
        &mut self,
        from: NodeId,
        response: &AppendResponse,
        ready: &mut Ready,
    ) {
        if !self.accept_member_response(from, response.term, response.round, ready) {
            return;
        }
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(progress) = leading.progress.get_mut(&from) else { return };
        match response.result {
            AppendResult::Matched { match_index } if match_index <= self.log.last_index() => {
                progress.on_matched(match_index, self.round, &self.log, self.now);
            }
            AppendResult::Conflict { rejected, index, term } => {
                let has_lost = progress.has_lost(rejected, response.round);
                plant!(MatchedNeverLowered => let has_lost = false);
                if has_lost {
                    tracing::warn!(
                        node = %self.config.id, peer = %from, acknowledged = %progress.matched,
                        "a member has lost acknowledged entries: sending them again"
                    );
                    progress.forget_matched(rejected);
                }
                progress.on_conflict(rejected, index, term, &self.log);
            }
            AppendResult::Matched { .. } | AppendResult::Stale => {}
        }
        self.advance_commit(ready);
        self.confirm_rounds(ready);
        self.send_timeout_now_if_ready(ready);
    }

    pub(crate) fn on_heartbeat_response(
        &mut self,
        from: NodeId,
        response: &HeartbeatResponse,
        ready: &mut Ready,
    ) {
        if self.accept_member_response(from, response.term, response.round, ready) {
            self.clocks.report(from, response.clock, self.now);
            if let Role::Leader(leading) = &mut self.role
                && let Some(peer) = leading.progress.get_mut(&from)
            {
                peer.intact = !response.damaged;
                peer.unfit = response.unfit;
                peer.disk_stalled = response.disk_stalled;
                peer.reach = response.reach;
            }
            self.confirm_rounds(ready);
        }
    }

    /// Runs a leader's due timers: heartbeats, check-quorum, and probes of members that have not
    /// responded.
    pub(crate) fn on_leader_deadlines(&mut self, ready: &mut Ready) {
        let Role::Leader(leading) = &mut self.role else { return };
        if self.now >= leading.heartbeat_due {
            leading.heartbeat_due = self.now.after(self.config.heartbeat_interval);
            let has_active_quorum = self.has_active_quorum();
            plant!(NoCheckQuorum => let has_active_quorum = true);
            if !has_active_quorum {
                self.become_follower(self.hard.term, None, ready);
                return;
            }
            if self.cannot_replicate() {
                self.step_down_for_replication(ready);
                return;
            }
            self.probe_stalled_members(ready);
            self.repeat_timeout_now();
            self.transfer_if_unfit(ready);
            self.send_timeout_now_if_ready(ready);
            self.begin_round(ready);
        }
        self.expire_transfer(ready);
    }

    /// Sends a heartbeat of the current round to every member.
    pub(crate) fn send_heartbeats(&self, ready: &mut Ready) {
        let Role::Leader(leading) = &self.role else { return };
        let known_commit = self.hard.commit;
        let needed = self.first_needed();
        for (&to, progress) in &leading.progress {
            let commit = self.hard.commit.min(progress.matched);
            plant!(HeartbeatCommitsBlindly => let commit = self.hard.commit);
            let unheard = !self.is_recent(progress.contact);
            let heartbeat = Heartbeat {
                time: crate::TimeReport::default(),
                term: self.hard.term,
                commit,
                round: self.round,
                known_commit,
                needed,
                unheard,
            };
            ready.messages.push((to, Message::Heartbeat(heartbeat)));
        }
    }

    pub(crate) fn on_heartbeat(&mut self, from: NodeId, heartbeat: &Heartbeat, ready: &mut Ready) {
        if self.accept_leader_message(from, heartbeat.term, ready) {
            self.known_commit = self.known_commit.max(heartbeat.known_commit);
            self.needed = heartbeat.needed;
            self.needed_at = self.now;
            self.unheard = heartbeat.unheard;
            // The leader limited the commit index to what this member has acknowledged.
            let is_known = self.accepted.leader_term == heartbeat.term;
            let known = if is_known { self.accepted.index } else { LogIndex::ZERO };
            plant!(HeartbeatCommitsBlindly => let known = self.log.last_index());
            self.commit_through(heartbeat.commit.min(known), ready);
            self.verify_log();
        } else if heartbeat.term == self.hard.term {
            return;
        }
        let clock = self.clocks.of(self.config.id, self.now);
        let response = HeartbeatResponse {
            term: self.hard.term,
            round: heartbeat.round,
            clock,
            damaged: self.is_damaged(),
            unfit: self.unfit,
            disk_stalled: self.stalled,
            reach: self.reach(),
        };
        ready.messages.push((from, Message::HeartbeatResponse(response)));
    }

    pub(crate) fn on_append_request(
        &mut self,
        from: NodeId,
        request: AppendRequest,
        ready: &mut Ready,
    ) {
        let AppendRequest { term, prev_index, prev_term, entries, commit, round } = request;
        if !self.accept_leader_message(from, term, ready) {
            if term < self.hard.term {
                ready.messages.push((from, self.append_response(round, AppendResult::Stale)));
            }
            return;
        }
        if !is_well_formed(term, prev_index, prev_term, &entries) {
            tracing::warn!(node = %self.config.id, peer = %from, "malformed append dropped");
            return;
        }
        ready.diverged = self.diverged(from, prev_index, prev_term, &entries);
        if ready.diverged.is_some() {
            return;
        }
        self.is_lagging = true;
        self.known_commit = self.known_commit.max(commit);
        let Some(last) = self.accept(prev_index, prev_term, entries) else {
            let result = self.conflict_at(prev_index);
            ready.messages.push((from, self.append_response(round, result)));
            return;
        };
        // Committed entries are in the log of every later leader (Raft §5.4), so the response may
        // cover more than the request.
        let match_index = last.max(self.hard.commit);
        self.accept_mark(LogMark { leader_term: term, index: match_index });
        self.commit_through(commit.min(last), ready);
        self.is_lagging = commit > last;
        self.verify_log();
        // While committed entries exceed the limit, the ones after them are kept but not
        // acknowledged yet. Uncommitted entries do not count: a new leader commits nothing before
        // its own first entry, which may be behind many of them.
        let fits = self.fits_through();
        let match_index = if fits < self.hard.commit { match_index.min(fits) } else { match_index };
        let message = self.append_response(round, AppendResult::Matched { match_index });
        plant!(AppendAcknowledgedEarly => return ready.messages.push((from, message)));
        let mark = LogMark { leader_term: term, index: match_index };
        self.send_when_durable(from, mark, message, ready);
    }

    const fn append_response(&self, round: u64, result: AppendResult) -> Message {
        Message::AppendResponse(AppendResponse { term: self.hard.term, round, result })
    }

    /// The first committed entry that an append contradicts, if the log still holds it. Every
    /// leader has all committed entries (Raft §5.4), so either this log or the leader's does not
    /// belong to the cluster.
    fn diverged(
        &self,
        leader: NodeId,
        prev_index: LogIndex,
        prev_term: Term,
        entries: &[Entry],
    ) -> Option<Diverged> {
        plant!(AppendTruncatesAlways => return None);
        let committed = entries.iter().take_while(|entry| entry.index <= self.hard.commit);
        let other = |entry: &&Entry| match self.log.get(entry.index) {
            Some(ours) => ours != *entry,
            None => self.log.term(entry.index).is_some_and(|term| term != entry.term),
        };
        let before = Some((prev_index, prev_term)).filter(|&(index, theirs)| {
            index <= self.hard.commit && self.log.term(index).is_some_and(|ours| ours != theirs)
        });
        let after = || committed.clone().find(other).map(|entry| (entry.index, entry.term));
        let (index, leader_has) = before.or_else(after)?;
        let term = self.log.term(index).expect("it was compared");
        Some(Diverged { index, term, leader, leader_has })
    }

    /// Appends the new entries. Returns the last index that is known to match, or `None` on a
    /// conflict at `prev_index` (Raft §5.3).
    fn accept(
        &mut self,
        prev_index: LogIndex,
        prev_term: Term,
        entries: Vec<Entry>,
    ) -> Option<LogIndex> {
        let last = prev_index.forward(entries.len() as u64);
        let committed = self.hard.commit;
        plant!(AppendTruncatesAlways => let committed = self.log.start().index);
        if prev_index > committed && self.log.term(prev_index) != Some(prev_term) {
            return None;
        }
        let mut new_entries =
            entries.into_iter().filter(|entry| entry.index > committed).peekable();
        let known = |entry: &Entry| {
            plant!(AppendTruncatesAlways => return false);
            self.log.term(entry.index) == Some(entry.term)
        };
        while new_entries.next_if(known).is_some() {}
        if let Some(first) = new_entries.peek()
            && first.index <= self.log.last_index()
        {
            self.log.truncate_from(first.index);
            self.backlog.reset();
            self.write.truncate_from = Some(first.index);
            self.durable = self.durable.min(first.index.previous());
        }
        for entry in new_entries {
            self.write.entries.push(entry.clone());
            self.log.append(entry);
        }
        Some(last)
    }

    /// This log equals the leader's up to the mark. If that covers entries that are not durable
    /// yet, the mark must follow them through the disk's queue (rule 15).
    pub(crate) fn accept_mark(&mut self, mark: LogMark) {
        if mark > self.accepted {
            self.accepted = mark;
            self.write.mark |= mark.index > self.durable;
        }
    }

    /// The first index of the rejected entry's term in this log, or the end of a log that is too
    /// short.
    fn conflict_at(&self, rejected: LogIndex) -> AppendResult {
        match self.log.term(rejected) {
            Some(term) => {
                let index = self.log.first_of_term(rejected);
                AppendResult::Conflict { rejected, index, term }
            }
            None => {
                let index = self.log.last_index().next();
                AppendResult::Conflict { rejected, index, term: Term::ZERO }
            }
        }
    }

    /// Handles a message from a leader: follows it, unless its term is old or another node leads in
    /// the same term.
    pub(crate) fn accept_leader_message(
        &mut self,
        from: NodeId,
        term: Term,
        ready: &mut Ready,
    ) -> bool {
        if term < self.hard.term {
            return false;
        }
        let known = term == self.hard.term && self.leader().is_some();
        if known && self.leader() != Some(from) {
            tracing::warn!(node = %self.config.id, peer = %from, %term, "second leader in one term");
            return false;
        }
        if !known {
            self.become_follower(term, Some(from), ready);
            return true;
        }
        // A message that was in flight when the connection broke does not prove that the leader is
        // alive.
        if !self.lost_leader(Some(from)) {
            self.deadline = self.now.after(self.draw_election_timeout());
        }
        if let Role::Follower(following) = &mut self.role {
            following.contact = self.now;
        }
        true
    }

    /// Handles a response from a member. Steps down if its term is later, and ignores a response to
    /// an earlier term.
    fn accept_member_response(
        &mut self,
        from: NodeId,
        term: Term,
        round: u64,
        ready: &mut Ready,
    ) -> bool {
        if term > self.hard.term && self.membership.contains(from) {
            self.become_follower(term, None, ready);
        }
        let Role::Leader(leading) = &mut self.role else { return false };
        let Some(progress) = leading.progress.get_mut(&from) else { return false };
        if term != self.hard.term {
            return false;
        }
        progress.contact = self.now;
        progress.has_responded = true;
        progress.round = progress.round.max(round.min(self.round));
        true
    }

    /// Check-quorum: whether a quorum has responded within an election timeout (thesis §6.2).
    fn has_active_quorum(&self) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let own_id = self.config.id;
        let recent = |id| {
            let progress = leading.progress.get(&id);
            id == own_id || progress.is_some_and(|progress| self.is_recent(progress.contact))
        };
        quorum::vote_result(&self.membership, |id| Some(recent(id))) == VoteResult::Won
    }
}

/// Whether the entries are consecutive and their terms ascending and not later than the leader's.
/// Before the first entry there is no term.
fn is_well_formed(term: Term, prev_index: LogIndex, prev_term: Term, entries: &[Entry]) -> bool {
    if prev_term > term || (prev_index.is_zero() && !prev_term.is_zero()) {
        return false;
    }
    let mut last_index = prev_index;
    let mut last_term = prev_term;
    for entry in entries {
        if entry.index != last_index.next() || entry.term < last_term || entry.term > term {
            return false;
        }
        last_index = entry.index;
        last_term = entry.term;
    }
    true
}
