//! Checks the history of a run with both checkers.

use quorate_sim::{
    checker::{Budget, Report, Verdict, black_box, witness},
    history::{Answer, History, Line, Outcome, Versioned},
};

/// The maximum number of steps of the black-box checker.
const STEPS: u64 = 50_000_000;

/// Checks a history; the test fails unless both checkers find it legal.
pub(crate) fn check_history(name: &str, history: &History) {
    let (log, search) = verdicts(history);
    println!("{name}: {:?}", log.counts);
    let both = [("the log witness", log), ("the black box", search)];
    for (oracle, report) in both {
        assert!(
            report.verdict == Verdict::Legal,
            "{name}: {oracle} says {:?}: {:#?}{:#?}",
            report.verdict,
            report.findings,
            report.parts.iter().filter(|part| part.verdict != Verdict::Legal).collect::<Vec<_>>()
        );
    }
}

/// The reports of both checkers.
fn verdicts(history: &History) -> (Report, Report) {
    (witness(history), black_box(history, &mut Budget::steps(STEPS)))
}

/// Checks that a legal history becomes illegal when a response is changed: this proves that the
/// test would detect wrong responses.
pub(crate) fn lies_are_found(name: &str, history: &History) {
    for (lie, value) in [("lost", None), ("made up", Some("nobody wrote this".to_owned()))] {
        let mut history = history.clone();
        let delivered = last_value(&mut history);
        *delivered =
            value.map(|value| Versioned { value, ..delivered.clone().expect("it was there") });
        let (log, search) = verdicts(&history);
        assert_eq!(log.verdict, Verdict::Illegal, "{name}: {lie}: the log witness");
        assert_eq!(search.verdict, Verdict::Illegal, "{name}: {lie}: the black box");
    }
}

/// The value that the last successful read of a key returned.
fn last_value(history: &mut History) -> &mut Option<Versioned> {
    let last = history.lines.iter().rposition(|line| {
        matches!(
            line,
            Line::Return { outcome: Outcome::Ok(Answer::Got { value: Some(_), .. }), .. }
        )
    });
    match &mut history.lines[last.expect("a run ends with reads")] {
        Line::Return { outcome: Outcome::Ok(Answer::Got { value, .. }), .. } => value,
        _ => unreachable!("it was looked for"),
    }
}
