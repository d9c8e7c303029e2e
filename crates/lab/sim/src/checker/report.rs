//! The result of a checker: a verdict, the violated rules by name, and counts.
//!
//! The names of rules are stable: shrinking requires that the same rule is violated, and
//! `docs/laboratory/linearizability-checks.md` lists them all.

use std::collections::BTreeMap;

use serde::Serialize;

/// The verdict about a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The history follows the rules; this is proven.
    Legal,
    /// Unknown: the budget was exhausted, or the responses have too little information. Does not
    /// mean legal.
    Unknown,
    /// The history violates a rule.
    Illegal,
}

/// A violation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The rule's name, one of [`super::RULES`].
    pub rule: &'static str,
    /// What happened, as text.
    pub message: String,
    /// The number of the call that shows it.
    pub op: Option<u64>,
    /// The line that shows it, counted from 0 without the header.
    pub line: Option<usize>,
    /// The legal responses, as text; empty if unknown.
    pub legal: Vec<String>,
}

/// An independent part of a history: a key, a set of keys that are connected by transactions, a
/// lock, or a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Part {
    /// Its name, such as `keys k0 k1` or `lock l0`.
    pub name: String,
    /// The number of operations.
    pub operations: usize,
    /// The verdict.
    pub verdict: Verdict,
    /// Why the verdict is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// For an illegal part, the calls of the longest legal order that was found, by number.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub order: Vec<u64>,
}

/// The counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    /// Calls.
    pub operations: u64,
    /// Executed calls.
    pub ok: u64,
    /// Refused calls.
    pub refused: u64,
    /// Calls with an unknown outcome.
    pub unknown: u64,
    /// Calls with an unknown outcome whose effect was observed.
    pub placed: u64,
    /// Pairs of clients that believed to hold the same lock at the same time.
    pub overlaps: u64,
    /// Changes delivered to watches.
    #[serde(rename = "told_changes")]
    pub delivered_changes: u64,
    /// Events delivered to subscriptions.
    #[serde(rename = "told_events")]
    pub delivered_events: u64,
    /// Search steps.
    pub steps: u64,
}

/// The result of a checker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The verdict about the whole history: illegal if any part is, else unknown if any part is.
    pub verdict: Verdict,
    /// The violations; the first one first.
    pub findings: Vec<Finding>,
    /// The parts, ordered by name.
    pub parts: Vec<Part>,
    /// The counts.
    pub counts: Counts,
}

impl Report {
    /// Combines parts and findings.
    pub(crate) fn new(findings: Vec<Finding>, mut parts: Vec<Part>, counts: Counts) -> Self {
        parts.sort_by(|a, b| a.name.cmp(&b.name));
        let worst = parts.iter().map(|part| part.verdict).max().unwrap_or(Verdict::Legal);
        let verdict = if findings.is_empty() { worst } else { Verdict::Illegal };
        Self { verdict, findings, parts, counts }
    }

    /// The report about a malformed history.
    pub(crate) fn malformed(line: usize, message: String) -> Self {
        let part = Part {
            name: "history".into(),
            operations: 0,
            verdict: Verdict::Unknown,
            why: Some(format!("line {} after the header: {message}", line + 1)),
            order: Vec::new(),
        };
        Self::new(Vec::new(), vec![part], Counts::default())
    }

    /// Combines the reports of both checkers. A part is illegal if one checker finds it illegal,
    /// and legal if one proves it.
    #[must_use]
    pub fn with(mut self, other: Self) -> Self {
        let mut parts: BTreeMap<String, Part> = BTreeMap::new();
        for part in self.parts.drain(..).chain(other.parts) {
            let Some(known) = parts.get_mut(&part.name) else {
                parts.insert(part.name.clone(), part);
                continue;
            };
            let rank = |verdict| match verdict {
                Verdict::Illegal => 2,
                Verdict::Legal => 1,
                Verdict::Unknown => 0,
            };
            let order =
                if known.order.is_empty() { part.order.clone() } else { known.order.clone() };
            if rank(part.verdict) > rank(known.verdict) {
                *known = part;
            }
            known.order = order;
        }
        self.findings.extend(other.findings);
        let counts = Counts {
            placed: self.counts.placed.max(other.counts.placed),
            overlaps: self.counts.overlaps.max(other.counts.overlaps),
            delivered_changes: self.counts.delivered_changes.max(other.counts.delivered_changes),
            delivered_events: self.counts.delivered_events.max(other.counts.delivered_events),
            steps: self.counts.steps + other.counts.steps,
            ..self.counts
        };
        Self::new(self.findings, parts.into_values().collect(), counts)
    }
}
