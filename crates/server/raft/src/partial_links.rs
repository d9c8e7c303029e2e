//! Links that carry heartbeats and nothing else, or carry messages in one direction only.
//!
//! Check-quorum sees neither. The rules here only end a leadership or report a problem; they never
//! permit what Raft forbids.

use crate::{
    Raft, Ready,
    progress::ProgressState,
    quorum::{self, VoteResult},
    state::Role,
};
use quorate_types::{Duration, NodeId};

/// A leader steps down if it can replicate nothing for this long. The largest entry needs less on a
/// link of 4 Mbit/s.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout doubles after each such step-down, at most this many times. If all links are slow,
/// no other leader would do better, and one must stay long enough.
const DOUBLINGS_MAX: u32 = 4;

impl Raft {
    /// Whether this follower receives the leader's messages while its responses are lost.
    #[must_use]
    pub fn is_unheard(&self) -> bool {
        self.unheard && !self.is_leader() && self.leader().is_some()
    }

    /// Whether entries have not reached a quorum for long, although enough other voters answer
    /// heartbeats to elect a leader among themselves. Call it for each heartbeat.
    pub(crate) fn cannot_replicate(&mut self) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let (own_id, commit) = (self.config.id, self.hard.commit);
        let is_quorum = |counts: &dyn Fn(NodeId) -> bool| {
            quorum::vote_result(&self.membership, |id| Some(counts(id))) == VoteResult::Won
        };
        let responses =
            |id| leading.progress.get(&id).is_some_and(|progress| self.is_recent(progress.contact));
        let receives = |id| {
            leading.progress.get(&id).is_some_and(|member| {
                member.matched > commit
                    || member.advanced_at.is_some_and(|at| self.is_recent(at))
                    || matches!(member.state, ProgressState::Snapshot { .. })
            })
        };
        let is_stuck = commit < self.log.last_index()
            && !is_quorum(&|id| id == own_id || receives(id))
            && is_quorum(&responses);
        let since = is_stuck.then(|| leading.unreplicated_since.unwrap_or(self.now));
        if let Role::Leader(leading) = &mut self.role {
            leading.unreplicated_since = since;
        }
        let limit = REPLICATION_TIMEOUT.max(self.config.election_timeout_max.saturating_mul(3));
        let limit = limit.saturating_mul(1 << self.replication_step_downs.min(DOUBLINGS_MAX));
        since.is_some_and(|since| self.now.since(since) >= limit)
    }

    /// Steps down, and lets the others campaign first: this member's log is the longest, so it would
    /// win again.
    pub(crate) fn step_down_for_replication(&mut self, ready: &mut Ready) {
        tracing::warn!(node = %self.config.id, "entries reach no quorum: stepping down");
        self.replication_step_downs = self.replication_step_downs.saturating_add(1);
        self.become_follower(self.hard.term, None, ready);
        self.deadline = self.now.after(self.config.election_timeout_max.saturating_mul(3));
    }
}
