//! A leader's view of the other members.

use std::collections::BTreeSet;

use crate::{Raft, Reach, progress::ProgressState, quorum, state::Role};
use quorate_types::{LogIndex, NodeId};

/// What a leader knows of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The member.
    pub id: NodeId,
    /// The highest index known to match the leader's log and to be durable there.
    pub matched: LogIndex,
    /// The next index to send.
    pub next: LogIndex,
    /// `probe`, `replicate` or `snapshot`.
    pub state: &'static str,
    /// Whether the member responded within the longest election timeout.
    pub recent: bool,
    /// Whether the member has reported that its data is undamaged and that it applies entries.
    pub intact: bool,
}

impl Raft {
    /// Whether this node leads, and a member waits for a snapshot or for its next attempt.
    #[must_use]
    pub fn needs_snapshot(&self, member: NodeId) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let progress = leading.progress.get(&member);
        progress.is_some_and(|progress| matches!(progress.state, ProgressState::Snapshot { .. }))
    }

    /// The voters that [need a snapshot](Raft::needs_snapshot).
    #[must_use]
    pub fn voters_needing_snapshots(&self) -> BTreeSet<NodeId> {
        let Role::Leader(leading) = &self.role else { return BTreeSet::new() };
        let members = leading.progress.keys().copied();
        members.filter(|&id| self.needs_snapshot(id) && self.membership.is_voter(id)).collect()
    }

    /// Whether this node leads, and is a quorum with the members that respond and need no snapshot.
    #[must_use]
    pub fn has_quorum_without_snapshots(&self) -> bool {
        self.reached_by_active_quorum(|_| ()).is_some()
    }

    /// The highest `value` that a quorum reaches, among this leader and the members that respond and
    /// need no snapshot. `None` if those are no quorum, or if this member does not lead.
    pub fn reached_by_active_quorum<T: Ord + Copy>(
        &self,
        value: impl Fn(NodeId) -> T,
    ) -> Option<T> {
        let Role::Leader(leading) = &self.role else { return None };
        let active_value = |id| {
            let responds =
                leading.progress.get(&id).is_some_and(|peer| self.is_recent(peer.contact));
            let is_active = id == self.config.id || (responds && !self.needs_snapshot(id));
            is_active.then(|| value(id))
        };
        quorum::reached(&self.membership, active_value).flatten()
    }

    /// Whether this member leads, and another has reported no reason why it should not.
    #[must_use]
    pub fn is_peer_fit(&self, member: NodeId) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        leading.progress.get(&member).is_some_and(|peer| peer.is_fit())
    }

    /// Whether a member has reported that it reaches no quorum.
    #[must_use]
    pub fn is_isolated(&self, member: NodeId) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        leading.progress.get(&member).is_some_and(|peer| peer.reach == Reach::NoQuorum)
    }

    /// What a leader knows of the other members; empty for any other role.
    #[must_use]
    pub fn peers(&self) -> Vec<Peer> {
        let Role::Leader(leading) = &self.role else { return Vec::new() };
        let peers = leading.progress.iter().map(|(&id, progress)| Peer {
            id,
            matched: progress.matched,
            next: progress.next,
            state: match progress.state {
                ProgressState::Probe { .. } => "probe",
                ProgressState::Replicate(_) => "replicate",
                ProgressState::Snapshot { .. } => "snapshot",
            },
            recent: progress.has_responded && self.is_recent(progress.contact),
            intact: progress.intact,
        });
        peers.collect()
    }
}
