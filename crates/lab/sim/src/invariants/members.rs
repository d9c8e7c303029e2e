//! Checks changes of members: every node goes by the membership in the committed log, consecutive
//! memberships have no separate quorums, and an id belongs to one disk.

use crate::invariants::{Broken, Checks};
use quorate_proto::command::v1::outcome;
use quorate_raft::{
    Membership, Status,
    quorum::{self, VoteResult},
};
use quorate_state_machine::{Applied, View};
use quorate_types::{LogIndex, NodeId};

impl Checks {
    /// The membership of a node that has applied up to `index`.
    pub(super) fn membership_at(&self, index: LogIndex) -> &Membership {
        self.memberships.range(..=index).next_back().expect("the founders are at index 0").1
    }

    /// The last committed membership, with its index.
    pub(crate) fn newest_membership(&self) -> (LogIndex, &Membership) {
        let (index, membership) = self.memberships.last_key_value().expect("there are founders");
        (*index, membership)
    }

    /// Nodes apply a membership at different times, so no partition may leave a quorum of the old
    /// one on one side and a quorum of the new one on the other.
    pub(super) fn membership_committed(
        &mut self,
        index: LogIndex,
        new: &Membership,
    ) -> Result<(), Broken> {
        let old = self.membership_at(index);
        let highest = old.members().union(&new.members()).last().map_or(0, |node| node.value());
        // `side` is one side of a partition as a bit set, in which bit 0 is node 1.
        let wins = |membership, side: u64| {
            let inside = |node: NodeId| Some(side >> (node.value() - 1) & 1 == 1);
            quorum::vote_result(membership, inside) == VoteResult::Won
        };
        if (0..1 << highest).any(|side| wins(old, side) && wins(new, !side)) {
            let message = format!("{old:?} and {new:?} at {index:?} can each elect a leader");
            return Err(Broken::new("quorums-overlap", message));
        }
        self.memberships.insert(index, new.clone());
        Ok(())
    }

    /// Checks that a node uses the membership that the log has at its applied index.
    pub(super) fn goes_by_the_log(&self, id: NodeId, status: &Status) -> Result<(), Broken> {
        let logged = self.membership_at(status.applied);
        if status.applied.is_zero() || status.membership == *logged {
            return Ok(());
        }
        let Status { membership, applied, .. } = status;
        let message =
            format!("n{id} goes by {membership:?} at {applied:?}; the log has {logged:?}");
        Err(Broken::new("members-from-the-log", message))
    }

    /// Checks entries that changed the roster.
    pub(crate) fn members_changed(&mut self, applied: &Applied, view: &View) -> Result<(), Broken> {
        if !applied.members_changed {
            return Ok(());
        }
        let roster = view.roster().expect("memory is readable");
        let voters = roster.membership().voters.union(&roster.membership().outgoing);
        if let Some(voter) = voters.copied().find(|&voter| roster.is_removed(voter)) {
            return Err(Broken::new("voters-stay", format!("n{voter} votes, but is retired")));
        }
        let answers = applied.outcomes.iter().flat_map(|(_, outcome)| match &outcome.result {
            Some(outcome::Result::Join(joined)) => &joined.members[..],
            _ => &[],
        });
        for member in roster.members().chain(answers).filter(|node| !node.incarnation.is_empty()) {
            let id = member.node_id;
            let disk = &member.incarnation;
            let first = self.disks.entry(id).or_insert_with(|| disk.clone());
            if first != disk {
                return Err(Broken::new("one-disk-an-id", format!("n{id} has {first} and {disk}")));
            }
        }
        Ok(())
    }
}
