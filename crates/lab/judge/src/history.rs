//! What happened in a run: calls, faults, output, and who holds which lock.
//!
//! Times count from the start of the run. This module reads no clock.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;

use crate::{
    call::{Actor, Call, CallId, Grant, Outcome, Write},
    plan::Kind,
};
use quorate_proto::session::v1::CloseSessionRequest;

/// What a call costs beside its messages, in bytes.
const CALL_BYTES: usize = 400;

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub(crate) calls: Vec<Call>,
    pub(crate) faults: Vec<Fault>,
    /// The lines that the programs have printed.
    pub(crate) output: Vec<Printed>,
    /// Each change of a copy's state, such as `paused`.
    pub(crate) states: Vec<(Duration, u64, String)>,
    /// The messages between the copies of a Raft cluster.
    pub(crate) messages: Vec<(Duration, quorate_timeline::Message)>,
    /// The memory of the calls.
    pub(crate) bytes: usize,
    /// The newest grant of each lock, and whether its holder still has it, as far as the holder's calls show.
    locks: BTreeMap<String, (Grant, bool)>,
}

/// A fault that has begun.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    pub(crate) copies: Vec<u64>,
    pub(crate) start: Line,
    pub(crate) end: Option<Duration>,
    /// The sentence about its end, if that needs one.
    pub(crate) ending: Option<String>,
    /// The calls that it has caught, and those that explain its effect.
    pub(crate) calls: Vec<CallId>,
    /// Whether it has hit the program itself. A fault of a node never does, because the clients hide it.
    pub(crate) has_hit: bool,
}

/// A sentence of a story.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    pub(crate) time: Duration,
    pub(crate) text: String,
}

#[derive(Clone, Debug)]
pub(crate) struct Printed {
    pub(crate) actor: Actor,
    pub(crate) pipe: Pipe,
    pub(crate) line: Line,
}

/// Standard output or standard error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pipe {
    Output,
    Errors,
}

impl History {
    /// Records the start of a call.
    pub(crate) fn begin(&mut self, now: Duration, actor: Actor, method: &str) -> CallId {
        let id = self.calls.len();
        self.bytes += CALL_BYTES;
        self.calls.push(Call {
            id,
            actor,
            method: method.to_owned(),
            text: String::new(),
            requests: Vec::new(),
            responses: Vec::new(),
            start: now,
            end: None,
            outcome: Outcome::Unknown,
            worked: None,
            left: None,
            is_answered: false,
        });
        id
    }

    pub(crate) fn request(&mut self, id: CallId, message: Bytes) {
        self.bytes += size_of::<Bytes>() + message.len();
        let call = &mut self.calls[id];
        call.requests.push(message);
        let released = call.release();
        let closed = call.of::<CloseSessionRequest>().map(|(request, _)| request.session_id);
        for (grant, is_held) in self.locks.values_mut() {
            let has_ended = released.as_ref() == Some(&grant.lock) || closed == Some(grant.session);
            if grant.holder == call.actor && has_ended {
                *is_held = false;
            }
        }
    }

    pub(crate) fn response(&mut self, now: Duration, id: CallId, message: Bytes) {
        self.bytes += size_of::<Bytes>() + message.len();
        self.calls[id].responses.push(message);
        self.end(now, id, Outcome::Ok);
        if self.calls[id].has_worked() {
            self.calls[id].worked = Some(now);
        }
        if let Some(grant) = self.calls[id].grant()
            && self.last_grant(&grant.lock).is_none_or(|last| last.token < grant.token)
        {
            self.locks.insert(grant.lock.clone(), (grant, true));
        }
    }

    pub(crate) fn end(&mut self, now: Duration, id: CallId, outcome: Outcome) {
        self.calls[id].end = Some(now);
        self.calls[id].outcome = outcome;
    }

    /// Records a call of an exercise that has ended now.
    pub(crate) fn add(
        &mut self,
        start: Duration,
        now: Duration,
        actor: Actor,
        text: String,
        outcome: Outcome,
    ) -> CallId {
        let id = self.begin(start, actor, "");
        self.calls[id].text = text;
        self.answer(now, id, outcome);
        id
    }

    /// Records the end of a call of an exercise.
    pub(crate) fn answer(&mut self, now: Duration, id: CallId, outcome: Outcome) {
        if outcome == Outcome::Ok {
            self.calls[id].worked = Some(now);
        }
        self.calls[id].is_answered = outcome != Outcome::Unknown;
        self.end(now, id, outcome);
    }

    pub(crate) fn set_state(&mut self, now: Duration, copy: u64, state: &str) {
        let last = self.states.iter().rfind(|(_, other, _)| *other == copy);
        if last.is_none_or(|(_, _, last)| last != state) {
            self.states.push((now, copy, state.to_owned()));
        }
    }

    /// A process that has ended holds nothing any more.
    pub(crate) fn forget_locks(&mut self, actor: Actor) {
        for (_, is_held) in self.locks.values_mut().filter(|(grant, _)| grant.holder == actor) {
            *is_held = false;
        }
    }

    pub(crate) fn has_grants(&self) -> bool {
        self.locks.values().any(|(grant, _)| matches!(grant.holder, Actor::Copy(_)))
    }

    pub(crate) fn has_holder(&self) -> bool {
        self.locks
            .values()
            .any(|(grant, is_held)| *is_held && matches!(grant.holder, Actor::Copy(_)))
    }

    pub(crate) fn last_grant(&self, lock: &str) -> Option<&Grant> {
        self.locks.get(lock).map(|(grant, _)| grant)
    }

    /// The newest of the grants that an actor holds.
    pub(crate) fn held_by(&self, actor: Actor) -> Option<&Grant> {
        let held = self.locks.values().filter(|(grant, is_held)| *is_held && grant.holder == actor);
        held.map(|(grant, _)| grant).max_by_key(|grant| grant.call)
    }

    /// The calls of the copies.
    pub(crate) fn of_copies(&self) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(|call| matches!(call.actor, Actor::Copy(_)))
    }

    /// The first call that is known to have made a change.
    pub(crate) fn writer(&self, has_made_it: impl Fn(&Write) -> bool) -> Option<CallId> {
        let call = self
            .calls
            .iter()
            .find(|call| call.committed().is_some_and(|write| has_made_it(&write)));
        call.map(|call| call.id)
    }

    pub(crate) fn writer_of_revision(&self, revision: u64) -> Option<CallId> {
        self.writer(|write| write.revision == Some(revision))
    }

    pub(crate) fn writer_of_event(&self, position: u64) -> Option<CallId> {
        self.writer(|write| {
            write.positions.is_some_and(|(first, last)| (first..=last).contains(&position))
        })
    }

    /// The last other write that has changed a key or stream of `call` before it.
    pub(crate) fn write_before(&self, call: &Call) -> Option<&Call> {
        let write = call.write()?;
        let earlier = self.calls.iter().filter(|other| other.time() < call.time());
        let rivals = earlier.filter(|other| {
            other
                .committed()
                .is_some_and(|other| other.overlaps(&write) && !other.is_retry_of(&write))
        });
        rivals.max_by_key(|other| other.time())
    }
}

/// Histories for tests, in which call `n` happens at second `n`.
#[cfg(test)]
impl History {
    pub(crate) fn example_call<R: quorate_proto::Unary>(
        &mut self,
        copy: u64,
        request: R,
        response: R::Response,
    ) -> CallId {
        use prost::Message as _;

        let now = Duration::from_secs(self.calls.len() as u64);
        let id = self.begin(now, Actor::Copy(copy), R::METHOD.path);
        self.request(id, request.encode_to_vec().into());
        self.response(now, id, response.encode_to_vec().into());
        self.calls[id].is_answered = true;
        id
    }

    /// A fault of copy 1, just after the last call.
    pub(crate) fn example_fault(&mut self, kind: Kind, calls: Vec<CallId>) {
        let time = Duration::from_secs(self.calls.len() as u64) - Duration::from_millis(500);
        let start = Line { time, text: format!("copy 1 meets {kind}") };
        self.faults.push(Fault {
            kind,
            copies: vec![1],
            start,
            end: Some(time),
            ending: None,
            calls,
            has_hit: true,
        });
    }
}
