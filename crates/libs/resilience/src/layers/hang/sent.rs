//! A call in flight, and whether its end is the backend's or the caller's doing.

use http::Request;
use tonic::{Code, body::Body};

use super::request_body::Pauses;
use crate::{
    hang::{Method, is_whole},
    layers::{Due, Outcome, deadline::due::TimeLimit, outcome::Reading, timeout_in},
};
use quorate_runtime::Clock;
use quorate_types::{Duration, Instant};

/// The resolution of timers.
const TICK: Duration = Duration::from_millis(1);

/// What the end of a call says about its backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The outcome is the backend's own.
    Own(Outcome),
    /// The caller left or its deadline expired before the response began.
    Unanswered {
        /// Since when it waited for the backend.
        since: Instant,
    },
    /// The response began, but had no message within the owner's [`TimeLimit`].
    Empty {
        /// Since when it waited for the backend.
        since: Instant,
    },
    /// Nothing.
    Void,
}

/// A call in flight.
#[derive(Debug)]
pub struct Sent {
    pub(super) began: Instant,
    /// The time from its start to its deadline.
    pub(super) allowed: Option<Duration>,
    /// Its [`TimeLimit`].
    pub(super) own: Option<Duration>,
    has_own_deadline: bool,
    pub(super) method: Method,
    pub(super) pauses: Pauses,
    pub(super) may_extend: bool,
    pub(super) is_extended: bool,
    has_response: bool,
}

impl Sent {
    /// A call that begins `now`.
    pub fn new(request: &mut Request<Body>, clock: Clock, now: Instant) -> Self {
        let due = request.extensions().get::<Due>().copied().or_else(Due::current);
        let left = due.map(|due| clock.of(due.instant()).since(now));
        let own = request.extensions().get::<TimeLimit>().copied();
        Self {
            began: now,
            allowed: left.into_iter().chain(timeout_in(request.headers())).min(),
            own: own.map(|own| own.limit),
            has_own_deadline: own.is_some_and(|own| own.is_deadline),
            method: Method::of(request.uri().path()),
            pauses: Pauses::of(request, clock),
            may_extend: false,
            is_extended: false,
            has_response: false,
        }
    }

    /// Its method.
    #[must_use]
    pub const fn method(&self) -> Method {
        self.method
    }

    /// Since when the call waits for the backend alone; `None` while the backend waits for more of
    /// the request.
    #[must_use]
    pub fn waits_since(&self) -> Option<Instant> {
        Some(self.pauses.ended()?.max(self.began))
    }

    /// Records headers without a status. Returns the latency, unless the request is incomplete.
    pub fn responded(&mut self, now: Instant) -> Option<Duration> {
        self.has_response = true;
        Some(now.since(self.waits_since()?))
    }

    /// Whether [`responded`](Self::responded) was called.
    #[must_use]
    pub const fn has_response(&self) -> bool {
        self.has_response
    }

    /// Whether this time is the whole of the owner's [`TimeLimit`].
    #[must_use]
    pub fn is_own_limit(&self, span: Duration) -> bool {
        self.own.is_some_and(|own| is_whole(span, own))
    }

    fn is_own_deadline(&self, span: Duration) -> bool {
        self.has_own_deadline && self.is_own_limit(span)
    }

    /// Classifies the end of the call.
    #[must_use]
    pub fn ending(&self, outcome: Outcome, reading: Reading, now: Instant) -> Ending {
        if outcome.is_failure() && self.pauses.has_failed() {
            return Ending::Void;
        }
        if !self.is_given_up(outcome, now) {
            return Ending::Own(outcome);
        }
        let Some(since) = self.waits_since() else { return Ending::Void };
        if !self.has_response {
            return Ending::Unanswered { since };
        }
        // A stream may be quiet for any time, unless the owner has limited that too.
        let is_empty = reading == Reading::Waiting && self.is_own_deadline(now.since(since));
        if is_empty { Ending::Empty { since } } else { Ending::Void }
    }

    /// Whether the caller left, or the outcome reports the end of its deadline.
    fn is_given_up(&self, outcome: Outcome, now: Instant) -> bool {
        let Some(allowed) = self.allowed else { return outcome == Outcome::Cancelled };
        // A server keeps a margin of up to a quarter.
        let is_late = || now.since(self.began) + TICK >= allowed - allowed / 4;
        match outcome {
            Outcome::Cancelled => true,
            // A server may refuse at once what it cannot finish in the caller's time.
            Outcome::Status(Code::DeadlineExceeded) => !self.is_own_deadline(allowed) || is_late(),
            // tonic reports an expiry as CANCELLED, others reset the stream, and a handler may
            // return that of its own call as an error of any kind.
            Outcome::Status(
                Code::Cancelled | Code::Unknown | Code::Internal | Code::Unavailable,
            )
            | Outcome::Broken => is_late(),
            Outcome::Status(_) => false,
        }
    }
}
