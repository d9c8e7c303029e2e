//! What a member knows of the others: who they are, and the condition that each has last reported.

use std::collections::{BTreeMap, BTreeSet};

use super::interface::RepairLimits;
use crate::members::levels::Levels;
use quorate_proto::raft::v1::repair_request::Condition;
use quorate_raft::Membership;
use quorate_types::{Duration, Instant, KeyRange, LogIndex, NodeId, Term};

/// A member whose last report is older does not answer.
pub(super) const REPORT_TTL: Duration = Duration::from_secs(5);

/// What the replica knows in a turn.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) now: Instant,
    pub(crate) own_id: NodeId,
    pub(crate) term: Term,
    pub(crate) applied: LogIndex,
    /// The last entry that the log no longer has.
    pub(crate) origin: LogIndex,
    pub(crate) membership: &'a Membership,
    pub(crate) levels: &'a Levels,
}

impl Context<'_> {
    /// The other members, including those that have joined after the applied entry.
    pub(super) fn others(&self) -> BTreeSet<NodeId> {
        let mut others = &self.membership.members() | &self.levels.connected;
        others.remove(&self.own_id);
        others
    }
}

/// What a repair works with in a turn.
pub(super) struct Inputs<'a> {
    pub(super) context: &'a Context<'a>,
    pub(super) limits: &'a RepairLimits,
    pub(super) reports: &'a Reports,
    /// The damaged ranges.
    pub(super) damage: &'a [KeyRange],
    /// The members from which an outvoted state is replaced.
    pub(super) majority: &'a BTreeSet<NodeId>,
}

/// The last report of each other member, with its time.
#[derive(Debug, Default)]
pub(super) struct Reports(pub(super) BTreeMap<NodeId, (Instant, Condition)>);

impl Reports {
    /// The members that answer.
    pub(super) fn recent(&self, now: Instant) -> impl Iterator<Item = (NodeId, &Condition)> {
        let recent = self.0.iter().filter(move |(_, (at, _))| now.since(*at) < REPORT_TTL);
        recent.map(|(id, (_, condition))| (*id, condition))
    }

    /// The last reports of the connected members.
    pub(super) fn of_connected(&self, context: &Context<'_>) -> impl Iterator<Item = &Condition> {
        let connected = &context.levels.connected;
        self.0.iter().filter(|(id, _)| connected.contains(id)).map(|(_, (_, condition))| condition)
    }

    /// The members that may serve rows at an index, the intact ones first.
    pub(super) fn servers(&self, now: Instant, index: LogIndex) -> Vec<NodeId> {
        let is_fit = |peer: &Condition| !peer.outvoted && peer.applied_index >= index.value();
        let mut fit = Vec::from_iter(self.recent(now).filter(|(_, peer)| is_fit(peer)));
        fit.sort_by_key(|(_, peer)| peer.damaged);
        fit.into_iter().map(|(id, _)| id).collect()
    }

    /// Whether a member answers, and can send a snapshot.
    pub(super) fn is_intact(&self, now: Instant, member: NodeId) -> bool {
        self.recent(now).any(|(id, peer)| id == member && !peer.damaged && !peer.outvoted)
    }
}
