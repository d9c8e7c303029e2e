//! The operations, notes and charts of a scene, from the clients' history.

use std::collections::BTreeMap;

use super::shapes::{TEXT_BYTES_MAX, millis, short};
use crate::{
    checker::{describe_answer, describe_call},
    history::{History, Line, Outcome},
};
use quorate_timeline::{Event, Note, Op, Sample, What};

/// The maximum number of operations.
const OPS_MAX: u64 = 3_000;
/// The maximum number of notes.
const NOTES_MAX: usize = 1_000;
/// The number of points of a chart.
const POINTS: usize = 60;

/// The events of a history that ends at `end_ms`, not ordered. Of too many operations, those up to
/// `culprit` are kept, or else the last ones; the charts count all.
pub(crate) fn calls(history: &History, culprit: Option<u64>, end_ms: f64) -> Vec<Event> {
    let total = history.lines.iter().filter(|line| matches!(line, Line::Call { .. })).count();
    let last = culprit.unwrap_or(total as u64).max(OPS_MAX);
    let shown = last - OPS_MAX + 1..=last;
    let mut events = Vec::new();
    let mut notes = Vec::new();
    let mut open = BTreeMap::new();
    let width = end_ms / POINTS as f64;
    let mut latencies = vec![Vec::new(); POINTS];
    for line in &history.lines {
        let t = millis(line.time());
        let op = match line {
            Line::Call { id, client, call, .. } => {
                let text = short(describe_call(call), TEXT_BYTES_MAX);
                let client = format!("client {client}");
                let op = Op { id: *id, client, since: t, outcome: "open".to_owned(), text };
                open.entry(*id).or_insert(op).clone()
            }
            Line::Return { id, outcome, .. } => {
                let Some(op) = open.remove(id) else { continue };
                let (outcome, response) = match outcome {
                    Outcome::Ok(answer) => {
                        latencies[((t / width) as usize).min(POINTS - 1)].push(t - op.since);
                        ("ok", describe_answer(answer))
                    }
                    Outcome::Refused { reason, .. } => ("failed", reason.clone()),
                    Outcome::Unknown { reason } => ("unknown", reason.clone()),
                };
                let text = format!("{} → {}", op.text, short(response, TEXT_BYTES_MAX));
                Op { outcome: outcome.to_owned(), text, ..op }
            }
            Line::Note { node, text, .. } => {
                let text = node.map_or_else(|| text.clone(), |node| format!("n{node}: {text}"));
                let note = Note { text: short(text, TEXT_BYTES_MAX), step: false };
                notes.push(Event { t, what: What::Note(note) });
                continue;
            }
            _ => continue,
        };
        if shown.contains(&op.id) {
            events.push(Event { t, what: What::Op(op) });
        }
    }
    events.extend(notes.drain(notes.len().saturating_sub(NOTES_MAX)..));
    events.extend(charts(latencies, width));
    events
}

/// The points of both charts, from the latencies in each interval of `width` milliseconds.
fn charts(latencies: Vec<Vec<f64>>, width: f64) -> Vec<Event> {
    let mut events = Vec::new();
    for (mut spans, point) in latencies.into_iter().zip(1..) {
        let t = (width * f64::from(point)).floor();
        events.push(sample(t, "Throughput", "ops/s", &[("ok", spans.len() as f64 * 1e3 / width)]));
        spans.sort_by(f64::total_cmp);
        if let Some(&max) = spans.last() {
            events.push(sample(
                t,
                "Latency",
                "ms",
                &[("p50", spans[spans.len() / 2]), ("max", max)],
            ));
        }
    }
    events
}

fn sample(t: f64, chart: &str, unit: &str, values: &[(&str, f64)]) -> Event {
    let values = values.iter().map(|&(line, value)| (line.to_owned(), value)).collect();
    Event {
        t,
        what: What::Sample(Sample { chart: chart.to_owned(), unit: unit.to_owned(), values }),
    }
}
