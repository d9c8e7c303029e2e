//! The roster: one row with the requests of operators, combined with Raft's membership and the
//! members' own registrations. A cluster whose members never changed does not have the row.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::{
    Key, Keyspace, Table, View, WriteBuffer,
    rows::{keyspace, write_buffer},
};
use quorate_proto::{
    cluster::v1::{Member, MemberState},
    command::v1::RegisterMember,
};
use quorate_raft::Membership;
use quorate_store::{Reader, StoreError};
use quorate_types::{KeyRange, NodeId, plant};

/// How many removed ids are stored one by one. Below them, every id counts as used.
pub(crate) const REMOVED_MAX: usize = 1_024;

pub(crate) fn roster_key() -> Key {
    Key::of(Table::Cluster).raw(b"roster")
}

#[derive(Clone, PartialEq, prost::Message)]
struct RosterRow {
    #[prost(message, repeated, tag = "1")]
    members: Vec<Member>,
    #[prost(uint64, repeated, tag = "2")]
    founders: Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    removed: Vec<u64>,
    #[prost(uint64, tag = "4")]
    used_through: u64,
}

/// The members of a cluster at one log index.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Roster {
    pub(crate) members: BTreeMap<NodeId, Member>,
    membership: Membership,
    founders: BTreeSet<NodeId>,
    removed: BTreeSet<NodeId>,
    /// No id up to this one is available.
    used_through: NodeId,
}

impl Roster {
    /// The members that are not removed, in the order of their ids.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// A member, unless it is removed.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<&Member> {
        self.members.get(&node)
    }

    /// Whether the id can never be that of a member again. Such a node stops; until then it may
    /// still be a learner in [`Roster::membership`].
    #[must_use]
    pub fn is_removed(&self, node: NodeId) -> bool {
        let used = self.removed.contains(&node) || (!node.is_zero() && node <= self.used_through);
        used && !self.members.contains_key(&node)
    }

    /// Raft's membership at the same index.
    #[must_use]
    pub const fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The voters with which the cluster was founded.
    #[must_use]
    pub const fn founders(&self) -> &BTreeSet<NodeId> {
        &self.founders
    }

    /// The member that is going to replace `node`.
    #[must_use]
    pub fn successor(&self, node: NodeId) -> Option<&Member> {
        self.staying().find(|member| member.replaces == node.value())
    }

    /// Whether a member is leaving and has no vote any more.
    #[must_use]
    pub fn may_retire(&self, node: NodeId) -> bool {
        let votes = self.membership.is_voter(node);
        plant!(VoterRetired => let votes = false);
        !votes && self.get(node).is_some_and(|member| member.state() == MemberState::Leaving)
    }

    pub(crate) fn staying(&self) -> impl Iterator<Item = &Member> {
        self.members().filter(|member| member.state() != MemberState::Leaving)
    }

    /// The smallest id that was never used.
    #[must_use]
    pub fn unused_id(&self) -> NodeId {
        let mut node = self.used_through.next();
        while self.members.contains_key(&node) || self.removed.contains(&node) {
            node = node.next();
        }
        node
    }

    /// Removes everything about a member except its id.
    pub(crate) fn retire(&mut self, node: NodeId) {
        self.members.remove(&node);
        for member in self.members.values_mut().filter(|member| member.replaces == node.value()) {
            member.replaces = 0;
        }
        self.removed.insert(node);
        if self.removed.len() > REMOVED_MAX
            && let Some(first) = self.removed.pop_first()
        {
            self.used_through = self.used_through.max(first);
        }
    }

    pub(crate) fn of(buffer: &WriteBuffer<'_>) -> Result<Self, StoreError> {
        Self::load(buffer, buffer.head.membership.clone())
    }

    fn load(reader: &dyn Reader, membership: Membership) -> Result<Self, StoreError> {
        let row = write_buffer::load(reader, &roster_key())?.unwrap_or_else(|| {
            let founders: Vec<u64> = membership.voters.iter().map(|node| node.value()).collect();
            let members = founders.iter().map(|&node_id| Member { node_id, ..Member::default() });
            RosterRow { members: members.collect(), founders, ..RosterRow::default() }
        });
        let mut roster = Self {
            members: row
                .members
                .into_iter()
                .map(|member| (NodeId::new(member.node_id), member))
                .collect(),
            membership,
            founders: row.founders.into_iter().map(NodeId::new).collect(),
            removed: row.removed.into_iter().map(NodeId::new).collect(),
            used_through: NodeId::new(row.used_through),
        };
        for row in keyspace::rows(reader, Keyspace::Members, &KeyRange::prefix(b"")) {
            let registered: RegisterMember = write_buffer::decode(row?.value)?;
            if let Some(member) = roster.members.get_mut(&NodeId::new(registered.node_id)) {
                member.incarnation = registered.incarnation;
                member.peer_address = registered.peer_address;
                member.client_address = registered.client_address;
                member.etcd_url = registered.etcd_url;
            }
        }
        roster.derive_states();
        Ok(roster)
    }

    /// Only `Leaving` is a stored state. A member also leaves once its successor votes.
    pub(crate) fn derive_states(&mut self) {
        let votes = |member: &&Member| self.membership.is_voter(NodeId::new(member.node_id));
        let replaced: Vec<u64> =
            self.staying().filter(votes).map(|member| member.replaces).collect();
        for (&node, member) in &mut self.members {
            let state =
                if member.state() == MemberState::Leaving || replaced.contains(&member.node_id) {
                    MemberState::Leaving
                } else if self.membership.voters.contains(&node) {
                    MemberState::Voter
                } else if member.incarnation.is_empty() && !self.founders.contains(&node) {
                    MemberState::Reserved
                } else if member.learner {
                    MemberState::Learner
                } else {
                    MemberState::CatchingUp
                };
            member.set_state(state);
        }
    }

    pub(crate) fn save(&self, buffer: &mut WriteBuffer<'_>) {
        let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.value()).collect();
        let row = RosterRow {
            members: self.members().cloned().collect(),
            founders: ids(&self.founders),
            removed: ids(&self.removed),
            used_through: self.used_through.value(),
        };
        buffer.save(roster_key(), &row);
        buffer.applied.members_changed = true;
    }
}

impl View {
    /// The members.
    pub fn roster(&self) -> Result<Roster, StoreError> {
        Roster::load(self.reader().as_ref(), self.head()?.membership)
    }
}
