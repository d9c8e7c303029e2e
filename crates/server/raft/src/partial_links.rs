//! Links that carry heartbeats and nothing else, or carry messages in one direction only.
//!
//! Check-quorum sees neither. The rules here only end a leadership or report a problem; they never
//! permit what Raft forbids.

use crate::{
    Raft, Reach, Ready,
    progress::ProgressState,
    quorum::{self, VoteResult},
    state::Role,
};
use quorate_types::{Duration, NodeId, backoff};

/// A leader steps down if it can replicate nothing for this long. The largest entry needs less on a
/// link of 4 Mbit/s.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout doubles after each such step-down, up to this factor. If all links are slow,
/// no other leader would do better, and one must stay long enough.
const GROWTH_MAX: u32 = 16;

impl Raft {
    /// Whether this follower receives the leader's messages while its responses are lost.
    #[must_use]
    pub fn is_unheard(&self) -> bool {
        self.unheard && !self.is_leader() && self.leader().is_some()
    }

    /// Records whether this member can send requests to another. At first it can to all.
    pub fn set_reachable(&mut self, peer: NodeId, is_reachable: bool) {
        if is_reachable {
            self.unreachable.remove(&peer);
        } else {
            self.unreachable.insert(peer);
        }
    }

    /// Whether this follower knows a leader, and cannot send requests to it.
    #[must_use]
    pub fn is_leader_unreachable(&self) -> bool {
        self.leader().is_some_and(|leader| self.unreachable.contains(&leader))
    }

    /// The quorum that this member could ask for votes.
    pub(crate) fn reach(&self) -> Reach {
        let reaches = |id| !self.unreachable.contains(&id);
        if self.unreachable.is_empty()
            || self.is_quorum(|id| reaches(id) && Some(id) != self.leader())
        {
            Reach::WithoutLeader
        } else if self.is_quorum(reaches) {
            Reach::WithLeader
        } else {
            Reach::NoQuorum
        }
    }

    /// Whether the members that count are a quorum.
    pub(crate) fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        quorum::vote_result(&self.membership, |id| Some(counts(id))) == VoteResult::Won
    }

    /// Whether entries have not reached a quorum for long, although enough other voters are fit to
    /// elect a leader among themselves. Call it for each heartbeat.
    pub(crate) fn cannot_replicate(&mut self) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let own_id = self.config.id;
        let commit = self.hard.commit;
        let is_fit = |id| {
            leading
                .progress
                .get(&id)
                .is_some_and(|member| member.is_fit() && self.is_recent(member.contact))
        };
        let receives = |id| {
            leading.progress.get(&id).is_some_and(|member| {
                member.matched > commit
                    || member.advanced_at.is_some_and(|at| self.is_recent(at))
                    || matches!(member.state, ProgressState::Snapshot { .. })
            })
        };
        let is_stuck = commit < self.log.last_index()
            && !self.is_quorum(|id| id == own_id || receives(id))
            && self.is_quorum(is_fit);
        let since = is_stuck.then(|| leading.unreplicated_since.unwrap_or(self.now));
        if let Role::Leader(leading) = &mut self.role {
            leading.unreplicated_since = since;
        }
        let limit = REPLICATION_TIMEOUT.max(self.config.election_timeout_max.saturating_mul(3));
        let limit =
            backoff::doubled(limit, self.replication_step_downs, limit.saturating_mul(GROWTH_MAX));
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
