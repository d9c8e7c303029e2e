//! Collects the events of a scene, and numbers its operations and faults.

use quorate_scene::{Event, Fault, Note, Op, Sample, Verdict, What};

/// A scene that is being recorded.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// The time of the next events, in milliseconds. It must not go back.
    pub(crate) now: u64,
    events: Vec<Event>,
    ops: Vec<Op>,
}

impl Recorder {
    pub(crate) fn add(&mut self, what: What) {
        self.events.push(Event { t: self.now as f64, what });
    }

    /// Ends a step of the story. The text describes what has been recorded since the last one.
    pub(crate) fn step(&mut self, text: impl Into<String>) {
        self.add(What::Note(Note { text: text.into(), step: true }));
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

    /// Ends an operation as `ok`, `failed` or `unknown`, and adds the response to its text.
    pub(crate) fn end(&mut self, id: u64, outcome: &str, response: &str) {
        let op = &mut self.ops[id as usize - 1];
        op.outcome = outcome.to_owned();
        op.text = format!("{} → {response}", op.text);
        let op = op.clone();
        self.add(What::Op(op));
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

    /// Ends the scene with its verdict.
    pub(crate) fn finish(mut self, verdict: Verdict) -> Vec<Event> {
        self.add(What::Verdict(verdict));
        self.now += 1;
        self.end_faults(|_| true);
        self.events
    }
}
