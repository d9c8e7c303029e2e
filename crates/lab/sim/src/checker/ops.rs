//! The operations of a history: each call with its outcome, in the order of the calls.
//!
//! The order is determined by the lines, not by their times. This module only rejects histories
//! that are malformed.

use std::collections::BTreeMap;

use crate::{
    checker::describe,
    history::{Answer, Call, History, Line, Outcome},
};

/// The outcome of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End<'a> {
    /// Executed.
    Ok(&'a Answer),
    /// Refused: it had no effect and never will.
    Refused {
        /// Why.
        reason: &'a str,
        /// The actual version.
        actual: Option<u64>,
    },
    /// Unknown.
    Unknown,
}

/// A call with its outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Op<'a> {
    pub(crate) id: u64,
    pub(crate) client: u64,
    pub(crate) node: Option<u64>,
    pub(crate) call: &'a Call,
    pub(crate) end: End<'a>,
    /// The line of the call.
    pub(crate) called: usize,
    pub(crate) call_time: u64,
    /// The line of the return; `usize::MAX` if the outcome is unknown.
    pub(crate) returned: usize,
    /// When it returned; `u64::MAX` if the outcome is unknown.
    pub(crate) return_time: u64,
}

impl Op<'_> {
    /// Whether this operation had returned when the other one was called.
    pub(crate) const fn before(&self, other: &Op<'_>) -> bool {
        self.returned < other.called
    }

    /// Whether the outcome is unknown.
    pub(crate) const fn is_unknown(&self) -> bool {
        matches!(self.end, End::Unknown)
    }

    /// A description of the operation: client, node, call, times and response.
    pub(crate) fn describe(&self) -> String {
        let node = self.node.map_or_else(String::new, |node| format!(" at node {node}"));
        let end = match self.end {
            End::Ok(answer) => format!("answered {}", describe::answer(answer)),
            End::Refused { reason, .. } => format!("was refused ({reason})"),
            End::Unknown => "has no known outcome".to_owned(),
        };
        let until = match self.return_time {
            u64::MAX => "open".to_owned(),
            time => describe::time(time),
        };
        format!(
            "call {} of client {}{node}, {} {end} ({} to {until})",
            self.id,
            self.client,
            describe::call(self.call),
            describe::time(self.call_time),
        )
    }
}

/// Why a history cannot be checked: it is malformed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Malformed {
    /// The line, counted from 0 without the header.
    pub line: usize,
    /// What is wrong with it.
    pub message: String,
}

/// Checks whether a history is well formed.
///
/// # Errors
/// If a call's number is used twice, a call returns twice, a response does not belong to its call,
/// or the time decreases.
pub fn check_form(history: &History) -> Result<(), Malformed> {
    read(history).map(|_| ())
}

/// The maximum valid revision, token, version or position.
const NUMBER_MAX: u64 = 1 << 62;

/// The largest number in a line that determines an order.
fn largest(line: &Line) -> u64 {
    match line {
        Line::Call {
            call:
                Call::Put { require_lock: Some((_, number)), .. }
                | Call::RenewLock { fencing_token: number, .. }
                | Call::Release { fencing_token: number, .. }
                | Call::GuardedWrite { fencing_token: number, .. }
                | Call::Append { expected_version: Some(number), .. }
                | Call::ReadStream { from: number, .. }
                | Call::Compact { revision: number },
            ..
        } => *number,
        Line::Return { outcome: Outcome::Ok(answer), .. } => match answer {
            Answer::Got { revision, .. }
            | Answer::Done { revision }
            | Answer::Deleted { revision, .. }
            | Answer::Swapped { revision, .. }
            | Answer::Txn { revision, .. }
            | Answer::Opened { revision, .. }
            | Answer::Registered { revision }
            | Answer::Resolved { revision, .. } => revision.unwrap_or(0),
            Answer::Acquired { fencing_token, .. } => *fencing_token,
            Answer::Described { holder, revision } => {
                let token = holder.as_ref().map_or(0, |held| held.fencing_token);
                token.max(revision.unwrap_or(0))
            }
            Answer::Appended { first_version, first_position, .. } => {
                *first_version.max(first_position)
            }
            Answer::Events { events } => {
                events.iter().map(|event| event.version.max(event.position)).max().unwrap_or(0)
            }
            _ => 0,
        },
        Line::Return { outcome: Outcome::Refused { actual, .. }, .. } => actual.unwrap_or(0),
        Line::WatchBegins { after: number, .. }
        | Line::WatchDelivered { revision: number, .. }
        | Line::WatchProgress { revision: number, .. }
        | Line::WatchCompacted { through: number, .. }
        | Line::SubscriptionBegins { from: number, .. } => *number,
        Line::SubscriptionDelivered { event, .. } => event.version.max(event.position),
        _ => 0,
    }
}

/// The operations in the order of their calls.
pub(crate) fn read(history: &History) -> Result<Vec<Op<'_>>, Malformed> {
    let mut ops: Vec<Op<'_>> = Vec::new();
    let mut open: BTreeMap<u64, Option<usize>> = BTreeMap::new();
    let mut time_before = 0;
    for (at, line) in history.lines.iter().enumerate() {
        let wrong = |message: String| Malformed { line: at, message };
        if line.time() < time_before {
            return Err(wrong(format!("the time goes back from {time_before} to {}", line.time())));
        }
        time_before = line.time();
        if largest(line) > NUMBER_MAX {
            return Err(wrong(format!("a number is larger than {NUMBER_MAX}")));
        }
        match line {
            Line::Call { time, id, client, node, call } => {
                if open.insert(*id, Some(ops.len())).is_some() {
                    return Err(wrong(format!("call number {id} is used twice")));
                }
                ops.push(Op {
                    id: *id,
                    client: *client,
                    node: *node,
                    call,
                    end: End::Unknown,
                    called: at,
                    call_time: *time,
                    returned: usize::MAX,
                    return_time: u64::MAX,
                });
            }
            Line::Return { time, id, outcome } => {
                let Some(op) = open.get_mut(id).and_then(Option::take) else {
                    return Err(wrong(format!("call {id} returns, but is not open")));
                };
                let op = &mut ops[op];
                op.end = match outcome {
                    Outcome::Ok(answer) if describe::fits(op.call, answer) => End::Ok(answer),
                    Outcome::Ok(answer) => {
                        let call = describe::call(op.call);
                        let answer = describe::answer(answer);
                        return Err(wrong(format!("{answer} is not an answer to {call}")));
                    }
                    Outcome::Refused { reason, actual } => End::Refused { reason, actual: *actual },
                    Outcome::Unknown { .. } => continue,
                };
                op.returned = at;
                op.return_time = *time;
            }
            _ => {}
        }
    }
    Ok(ops)
}
