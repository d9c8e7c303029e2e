//! The commit index: when a leader may advance it, and how a follower does (Raft §5.3, §5.4.2).
//!
//! A follower learns of a commit with the next append or heartbeat, or from a read index. The leader
//! sends a message for the commit alone only if something waits for it (rule 37, decision 80). That
//! decides when a follower learns of a commit, and never what is committed.

use crate::{
    AppendResponse, AppendResult, LogMark, Message, Raft, Ready,
    log::cost_bytes,
    quorum,
    state::{LeaderState, Role},
};
use quorate_types::{LogIndex, NodeId, Term, plant, planted_helper};

impl Raft {
    /// The highest index that is known to be committed, even if this member's log ends before it.
    #[must_use]
    pub fn known_commit(&self) -> LogIndex {
        self.known_commit.max(self.hard.commit)
    }

    /// Commits what a quorum has made durable. Only an entry of the leader's own term is committed
    /// by counting; earlier ones are committed with it (Raft §5.4.2). The leader's own disk counts
    /// like any other (rule 14).
    pub(crate) fn advance_commit(&mut self, ready: &mut Ready) {
        let Role::Leader(leading) = &self.role else { return };
        let durable = self.durable;
        plant!(OwnAppendCountedEarly => let durable = self.log.last_index());
        let own_id = self.config.id;
        let matched = |id| {
            let other = || leading.progress.get(&id).map_or(LogIndex::ZERO, |p| p.matched);
            if id == own_id { durable } else { other() }
        };
        let membership = &self.membership;
        plant!(LearnerVotes if !membership.is_joint() => let membership = &all_voting(membership));
        let Some(reached) = quorum::reached(membership, matched) else { return };
        let own_term = self.log.term(reached) == Some(self.hard.term);
        plant!(OldTermCommittedByCount => let own_term = true);
        if reached > self.hard.commit && own_term {
            self.commit_through(reached, ready);
        }
    }

    /// Moves the commit index forward; it never goes back.
    pub(crate) fn commit_through(&mut self, index: LogIndex, ready: &mut Ready) {
        let before = self.hard.commit;
        if index <= before {
            return;
        }
        assert!(index <= self.log.last_index(), "only what is in the log is committed");
        self.hard.commit = index;
        // Even in an idle cluster, a restart must not make the outgoing voters necessary again.
        self.write.mark |=
            self.membership.is_joint() && self.log.memberships(before, index).next().is_some();
        let Role::Leader(leading) = &mut self.role else { return };
        self.syncs.committed(index, self.now);
        let mut next = before.next();
        while next <= index {
            let bytes = self.log.get(next).map_or(0, cost_bytes);
            leading.uncommitted_bytes = leading.uncommitted_bytes.saturating_sub(bytes);
            next = next.next();
        }
        if before < leading.term_start && index >= leading.term_start {
            ready.role_changed = true;
            self.begin_queued_reads(ready);
        }
    }

    /// Makes this leader report the commits up to an entry at once to all members, from the next
    /// step on. It does that by itself for memberships, and for the first entry of its term.
    pub fn announce_commit(&mut self, through: LogIndex) {
        if let Role::Leader(leading) = &mut self.role {
            leading.announce_commit(through);
        }
    }

    /// Like [`Raft::announce_commit`], for one member.
    pub fn announce_commit_to(&mut self, member: NodeId, through: LogIndex) {
        if let Role::Leader(leading) = &mut self.role
            && let Some(progress) = leading.progress.get_mut(&member)
        {
            progress.commit_awaited = progress.commit_awaited.max(through);
        }
    }

    /// Whether the leader may withhold a commit from this member. If something begins to wait here,
    /// [`Input::DeferCommits`](crate::Input::DeferCommits) must then follow at once.
    #[must_use]
    pub fn has_deferred_commit(&self) -> bool {
        self.deferred > self.hard.commit && !self.is_leader()
    }

    /// The response to an append. A member that withholds acknowledgements does not defer, because
    /// its responses to the reports of commits open its window again.
    pub(crate) fn append_response(&mut self, round: u64, result: AppendResult) -> Message {
        let defers_commit = self.defers_commits && !self.is_behind();
        if defers_commit {
            self.deferred = self.accepted.index;
        }
        let term = self.hard.term;
        Message::AppendResponse(AppendResponse { term, round, result, defers_commit })
    }

    /// Asks for the deferred commits, if something now waits for them. The request acknowledges no
    /// entry and no round, so it does not wait for the disk. If it is lost, a heartbeat has the commit.
    pub(crate) fn ask_for_commit(&mut self, ready: &mut Ready) {
        plant!(DeferredCommitNotRequested => return);
        if !self.defers_commits
            && self.has_deferred_commit()
            && let Some(leader) = self.leader()
        {
            self.deferred = LogIndex::ZERO;
            ready.messages.push((leader, self.append_response(0, AppendResult::Stale)));
        }
    }

    pub(crate) fn on_read_index(&mut self, term: Term, index: LogIndex, ready: &mut Ready) {
        self.read_index = self.read_index.max(LogMark { leader_term: term, index });
        plant!(ReadIndexCommitsBlindly if !self.is_leader() => self.commit_through(index.min(self.log.last_index()), ready));
        self.commit_read_index(ready);
    }

    /// Commits up to the read index, as far as this log is known to equal that of the leader which
    /// gave it (rule 38). A later leader announces its first commit, which covers the index.
    pub(crate) fn commit_read_index(&mut self, ready: &mut Ready) {
        if self.read_index.leader_term == self.accepted.leader_term && !self.is_leader() {
            self.commit_through(self.read_index.index.min(self.accepted.index), ready);
        }
    }

    /// Whether this leader has committed an entry of its own term.
    pub(crate) fn leader_ready(&self) -> bool {
        match &self.role {
            Role::Leader(leading) => self.hard.commit >= leading.term_start,
            _ => false,
        }
    }

    /// Counts the uncommitted entries in the log of a new leader.
    pub(crate) fn recount_uncommitted(&mut self) {
        let commit = self.hard.commit;
        let Role::Leader(leading) = &mut self.role else { return };
        let mut next = commit.next();
        while let Some(entry) = self.log.get(next) {
            leading.uncommitted_bytes += cost_bytes(entry);
            next = next.next();
        }
    }
}

impl LeaderState {
    /// Every member learns at once of the commits up to this index.
    pub(crate) fn announce_commit(&mut self, through: LogIndex) {
        for progress in self.progress.values_mut() {
            progress.commit_awaited = progress.commit_awaited.max(through);
        }
    }
}

planted_helper! {
    fn all_voting(membership: &crate::Membership) -> crate::Membership {
        crate::Membership::of(membership.members())
    }
}
