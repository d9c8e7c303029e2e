//! Runs both checkers on a round, and sums the rounds up in one verdict per guarantee.
//!
//! A guarantee counts as held only if operations were answered and every round was proven legal. Later
//! rounds never clear a violation, or a round that the checkers could not decide.

use std::{collections::BTreeMap, sync::Arc};

use super::feed::Feed;
use quorate_sim::{
    checker::{self, Budget, black_box, witness},
    history::{Answer, Call, History, Line, Outcome},
};
use quorate_timeline::{Verdict, What};

/// The budget of the black-box checker for a round, in steps.
const STEPS: u64 = 200_000;

/// A guarantee that the page shows.
struct Guarantee {
    /// The checkers split a history into parts. Those of this guarantee have names with this prefix.
    part_prefix: &'static str,
    title: &'static str,
}

const GUARANTEES: [Guarantee; 4] = [
    Guarantee { part_prefix: "keys", title: "Keys are linearizable" },
    Guarantee { part_prefix: "lock", title: "A lock has one holder" },
    Guarantee { part_prefix: "stream", title: "Events are kept once, in order" },
    Guarantee { part_prefix: "service", title: "Registered instances are listed" },
];

// The indexes into `GUARANTEES`, and into each array with one element per guarantee.
const KEYS: usize = 0;
const LOCKS: usize = 1;
const STREAMS: usize = 2;
const SERVICES: usize = 3;

/// The index of the guarantee that a call tests.
const fn guarantee_of_call(call: &Call) -> usize {
    match call {
        Call::Acquire { .. } | Call::Release { .. } | Call::Describe { .. } => LOCKS,
        Call::Append { .. } | Call::ReadStream { .. } => STREAMS,
        Call::Register { .. } | Call::Resolve { .. } => SERVICES,
        _ => KEYS,
    }
}

/// The index of the guarantee that a finding violates: that of its rule, or else that of its operation.
fn guarantee_of_finding(
    rule: &str,
    op: Option<u64>,
    guarantee_by_op: &BTreeMap<u64, usize>,
) -> usize {
    if rule.starts_with("lock") {
        LOCKS
    } else if rule.starts_with("event") {
        STREAMS
    } else if let Some(op) = op {
        guarantee_by_op[&op]
    } else {
        KEYS
    }
}

#[derive(Debug)]
struct Violation {
    text: String,
    /// The id on the page of the operation that shows the violation.
    op: Option<u64>,
}

/// What is known of one guarantee.
#[derive(Debug, Default)]
pub(super) struct Checked {
    /// The number of operations that succeeded.
    answered: u64,
    /// The number of operations whose outcome is unknown.
    unknown: u64,
    pub(super) is_proven: bool,
    /// The first violation.
    violation: Option<Violation>,
}

/// Checks a round. `point_at` converts the number of an operation to its id on the page.
pub(super) fn check_round(
    mut history: History,
    point_at: impl Fn(&History, u64) -> u64,
) -> [Checked; 4] {
    let mut checked: [Checked; 4] = Default::default();
    let mut guarantee_by_op = BTreeMap::new();
    for line in &mut history.lines {
        match line {
            Line::Call { id, call, .. } => {
                guarantee_by_op.insert(*id, guarantee_of_call(call));
            }
            Line::Return { id, outcome: Outcome::Ok(answer), .. } => {
                checked[guarantee_by_op[id]].answered += 1;
                replace_positions_with_versions(answer);
            }
            Line::Return { id, outcome: Outcome::Unknown { .. }, .. } => {
                checked[guarantee_by_op[id]].unknown += 1;
            }
            _ => {}
        }
    }

    let report = witness(&history).with(black_box(&history, &mut Budget::steps(STEPS)));
    for finding in &report.findings {
        let index = guarantee_of_finding(finding.rule, finding.op, &guarantee_by_op);
        if checked[index].violation.is_none() {
            let text = format!("{} ({})", finding.message, finding.rule);
            let op = finding.op.map(|op| point_at(&history, op));
            checked[index].violation = Some(Violation { text, op });
        }
    }

    for (checked, guarantee) in checked.iter_mut().zip(GUARANTEES) {
        let parts = report.parts.iter().filter(|part| part.name.starts_with(guarantee.part_prefix));
        let worst = parts.map(|part| part.verdict).max();
        // A round without an answered operation has nothing to prove.
        checked.is_proven = checked.answered == 0 || worst == Some(checker::Verdict::Legal);
    }
    checked
}

/// Replaces the positions in an answer with the versions in the stream.
///
/// The checkers demand positions without gaps, but other clients and rounds append too. A round has
/// one stream, whose versions are the positions that it would have alone.
fn replace_positions_with_versions(answer: &mut Answer) {
    match answer {
        Answer::Appended { first_version, first_position, .. } => *first_position = *first_version,
        Answer::Events { events } => {
            for event in events {
                event.position = event.version;
            }
        }
        _ => {}
    }
}

/// The verdicts over all rounds.
#[derive(Debug)]
pub(super) struct Verdicts {
    feed: Arc<Feed>,
    totals: [Checked; 4],
    /// The number of rounds that wait for the cluster.
    waiting: usize,
    /// Whether no operation of the last round was answered.
    is_silent: bool,
    /// The verdicts that were last emitted.
    shown: [Verdict; 4],
}

impl Verdicts {
    pub(super) fn new(feed: Arc<Feed>) -> Self {
        let totals = GUARANTEES.map(|_| Checked { is_proven: true, ..Checked::default() });
        Self { feed, totals, waiting: 0, is_silent: false, shown: Default::default() }
    }

    /// Records that a round cannot be checked until the cluster responds.
    pub(super) fn wait(&mut self) {
        self.waiting += 1;
        self.show();
    }

    /// Adds a round to the totals. `has_waited` is whether [`Self::wait`] was called for it.
    pub(super) fn add(&mut self, round: [Checked; 4], has_waited: bool) {
        if has_waited {
            self.waiting -= 1;
        }
        self.is_silent = round.iter().all(|checked| checked.answered == 0);
        for (total, checked) in self.totals.iter_mut().zip(round) {
            total.answered += checked.answered;
            total.unknown += checked.unknown;
            total.is_proven &= checked.is_proven;
            if total.violation.is_none() {
                total.violation = checked.violation;
            }
        }
        self.show();
    }

    /// Emits the verdicts that have changed.
    pub(super) fn show(&mut self) {
        for (index, guarantee) in GUARANTEES.iter().enumerate() {
            let verdict = self.verdict(guarantee, &self.totals[index]);
            if verdict != self.shown[index] {
                self.shown[index] = verdict.clone();
                self.feed.emit(What::Verdict(verdict));
            }
        }
    }

    fn verdict(&self, guarantee: &Guarantee, total: &Checked) -> Verdict {
        let rule = guarantee.title.to_owned();
        if let Some(violation) = &total.violation {
            let ops = Vec::from_iter(violation.op);
            return Verdict { rule, held: Some(false), text: violation.text.clone(), ops };
        }
        if let Some(text) = self.why_undecided(total) {
            return Verdict { rule, held: None, text, ops: Vec::new() };
        }
        let answered = total.answered;
        let text = match total.unknown {
            0 => format!("{answered} operations checked"),
            unknown => format!("{answered} operations checked, and {unknown} of unknown outcome"),
        };
        Verdict { rule, held: Some(true), text, ops: Vec::new() }
    }

    /// The reason why a guarantee without a violation does not count as held, if there is one.
    fn why_undecided(&self, total: &Checked) -> Option<String> {
        let answered = total.answered;
        if !total.is_proven {
            Some("the checkers could not prove a round legal".into())
        } else if answered == 0 {
            Some("no operation is checked yet".into())
        } else if self.waiting > 0 || self.is_silent {
            Some(format!("held for {answered} operations; the check waits for responses"))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(name: &str) -> [Checked; 4] {
        let path = format!("{}/../../../tests/histories/{name}.jsonl", env!("CARGO_MANIFEST_DIR"));
        check_round(History::read(&std::fs::read(path).unwrap()[..]).unwrap(), |_, op| op)
    }

    #[test]
    fn each_guarantee_can_turn_red_and_stays_so() {
        let names = ["register-stale-read", "lock-two-holders", "event-lost", "discovery-visible"];
        for (at, name) in names.into_iter().enumerate() {
            let mut verdicts = Verdicts::new(Feed::new("test"));
            verdicts.add(round(name), false);
            verdicts.add(round("register-legal"), false);
            for (other, verdict) in verdicts.shown.iter().enumerate() {
                assert_eq!(verdict.held == Some(false), other == at, "{name}: {verdict:?}");
            }
            assert_eq!(verdicts.shown[at].ops.len(), 1);
        }
    }

    #[test]
    fn what_is_not_proven_is_never_green() {
        let mut verdicts = Verdicts::new(Feed::new("test"));
        let mut add = |round| {
            verdicts.add(round, false);
            verdicts.shown.clone().map(|verdict| verdict.held)
        };
        assert_eq!(add(round("register-legal")), [Some(true), None, None, None]);
        assert_eq!(add(Default::default()), [None; 4]);
        assert_eq!(add(round("register-legal")), [None; 4]);
    }
}
