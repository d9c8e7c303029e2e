//! Members, messages and faults as a scene shows them.

use std::collections::{BTreeMap, BTreeSet};

use crate::{describe, plan::Fault};
use quorate_raft::{Entry, Message, Raft};
use quorate_timeline as scene;
use quorate_types::NodeId;

/// The maximum number of entries on a card.
const ENTRIES_MAX: usize = 24;
/// The maximum length of the text of an entry, in bytes.
const ENTRY_BYTES_MAX: usize = 32;
/// The maximum length of the text of a message or a call, in bytes.
pub(super) const TEXT_BYTES_MAX: usize = 200;

/// The state of a running member, with the last entries in its memory as `text` describes them.
pub fn member_card(id: u64, raft: &Raft, text: impl Fn(&Entry) -> String) -> scene::Node {
    let status = raft.status();
    let members = &status.membership;
    let names = |ids: &BTreeSet<NodeId>| {
        ids.iter().map(|id| format!("n{}", id.value())).collect::<Vec<_>>().join(" ")
    };
    let vote = raft.hard_state().vote.map_or("none".to_owned(), |id| format!("n{}", id.value()));
    let mut details =
        BTreeMap::from([("vote".to_owned(), vote), ("voters".to_owned(), names(&members.voters))]);
    if members.is_joint() {
        details.insert("voters (old)".to_owned(), names(&members.outgoing));
    }
    let older = raft.entries().count().saturating_sub(ENTRIES_MAX);
    let log = raft.entries().skip(older).map(|entry| {
        scene::Entry(entry.index.value(), entry.term.value(), short(text(entry), ENTRY_BYTES_MAX))
    });
    scene::Node {
        id,
        role: status.role_name(NodeId::new(id)).to_owned(),
        term: status.term.value(),
        leader: status.leader.map_or(0, NodeId::value),
        last: status.last.value(),
        commit: status.commit.value(),
        applied: status.applied.value(),
        log: Some(log.collect()),
        details,
        ..scene::Node::default()
    }
}

/// One Raft message, still without sender and receiver. `text` describes its entries.
#[must_use]
pub fn raft_message(message: &Message, text: fn(&Entry) -> String) -> scene::Message {
    let kind = message.kind_name();
    let text = short(describe::message(message, text), TEXT_BYTES_MAX);
    scene::Message { kind: kind.to_owned(), count: 1, text, ..scene::Message::default() }
}

/// A fault in a cluster of this many nodes, still without its id and its end.
pub(crate) fn fault(fault: &Fault, nodes: u64) -> scene::Fault {
    let affects = |&(a, b): &(u64, u64)| match fault {
        Fault::Partition { side, .. } => side.contains(&a) != side.contains(&b),
        Fault::OneWay { from, to, .. } => (a, b) == (*from, *to),
        _ => a != b && fault.nodes().is_empty(),
    };
    let links = (1..=nodes).flat_map(|a| (1..=nodes).map(move |b| (a, b)));
    let named = fault.nodes();
    let affected: Vec<u64> = (1..=nodes).filter(|id| named.contains(id)).collect();
    let detail = match fault {
        Fault::OneWay { from, to, .. } => format!("n{from} to n{to} is cut"),
        Fault::Loss { percent, .. }
        | Fault::Duplicate { percent, .. }
        | Fault::Reorder { percent, .. } => format!("{percent} % of messages"),
        Fault::Delay { up_to_ms, .. } => format!("up to {up_to_ms} ms"),
        Fault::Jump { node, by_ms } => format!("the clock of n{node} by {by_ms} ms"),
        _ => affected.iter().map(|id| format!("n{id}")).collect::<Vec<_>>().join(", "),
    };
    scene::Fault {
        kind: fault.name(),
        nodes: affected,
        links: links.filter(affects).collect(),
        text: format!("{}: {detail}", fault.name().replace('_', " ")),
        ..scene::Fault::default()
    }
}

/// Cuts a text to at most `bytes`.
pub(super) fn short(mut text: String, bytes: usize) -> String {
    if text.len() > bytes {
        text.truncate(text.floor_char_boundary(bytes - '…'.len_utf8()));
        text.push('…');
    }
    text
}

/// The time of a scene, to the microsecond.
pub(super) fn millis(nanos: u64) -> f64 {
    (nanos / 1_000) as f64 / 1_000.0
}
