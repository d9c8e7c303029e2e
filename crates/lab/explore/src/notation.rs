//! Messages, writes and entries as text, for failures and for the golden scenarios of `crates/server/raft/tests/raft`.

use std::collections::BTreeSet;

use quorate_raft::{Append, AppendResult, Entry, HardState, Membership, Message, Payload};
use quorate_types::NodeId;

/// A message as scenarios show it.
pub fn describe(message: &Message) -> String {
    match message {
        Message::VoteRequest(r) => {
            let kind = if r.pre_vote { "pre-vote" } else { "vote" };
            let why = if r.leader_lost { ", lost the leader" } else { "" };
            let why = if r.transfer { ", the leader asked me to" } else { why };
            format!("{kind} in {:?}? log ends at {:?} {:?}{why}", r.term, r.last_index, r.last_term)
        }
        Message::VoteResponse(r) => {
            let kind = if r.pre_vote { "pre-vote" } else { "vote" };
            if r.granted {
                format!("{kind} granted for {:?}", r.term)
            } else {
                format!("{kind} refused in {:?}: {}", r.term, r.reason)
            }
        }
        Message::AppendRequest(r) => {
            let entries: Vec<String> = r.entries.iter().map(describe_entry).collect();
            let after = format!("after {:?} {:?}", r.prev_index, r.prev_term);
            let commit = r.commit;
            format!("append in {:?} {after} [{}], commit {commit:?}", r.term, entries.join(", "))
        }
        Message::AppendResponse(r) => match r.result {
            AppendResult::Matched { match_index } => format!("matched through {match_index:?}"),
            AppendResult::Conflict { rejected, term, index } if term.is_zero() => {
                format!("conflict at {rejected:?}: my log ends before {index:?}")
            }
            AppendResult::Conflict { rejected, term, index } => {
                format!("conflict at {rejected:?}: mine is {term:?}, from {index:?} on")
            }
            AppendResult::Stale => format!("refused: it is {:?}", r.term),
        },
        Message::TimeoutNow(r) => format!("campaign now, says the leader of {:?}", r.term),
        Message::Heartbeat(r) => {
            format!("heartbeat in {:?}, round {}, commit {:?}", r.term, r.round, r.commit)
        }
        Message::HeartbeatResponse(r) => format!("heard round {} in {:?}", r.round, r.term),
    }
}

/// A write as scenarios show it.
pub fn describe_write(before: HardState, write: &Append) -> String {
    let mut words = Vec::new();
    if (before.term, before.vote) != (write.hard.term, write.hard.vote) {
        let vote =
            write.hard.vote.map_or("no vote".to_owned(), |vote| format!("vote for {vote:?}"));
        words.push(format!("{:?} {vote}", write.hard.term));
    }
    words.extend(write.reset_to.map(|start| format!("log starts after {:?}", start.index)));
    words.extend(write.truncate_from.map(|from| format!("cut from {from:?}")));
    words.extend(write.entries.iter().map(describe_entry));
    if words.is_empty() {
        words.push(format!("{:?}", write.log_mark));
    }
    words.join(", ")
}

/// An entry as scenarios show it.
pub fn describe_entry(entry: &Entry) -> String {
    let what = match &entry.payload {
        Payload::Noop => "noop".to_owned(),
        Payload::Command(data) => String::from_utf8_lossy(data).into_owned(),
        Payload::Membership(new) => membership(new),
    };
    format!("{:?} {:?} {what}", entry.index, entry.term)
}

/// A membership as scenarios show it.
pub fn membership(membership: &Membership) -> String {
    let list = |ids: &BTreeSet<NodeId>| {
        ids.iter().map(|id| format!("{id:?}")).collect::<Vec<_>>().join(" ")
    };
    let mut words = format!("voters {}", list(&membership.voters));
    if membership.is_joint() {
        words += &format!(" and the old ones {}", list(&membership.outgoing));
    }
    if !membership.learners.is_empty() {
        words += &format!(", learners {}", list(&membership.learners));
    }
    words
}
