//! Moves Raft's membership towards the roster, one step at a time (decision 23).
//!
//! Everything that matters is in the replicated state, so any leader continues what another began.
//!
//! The log alone determines the voters (decision 15). An id belongs to one disk, and is never used again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_proto::cluster::v1::MemberState;
use quorate_raft::Peer;
use quorate_state_machine::Roster;
use quorate_types::{Duration, Instant, LogIndex, NodeId};

/// How long a removed member still receives the log, so that it can finish its calls. Longer than a
/// node drains.
const REMOVAL_GRACE_PERIOD: Duration = Duration::from_secs(15);
/// The grace period of a member that does not respond: a new leader may not have reached it yet.
const UNREACHABLE_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// What a leader does next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MembershipStep {
    /// Change Raft's membership.
    Change { voters: BTreeSet<NodeId>, learners: BTreeSet<NodeId> },
    /// Stop these members, which no longer vote.
    Retire(Vec<u64>),
    /// Transfer leadership to another voter, which then removes this node.
    HandOver(NodeId),
}

/// What a leader remembers between steps.
#[derive(Debug, Default)]
pub(crate) struct Reconciler {
    /// Recent commit indexes, the oldest first.
    commits: VecDeque<(Instant, LogIndex)>,
    /// When each removed learner was first seen.
    removed_since: BTreeMap<NodeId, Instant>,
}

impl Reconciler {
    /// Records the commit index. A member has caught up if it has what was committed `lag` ago
    /// (thesis §4.2.1).
    pub(crate) fn observe(&mut self, now: Instant, commit: LogIndex, lag: Duration) {
        self.commits.retain(|(at, _)| now.since(*at) <= lag);
        self.commits.push_back((now, commit));
    }

    /// The roster has changed. From now on only members that have stored the change count as
    /// healthy: one whose disk hangs still answers heartbeats.
    pub(crate) fn roster_changed(&mut self) {
        self.commits.clear();
    }

    /// The next step of the leader `own_id`. The roster's membership must be in force and not joint.
    pub(crate) fn step(
        &mut self,
        now: Instant,
        own_id: NodeId,
        roster: &Roster,
        peers: &[Peer],
    ) -> Option<MembershipStep> {
        let current = roster.membership();
        let ids = || roster.members().map(|member| NodeId::new(member.node_id));
        let retires = |&node: &NodeId| roster.may_retire(node);
        let retired: Vec<u64> = ids().filter(retires).map(NodeId::value).collect();
        if !retired.is_empty() {
            return Some(MembershipStep::Retire(retired));
        }
        let (_, goal) = *self.commits.front()?;
        let healthy = peers.iter().filter(|peer| peer.recent && peer.matched >= goal);
        let healthy: BTreeSet<NodeId> = healthy.map(|peer| peer.id).chain([own_id]).collect();
        let state = |node| state_of(roster, node);

        let voters = next_voters(own_id, roster, peers, &healthy);

        self.removed_since.retain(|node, _| current.learners.contains(node));
        let mut learners: BTreeSet<NodeId> =
            ids().filter(|&node| state(node) != MemberState::Reserved).collect();
        for peer in peers.iter().filter(|peer| roster.is_removed(peer.id)) {
            let since = now.since(*self.removed_since.entry(peer.id).or_insert(now));
            let grace_period =
                if peer.recent { REMOVAL_GRACE_PERIOD } else { UNREACHABLE_GRACE_PERIOD };
            if since < grace_period {
                learners.insert(peer.id);
            }
        }
        let learners = &learners - &voters;
        if (&voters, &learners) != (&current.voters, &current.learners) {
            return Some(MembershipStep::Change { voters, learners });
        }
        if state(own_id) == MemberState::Voter {
            return None;
        }
        // The leader itself is leaving, and only another leader can remove it.
        let successors = peers
            .iter()
            .filter(|peer| healthy.contains(&peer.id) && state(peer.id) == MemberState::Voter);
        let rank = |peer: &&Peer| {
            (peer.intact, roster.get(peer.id).map(|member| member.priority), peer.matched)
        };
        successors.max_by_key(rank).map(|peer| MembershipStep::HandOver(peer.id))
    }
}

fn state_of(roster: &Roster, node: NodeId) -> MemberState {
    roster.get(node).map_or(MemberState::Removed, |member| member.state())
}

/// The voters without those that leave, and with the new members that have caught up.
fn next_voters(
    own_id: NodeId,
    roster: &Roster,
    peers: &[Peer],
    healthy: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let current = roster.membership();
    let mut voters = current.voters.clone();
    voters.retain(|&node| state_of(roster, node) == MemberState::Voter);
    // Storing the log is not enough for a vote: the member must have applied it too.
    let proven = peers.iter().filter(|peer| peer.intact && healthy.contains(&peer.id));
    for member in proven.filter_map(|peer| roster.get(peer.id)) {
        if member.state() == MemberState::CatchingUp {
            voters.insert(NodeId::new(member.node_id));
            voters.remove(&NodeId::new(member.replaces));
        }
    }
    // A leader never removes its own vote.
    voters.insert(own_id);
    // Voters without a healthy majority would stop all writes, including the one that undoes it.
    if voters.intersection(healthy).count() * 2 <= voters.len() {
        voters.clone_from(&current.voters);
    }
    voters
}

#[cfg(test)]
mod tests;
