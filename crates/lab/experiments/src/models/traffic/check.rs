//! What is observed of calls, and the checks of it.

use serde::Deserialize;

use crate::{models::parameters::millis, recorder::Finding};

#[derive(Default)]
pub(super) struct Call {
    pub(super) op: u64,
    pub(super) since: u64,
    pub(super) attempts: u64,
    /// The time until its answer, if it got one.
    pub(super) latency: Option<u64>,
    /// The work that backends began for it after its caller had stopped waiting.
    pub(super) wasted_ms: u64,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Check {
    /// 99 % of the calls that begin after a time are answered soon enough.
    P99 {
        #[serde(deserialize_with = "millis")]
        from_ms: u64,
        #[serde(deserialize_with = "millis")]
        within_ms: u64,
    },
    NoAbandonedWork,
}

impl Check {
    pub(super) fn evaluate(self, calls: &[Call]) -> (&'static str, Finding) {
        match self {
            Self::P99 { from_ms, within_ms } => ("answers-in-time", p99(calls, from_ms, within_ms)),
            Self::NoAbandonedWork => ("no-abandoned-work", no_abandoned_work(calls)),
        }
    }
}

fn p99(calls: &[Call], from: u64, within: u64) -> Finding {
    let calls = &calls[calls.partition_point(|call| call.since < from)..];
    if calls.is_empty() {
        return Finding::Undecided(format!("no call began after {from} ms"));
    }
    let late: Vec<_> =
        calls.iter().filter(|call| call.latency.is_none_or(|ms| ms > within)).collect();
    let total = format!(
        "{} of the {} calls after {from} ms were answered within {within} ms, with {} attempts in all",
        calls.len() - late.len(),
        calls.len(),
        calls.iter().map(|call| call.attempts).sum::<u64>()
    );
    // The first late call beyond the permitted hundredth breaks the guarantee.
    let Some(call) = late.get(calls.len() / 100) else { return Finding::Held(total) };
    let outcome = call.latency.map_or("got no answer".into(), |ms| format!("took {ms} ms"));
    Finding::Broken(
        vec![call.op],
        format!("{outcome}, and is the first late one beyond 1 %; {total}"),
    )
}

fn no_abandoned_work(calls: &[Call]) -> Finding {
    let answered = calls.iter().filter(|call| call.latency.is_some()).count();
    let total = format!("{answered} of {} calls were answered", calls.len());
    let Some(call) = calls.iter().find(|call| call.wasted_ms > 0) else {
        return Finding::Held(format!("no work began after its caller had left; {total}"));
    };
    let ms: u64 = calls.iter().map(|call| call.wasted_ms).sum();
    let why = format!("was begun after its caller had left; such work took {ms} ms, and {total}");
    Finding::Broken(vec![call.op], why)
}
