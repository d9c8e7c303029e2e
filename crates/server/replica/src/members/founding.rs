//! Determines the voters. The log defines them, whatever the command line says
//! (decision 15).
//!
//! Every founding member starts its log with the same entry, which lists the voters of
//! `--initial-cluster`, and makes it durable before it sends any message. From then on the flag
//! only provides addresses. These are pure functions; `start/node.rs` accesses the disk.

use std::collections::BTreeSet;

use quorate_raft::{Entry, LogStart, Membership, Payload};
use quorate_state_machine::Head;
use quorate_types::{NodeId, Term, plant};

/// Why the voters are unknown.
#[derive(Debug, thiserror::Error)]
pub enum MembersError {
    /// A new cluster without founding members.
    #[error("--initial-cluster is missing: name the members that found the cluster")]
    Unfounded,
    /// The directory has data, but neither its log nor its state has the voters.
    #[error("the data directory names no members: see docs/operations/recovery.md")]
    Unknown,
}

/// The voters, and whether the log already contains them.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Founding {
    /// The log or the state contains them.
    Known(Membership),
    /// This is the first start: the log has to begin with them.
    Begins(Membership),
}

/// Determines the voters at the position of the state. `entries` are those of the log, `fresh`
/// means that the log never had entries, and `listed` are the members on the command line; `None`
/// for a node that has joined, which learns the voters from its leader.
///
/// # Errors
/// If neither the log nor the command line contains members.
pub(crate) fn find(
    head: &Head,
    entries: &[Entry],
    fresh: bool,
    listed: Option<&BTreeSet<NodeId>>,
) -> Result<Founding, MembersError> {
    let Some(listed) = listed else { return Ok(Founding::Known(head.membership.clone())) };
    let founders = || Membership::of(listed.iter().copied());
    let Some(known) = known(head, entries) else {
        return match (fresh, listed.is_empty()) {
            (true, false) => Ok(Founding::Begins(founders())),
            (true, true) => Err(MembersError::Unfounded),
            (false, _) => Err(MembersError::Unknown),
        };
    };
    plant!(VotersFromCommandLine => return Ok(Founding::Known(founders())));
    Ok(Founding::Known(known))
}

/// The membership in the state. A state from before the founding entry, empty or from a backup, has
/// none; then it is the one that the log begins with.
fn known(head: &Head, entries: &[Entry]) -> Option<Membership> {
    if !head.membership.voters.is_empty() {
        return Some(head.membership.clone());
    }
    let first = entries.iter().find(|entry| entry.index == head.index.next())?;
    match &first.payload {
        Payload::Membership(founders) => Some(founders.clone()),
        _ => None,
    }
}

/// The first entry of a cluster's log, after `start`. It is the same on every founding member, byte
/// for byte: its term never has a leader in this cluster, and its time is that of the state.
pub(crate) fn entry(start: LogStart, founders: &Membership) -> Entry {
    Entry {
        index: start.index.next(),
        term: start.term.max(Term::ZERO.next()),
        time: start.time,
        payload: Payload::Membership(founders.clone()),
    }
}

/// Formats nodes for messages.
pub(crate) fn names(nodes: &BTreeSet<NodeId>) -> String {
    let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    match &ids[..] {
        [] => "no node".to_owned(),
        [one] => format!("node {one} alone"),
        more => format!("nodes {}", more.join(", ")),
    }
}

#[cfg(test)]
mod tests;
