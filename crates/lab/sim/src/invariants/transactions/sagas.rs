//! Compares what the participants of sagas have done with how the sagas have ended. It knows neither
//! the state of a runner nor the rows of the barrier.

use std::collections::BTreeMap;

use crate::invariants::{Broken, broken::require};
use quorate_proto::event::v1::RecordedEvent;
use quorate_saga::{Call, Definition, EventType, Operation};

/// All sagas that were started, by id.
#[derive(Debug, Default)]
pub(crate) struct Sagas(BTreeMap<String, Saga>);

#[derive(Debug, Default)]
struct Saga {
    steps: Vec<Step>,
    /// Its last event, once it has ended.
    end: Option<EventType>,
    /// How many actions the log shows as succeeded.
    succeeded: usize,
    /// Whether the log shows a failed action or a cancellation.
    is_undoing: bool,
    is_cancelled: bool,
}

#[derive(Debug)]
struct Step {
    name: String,
    has_compensation: bool,
    has_confirmation: bool,
    /// Whether a compensation has succeeded, with or without an effect.
    is_cancelled: bool,
    /// The operations that took effect, in order.
    effects: Vec<Operation>,
}

impl Step {
    /// Whether nothing remains that a compensation could undo.
    fn is_undone(&self) -> bool {
        match self.effects[..] {
            [] | [Operation::Action, Operation::Compensate] => true,
            [Operation::Action] => !self.has_compensation,
            _ => false,
        }
    }

    fn is_complete(&self) -> bool {
        match self.effects[..] {
            [Operation::Action] => !self.has_confirmation,
            [Operation::Action, Operation::Confirm] => true,
            _ => false,
        }
    }

    fn is_in_effect(&self) -> bool {
        !self.effects.is_empty() && !self.is_cancelled
    }
}

impl Saga {
    /// Checks that a cancellation precedes the success of the last action, and that only compensations
    /// follow it (rule G3).
    fn follow(&mut self, id: &str, kind: EventType) -> Result<(), Broken> {
        use EventType::{
            SagaCancelled, SagaCompensated, SagaCompleted, StepConfirmed, StepFailed, StepSucceeded,
        };
        let (holds, rule) = match kind {
            SagaCancelled => {
                (self.succeeded < self.steps.len() && !self.is_undoing, "cancel-is-in-time")
            }
            StepSucceeded | StepFailed | StepConfirmed | SagaCompleted => {
                (!self.is_cancelled, "cancel-is-final")
            }
            _ => (true, ""),
        };
        require(holds, rule, || format!("saga {id} has the event {kind} after {self:?}"))?;
        self.succeeded += usize::from(kind == StepSucceeded);
        self.is_undoing |= matches!(kind, StepFailed | SagaCancelled);
        self.is_cancelled |= kind == SagaCancelled;
        self.end = matches!(kind, SagaCompleted | SagaCompensated).then_some(kind);
        self.check_end(id)
    }

    /// Checks that an ended saga has all its effects or none, also after late calls.
    fn check_end(&self, id: &str) -> Result<(), Broken> {
        let holds = match self.end {
            None => true,
            Some(EventType::SagaCompleted) => self.steps.iter().all(Step::is_complete),
            Some(_) => self.steps.iter().all(Step::is_undone),
        };
        require(holds, "saga-is-atomic", || format!("saga {id} has ended as {self:?}"))
    }
}

impl Sagas {
    /// The ids of those that have not ended.
    pub(crate) fn open(&self) -> Vec<String> {
        self.0.iter().filter(|(_, saga)| saga.end.is_none()).map(|(id, _)| id.clone()).collect()
    }

    /// Follows an event of the log. Returns the name under which it is counted, if any.
    pub(super) fn follow(&mut self, event: &RecordedEvent) -> Result<Option<&'static str>, Broken> {
        let Some(kind) = EventType::named(&event.r#type) else { return Ok(None) };
        let id = String::from_utf8_lossy(event.key()).into_owned();
        let is_open = self.0.get(&id).map(|saga| saga.end.is_none());
        // A start needs an unknown saga, and every other event an open one.
        let expected = (kind != EventType::SagaStarted).then_some(true);
        require(is_open == expected, "saga-is-atomic", || {
            format!("saga {id} has the event {kind} after {:?}", self.0.get(&id))
        })?;
        if kind == EventType::SagaStarted {
            let definition = Definition::from_json(event.data()).expect("it was checked");
            let steps = definition.steps.into_iter().map(|step| Step {
                has_compensation: step.compensation.is_some(),
                has_confirmation: step.confirm.is_some(),
                name: step.name,
                is_cancelled: false,
                effects: Vec::new(),
            });
            self.0.insert(id, Saga { steps: steps.collect(), ..Saga::default() });
        } else {
            self.0.get_mut(&id).expect("it is open").follow(&id, kind)?;
        }
        Ok(Some(kind.as_str()))
    }

    /// Checks a call that a participant has handled, with or without an effect.
    pub(crate) fn handled(&mut self, call: &Call, has_effect: bool) -> Result<(), Broken> {
        let saga = self.0.get_mut(&call.saga_id).expect("a runner has read its key");
        let at = saga.steps.iter().position(|step| step.name == call.step);
        let at = at.expect("a runner calls only the steps of the definition");
        let steps = &saga.steps;
        let (holds, rule) = match call.operation {
            _ if !has_effect => (true, ""),
            Operation::Action if steps[at].is_cancelled => (false, "no-action-after-compensation"),
            Operation::Action => {
                let is_due = steps[..at].iter().all(|earlier| !earlier.effects.is_empty());
                (is_due && steps[at].effects.is_empty(), "saga-is-atomic")
            }
            Operation::Compensate => {
                let is_due = steps[at + 1..].iter().all(Step::is_undone);
                (is_due && steps[at].effects == [Operation::Action], "saga-is-atomic")
            }
            Operation::Confirm => {
                let is_due = steps.iter().all(Step::is_in_effect);
                (is_due && steps[at].effects == [Operation::Action], "saga-is-atomic")
            }
        };
        require(holds, rule, || format!("{call:?} takes effect after {steps:?}"))?;
        let step = &mut saga.steps[at];
        step.is_cancelled |= call.operation == Operation::Compensate;
        step.effects.extend(has_effect.then_some(call.operation));
        saga.check_end(&call.saga_id)
    }
}
