//! Deadlines: passed to the handler as an instant, and enforced with DEADLINE_EXCEEDED.
//!
//! The deadlines here expire slightly before the client's, so that the client gets a refusal that says
//! what is known: first the handler's, which knows the outcome of the request, then the gate's.

use tokio::time::Instant;

use crate::operation::Kind;
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_types::Duration;

/// The deadline of unary calls that do not set one.
pub(crate) const DEADLINE_DEFAULT: Duration = Duration::from_secs(60);

/// The maximum margin by which the node's two deadlines precede the client's.
const MARGIN_MAX: Duration = Duration::from_millis(4);

/// A call's deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Deadline {
    /// The handler must respond by this time.
    pub(crate) handler: Instant,
    /// The gate responds at this time, slightly later, if the handler did not.
    pub(crate) gate: Instant,
}

impl Deadline {
    /// The deadline of a call that arrived at `now`; `None` is unlimited.
    pub(crate) fn of(timeout: Option<Duration>, kind: Kind, now: Instant) -> Option<Self> {
        let span = match timeout {
            Some(span) => span,
            None if kind.is_open_ended() => return None,
            None => DEADLINE_DEFAULT,
        };
        // A deadline beyond the range of `Instant` is no deadline.
        let end = now.checked_add(span)?;
        let margin = (span / 4).min(MARGIN_MAX);
        Some(Self { handler: end - 2 * margin, gate: end - margin })
    }

    /// Whether the deadline has expired.
    pub(crate) fn has_passed(&self) -> bool {
        self.gate <= Instant::now()
    }
}

/// The refusal of a call whose deadline expired before any work was done.
pub(crate) fn passed() -> Refusal {
    let message = "the deadline expired before processing began; nothing was done";
    refusal(Reason::DeadlineExceeded, message)
}

/// The refusal of a call whose deadline expired while it was processed.
#[must_use]
pub fn deadline_exceeded(kind: Kind) -> Refusal {
    let message = match kind {
        Kind::Change => {
            "the deadline expired; the change may still take effect: retry with the same \
             request_id, or read the state"
        }
        Kind::Wait => "the deadline expired while waiting; the request no longer waits",
        Kind::Read | Kind::Stream | Kind::Exempt | Kind::HealthWatch => {
            "the deadline expired before the response"
        }
    };
    refusal(Reason::DeadlineExceeded, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_handler_answers_first_then_the_gate_then_the_client() {
        let now = Instant::now();
        let deadline = Deadline::of(Some(Duration::from_millis(100)), Kind::Read, now).unwrap();
        assert!(deadline.handler < deadline.gate);
        assert!(deadline.gate < now + Duration::from_millis(100));
        assert!(deadline.handler > now + Duration::from_millis(90));
        assert_eq!(Deadline::of(Some(Duration::ZERO), Kind::Read, now).unwrap().gate, now);
    }

    #[test]
    fn only_what_waits_may_wait_indefinitely() {
        let of = |kind| Deadline::of(None, kind, Instant::now());
        assert!(of(Kind::Read).is_some() && of(Kind::Change).is_some());
        assert!(of(Kind::Wait).is_none() && of(Kind::Stream).is_none());
    }
}
