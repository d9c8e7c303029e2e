//! Snapshots: the end of one that was sent, and the offer of one by a leader (Raft §7).
//!
//! The core decides whether a snapshot replaces the log. The driver handles its bytes.

use crate::{
    Diverged, LogMark, LogStart, Membership, Raft, Ready, progress::ProgressState, state::Role,
};
use quorate_types::{LogIndex, NodeId, Term, plant};

impl Raft {
    /// The last index that every responsive member has, or will have after the snapshot in flight
    /// to it. These members still need the log after it. `None` if no member does, or if this node
    /// does not lead.
    #[must_use]
    pub fn retain_after(&self) -> Option<LogIndex> {
        let Role::Leader(leading) = &self.role else { return None };
        leading
            .progress
            .values()
            .filter_map(|member| member.last_held_index(self.now, &self.config))
            .min()
    }

    /// Sends a probe after the snapshot, or waits for an election timeout before the next attempt.
    pub(crate) fn on_snapshot_sent(&mut self, peer: NodeId, installed: Option<LogIndex>) {
        let retry = self.now.after(self.config.election_timeout_max);
        let last = self.log.last_index();
        let Role::Leader(leading) = &mut self.role else { return };
        let Some(progress) = leading.progress.get_mut(&peer) else { return };
        if !matches!(progress.state, ProgressState::Snapshot { .. }) {
            return;
        }
        match installed {
            // The response to the probe, not this report, shows how far the member matches.
            Some(index) => {
                progress.installed = index;
                progress.advanced_at = Some(self.now);
                progress.become_probe(index.min(last).next());
            }
            None => progress.fail_snapshot(retry),
        }
    }

    /// Installs the snapshot, unless everything in it is already committed here. Its content is
    /// committed, so it does not matter whether the sender still leads. A leader's own log has all
    /// of it.
    pub(crate) fn on_snapshot_received(
        &mut self,
        from: NodeId,
        term: Term,
        start: LogStart,
        membership: Membership,
        ready: &mut Ready,
    ) {
        if !from.is_zero() {
            self.accept_leader_message(from, term, ready);
        } else if term > self.hard.term && start.index > self.hard.commit {
            // The snapshot repairs the state, and its sender need not lead. It may replace the log.
            self.become_follower(term, None, ready);
        }
        if start.index <= self.hard.commit {
            let ours = self.log.term(start.index).filter(|ours| *ours != start.term);
            ready.diverged = ours.map(|term| Diverged {
                index: start.index,
                term,
                leader: from,
                leader_has: start.term,
            });
            return;
        }
        if self.is_leader() {
            return;
        }
        let committed = self.hard.commit;
        let kept = self.log.reset(start);
        self.backlog.reset();
        if !kept {
            self.durable = self.durable.min(committed);
        }
        self.write.reset_to = Some(start);
        // Committed entries are in the log of this term's leader, whichever node that is.
        let leader_term = self.hard.term;
        let more = kept && self.accepted.leader_term == leader_term;
        let accepted = if more { self.accepted.index } else { LogIndex::ZERO };
        self.accepted = LogMark { leader_term, index: accepted.max(start.index) };
        self.write.mark = true;
        self.hard.commit = start.index;
        // The snapshot replaces the membership in force and, with the log, all pending ones (rule
        // 3).
        plant!(SnapshotKeepsMembers => let membership = self.membership.clone());
        self.membership = membership;
        // The snapshot covers everything handed out before, and also a batch that is not taken yet.
        self.applying.through = start.index;
        self.applying.batch_ends.clear();
        self.applying.installing = Some(start.index);
        ready.apply = None;
    }
}
