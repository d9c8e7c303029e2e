//! The states of a circuit breaker, the reasons for changes, rejections, and statistics. Only data.

use core::fmt;

use crate::circuit_breaker::Tally;
use quorate_types::{Duration, Instant};

/// The result of a call from the breaker's perspective.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The call succeeded.
    Success,
    /// The call failed.
    Failure,
    /// The result has no meaning, for example after a cancellation: only the slot is released.
    Neutral,
}

/// The state of a breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Permits all calls, and counts their results.
    Closed,
    /// Rejects all calls. The first call after `until` is a probe.
    Open {
        /// When the open time has elapsed.
        until: Instant,
    },
    /// Permits a few probes.
    HalfOpen,
    /// Rejects all calls until it is changed manually.
    ForcedOpen,
    /// Permits all calls without counting, until it is changed manually.
    ForcedClosed,
}

/// The reason for a state change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// This many consecutive calls failed.
    FailuresInARow(u32),
    /// Too many calls in the window failed.
    FailureRate(Tally),
    /// Too many calls in the window were slow.
    SlowRate(Tally),
    /// The open time had elapsed, and there was a call.
    TimeOver,
    /// This many probes succeeded.
    ProbesSucceeded(u32),
    /// A probe failed, or was slow.
    ProbeFailed,
    /// It was set manually.
    Forced,
    /// It was reset.
    Reset,
}

/// A state change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transition {
    /// The previous state.
    pub from: State,
    /// The new state.
    pub to: State,
    /// The reason.
    pub reason: Reason,
    /// The time.
    pub at: Instant,
    /// The number of the epoch that began with it: later ones are higher.
    pub epoch: u64,
}

/// The rejection of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The reason.
    pub cause: RefusalCause,
    /// The latest time at which the breaker will permit a call: the end of the open state, or of
    /// the longest wait for a probe's slot. `None` if it is forced open.
    pub until: Option<Instant>,
}

/// Why a call is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalCause {
    /// The breaker is open.
    Open,
    /// It is half-open, and all probe slots are occupied.
    ProbesOut,
    /// It was forced open.
    ForcedOpen,
}

/// Statistics of a breaker since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Permitted calls.
    pub permitted: u64,
    /// Rejected calls.
    pub refused: u64,
    /// Successful calls.
    pub successes: u64,
    /// Failed calls.
    pub failures: u64,
    /// Calls whose result had no meaning.
    pub neutral: u64,
    /// Slow calls; 0 if slow calls are not configured.
    pub slow: u64,
    /// Calls whose result arrived after a state change.
    pub stale: u64,
    /// How often it opened automatically.
    pub opened: u64,
    /// Panics of observers and of a layer's classifier.
    pub panics: u64,
}

impl State {
    /// Its name: `closed`, `open`, `half-open`, `forced open` or `forced closed`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Open { .. } => "open",
            Self::HalfOpen => "half-open",
            Self::ForcedOpen => "forced open",
            Self::ForcedClosed => "forced closed",
        }
    }
}

impl Transition {
    /// The duration of the new state, if it is open.
    #[must_use]
    pub const fn open_for(&self) -> Option<Duration> {
        match self.to {
            State::Open { until } => Some(until.since(self.at)),
            _ => None,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FailuresInARow(run) => write!(f, "{run} consecutive calls failed"),
            Self::FailureRate(of) => write!(f, "{} of {} calls failed", of.failures, of.calls),
            Self::SlowRate(of) => write!(f, "{} of {} calls were slow", of.slow, of.calls),
            Self::TimeOver => f.write_str("the open time elapsed"),
            Self::ProbesSucceeded(probes) => write!(f, "{probes} probes succeeded"),
            Self::ProbeFailed => f.write_str("a probe failed"),
            Self::Forced => f.write_str("it was set manually"),
            Self::Reset => f.write_str("it was reset"),
        }
    }
}
