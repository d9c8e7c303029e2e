//! The decisions of a runner about one saga (rule G1).
//!
//! A call is made only after the key shows that it is due. So an action that any runner may have
//! called is compensated, also if that runner is stale or dead, and no compensation is called before
//! the decision to compensate is stored. A machine can be dropped at any point, and any number can
//! work on one saga.

use std::sync::Arc;

use bytes::Bytes;
use quorate_client::resilience::backoff;
use quorate_proto::{event::v1::Event, kv::v1::KeyValue, transaction::v1::WriteRequest};
use quorate_types::{Duration, LogTime, plant};

use super::{
    call::{Call, Operation, Outcome, Request},
    definition::Step,
    queue::{Queue, entry},
    state::{EventType, Saga, State},
    target::Target,
    text::{Invalid, fit},
};

/// The pause after the first failed attempt of a call; it doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The pause after a write that was not confirmed, in which another runner may continue.
const PAUSE_AFTER_WRITE: Duration = Duration::from_secs(1);

/// What the machine is given.
#[derive(Clone, Debug)]
pub enum Input {
    /// The saga's key from a linearizable read: at first, and after [`Output::Wait`].
    Read(Option<KeyValue>),
    /// The outcome of [`Output::Call`].
    Called(Outcome),
    /// [`Output::Write`] succeeded, with this `keys.revision` in its response.
    Written(u64),
    /// Its comparison failed, it was refused, or its outcome is unknown.
    NotWritten,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Call a participant. After the request's timeout, the outcome is unknown.
    Call(Request),
    /// Send this write. It has no request id yet.
    Write(WriteRequest),
    /// Read the key again at this time, or hand the delivery back until then.
    Wait(LogTime),
    /// Acknowledge the delivery. It has the state into which this machine has put the saga, or
    /// `None` if the saga was already ended or stuck.
    Done(Option<State>),
    /// Report that the key holds no saga, and acknowledge the delivery.
    Malformed(Invalid),
}

/// Runs one saga.
#[derive(Clone, Debug)]
pub struct Machine {
    queue: Queue,
    id: String,
    allowed: Arc<[Target]>,
    /// The saga as it is stored, or as it will be after the write in flight.
    saga: Option<Saga>,
    /// The mod revision of its key.
    revision: u64,
}

impl Machine {
    /// A machine that calls only URLs which one of `allowed` covers. Its first input is a read.
    #[must_use]
    pub const fn new(queue: Queue, id: String, allowed: Arc<[Target]>) -> Self {
        Self { queue, id, allowed, saga: None, revision: 0 }
    }

    /// Takes the result of the last output; `now` is the runner's wall clock.
    ///
    /// # Panics
    /// If the outcome of a call or write is given although none was asked for.
    pub fn step(&mut self, now: LogTime, input: Input) -> Output {
        const ASKED: &str = "a call or write was asked for";
        let known = self.saga.take();
        let mut saga = match &input {
            Input::Read(None) => return Output::Done(None),
            Input::Read(Some(stored)) => match Saga::from_json(&stored.value) {
                Ok(saga) => saga,
                Err(invalid) => return Output::Malformed(invalid),
            },
            Input::NotWritten => return Output::Wait(now.after(PAUSE_AFTER_WRITE)),
            Input::Called(_) | Input::Written(_) => known.expect(ASKED),
        };
        let output = match input {
            Input::Read(Some(stored)) if saga.state == State::Running => {
                self.revision = stored.mod_revision;
                match self.forbidden(&saga) {
                    // Another runner may have called an action, so the saga cannot simply end.
                    Some(error) => self.stick(&mut saga, &error),
                    None => self.proceed(now, &mut saga),
                }
            }
            Input::Read(_) | Input::NotWritten => Output::Done(None),
            Input::Called(outcome) => self.called(now, &mut saga, outcome),
            Input::Written(revision) if saga.state == State::Running => {
                self.revision = revision;
                self.proceed(now, &mut saga)
            }
            Input::Written(_) => Output::Done(Some(saga.state)),
        };
        self.saga = Some(saga);
        output
    }

    /// Why this runner must not run the saga.
    fn forbidden(&self, saga: &Saga) -> Option<String> {
        let is_allowed = |url: &&String| {
            url.parse::<Target>()
                .is_ok_and(|url| self.allowed.iter().any(|allowed| allowed.covers(&url)))
        };
        let url = saga.definition.steps.iter().flat_map(Step::urls).find(|url| !is_allowed(url))?;
        Some(format!("the runner does not allow {url}; add it with --allow, then retry the saga"))
    }

    /// Makes the call that is due, or waits for it.
    fn proceed(&self, now: LogTime, saga: &mut Saga) -> Output {
        let mut timeout = Duration::from_millis(saga.due_step().timeout_ms);
        let mut retry = LogTime::from_millis(saga.retry_ms);
        if saga.operation == Operation::Action {
            if saga.deadline_ms == 0 {
                saga.deadline_ms = now.after(timeout).as_millis();
            }
            let deadline = LogTime::from_millis(saga.deadline_ms);
            if now >= deadline {
                let error = saga.error.clone();
                return self.expire(saga, &error);
            }
            timeout = timeout.min(deadline.since(now));
            retry = retry.min(deadline);
        }
        // A later time comes from a runner whose clock is ahead.
        if now < retry && retry <= now.after(PAUSE_MAX) {
            return Output::Wait(retry);
        }
        let (step, operation) = (saga.due_step(), saga.operation);
        let target = step.url(operation).and_then(|url| url.parse().ok());
        Output::Call(Request {
            call: Call {
                queue: self.queue.name().to_owned(),
                saga_id: self.id.clone(),
                step: step.name.clone(),
                operation,
            },
            target: target.expect("the operation that is due has a valid URL"),
            payload: Bytes::copy_from_slice(step.payload_json().as_bytes()),
            timeout,
        })
    }

    fn called(&self, now: LogTime, saga: &mut Saga, outcome: Outcome) -> Output {
        let is_action = saga.operation == Operation::Action;
        let error = match outcome {
            Outcome::Succeeded => return self.succeed(saga),
            // An earlier attempt may have taken effect, so this step is compensated too.
            Outcome::Refused(why) if is_action => {
                let steps = saga.step + 1;
                return self.fail(saga, &format!("refused: {why}"), steps);
            }
            Outcome::Refused(error) | Outcome::Unknown(error) => error,
        };
        saga.failures = saga.failures.saturating_add(1);
        if is_action && now.as_millis() >= saga.deadline_ms {
            return self.expire(saga, &error);
        }
        if !is_action && saga.failures >= saga.definition.attempts {
            return self.stick(saga, &error);
        }
        let pause = backoff::doubled(PAUSE, saga.failures - 1, PAUSE_MAX);
        saga.retry_ms = now.after(pause).as_millis();
        saga.error = fit(&error);
        self.write(saga, Vec::new())
    }

    fn succeed(&self, saga: &mut Saga) -> Output {
        let (at, count) = (saga.step, saga.definition.steps.len());
        let (kind, operation, steps) = match saga.operation {
            Operation::Action if at + 1 < count => {
                (EventType::StepSucceeded, Operation::Action, at + 1..count)
            }
            Operation::Action => (EventType::StepSucceeded, Operation::Confirm, 0..count),
            Operation::Confirm => (EventType::StepConfirmed, Operation::Confirm, at + 1..count),
            Operation::Compensate => (EventType::StepCompensated, Operation::Compensate, 0..at),
        };
        let event = entry(&self.id, kind, &saga.due_step().name, "");
        self.advance(saga, event, operation, steps)
    }

    /// Gives up an action whose outcome is unknown at its time limit.
    fn expire(&self, saga: &mut Saga, error: &str) -> Output {
        let steps = saga.step + 1;
        plant!(UnknownStepNotCompensated => let steps = saga.step);
        let limit = Duration::from_millis(saga.due_step().timeout_ms);
        self.fail(saga, &format!("no success within {limit:?}: {error}"), steps)
    }

    /// Begins to compensate this many steps.
    fn fail(&self, saga: &mut Saga, error: &str, steps: usize) -> Output {
        let name = saga.due_step().name.clone();
        saga.cause = fit(&format!("step {name}: {error}"));
        let event = entry(&self.id, EventType::StepFailed, &name, &fit(error));
        self.advance(saga, event, Operation::Compensate, 0..steps)
    }

    /// Continues with the next of these steps that has the operation, or ends the saga.
    fn advance(
        &self,
        saga: &mut Saga,
        event: Event,
        operation: Operation,
        steps: core::ops::Range<usize>,
    ) -> Output {
        let mut steps = steps.filter(|&at| saga.definition.steps[at].url(operation).is_some());
        let is_undone = operation == Operation::Compensate;
        let next = if is_undone { steps.next_back() } else { steps.next() };
        let mut events = vec![event];
        if let Some(step) = next {
            (saga.operation, saga.step) = (operation, step);
            (saga.failures, saga.deadline_ms, saga.retry_ms) = (0, 0, 0);
            saga.error.clear();
        } else if is_undone {
            saga.state = State::Compensated;
            events.push(entry(&self.id, EventType::SagaCompensated, "", &saga.cause));
        } else {
            saga.state = State::Completed;
            events.push(entry(&self.id, EventType::SagaCompleted, "", ""));
        }
        self.write(saga, events)
    }

    fn stick(&self, saga: &mut Saga, error: &str) -> Output {
        (saga.state, saga.error) = (State::Stuck, fit(error));
        let event = entry(&self.id, EventType::SagaStuck, &saga.due_step().name, &saga.error);
        self.write(saga, vec![event])
    }

    fn write(&self, saga: &Saga, events: Vec<Event>) -> Output {
        Output::Write(self.queue.transition(&self.id, self.revision, saga, events))
    }
}
