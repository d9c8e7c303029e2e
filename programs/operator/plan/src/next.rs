//! The outcome of a round: an action, a reason to wait, or a fault.

use crate::{Action, Step, status::Fault};

/// The outcome of a round.
#[derive(Debug, Default)]
pub(crate) struct Next {
    pub(crate) action: Option<Action>,
    pub(crate) step: Option<Step>,
    /// What the operator does or waits for.
    pub(crate) message: String,
    pub(crate) fault: Option<Fault>,
}

impl Next {
    pub(crate) fn act(step: Step, action: Action, message: impl Into<String>) -> Self {
        Self { action: Some(action), ..Self::wait(step, message) }
    }

    pub(crate) fn wait(step: Step, message: impl Into<String>) -> Self {
        Self { step: Some(step), message: message.into(), ..Self::default() }
    }

    pub(crate) fn report(reason: &'static str, message: String) -> Self {
        Self { fault: Some(Fault { reason, message }), ..Self::default() }
    }
}
