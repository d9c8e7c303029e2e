//! Deadlines: parsed from `grpc-timeout`, passed to the handler as an instant, and enforced with
//! DEADLINE_EXCEEDED.
//!
//! The deadlines here expire slightly before the client's, so that the client gets a status that says
//! what is known: first the handler's, which knows the outcome of the request, then the gate's.

use http::HeaderMap;
use tokio::time::Instant;
use tonic::Status;

use crate::services::methods::{self, Kind, Rpc};
use quorate_proto::{command::v1::Reason, refusal, status::from_refusal};
use quorate_resilience::layers::timeout_in;
use quorate_types::Duration;

/// The deadline of unary calls that do not set one.
pub(crate) const DEADLINE_DEFAULT: Duration = Duration::from_secs(60);

/// By how much our two deadlines expire before the client's, at most.
const HEAD_START_MAX: Duration = Duration::from_millis(4);

/// What is known of a request when it arrives; in its extensions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub(crate) at: Instant,
    pub(crate) method: &'static Rpc,
    /// `None` is unlimited.
    pub(crate) deadline: Option<Deadline>,
}

impl Arrival {
    /// Records that a request arrives now. Call this where hyper calls the service, not when its
    /// future is polled: on a busy server that may be later than [`HEAD_START_MAX`].
    pub(crate) fn record<B>(request: &mut http::Request<B>, method: &'static Rpc) -> Self {
        let arrival = Self::now(request, method);
        request.extensions_mut().insert(arrival);
        arrival
    }

    /// What was recorded of a request. One that another node forwarded was not recorded and counts
    /// as arriving now. `None` if there is no such RPC.
    pub(crate) fn of<B>(request: &http::Request<B>) -> Option<Self> {
        let recorded = request.extensions().get().copied();
        recorded.or_else(|| Some(Self::now(request, methods::find(request.uri().path())?)))
    }

    fn now<B>(request: &http::Request<B>, method: &'static Rpc) -> Self {
        let at = Instant::now();
        Self { at, method, deadline: Deadline::of(request.headers(), method.kind, at) }
    }
}

/// A call's deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Deadline {
    /// The handler must respond by this time.
    pub(crate) handler: Instant,
    /// The gate responds at this time, slightly later, if the handler did not.
    pub(crate) gate: Instant,
}

impl Deadline {
    /// The deadline of a call that arrived at `now`; `None` is unlimited. A malformed header is
    /// ignored, as in tonic.
    pub(crate) fn of(headers: &HeaderMap, kind: Kind, now: Instant) -> Option<Self> {
        let span = match timeout_in(headers) {
            Some(span) => span,
            None if kind.is_open_ended() => return None,
            None => DEADLINE_DEFAULT,
        };
        // A deadline beyond the range of `Instant` is no deadline.
        let end = now.checked_add(span)?;
        let head_start = (span / 4).min(HEAD_START_MAX);
        Some(Self { handler: end - 2 * head_start, gate: end - head_start })
    }

    /// Whether the deadline has expired.
    pub(crate) fn has_passed(&self) -> bool {
        self.gate <= Instant::now()
    }
}

/// The status for a call whose deadline expired before any work was done.
pub(crate) fn passed() -> Status {
    let sentence = "the deadline expired before processing began; nothing was done";
    from_refusal(refusal(Reason::DeadlineExceeded, sentence))
}

/// The status for a call whose deadline expired while it was processed.
pub(crate) fn exceeded(kind: Kind) -> Status {
    let sentence = match kind {
        Kind::Change => {
            "the deadline expired; the change may still take effect: retry with the same \
             request_id, or read the state"
        }
        Kind::Wait => "the deadline expired while waiting; the request no longer waits",
        Kind::Read | Kind::Stream | Kind::Foreign | Kind::HealthWatch => {
            "the deadline expired before the response"
        }
    };
    from_refusal(refusal(Reason::DeadlineExceeded, sentence))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_handler_answers_first_then_the_gate_then_the_client() {
        let now = Instant::now();
        let mut headers = HeaderMap::new();
        headers.insert("grpc-timeout", "100m".parse().unwrap());
        let deadline = Deadline::of(&headers, Kind::Read, now).unwrap();
        assert!(deadline.handler < deadline.gate);
        assert!(deadline.gate < now + Duration::from_millis(100));
        assert!(deadline.handler > now + Duration::from_millis(90));
        headers.insert("grpc-timeout", "0m".parse().unwrap());
        assert_eq!(Deadline::of(&headers, Kind::Read, now).unwrap().gate, now);
    }

    #[test]
    fn only_what_waits_may_wait_for_ever() {
        let of = |kind| Deadline::of(&HeaderMap::new(), kind, Instant::now());
        assert!(of(Kind::Read).is_some() && of(Kind::Change).is_some());
        assert!(of(Kind::Wait).is_none() && of(Kind::Stream).is_none());
    }
}
