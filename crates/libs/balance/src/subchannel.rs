//! The state machine of an endpoint's connection, with gRPC's states, and when to reconnect.
//!
//! Deterministic: it receives events with their time and returns what to do; it opens no
//! connection itself. (gRPC "Connectivity Semantics and API"; "Connection Backoff Protocol".)

use std::fmt;

use quorate_resilience::backoff::Backoff;
use quorate_types::{Duration, Instant, Rng};

/// gRPC's connectivity states. Only the subchannel changes them.
///
/// | from | what happens | to |
/// |---|---|---|
/// | Idle | wanted | Connecting |
/// | Connecting | connected | Ready |
/// | Connecting | failed | TransientFailure until its backoff ends |
/// | TransientFailure | the backoff ended and it is wanted | Connecting |
/// | TransientFailure | the backoff ended and it is not wanted | Idle |
/// | Ready | the connection closed | Idle |
/// | any | removed | Shutdown |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connectivity {
    /// There is no connection and no attempt.
    Idle,
    /// A connection is being opened.
    Connecting,
    /// Calls can be sent.
    Ready,
    /// Connecting failed; it is retried after a pause.
    TransientFailure,
    /// The endpoint was removed.
    Shutdown,
}

#[cfg(feature = "metrics")]
impl Connectivity {
    /// The states of existing endpoints.
    pub(crate) const LIVING: [Self; 4] =
        [Self::Idle, Self::Connecting, Self::Ready, Self::TransientFailure];
}

impl fmt::Display for Connectivity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Idle => "IDLE",
            Self::Connecting => "CONNECTING",
            Self::Ready => "READY",
            Self::TransientFailure => "TRANSIENT_FAILURE",
            Self::Shutdown => "SHUTDOWN",
        })
    }
}

/// After this time an attempt to connect counts as slow: a policy with one connection also tries
/// the next endpoint.
const SLOW_AFTER: Duration = Duration::from_millis(400);

/// How a connection was used before it was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    /// No call was sent.
    Unused,
    /// Calls were sent, and none was answered.
    Unanswered,
    /// A call was answered.
    Worked,
}

/// The connection of one endpoint.
#[derive(Debug)]
pub(crate) struct Subchannel {
    state: Connectivity,
    /// The start of the last attempt to connect.
    begun_at: Instant,
    /// After a failure, the time of the next attempt.
    retry_at: Instant,
    backoff: Backoff,
    /// When the last connection was opened.
    ready_since: Instant,
    /// The pause after a first failure: an unused connection must last longer than this to count as
    /// a success.
    stable_after: Duration,
}

impl Subchannel {
    pub(crate) fn new(backoff: Backoff) -> Self {
        Self {
            state: Connectivity::Idle,
            begun_at: Instant::ZERO,
            retry_at: Instant::ZERO,
            stable_after: backoff.pause(),
            backoff,
            ready_since: Instant::ZERO,
        }
    }

    pub(crate) const fn state(&self) -> Connectivity {
        self.state
    }

    /// The time of the next change.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        (self.state == Connectivity::TransientFailure).then_some(self.retry_at)
    }

    /// When the current attempt to connect becomes slow.
    pub(crate) fn slow_at(&self) -> Option<Instant> {
        (self.state == Connectivity::Connecting).then(|| self.begun_at.after(SLOW_AFTER))
    }

    /// Sets whether a connection is wanted. Returns whether to connect now.
    pub(crate) fn want(&mut self, wanted: bool, now: Instant) -> bool {
        let may_connect = match self.state {
            Connectivity::Idle => true,
            Connectivity::TransientFailure => now >= self.retry_at,
            _ => return false,
        };
        if may_connect {
            self.begun_at = now;
            self.state = if wanted { Connectivity::Connecting } else { Connectivity::Idle };
        }
        may_connect && wanted
    }

    /// Records that the connection was opened.
    pub(crate) fn connected(&mut self, now: Instant) {
        assert_eq!(self.state, Connectivity::Connecting, "one connection is made at a time");
        self.state = Connectivity::Ready;
        self.ready_since = now;
    }

    /// Records that the connection could not be opened.
    pub(crate) fn failed(&mut self, now: Instant, rng: &mut Rng) {
        assert_eq!(self.state, Connectivity::Connecting, "only what connects fails to");
        self.state = Connectivity::TransientFailure;
        self.retry_at = self.backoff.failed(now, rng);
    }

    /// Records that the connection was closed. If it worked, or lasted longer than the first pause
    /// without calls, earlier failures are forgotten. Otherwise it counts as a failure, or it would
    /// be opened again and again without a pause.
    pub(crate) fn closed(&mut self, usage: Usage, now: Instant, rng: &mut Rng) {
        assert_eq!(self.state, Connectivity::Ready, "only what was made is closed");
        let has_lasted = now.since(self.ready_since) >= self.stable_after;
        if usage == Usage::Worked || (usage == Usage::Unused && has_lasted) {
            self.backoff.reset();
            self.state = Connectivity::Idle;
        } else {
            self.state = Connectivity::TransientFailure;
            self.retry_at = self.backoff.failed(now, rng);
        }
    }

    /// Records that the endpoint was removed.
    pub(crate) const fn shut_down(&mut self) {
        self.state = Connectivity::Shutdown;
    }
}
