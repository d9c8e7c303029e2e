//! Whether a run proves anything: the program must have worked, been hit by a fault, and worked again after the last hit.
//!
//! A check that finds nothing says little about a program that has hung. These functions see only calls, so the work of
//! a program that merely holds a lock is invisible. Its check must look for that.

use std::time::Duration;

use crate::{
    call::{Actor, Call},
    history::{Fault, History},
    plan::Plan,
    run::Stop,
};

/// A copy that has ended so often since the last hit does not recover.
const EXITS_MAX: usize = 3;

/// Fails if the program has done nothing that a check could judge.
pub(crate) fn require_work(history: &History) -> Result<(), Stop> {
    if history.messages.is_empty() && work(history).next().is_none() {
        return Err(Stop::because_of(
            Actor::Copy(1),
            "the program did no work: no call has changed or returned anything",
        ));
    }
    Ok(())
}

/// Fails if the faults prove nothing. With `needs_each`, each kind of fault in the plan must have found its target.
pub(crate) fn require_faults(history: &History, plan: &Plan, needs_each: bool) -> Result<(), Stop> {
    if plan.0.is_empty() {
        return Err(Stop::inconclusive("nothing went wrong, but the run had no faults"));
    }
    let Some(last) = last_hit(history) else {
        return Err(Stop::because_of(
            Actor::Copy(1),
            "no fault has hit the program: none has found a call of it, and those of the nodes do not count",
        ));
    };
    let has_begun = |kind| {
        let mut faults = history.faults.iter().filter(|fault| fault.kind == kind);
        faults.any(|fault| fault.has_hit || fault.copies.is_empty())
    };
    if needs_each && let Some(missed) = plan.0.iter().find(|step| !has_begun(step.fault)) {
        let why =
            format!("the fault {} has not hit the program; does it follow the task?", missed.fault);
        return Err(Stop::because_of(Actor::Copy(1), why));
    }
    if let Some(copy) = crashing(history, last) {
        return Err(Stop::because_of(
            Actor::Copy(copy),
            format!("copy {copy} keeps exiting after the faults"),
        ));
    }
    if !has_recovered(history) {
        let why =
            "the program hangs or has no work: it has done nothing since the last fault hit it";
        return Err(Stop::because_of(Actor::Copy(last.copies[0]), why));
    }
    Ok(())
}

/// Whether the program has worked since the last hit. One that has written during the faults must have written again.
pub(crate) fn has_recovered(history: &History) -> bool {
    let Some(last) = last_hit(history) else { return true };
    let since = end_of(last);
    let is_recent = |call: &Call| call.worked > Some(since) && !last.calls.contains(&call.id);
    // The first fault may have caught a write that was committed just before it.
    let first = &history.faults[0];
    let mut during_faults = history
        .of_copies()
        .filter(|call| call.time() >= first.start.time || first.calls.contains(&call.id));
    if during_faults.any(|call| call.write().is_some()) {
        return work(history).any(|call| is_recent(call) && call.write().is_some());
    }
    let has_message = history.messages.last().is_some_and(|(time, _)| *time > since);
    has_message || history.has_holder() || work(history).any(is_recent)
}

/// The calls that have done something for the program, and whose answer it has got.
fn work(history: &History) -> impl Iterator<Item = &Call> {
    let calls = history.calls.iter().filter(|call| call.actor != Actor::Workload);
    calls.filter(|call| call.worked.is_some() && call.is_answered)
}

fn last_hit(history: &History) -> Option<&Fault> {
    history.faults.iter().rfind(|fault| fault.has_hit)
}

fn end_of(fault: &Fault) -> Duration {
    fault.end.unwrap_or(fault.start.time)
}

fn crashing(history: &History, last: &Fault) -> Option<u64> {
    let exits =
        history.states.iter().filter(|(time, _, state)| *time > end_of(last) && state == "down");
    let copies: Vec<u64> = exits.map(|(_, copy, _)| *copy).collect();
    copies
        .iter()
        .copied()
        .find(|copy| copies.iter().filter(|other| *other == copy).count() >= EXITS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Kind;
    use quorate_proto::{group::v1 as group, kv::v1 as kv, lock::v1 as lock};

    fn put(history: &mut History) {
        history.example_call(1, kv::PutRequest::default(), kv::PutResponse::default());
    }

    fn acquire(history: &mut History) {
        history.example_call(1, lock::AcquireRequest::default(), lock::AcquireResponse::default());
    }

    /// A fault that catches the last call.
    fn hit(history: &mut History) {
        history.example_fault(Kind::KillWriter, vec![history.calls.len() - 1]);
    }

    fn doubt(history: &History) -> String {
        let plan = r#"{"fault":"kill-writer"}"#.parse().unwrap();
        match require_work(history).and(require_faults(history, &plan, false)) {
            Err(Stop::Inconclusive { why, .. }) => why,
            _ => String::new(),
        }
    }

    #[test]
    fn a_consumer_without_events_has_done_no_work() {
        let mut history = History::default();
        history.example_call(1, group::FetchRequest::default(), group::FetchResponse::default());
        hit(&mut history);
        assert!(doubt(&history).starts_with("the program did no work"));
    }

    #[test]
    fn a_writer_must_write_again_after_the_last_hit_even_if_it_reads_and_holds_a_lock() {
        let mut history = History::default();
        put(&mut history);
        hit(&mut history);
        acquire(&mut history);
        history.example_call(1, kv::RangeRequest::default(), kv::RangeResponse::default());
        assert!(doubt(&history).starts_with("the program hangs"));
        put(&mut history);
        assert_eq!(doubt(&history), "");
        hit(&mut history);
        assert!(doubt(&history).starts_with("the program hangs"));
    }

    #[test]
    fn a_program_that_works_elsewhere_must_hold_its_lock_and_stay_up() {
        let mut history = History::default();
        acquire(&mut history);
        hit(&mut history);
        assert_eq!(doubt(&history), "");
        for second in 10..13 {
            history.set_state(Duration::from_secs(second), 2, "running");
            history.set_state(Duration::from_secs(second), 2, "down");
        }
        assert_eq!(doubt(&history), "copy 2 keeps exiting after the faults");
        history.states.clear();
        history.forget_locks(Actor::Copy(1));
        assert!(doubt(&history).starts_with("the program hangs"));
    }
}
