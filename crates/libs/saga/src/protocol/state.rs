//! What is stored: an open saga as JSON in its key, and its history as events.
//!
//! A key is `{"definition": DEFINITION}` at the start, because all other fields have defaults. Each
//! event but `SagaStarted` has the data `{"step": NAME, "error": TEXT}`; both fields are optional.

use core::ops::Range;

use quorate_proto::event::v1::RecordedEvent;
use quorate_types::LogTime;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    call::Operation,
    definition::{Definition, Step},
    text::{Invalid, fit, named},
};

named! {
    /// The state of a saga: `running`, `stuck`, `completed`, `compensated`, `abandoned` or `deleted`.
    #[derive(Default, Deserialize, Serialize)]
    #[serde(rename_all = "lowercase")]
    State {
        /// It waits for a runner, or a runner calls its actions, compensations or confirmations.
        #[default]
        Running = "running",
        /// It waits for an operator's retry: a compensation or confirmation has used its attempts,
        /// or the runner does not allow one of its URLs.
        Stuck = "stuck",
        /// It has ended: all actions and confirmations succeeded.
        Completed = "completed",
        /// It has ended: an action failed or was cancelled, and that step and all earlier ones are
        /// compensated.
        Compensated = "compensated",
        /// It has ended with its steps as they were: an operator has abandoned it, or has deleted its
        /// key while it was stuck.
        Abandoned = "abandoned",
        /// Its key was deleted while it was running. It waits for an operator to cancel, retry or
        /// abandon it.
        Deleted = "deleted",
    }
}

named! {
    /// The type of an event in a saga's history. Its name is that of the variant.
    EventType {
        /// The saga was started; the data is its definition. It wakes a runner.
        SagaStarted = "SagaStarted",
        /// An action succeeded.
        StepSucceeded = "StepSucceeded",
        /// An action was refused, or its outcome was unknown at its time limit.
        StepFailed = "StepFailed",
        /// A compensation succeeded.
        StepCompensated = "StepCompensated",
        /// A confirmation succeeded.
        StepConfirmed = "StepConfirmed",
        /// The saga waits for an operator.
        SagaStuck = "SagaStuck",
        /// An operator has retried it. It wakes a runner.
        SagaRetried = "SagaRetried",
        /// It has ended, and all steps took effect.
        SagaCompleted = "SagaCompleted",
        /// It has ended, and is compensated; `error` says why.
        SagaCompensated = "SagaCompensated",
        /// An operator has cancelled it at this step; `error` has the reason.
        SagaCancelled = "SagaCancelled",
        /// It has ended, because an operator has given it up; `error` has the reason.
        SagaAbandoned = "SagaAbandoned",
    }
}

impl EventType {
    /// The state of a saga that has no key, and whose last event is this one.
    #[must_use]
    pub const fn state_without_key(self) -> State {
        match self {
            Self::SagaCompleted => State::Completed,
            Self::SagaCompensated => State::Compensated,
            Self::SagaAbandoned | Self::SagaStuck => State::Abandoned,
            _ => State::Deleted,
        }
    }
}

/// An open saga, as its key stores it.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Saga {
    /// Running or stuck.
    #[serde(default)]
    pub state: State,
    /// The operation that is due.
    #[serde(default)]
    pub operation: Operation,
    /// The index of the step for which it is due, from 0.
    #[serde(default)]
    pub step: usize,
    /// How many attempts of that call have failed.
    #[serde(default)]
    pub failures: u32,
    /// Why the last of them failed, or why the saga is stuck; else empty.
    #[serde(default)]
    pub error: String,
    /// Why the saga is compensated; else empty.
    #[serde(default)]
    pub cause: String,
    /// The time limit of the action, in milliseconds since the Unix epoch; 0 before its first attempt.
    #[serde(default)]
    pub deadline_ms: u64,
    /// When the next attempt is due, in the same unit; 0 is at once.
    #[serde(default)]
    pub retry_ms: u64,
    /// Its steps.
    pub definition: Definition,
}

impl Saga {
    /// A saga at its start.
    pub(super) const fn new(definition: Definition) -> Self {
        Self {
            state: State::Running,
            operation: Operation::Action,
            step: 0,
            failures: 0,
            error: String::new(),
            cause: String::new(),
            deadline_ms: 0,
            retry_ms: 0,
            definition,
        }
    }

    /// Parses and checks the value of a saga's key.
    ///
    /// # Errors
    /// If it is not that of an open saga.
    pub fn from_json(json: &[u8]) -> Result<Self, Invalid> {
        let invalid = |why: String| Invalid(format!("the key holds no saga: {why}"));
        let saga: Self = serde_json::from_slice(json).map_err(|why| invalid(why.to_string()))?;
        saga.definition.check().map_err(|why| invalid(why.0))?;
        let step = saga.definition.steps.get(saga.step);
        if step.and_then(|step| step.url(saga.operation)).is_none() {
            return Err(invalid(format!("step {} has no {}", saga.step, saga.operation)));
        }
        if !matches!(saga.state, State::Running | State::Stuck) {
            return Err(invalid(format!("its state is {}", saga.state)));
        }
        Ok(saga)
    }

    /// The step that is due.
    ///
    /// # Panics
    /// If `step` was changed to an index that the definition lacks.
    pub fn due_step(&self) -> &Step {
        &self.definition.steps[self.step]
    }

    /// Moves on after the call that was due has succeeded, and returns the event for that.
    pub(super) fn succeed(&mut self) -> EventType {
        let at = self.step;
        let count = self.definition.steps.len();
        let (kind, operation, steps) = match self.operation {
            Operation::Action if at + 1 < count => {
                (EventType::StepSucceeded, Operation::Action, at + 1..count)
            }
            Operation::Action => (EventType::StepSucceeded, Operation::Confirm, 0..count),
            Operation::Confirm => (EventType::StepConfirmed, Operation::Confirm, at + 1..count),
            Operation::Compensate => (EventType::StepCompensated, Operation::Compensate, 0..at),
        };
        self.advance(operation, steps);
        kind
    }

    /// Begins to compensate this many steps.
    pub(super) fn compensate(&mut self, steps: usize, cause: &str) {
        self.cause = fit(cause);
        self.advance(Operation::Compensate, 0..steps);
    }

    /// Continues with the next of these steps that has the operation, or ends the saga.
    fn advance(&mut self, operation: Operation, steps: Range<usize>) {
        let mut steps = steps.filter(|&at| self.definition.steps[at].url(operation).is_some());
        let is_undone = operation == Operation::Compensate;
        let next = if is_undone { steps.next_back() } else { steps.next() };
        if let Some(step) = next {
            self.state = State::Running;
            self.operation = operation;
            self.step = step;
            self.failures = 0;
            self.deadline_ms = 0;
            self.retry_ms = 0;
            self.error.clear();
        } else {
            self.state = if is_undone { State::Compensated } else { State::Completed };
        }
    }
}

/// An event of a saga's history.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// What happened.
    pub kind: EventType,
    /// The step's name; empty if it is about the whole saga.
    pub step: String,
    /// What went wrong; else empty.
    pub error: String,
    /// When it was recorded.
    pub time: LogTime,
}

impl Entry {
    /// The entry of an event; `None` if it has a type that sagas do not use.
    #[must_use]
    pub fn of(event: &RecordedEvent) -> Option<Self> {
        let kind = EventType::named(&event.r#type)?;
        let data = if kind == EventType::SagaStarted { None } else { event.data.as_deref() };
        let data: Value =
            data.and_then(|bytes| serde_json::from_slice(bytes).ok()).unwrap_or_default();
        let text = |field: &str| data[field].as_str().unwrap_or_default().to_owned();
        let time = LogTime::from_timestamp(event.record_time.unwrap_or_default());
        Some(Self { kind, step: text("step"), error: text("error"), time })
    }
}
