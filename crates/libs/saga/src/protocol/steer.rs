//! The writes with which an operator retries, cancels or abandons a saga (rule G3).
//!
//! Each compares what the operator has read, so it is ordered with the runners' writes. A cancellation
//! stores only what a failed action would store: a runner of any release then compensates.

use quorate_proto::{event::v1::RecordedEvent, kv::v1::KeyValue, transaction::v1::WriteRequest};
use quorate_types::plant;

use super::{
    call::Operation,
    definition::Definition,
    queue::{Guard, Queue, entry},
    state::{Entry, EventType, Saga, State},
    text::{Invalid, fit},
};

/// A saga that has not ended, as an operator has read it.
#[derive(Clone, Debug)]
pub struct Found {
    pub(crate) saga: Saga,
    guard: Guard,
    /// Whether the group still has an event that wakes a runner for it.
    pub(crate) has_wake_up: bool,
}

/// What a cancellation does.
#[derive(Clone, Debug)]
pub enum Cancellation {
    /// It sends this write.
    Write(WriteRequest),
    /// Nothing: the saga is being compensated.
    Needless,
    /// Nothing: all actions have succeeded.
    TooLate,
}

impl Found {
    /// The saga in a key.
    ///
    /// # Errors
    /// If the key holds none.
    pub fn stored(stored: &KeyValue) -> Result<Self, Invalid> {
        let saga = Saga::from_json(&stored.value)?;
        let has_wake_up = saga.state == State::Running;
        Ok(Self { saga, guard: Guard::Revision(stored.mod_revision), has_wake_up })
    }

    /// The saga whose key was deleted, from its events: each change of its step has one. `None` if
    /// some were removed or redacted, or if it has ended.
    pub(crate) fn replayed(events: &[RecordedEvent]) -> Option<Self> {
        let start =
            events.first().filter(|first| first.r#type == EventType::SagaStarted.as_str())?;
        let mut saga = Saga::new(Definition::from_json(start.data()).ok()?);
        for Entry { kind, step, error, .. } in events[1..].iter().filter_map(Entry::of) {
            let is_due = step == saga.due_step().name;
            match kind {
                EventType::SagaStuck | EventType::SagaRetried => {}
                _ if !is_due => return None,
                EventType::StepFailed => {
                    saga.compensate(saga.step + 1, &format!("step {step}: {error}"));
                }
                EventType::SagaCancelled => saga.compensate(saga.step + 1, &error),
                _ => {
                    // Any other event must be the success of the call that was due.
                    let expected = saga.succeed();
                    if kind != expected {
                        return None;
                    }
                }
            }
        }
        let guard = Guard::Deleted { after: events.last()?.position };
        (saga.state == State::Running).then_some(Self { saga, guard, has_wake_up: false })
    }
}

impl Queue {
    /// The write that gives an open saga new attempts and wakes a runner. `stored` is its key.
    ///
    /// # Errors
    /// If the key holds no saga.
    pub fn retry(&self, id: &str, stored: &KeyValue) -> Result<WriteRequest, Invalid> {
        Ok(self.resume(id, Found::stored(stored)?))
    }

    pub(crate) fn resume(&self, id: &str, Found { saga, guard, .. }: Found) -> WriteRequest {
        let saga =
            Saga { state: State::Running, failures: 0, error: String::new(), retry_ms: 0, ..saga };
        let retried = entry(id, EventType::SagaRetried, &saga.due_step().name, "");
        self.transition(id, guard, &saga, vec![retried])
    }

    /// Decides a cancellation. Not part of the API.
    #[doc(hidden)]
    #[must_use]
    pub fn cancel(&self, id: &str, found: Found, reason: &str) -> Cancellation {
        use Operation::{Action, Compensate, Confirm};
        let operation = found.saga.operation;
        plant!(CancelAfterLastAction if operation == Confirm => let operation = Action);
        match (operation, found.guard) {
            (Confirm, _) => return Cancellation::TooLate,
            (Compensate, Guard::Revision(_)) => return Cancellation::Needless,
            (Compensate, _) => return Cancellation::Write(self.resume(id, found)),
            (Action, _) => {}
        }
        let Found { mut saga, guard, has_wake_up } = found;
        let cause = explained("cancelled", reason);
        let mut events = vec![entry(id, EventType::SagaCancelled, &saga.due_step().name, &cause)];
        // A runner may have called the action that is due, or may still call it.
        let steps = saga.step + 1;
        plant!(CancelSkipsStepInFlight => let steps = saga.step);
        saga.compensate(steps, &cause);
        if saga.state == State::Running && !has_wake_up {
            events.push(entry(id, EventType::SagaRetried, &saga.due_step().name, ""));
        }
        let write = self.transition(id, guard, &saga, events);
        plant!(CancelWithoutComparison => let write = without_comparison(write));
        Cancellation::Write(write)
    }

    /// The write that ends a saga without any call.
    pub(crate) fn abandon(&self, id: &str, guard: Guard, reason: &str) -> WriteRequest {
        let event = entry(id, EventType::SagaAbandoned, "", &explained("abandoned", reason));
        self.guarded(id, guard, None, vec![event])
    }
}

fn explained(what: &str, reason: &str) -> String {
    match reason.trim() {
        "" => what.to_owned(),
        reason => fit(&format!("{what}: {reason}")),
    }
}

quorate_types::planted_helper! {
    fn without_comparison(mut write: WriteRequest) -> WriteRequest {
        write.keys.as_mut().expect("each write has keys").compare.clear();
        write
    }
}
