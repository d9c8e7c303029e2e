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
    queue::{Guard, Queue, entry},
    state::{EventType, Saga, State},
    target::Target,
    text::{Invalid, fit},
};

/// The pause after the first failed attempt of a call; it doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long an action waits at most until its key is read again, which may show a cancellation.
const ACTION_WAIT_MAX: Duration = Duration::from_secs(10);
/// The pause after a write that was not confirmed, in which another runner may continue.
const PAUSE_AFTER_WRITE: Duration = Duration::from_secs(1);

/// What the machine is given.
#[derive(Clone, Debug)]
pub enum Input {
    /// The saga's key from a linearizable read: at first, after [`Output::Wait`], and in place of
    /// the outcome of a call that was dropped.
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

    /// The mod revision of the key as the machine knows it.
    pub(crate) const fn revision(&self) -> u64 {
        self.revision
    }

    /// Why this runner must not run the saga.
    fn forbidden(&self, saga: &Saga) -> Option<String> {
        let is_allowed = |url: &&str| {
            url.parse::<Target>()
                .is_ok_and(|url| self.allowed.iter().any(|allowed| allowed.covers(&url)))
        };
        let steps = &saga.definition.steps;
        // A saga that is stuck on the URL of a later step can still be cancelled.
        let url = if saga.operation == Operation::Compensate {
            let mut urls =
                steps[..=saga.step].iter().filter_map(|step| step.compensation.as_deref());
            urls.find(|url| !is_allowed(url))?
        } else {
            steps.iter().flat_map(Step::urls).map(String::as_str).find(|url| !is_allowed(url))?
        };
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
            let is_action = saga.operation == Operation::Action;
            let limit = if is_action { ACTION_WAIT_MAX } else { PAUSE_MAX };
            return Output::Wait(retry.min(now.after(limit)));
        }
        let step = saga.due_step();
        let operation = saga.operation;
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
        let name = saga.due_step().name.clone();
        let event = entry(&self.id, saga.succeed(), &name, "");
        self.write(saga, vec![event])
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
        saga.compensate(steps, &format!("step {name}: {error}"));
        self.write(saga, vec![entry(&self.id, EventType::StepFailed, &name, &fit(error))])
    }

    fn stick(&self, saga: &mut Saga, error: &str) -> Output {
        saga.state = State::Stuck;
        saga.error = fit(error);
        let event = entry(&self.id, EventType::SagaStuck, &saga.due_step().name, &saga.error);
        self.write(saga, vec![event])
    }

    fn write(&self, saga: &Saga, events: Vec<Event>) -> Output {
        Output::Write(self.queue.transition(&self.id, Guard::Revision(self.revision), saga, events))
    }
}
