//! Runs a plan and reports the result. A panic of the program under test counts as a violated rule.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::{
    Counts,
    checker::{Budget, Finding, Verdict, black_box, witness},
    history::History,
    invariants::Broken,
    plan::Plan,
    scene::{Film, calls},
    world::World,
};
use quorate_timeline::{Event, FORMAT, Start, What};
use quorate_types::{Duration, Planted, Planting};

/// The limits of the texts that are taken from a panic.
const PANIC_RULE_CHARS_MAX: usize = 80;
const PANIC_MESSAGE_CHARS_MAX: usize = 600;

/// The maximum number of steps of the black-box checker per history.
const BLACK_BOX_STEPS: u64 = 50_000;

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// The violated rule, if any.
    pub broken: Option<Broken>,
    /// How often each event occurred.
    pub counts: Counts,
    /// The history of the clients.
    pub history: History,
    /// The trace, one line per event, if requested.
    pub trace: Vec<String>,
    /// The simulated time.
    pub simulated: Duration,
}

/// Runs a plan, with its bug if it names one.
///
/// # Panics
/// If that bug is unknown, which [`Plan::read`] and [`Plan::set_bug`] rule out.
#[must_use]
pub fn run(plan: &Plan, traced: bool) -> Report {
    run_filmed(plan, traced, None).0
}

/// Like [`run`], and records a scene of fewer than 24,000 events that ends in the verdict. If the run
/// has more, its older states and messages are merged, and its older operations are left out.
#[must_use]
pub fn scene(plan: &Plan) -> (Report, Vec<Event>) {
    let (report, film) = run_filmed(plan, false, Some(Film::default()));
    let bug = plan.settings.bug.as_ref().map(|bug| format!(" with the bug {bug}"));
    let title = format!("Seed {}{}", plan.settings.seed, bug.unwrap_or_default());
    let start =
        Start { format: FORMAT, source: "simulation".to_owned(), title, epoch_ms: 0, bug: None };
    let held = Some(report.broken.is_none());
    let Broken { rule, message, op } = report.broken.clone().unwrap_or_else(|| {
        Broken::new("all rules", "Every invariant held, and the clients' history is legal.")
    });
    let end = report.simulated.as_micros() as f64 / 1_000.0;
    let mut events = vec![Event { t: 0.0, what: What::Start(start) }];
    events.extend(film.unwrap_or_default().into_events());
    events.extend(calls(&report.history, op, end));
    events.sort_by(|a, b| a.t.total_cmp(&b.t));
    let verdict = quorate_timeline::Verdict { rule, held, text: message, ops: Vec::from_iter(op) };
    events.push(Event { t: end, what: What::Verdict(verdict) });
    (report, events)
}

fn run_filmed(plan: &Plan, traced: bool, film: Option<Film>) -> (Report, Option<Film>) {
    let bug = plan.settings.bug.as_deref().map(Planted::named);
    let _planting = bug.map(|bug| Planting::of(bug.expect("the plan was validated")));
    let mut world = World::new(plan.clone(), traced);
    world.film = film;
    let ended = catch_unwind(AssertUnwindSafe(|| world.run()));
    let simulated = world.now().since(quorate_types::Instant::ZERO);
    let mut broken = match ended {
        Ok(ended) => ended.err(),
        Err(panic) => Some(panicked(panic.as_ref())),
    };
    let film = world.film.take();
    let (recorder, mut counts, trace) = world.into_parts();
    let history = recorder.into_history();
    if broken.is_none() {
        broken = check_history(&history, &mut counts);
    }
    (Report { broken, counts, history, trace, simulated }, film)
}

/// Runs the checkers on the clients' history. The witness proves or refutes it; the black-box
/// checker, which does not rely on revisions, may exhaust its budget, which is then counted.
fn check_history(history: &History, counts: &mut Counts) -> Option<Broken> {
    let report = witness(history);
    counts.add_events("overlaps of believed holders", report.counts.overlaps);
    counts.add_events("unknown calls seen to be done", report.counts.placed);
    if let Some(finding) = report.findings.first() {
        return Some(violation(finding));
    }
    if report.verdict != Verdict::Legal {
        let why = report.parts.iter().find_map(|part| part.why.clone()).unwrap_or_default();
        return Some(Broken::new("witness-is-sure", why));
    }
    let report = black_box(history, &mut Budget::steps(BLACK_BOX_STEPS));
    if let Some(finding) = report.findings.first() {
        return Some(violation(finding));
    }
    let unsure = report.parts.iter().filter(|part| part.verdict == Verdict::Unknown);
    let unsure = unsure.count() as u64;
    counts.add_events("black box out of budget", unsure);
    counts.add_events("black box proofs", report.parts.len() as u64 - unsure);
    None
}

fn violation(finding: &Finding) -> Broken {
    Broken { op: finding.op, ..Broken::new(finding.rule, finding.message.clone()) }
}

/// Turns a panic into a violation. The rule is the message up to the first colon or line break,
/// without digits, so that it stays the same while a plan is shrunk.
fn panicked(panic: &(dyn core::any::Any + Send)) -> Broken {
    let message = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("a panic without a message");
    // Skip the prefix that `assert_eq!` puts before its message.
    let printed = message.split_once("` failed: ").map_or(message, |(_, printed)| printed);
    let rule = printed.split([':', '\n']).next().unwrap_or(printed);
    let rule: String =
        rule.chars().filter(|c| !c.is_ascii_digit()).take(PANIC_RULE_CHARS_MAX).collect();
    let message: String = message.chars().take(PANIC_MESSAGE_CHARS_MAX).collect();
    Broken { rule: format!("panic, {}", rule.trim()), message, op: None }
}
