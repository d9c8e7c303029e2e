//! The commit index: when a leader may advance it, and how a follower does (Raft §5.3, §5.4.2).
//!
//! The leader tells each follower of a commit at once, with the next entries or with an empty append.

use crate::{Raft, Ready, log::cost_bytes, quorum, state::Role};
use quorate_types::{LogIndex, plant, planted_helper};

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

planted_helper! {
    fn all_voting(membership: &crate::Membership) -> crate::Membership {
        crate::Membership::of(membership.members())
    }
}
