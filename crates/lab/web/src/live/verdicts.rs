//! Runs both checkers on a round, and sums the rounds up in one verdict per guarantee.
//!
//! A guarantee counts as held only if operations were answered and every round was proven legal. A
//! violation stays, and so does a round that the checkers could not decide.

use std::{collections::BTreeMap, sync::Arc};

use super::feed::Feed;
use quorate_sim::{
    checker::{self, Budget, black_box, witness},
    history::{Answer, Call, History, Line, Outcome},
};
use quorate_timeline::{Verdict, What};

/// The budget of the black-box checker for a round, in steps.
const STEPS: u64 = 200_000;

/// The beginning of the names of the checkers' parts, and the guarantee that they stand for.
const GUARANTEES: [(&str, &str); 4] = [
    ("keys", "Keys are linearizable"),
    ("lock", "A lock has one holder"),
    ("stream", "Events are kept once, in order"),
    ("service", "Registered instances are listed"),
];

/// The index of a call's guarantee.
const fn guarantee(call: &Call) -> usize {
    match call {
        Call::Acquire { .. } | Call::Release { .. } | Call::Describe { .. } => 1,
        Call::Append { .. } | Call::ReadStream { .. } => 2,
        Call::Register { .. } | Call::Resolve { .. } => 3,
        _ => 0,
    }
}

/// What is known of one guarantee.
#[derive(Debug, Default)]
pub(super) struct Checked {
    answered: u64,
    unknown: u64,
    pub(super) is_proven: bool,
    /// The first violation, and its operation.
    violation: Option<(String, Option<u64>)>,
}

/// Checks a round. `point_at` converts the number of an operation to its id on the page.
pub(super) fn check_round(
    mut history: History,
    point_at: impl Fn(&History, u64) -> u64,
) -> [Checked; 4] {
    let mut checked: [Checked; 4] = Default::default();
    let mut calls = BTreeMap::new();
    for line in &mut history.lines {
        match line {
            Line::Call { id, call, .. } => {
                calls.insert(*id, guarantee(call));
            }
            Line::Return { id, outcome: Outcome::Ok(answer), .. } => {
                checked[calls[id]].answered += 1;
                count_positions_in_stream(answer);
            }
            Line::Return { id, outcome: Outcome::Unknown { .. }, .. } => {
                checked[calls[id]].unknown += 1
            }
            _ => {}
        }
    }
    let report = witness(&history).with(black_box(&history, &mut Budget::steps(STEPS)));
    for finding in &report.findings {
        let at = match finding.op {
            _ if finding.rule.starts_with("lock") => 1,
            _ if finding.rule.starts_with("event") => 2,
            op => op.map_or(0, |op| calls[&op]),
        };
        checked[at].violation.get_or_insert_with(|| {
            (
                format!("{} ({})", finding.message, finding.rule),
                finding.op.map(|op| point_at(&history, op)),
            )
        });
    }
    for (checked, (prefix, _)) in checked.iter_mut().zip(GUARANTEES) {
        let parts = report.parts.iter().filter(|part| part.name.starts_with(prefix));
        let worst = parts.map(|part| part.verdict).max();
        checked.is_proven = checked.answered == 0 || worst == Some(checker::Verdict::Legal);
    }
    checked
}

/// The checkers demand positions without gaps, but other clients and rounds append too. A round has
/// one stream, whose versions are the positions that it would have alone.
fn count_positions_in_stream(answer: &mut Answer) {
    match answer {
        Answer::Appended { first_version, first_position, .. } => *first_position = *first_version,
        Answer::Events { events } => {
            events.iter_mut().for_each(|event| event.position = event.version)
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
    shown: [Verdict; 4],
}

impl Verdicts {
    pub(super) fn new(feed: Arc<Feed>) -> Self {
        let totals = GUARANTEES.map(|_| Checked { is_proven: true, ..Checked::default() });
        Self { feed, totals, waiting: 0, is_silent: false, shown: Default::default() }
    }

    /// A round cannot be checked until the cluster responds.
    pub(super) fn wait(&mut self) {
        self.waiting += 1;
        self.show();
    }

    pub(super) fn add(&mut self, round: [Checked; 4], has_waited: bool) {
        self.waiting -= usize::from(has_waited);
        self.is_silent = round.iter().all(|checked| checked.answered == 0);
        for (total, checked) in self.totals.iter_mut().zip(round) {
            total.answered += checked.answered;
            total.unknown += checked.unknown;
            total.is_proven &= checked.is_proven;
            total.violation = total.violation.take().or(checked.violation);
        }
        self.show();
    }

    /// Emits the verdicts that have changed.
    pub(super) fn show(&mut self) {
        for ((total, shown), (_, rule)) in self.totals.iter().zip(&mut self.shown).zip(GUARANTEES) {
            let Checked { answered, unknown, is_proven, violation } = total;
            let (held, text) = match violation {
                Some((text, _)) => (Some(false), text.clone()),
                None if !is_proven => (None, "the checkers could not prove a round legal".into()),
                None if *answered == 0 => (None, "no operation is checked yet".into()),
                None if self.waiting > 0 || self.is_silent => {
                    (None, format!("held for {answered} operations; the check waits for responses"))
                }
                None if *unknown == 0 => (Some(true), format!("{answered} operations checked")),
                None => (
                    Some(true),
                    format!("{answered} operations checked, and {unknown} of unknown outcome"),
                ),
            };
            let ops = violation.iter().filter_map(|(_, op)| *op).collect();
            let verdict = Verdict { rule: rule.to_owned(), held, text, ops };
            if verdict != *shown {
                *shown = verdict.clone();
                self.feed.emit(What::Verdict(verdict));
            }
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
