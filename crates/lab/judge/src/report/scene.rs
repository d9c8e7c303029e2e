//! The run as a recording for the page: a card and a lane for each copy, its output, and the story as steps.

use std::time::Duration;

use super::{files::millis, story::Story};
use crate::{
    call::{Call, Outcome},
    history::History,
};
use quorate_timeline::{self as timeline, Event, FORMAT, Node, Note, Op, Start, What};

/// The most calls and lines of output. The page gets the last ones, and all calls of the story.
const CALLS_MAX: usize = 50_000;
const LINES_MAX: usize = 20_000;

pub(super) fn events(
    history: &History,
    story: &Story,
    verdict: timeline::Verdict,
    end: Duration,
) -> Vec<Event> {
    let mut events = Vec::new();
    let mut add = |time, what| events.push(Event { t: millis(time), what });
    let note = |text, step| What::Note(Note { text, step });
    let start = Start {
        format: FORMAT,
        source: "test".to_owned(),
        title: "quorate lab test".to_owned(),
        ..Start::default()
    };
    add(Duration::ZERO, What::Start(start));
    for (time, id, state) in &history.states {
        add(
            *time,
            What::Node(Node {
                id: *id,
                name: format!("copy {id}"),
                role: state.clone(),
                ..Node::default()
            }),
        );
    }
    for (id, fault) in (1..).zip(&history.faults) {
        let until = millis(fault.end.unwrap_or(end));
        let text = fault.start.text.clone();
        let shown = timeline::Fault {
            id,
            kind: fault.kind.to_string(),
            nodes: fault.copies.clone(),
            links: Vec::new(),
            until,
            text,
        };
        add(fault.start.time, What::Fault(shown));
    }
    for (time, message) in &history.messages {
        add(*time, What::Message(message.clone()));
    }

    let first_call = history.calls.len().saturating_sub(CALLS_MAX);
    let first_line = history.output.len().saturating_sub(LINES_MAX);
    if first_call + first_line > 0 {
        add(
            Duration::ZERO,
            note(
                format!(
                    "This recording omits the first {first_call} calls and {first_line} lines of output."
                ),
                false,
            ),
        );
    }
    for call in &history.calls {
        if (call.id >= first_call && call.is_work()) || story.calls.contains(&call.id) {
            add(call.end.or(call.left).unwrap_or(end), What::Op(operation(call)));
        }
    }
    for printed in &history.output[first_line..] {
        add(
            printed.line.time,
            note(format!("{} prints: {}", printed.actor, printed.line.text), false),
        );
    }
    for line in &story.lines {
        add(line.time, note(line.text.clone(), true));
    }
    add(end, What::Verdict(verdict));
    events.sort_by(|a, b| a.t.total_cmp(&b.t));
    events
}

fn operation(call: &Call) -> Op {
    let outcome = match call.outcome {
        Outcome::Ok => "ok",
        Outcome::Refused(_) | Outcome::Dropped => "failed",
        Outcome::Unknown => "unknown",
    };
    Op {
        id: call.id as u64,
        client: call.actor.to_string(),
        since: millis(call.start),
        outcome: outcome.to_owned(),
        text: call.describe(),
    }
}
