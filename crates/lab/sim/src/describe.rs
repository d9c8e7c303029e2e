//! Descriptions of the messages between nodes, for traces and scenes.

use crate::invariants::recorded::command_of;
use quorate_proto::command::v1::command::Op;
use quorate_raft::{AppendResult, Entry, Message, Payload};
use quorate_state_machine::policy;

/// A Raft message. `text` describes its entries.
pub(crate) fn message(message: &Message, text: fn(&Entry) -> String) -> String {
    match message {
        Message::VoteRequest(r) => {
            let kind = if r.pre_vote { "would you vote for me" } else { "vote for me" };
            let why = match (r.leader_lost, r.transfer) {
                (_, true) => ", the leader asked me to campaign",
                (true, _) => ", I lost the leader",
                _ => "",
            };
            let index = r.last_index;
            let term = r.last_term;
            format!("{kind} in {:?}? my log ends at {index:?} of {term:?}{why}", r.term)
        }
        Message::VoteResponse(r) => {
            let kind = if r.pre_vote { "would vote" } else { "votes" };
            if r.granted {
                format!("{kind} for you in {:?}", r.term)
            } else {
                format!("no vote, it is {:?}: {}", r.term, r.reason)
            }
        }
        Message::AppendRequest(r) => {
            let index = r.prev_index;
            let term = r.prev_term;
            let entries = entries(&r.entries, text);
            format!(
                "append in {:?} after {index:?} of {term:?}: {entries}; commit {:?}, round {}",
                r.term, r.commit, r.round
            )
        }
        Message::AppendResponse(r) => match r.result {
            AppendResult::Matched { match_index } => {
                format!("is durable through {match_index:?}, in {:?}, round {}", r.term, r.round)
            }
            AppendResult::Conflict { rejected, term, index } if term.is_zero() => {
                format!("cannot append after {rejected:?}: my log ends before {index:?}")
            }
            AppendResult::Conflict { rejected, term, index } => {
                format!("cannot append after {rejected:?}: mine is of {term:?} from {index:?} on")
            }
            AppendResult::Stale => format!("refuses it: it is {:?}", r.term),
        },
        Message::Heartbeat(r) => {
            format!("leads in {:?}, commit {:?}, round {}", r.term, r.commit, r.round)
        }
        Message::HeartbeatResponse(r) => format!("answers round {} in {:?}", r.round, r.term),
        Message::TimeoutNow(r) => {
            format!("campaign now, asks the leader of {:?}", r.term)
        }
    }
}

fn entries(entries: &[Entry], text: fn(&Entry) -> String) -> String {
    let Some(last) = entries.last() else { return "nothing new".to_owned() };
    let what: Vec<String> = entries.iter().map(text).collect();
    format!("{:?} to {:?} ({})", entries[0].index, last.index, what.join(", "))
}

/// The content of an entry.
pub(crate) fn payload(entry: &Entry) -> String {
    match &entry.payload {
        Payload::Noop => "the term begins".to_owned(),
        Payload::Membership(_) => "a membership".to_owned(),
        Payload::Command(_) => {
            command_of(entry).op.map_or("an unreadable command".to_owned(), |op| name(&op))
        }
    }
}

/// The name of a command, with its subject.
fn name(op: &Op) -> String {
    let debug = format!("{op:?}");
    let kind = debug.split('(').next().unwrap_or_default();
    if let Op::ExpireSessions(expire) = op {
        let sessions = expire.sessions.iter().map(|session| session.session_id.to_string());
        return format!("{kind} {}", sessions.collect::<Vec<_>>().join(" "));
    }
    format!("{kind} {}", String::from_utf8_lossy(policy(op).subject)).trim_end().to_owned()
}
