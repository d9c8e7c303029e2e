//! What a runner sends to a participant, and what comes back.

use bytes::Bytes;
use http::HeaderMap;
use quorate_proto::saga::v1::StepRequest;
use quorate_types::Duration;
use serde::{Deserialize, Serialize};

use super::{
    target::Target,
    text::{Invalid, check_id, check_queue, check_step, named},
};

named! {
    /// What a participant is asked to do: `action`, `compensate` or `confirm`.
    #[derive(Default, Deserialize, Serialize)]
    #[serde(rename_all = "lowercase")]
    Operation {
        /// Does the step's work; in TCC, reserves.
        #[default]
        Action = "action",
        /// Undoes the action, if that took effect.
        Compensate = "compensate",
        /// Makes the action final, after all actions have succeeded.
        Confirm = "confirm",
    }
}

/// Identifies a call of a participant. A repeated call is equal to the first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The name of the saga's queue.
    pub queue: String,
    /// The saga's id, which is unique in its queue.
    pub saga_id: String,
    /// The step's name, which is unique in its saga.
    pub step: String,
    /// What to do.
    pub operation: Operation,
}

impl Call {
    /// The HTTP headers of the four fields, in their order.
    pub const HEADERS: [&'static str; 4] =
        ["quorate-saga-queue", "quorate-saga-id", "quorate-saga-step", "quorate-saga-operation"];

    /// The call of an HTTP request.
    ///
    /// # Errors
    /// If a header is missing or malformed.
    pub fn from_headers(headers: &HeaderMap) -> Result<Self, Invalid> {
        let [queue, saga_id, step, operation] = Self::HEADERS.map(|name| {
            let value = headers.get(name).and_then(|value| value.to_str().ok());
            value.ok_or_else(|| Invalid(format!("the header {name} is missing or not ASCII")))
        });
        Self::parse(queue?, saga_id?, step?, operation?)
    }

    /// The call of a gRPC request.
    ///
    /// # Errors
    /// If a field is missing or malformed.
    pub fn from_request(request: &StepRequest) -> Result<Self, Invalid> {
        Self::parse(&request.queue, &request.saga_id, &request.step, &request.operation)
    }

    fn parse(queue: &str, saga_id: &str, step: &str, operation: &str) -> Result<Self, Invalid> {
        let operation = Operation::named(operation).ok_or_else(|| {
            Invalid(format!("the operation {operation:?} is not action, compensate or confirm"))
        })?;
        let call =
            Self { queue: queue.into(), saga_id: saga_id.into(), step: step.into(), operation };
        call.check()?;
        Ok(call)
    }

    pub(crate) fn check(&self) -> Result<(), Invalid> {
        check_queue(&self.queue)?;
        check_id(&self.saga_id)?;
        check_step(&self.step)
    }
}

/// One attempt of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The saga, step and operation.
    pub call: Call,
    /// The step's URL for the operation.
    pub target: Target,
    /// The step's payload, as JSON; `null` if it has none.
    pub payload: Bytes,
    /// How long the runner waits for the outcome.
    pub timeout: Duration,
}

/// The outcome of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It took effect, now or earlier.
    Succeeded,
    /// The participant refuses, for this reason. An action is not repeated, and the saga is
    /// compensated. A compensation or confirmation is repeated.
    Refused(String),
    /// It may or may not have taken effect, for this reason. The call is repeated.
    Unknown(String),
}
