//! Decides whether a member with a damaged log may become its own successor (decision 60).
//!
//! The successor is an ordinary one (decision 23), so no entry is applied differently and any feature
//! level will do. These are pure functions; the member that is asked proposes the commands.

use quorate_proto::{
    cluster::v1::{Member, MemberState, ReplaceMemberRequest},
    raft::v1::{Identity, JoinRequest, ReplaceSelfRequest},
};
use quorate_state_machine::Roster;
use quorate_types::{Duration, Incarnation, LogTime, NodeId, plant};

/// The commands that make a successor, in this order.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// Reserves the id; `None` if that is done.
    pub replace: Option<ReplaceMemberRequest>,
    /// Binds the new disk to it.
    pub join: JoinRequest,
}

/// Why a damaged member gets no help. Only a removal is final.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Objection {
    /// The member is gone, and has no successor at its address.
    #[error("node {0} was removed from the cluster: delete its data directory")]
    Removed(NodeId),
    /// The caller has not shown the disk of a member.
    #[error("node {0} is not registered with this disk")]
    Stranger(NodeId),
    /// The caller has asked only for an id that an operator has reserved.
    #[error("no successor is reserved")]
    NotReserved,
    /// Another member is being replaced.
    #[error("node {0} is being replaced, and only one member is replaced at a time")]
    Busy(u64),
}

/// The member that an identity proves its sender to be. The caller checks the cluster's id.
///
/// # Errors
/// If the roster has no such member with that disk.
pub fn member<'a>(roster: &'a Roster, identity: &Identity) -> Result<&'a Member, Objection> {
    let node = NodeId::new(identity.from_node);
    if roster.is_removed(node) {
        return Err(Objection::Removed(node));
    }
    let member = roster.get(node).filter(|member| has_disk(member, &identity.incarnation));
    member.ok_or(Objection::Stranger(node))
}

fn has_disk(member: &Member, disk: &str) -> bool {
    Incarnation::parse(disk)
        .is_some_and(|disk| Incarnation::parse(&member.incarnation) == Some(disk))
}

/// Decides on a request, with a roster that a quorum has confirmed since it arrived.
///
/// # Errors
/// Why the member gets no successor now.
pub fn decide(roster: &Roster, request: &ReplaceSelfRequest) -> Result<Plan, Objection> {
    let identity = request.identity.clone().unwrap_or_default();
    let join = request.join.clone().unwrap_or_default();
    // The request is repeated, or an operator has replaced the member.
    let is_reserved = |member: &&Member| {
        member.state() == MemberState::Reserved && member.peer_address == join.peer_address
    };
    let joined = roster
        .members()
        .find(|member| member.node_id != identity.from_node && has_disk(member, &join.incarnation));
    if let Some(successor) = joined.or_else(|| roster.members().find(is_reserved)) {
        return Ok(Plan {
            replace: None,
            join: JoinRequest { node_id: successor.node_id, ..join },
        });
    }
    let old = member(roster, &identity)?;
    if has_disk(old, &join.incarnation) {
        return Err(Objection::Stranger(NodeId::new(old.node_id)));
    }
    if request.only_if_reserved {
        return Err(Objection::NotReserved);
    }
    let others = roster.members().filter(|member| member.node_id != old.node_id);
    let replaced = others.map(|member| member.replaces).find(|id| *id != 0);
    plant!(SuccessorsAtOnce => let replaced = None);
    if let Some(replaced) = replaced {
        return Err(Objection::Busy(replaced));
    }
    // Of two requests that were decided on the same roster, only the first gets this id.
    let node_id = roster.unused_id().value();
    let replace = ReplaceMemberRequest {
        node_id: old.node_id,
        new_node_id: node_id,
        peer_address: join.peer_address.clone(),
        ..ReplaceMemberRequest::default()
    };
    Ok(Plan { replace: Some(replace), join: JoinRequest { node_id, ..join } })
}

/// How long a directory must still wait, if it last became a successor at `last`; zero if never. A clock
/// that was set far back does not block it.
#[must_use]
pub fn delay(last: LogTime, now: LogTime, interval: Duration) -> Duration {
    if last == LogTime::ZERO {
        return Duration::ZERO;
    }
    interval.saturating_sub(now.since(last).max(last.since(now)))
}

/// Whether a successor has the role of its predecessor, and no quorum counts that any more.
#[must_use]
pub fn has_taken_over(roster: &Roster, node: NodeId) -> bool {
    let membership = roster.membership();
    let state = roster.get(node).map(Member::state);
    matches!(state, Some(MemberState::Voter | MemberState::Learner))
        && membership.contains(node)
        && !membership.is_joint()
}

#[cfg(test)]
mod tests;
