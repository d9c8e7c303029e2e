//! The clients of the register, and the check that their history is linearizable.
//!
//! Each client stays with one copy, so a deposed leader keeps getting calls. After any failure a client reads first:
//! a write would hide the stale value of a new leader.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use bytes::Bytes;
use prost::Message as _;
use tokio::time::{sleep, timeout};
use tonic::{Code, Request};

use super::{
    links::Links,
    messages::{COMPARE_AND_SET, GET, Operation, PUT},
};
use crate::{
    call::{self, Actor, CallId},
    run::{Run, Stop, Violation},
};
use quorate_sim::{
    checker::{Budget, Verdict, black_box},
    history::{Answer, Call, Outcome, Recorder, Versioned},
};
use quorate_types::{Rng, lock};

/// The time limit of a call.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);

/// The pause after a success, and after a failure.
const PACE: Duration = Duration::from_millis(40);
const BACKOFF: Duration = Duration::from_millis(100);

/// The most steps of the checker's search.
const STEPS_MAX: u64 = 20_000_000;

const KEY: &str = "register";

struct State {
    recorder: Recorder,
    /// The call in the run's history for each call of the recorder, except the refused ones.
    calls: BTreeMap<u64, CallId>,
    /// The last value that was drawn. Each is written once.
    last_value: u64,
    /// The writes that have succeeded.
    writes: Vec<CallId>,
}

pub(super) struct Register(Mutex<State>);

#[derive(Clone, Copy)]
enum Intent {
    Get,
    Put,
    CompareAndSet { expected: u64 },
}

/// The register starts with 0, and the checker's keys start without a value.
fn text(value: u64) -> Option<String> {
    if value == 0 { None } else { Some(value.to_string()) }
}

impl Register {
    pub(super) fn new() -> Self {
        let recorder = Recorder::new("the exercise raft");
        Self(Mutex::new(State {
            recorder,
            calls: BTreeMap::new(),
            last_value: 0,
            writes: Vec::new(),
        }))
    }

    /// Whether a write that began after `since` has succeeded.
    pub(super) fn has_write_since(&self, run: &Run, since: Duration) -> bool {
        let last = lock(&self.0).writes.last().copied();
        last.is_some_and(|last| run.history().calls[last].start > since)
    }

    /// Calls a copy until the faults are over.
    pub(super) async fn run_client(&self, links: &Links, client: u64, copy: u64) {
        let mut rng = Rng::new(quorate_runtime::seed());
        let mut seen = None;
        while !links.run.recovering.is_cancelled() {
            let intent = match (seen, rng.below(3)) {
                (None, _) | (_, 0) => Intent::Get,
                (_, 1) => Intent::Put,
                (Some(expected), _) => Intent::CompareAndSet { expected },
            };
            seen = self.call(links, client, copy, intent).await;
            sleep(if seen.is_some() { PACE } else { BACKOFF }).await;
        }
    }

    /// Makes and records a call. After a success, it returns the value that was read or sent.
    async fn call(&self, links: &Links, client: u64, copy: u64, intent: Intent) -> Option<u64> {
        let run = &links.run;
        let nanos = || run.now().as_nanos() as u64;
        let start = run.now();
        let value = {
            let mut state = lock(&self.0);
            state.last_value += 1;
            state.last_value
        };
        let key = KEY.to_owned();
        let (path, expected, call, action) = match intent {
            Intent::Get => (GET, 0, Call::Get { key, stale: false }, "reads".to_owned()),
            Intent::Put => (
                PUT,
                0,
                Call::Put { key, value: value.to_string(), require_lock: None },
                format!("writes {value}"),
            ),
            Intent::CompareAndSet { expected } => {
                let call = Call::Cas { key, expected: text(expected), value: value.to_string() };
                (COMPARE_AND_SET, expected, call, format!("replaces {expected} by {value}"))
            }
        };
        // A client whose call has an unknown outcome must not call again, so each call has a client of its own.
        let id = lock(&self.0).recorder.call(nanos(), value, Some(copy), call);
        let message =
            if path == GET { Operation::default() } else { Operation { value, expected } };
        let request = Request::new(Bytes::from(message.encode_to_vec()));
        let response = match timeout(TIMEOUT, links.connections[&copy].unary(path, request)).await {
            Ok(Err(status))
                if matches!(status.code(), Code::FailedPrecondition | Code::Unimplemented) =>
            {
                let refused = Outcome::Refused { reason: "fail".to_owned(), actual: None };
                lock(&self.0).recorder.returned(nanos(), id, refused);
                return None;
            }
            Ok(Ok(response)) => Operation::decode(response.into_inner()).ok(),
            Ok(Err(_)) | Err(_) => None,
        };

        let revision = None;
        let (outcome, result) = match (intent, response) {
            (_, None) => {
                (Outcome::Unknown { reason: "no answer".to_owned() }, ": no answer".to_owned())
            }
            (Intent::Get, Some(Operation { value, .. })) => {
                let read = text(value).map(|value| Versioned { value, mod_revision: None });
                (Outcome::Ok(Answer::Got { value: read, revision }), format!(": {value}"))
            }
            (Intent::Put, _) => (Outcome::Ok(Answer::Done { revision }), String::new()),
            (_, Some(Operation { value: 0, .. })) => (
                Outcome::Ok(Answer::Swapped { swapped: false, revision }),
                ": not swapped".to_owned(),
            ),
            _ => (Outcome::Ok(Answer::Swapped { swapped: true, revision }), String::new()),
        };
        let has_written = matches!(
            outcome,
            Outcome::Ok(Answer::Done { .. } | Answer::Swapped { swapped: true, .. })
        );
        let shown = if response.is_some() { call::Outcome::Ok } else { call::Outcome::Unknown };
        let text = format!("{action} at copy {copy}{result}");
        let call = run.history().add(start, run.now(), Actor::Client(client), text, shown);
        let mut state = lock(&self.0);
        state.recorder.returned(nanos(), id, outcome);
        state.calls.insert(id, call);
        if has_written {
            state.writes.push(call);
        }
        response.map(|response| if path == GET { response.value } else { value })
    }

    pub(super) async fn check(&self, links: &Links) -> Result<(), Stop> {
        let history = lock(&self.0).recorder.history().clone();
        let search =
            tokio::task::spawn_blocking(move || black_box(&history, &mut Budget::steps(STEPS_MAX)));
        let report = search.await.map_err(std::io::Error::other)?;
        match report.verdict {
            Verdict::Legal => return Ok(()),
            Verdict::Unknown => {
                return Err(Stop::inconclusive(
                    "the checker cannot decide whether the history is linearizable",
                ));
            }
            Verdict::Illegal => {}
        }
        let state = lock(&self.0);
        let harm =
            report.findings.first().and_then(|finding| state.calls.get(&finding.op?)).copied();
        let mut violation = Violation {
            text: "the register is not linearizable".to_owned(),
            harm,
            ..Violation::default()
        };
        let Some(harm) = harm.map(|harm| links.run.history().calls[harm].clone()) else {
            return Err(violation.into());
        };
        let last_write = state
            .writes
            .iter()
            .rfind(|write| links.run.history().calls[**write].time() < harm.start);
        violation.text +=
            &format!(": no order of the calls explains that {} {}", harm.actor, harm.text);
        violation.evidence.extend(last_write);
        violation.lines = lock(&links.rules).elections_before(harm.time());
        Err(violation.into())
    }
}
