//! Collects the events of a scene, and numbers its operations and faults.

use std::collections::{BTreeMap, BTreeSet};

use quorate_timeline::{Event, Fault, Message, Node, Note, Op, Sample, Verdict, What};

/// How many operations the scene of a model shows, besides those that its verdict names.
const OPS_SHOWN: usize = 60;
/// Frequent messages are counted over this many milliseconds.
const FLOW_MS: u64 = 100;

/// The result of a check.
pub(crate) enum Finding {
    Held(String),
    /// The operations, first the one that broke the guarantee, and what is wrong with that one.
    Broken(Vec<u64>, String),
    Undecided(String),
}

/// How an operation ended for its client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ended {
    Ok,
    Failed,
    Unknown,
}

/// A scene that is being recorded.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// The time of the next events, in milliseconds.
    pub(crate) now: u64,
    events: Vec<Event>,
    ops: Vec<Op>,
    cards: BTreeMap<u64, Node>,
    /// The position in `events` of the latest count, by sender, receiver and kind.
    flows: BTreeMap<(u64, u64, String), usize>,
    topics: BTreeSet<&'static str>,
}

impl Recorder {
    pub(crate) fn add(&mut self, what: What) {
        self.events.push(Event { t: self.now as f64, what });
    }

    /// Ends a step of the story. The text describes what has been recorded since the last one.
    pub(crate) fn step(&mut self, text: impl Into<String>) {
        self.add(What::Note(Note { text: text.into(), step: true }));
    }

    /// A step for only the first occurrence of something.
    pub(crate) fn first(&mut self, topic: &'static str, text: impl Into<String>) {
        if self.topics.insert(topic) {
            self.step(text);
        }
    }

    /// Shows a card if it has changed.
    pub(crate) fn node(&mut self, node: Node) {
        if self.cards.get(&node.id) != Some(&node) {
            self.cards.insert(node.id, node.clone());
            self.add(What::Node(node));
        }
    }

    /// Shows a member as stopped, with its last state.
    pub(crate) fn down(&mut self, id: u64) {
        self.node(Node { role: "down".into(), ..self.cards[&id].clone() });
    }

    /// Shows a participant that is not a member of a cluster.
    pub(crate) fn card(
        &mut self,
        id: u64,
        name: &str,
        role: &str,
        lines: &[(&str, &dyn ToString)],
    ) {
        let details = lines.iter().map(|&(label, text)| (label.into(), text.to_string())).collect();
        self.node(Node { id, name: name.into(), role: role.into(), details, ..Node::default() });
    }

    pub(crate) fn message(&mut self, from: u64, to: u64, kind: &str, text: &str) {
        let kind = kind.into();
        let text = text.into();
        self.add(What::Message(Message { from, to, kind, count: 1, text, ..Message::default() }));
    }

    /// Counts one of many similar messages.
    pub(crate) fn flow(&mut self, from: u64, to: u64, kind: &str) {
        if let Some(&at) = self.flows.get(&(from, to, kind.into()))
            && let Event { t, what: What::Message(message) } = &mut self.events[at]
            && self.now < *t as u64 + FLOW_MS
        {
            message.count += 1;
        } else {
            self.flows.insert((from, to, kind.into()), self.events.len());
            self.message(from, to, kind, "");
        }
    }

    /// Begins an operation, and returns its id. The first is 1.
    pub(crate) fn begin(&mut self, client: impl Into<String>, text: impl Into<String>) -> u64 {
        let id = self.ops.len() as u64 + 1;
        let outcome = "open".to_owned();
        let op =
            Op { id, client: client.into(), since: self.now as f64, outcome, text: text.into() };
        self.ops.push(op.clone());
        self.add(What::Op(op));
        id
    }

    /// Ends an operation, and adds the response to its text.
    pub(crate) fn end(&mut self, id: u64, ended: Ended, response: &str) {
        let op = &mut self.ops[id as usize - 1];
        let outcome = match ended {
            Ended::Ok => "ok",
            Ended::Failed => "failed",
            Ended::Unknown => "unknown",
        };
        op.outcome = outcome.to_owned();
        op.text = format!("{} → {response}", op.text);
        let op = op.clone();
        self.add(What::Op(op));
    }

    /// An operation that succeeds at once.
    pub(crate) fn done(&mut self, client: &str, request: &str, answer: &str) -> u64 {
        let op = self.begin(client, request);
        self.end(op, Ended::Ok, answer);
        op
    }

    /// The latest state of an operation.
    pub(crate) fn op(&self, id: u64) -> &Op {
        &self.ops[id as usize - 1]
    }

    /// Begins a fault that lasts until [`Self::end_faults`], or beyond the end of the scene.
    pub(crate) fn fault(&mut self, kind: &str, nodes: &[u64], links: &[(u64, u64)], text: String) {
        self.add(What::Fault(Fault {
            id: self.events.len() as u64 + 1,
            kind: kind.to_owned(),
            nodes: nodes.to_vec(),
            links: links.to_vec(),
            until: f64::INFINITY,
            text,
        }));
    }

    /// Begins a fault of known length, which is also a step.
    pub(crate) fn inject(&mut self, kind: &str, nodes: &[u64], for_ms: u64, text: &str) {
        self.add(What::Fault(Fault {
            id: self.events.len() as u64 + 1,
            kind: kind.into(),
            nodes: nodes.into(),
            until: (self.now + for_ms) as f64,
            text: text.into(),
            ..Fault::default()
        }));
        self.step(format!("{text}."));
    }

    /// Ends the selected faults.
    pub(crate) fn end_faults(&mut self, selected: impl Fn(&Fault) -> bool) {
        for event in &mut self.events {
            if let What::Fault(fault) = &mut event.what
                && selected(fault)
            {
                fault.until = fault.until.min(self.now as f64);
            }
        }
    }

    /// Adds a point to each line of a chart.
    pub(crate) fn sample(
        &mut self,
        chart: &str,
        unit: &str,
        values: impl IntoIterator<Item = (impl Into<String>, f64)>,
    ) {
        let values = values.into_iter().map(|(line, value)| (line.into(), value)).collect();
        self.add(What::Sample(Sample { chart: chart.to_owned(), unit: unit.to_owned(), values }));
    }

    /// Like `sample`, but for whole numbers.
    pub(crate) fn chart(&mut self, chart: &str, unit: &str, lines: &[(impl AsRef<str>, u64)]) {
        self.sample(chart, unit, lines.iter().map(|(line, y)| (line.as_ref(), *y as f64)));
    }

    /// Ends the scene of a model: orders its events, and keeps a sample of its operations.
    pub(crate) fn conclude(mut self, rule: &str, finding: Finding) -> Vec<Event> {
        let (held, ops, mut text) = match finding {
            Finding::Held(text) => (Some(true), Vec::new(), text),
            Finding::Undecided(text) => (None, Vec::new(), text),
            Finding::Broken(ops, why) => {
                let Op { id, client, since, text, .. } = self.op(ops[0]);
                let request = text.split(" → ").next().unwrap_or_default();
                (
                    Some(false),
                    ops,
                    format!("operation {id} ({request}, by {client} at {since} ms) {why}"),
                )
            }
        };
        text[..1].make_ascii_uppercase();
        text.push('.');
        let every = self.ops.len().div_ceil(OPS_SHOWN) as u64;
        self.events.retain(|event| match &event.what {
            What::Op(op) => op.id.is_multiple_of(every) || ops.contains(&op.id),
            _ => true,
        });
        // A step follows everything that it describes.
        self.events.sort_by_key(|event| (event.t as u64, matches!(event.what, What::Note(_))));
        self.finish(Verdict { rule: rule.into(), held, text, ops })
    }

    /// Ends the scene with its verdict.
    pub(crate) fn finish(mut self, verdict: Verdict) -> Vec<Event> {
        self.add(What::Verdict(verdict));
        self.now += 1;
        self.end_faults(|_| true);
        self.events
    }
}

/// Items with commas between them, or "nothing".
pub(crate) fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() { "nothing".into() } else { items.join(", ") }
}
