//! Explains why a run has failed: the fault, the calls around it, and the write that did the harm.
//!
//! It states only what the history shows. If no verdict names the harm, it names a suspect, and calls it so.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    call::{Call, CallId},
    history::{Fault, History, Line},
    run::Violation,
};

/// The most faults in a story that has no harm.
const FAULTS_MAX: usize = 5;

/// A fault that has ended so shortly before a violation may have caused it.
const RECENT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Story {
    pub(super) lines: Vec<Line>,
    /// Its calls, the harm first.
    pub(super) calls: Vec<CallId>,
}

pub(super) fn compose(history: &History, violation: &Violation) -> Story {
    let mut harm = violation.harm;
    let mut marker = "the harm";
    let mut calls = BTreeSet::from_iter(violation.evidence.iter().copied());
    let has_nothing = harm.is_none() && calls.is_empty() && violation.lines.is_empty();
    if has_nothing
        && let Some((earlier, later)) =
            history.faults.iter().find_map(|fault| suspects(history, fault))
    {
        harm = Some(later);
        marker = "a suspect";
        calls.insert(earlier);
    }
    calls.extend(harm);

    let times = calls.iter().map(|id| history.calls[*id].time());
    let end = times.chain(violation.lines.iter().map(|line| line.time)).max();
    let faults = match end {
        Some(end) => causes(history, &calls, end),
        None => {
            history.faults.iter().rev().filter(|fault| fault.has_hit).take(FAULTS_MAX).collect()
        }
    };
    let has_moment = end.is_some();
    let end = end.unwrap_or(Duration::MAX);
    let mut lines = violation.lines.clone();
    let premises: Vec<_> =
        calls.iter().flat_map(|id| premises(history, &history.calls[*id])).collect();
    calls.extend(premises);
    for fault in faults {
        let ending = fault.end.zip(fault.ending.clone()).map(|(time, text)| Line { time, text });
        let sentences =
            [fault.start.clone()].into_iter().chain(ending).filter(|line| line.time <= end);
        lines.extend(
            sentences.map(|line| Line { time: line.time, text: format!("FAULT: {}", line.text) }),
        );
        if has_moment {
            // A renewal that a fault has caught explains nothing.
            calls.extend(
                fault.calls.iter().filter(|id| {
                    history.calls[**id].is_work() && history.calls[**id].time() <= end
                }),
            );
        }
    }
    for call in calls.iter().map(|id| &history.calls[*id]) {
        let mark = if harm == Some(call.id) { format!("   <-- {marker}") } else { String::new() };
        lines.push(Line {
            time: call.time(),
            text: format!("{} {}{mark}", call.actor, call.describe()),
        });
    }
    lines.sort_by_key(|line| line.time);
    let others = calls.into_iter().filter(|id| Some(*id) != harm);
    Story { lines, calls: harm.into_iter().chain(others).collect() }
}

/// The last fault that has touched one of these calls. Otherwise the last hit before `end`, and the one before if that is recent.
fn causes<'a>(history: &'a History, calls: &BTreeSet<CallId>, end: Duration) -> Vec<&'a Fault> {
    let mut hits =
        history.faults.iter().rev().filter(|fault| fault.has_hit && fault.start.time <= end);
    if let Some(fault) =
        hits.clone().find(|fault| fault.calls.iter().any(|call| calls.contains(call)))
    {
        return vec![fault];
    }
    let last = hits.next();
    let recent = hits.next().filter(|fault| fault.end.is_some_and(|time| time + RECENT > end));
    last.into_iter().chain(recent).collect()
}

/// What a copy knew when it wrote: its last read, and its last grant or delivery, since its previous write.
fn premises(history: &History, write: &Call) -> Vec<CallId> {
    if write.write().is_none() {
        return Vec::new();
    }
    let own = history.calls[..write.id].iter().rev().filter(|call| call.actor == write.actor);
    let mut since_write = own.take_while(|call| call.write().is_none());
    let read = since_write.clone().find(|call| call.is_read());
    let right = since_write.find(|call| call.grant().is_some() || !call.deliveries().is_empty());
    read.into_iter().chain(right).map(|call| call.id).collect()
}

/// Two committed writes that a fault has made conflict: one that overwrites or repeats the other.
fn suspects(history: &History, fault: &Fault) -> Option<(CallId, CallId)> {
    let involved = fault.calls.iter().map(|id| &history.calls[*id]);
    let mut writes: Vec<_> = involved.filter_map(|call| Some((call, call.committed()?))).collect();
    writes.sort_by_key(|(call, _)| call.time());
    match &writes[..] {
        [(earlier, first), (later, second)] if first.overlaps(second) => {
            Some((earlier.id, later.id))
        }
        [(call, write)] if !write.events.is_empty() => {
            let repetition = history.calls[call.id..].iter().find(|other| {
                other.committed().is_some_and(|other| {
                    other.events == write.events
                        && other.overlaps(write)
                        && other.positions != write.positions
                })
            })?;
            Some(if call.time() < repetition.time() {
                (call.id, repetition.id)
            } else {
                (repetition.id, call.id)
            })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Kind;
    use quorate_proto::{kv::v1 as kv, lock::v1 as lock};

    fn acquire_and_read(history: &mut History, copy: u64, fencing_token: u64) {
        let request = lock::AcquireRequest { name: "n".into(), ..Default::default() };
        history.example_call(
            copy,
            request,
            lock::AcquireResponse { fencing_token, ..Default::default() },
        );
        let kvs = vec![kv::KeyValue { value: "4".into(), ..Default::default() }];
        let request = kv::RangeRequest { key: "k".into(), ..Default::default() };
        history.example_call(copy, request, kv::RangeResponse { kvs, ..Default::default() });
    }

    /// Copy 1 is paused before its write, which then goes to `key`.
    fn late_write(key: &'static str) -> History {
        let put = |history: &mut History, copy, key: &'static str| {
            let request =
                kv::PutRequest { key: key.into(), value: "5".into(), ..Default::default() };
            history.example_call(
                copy,
                request,
                kv::PutResponse { revision: copy, ..Default::default() },
            )
        };
        let mut history = History::default();
        acquire_and_read(&mut history, 1, 7);
        history.example_fault(Kind::HoldWrite, vec![4, 5]);
        acquire_and_read(&mut history, 2, 8);
        put(&mut history, 2, "k");
        put(&mut history, 1, key);
        history
    }

    fn texts(history: &History, violation: &Violation) -> Vec<String> {
        compose(history, violation).lines.into_iter().map(|line| line.text).collect()
    }

    #[test]
    fn a_story_has_the_holders_the_fault_and_the_harm() {
        let violation = Violation { harm: Some(5), evidence: vec![4], ..Violation::default() };
        let expected = [
            r#"copy 1 gets the lock "n" with token 7"#,
            r#"copy 1 reads "k": 4"#,
            "FAULT: copy 1 meets hold-write",
            r#"copy 2 gets the lock "n" with token 8"#,
            r#"copy 2 reads "k": 4"#,
            r#"copy 2 writes "k" = 5"#,
            r#"copy 1 writes "k" = 5   <-- the harm"#,
        ];
        assert_eq!(texts(&late_write("k"), &violation), expected);
    }

    #[test]
    fn without_a_named_harm_only_conflicting_writes_are_suspects() {
        let lines = texts(&late_write("k"), &Violation::default());
        assert_eq!(lines.last().unwrap(), r#"copy 1 writes "k" = 5   <-- a suspect"#);
        assert_eq!(
            texts(&late_write("other"), &Violation::default()),
            ["FAULT: copy 1 meets hold-write"]
        );
    }
}
