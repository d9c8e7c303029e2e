//! Decides what the end of a call says about its backend, by the rule of [`crate::hang`].
//!
//! The circuit breaker, the concurrency limit and the balancer describe each call as a [`Sent`],
//! which recognises an expiry in all its forms, and leaves out the time that the caller took to
//! send or read. A [`Monitor`] evaluates the calls of one backend, and extends one if necessary.

mod extension;
mod request_body;
mod sent;
#[cfg(all(test, feature = "all-layers"))]
mod tests;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use tonic::Code;

pub use super::outcome::{Provoked, Reading};
pub use crate::layers::deadline::due::TimeLimit;
pub use extension::Extension;
pub use sent::{Ending, Sent};

use super::Outcome;
use crate::hang::{Detector, ValidConfig, is_whole};
use quorate_runtime::Clock;
use quorate_types::{Duration, Instant};

/// How a [`Monitor`] may treat a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It may be extended.
    Ordinary,
    /// It may be extended, and decides whether a backend that failed has recovered.
    Probe,
    /// It must end when its caller leaves.
    Bounded,
}

/// In the extensions of a request: an outer layer suspects its backend. That may be many endpoints,
/// so the answer to a call that an inner layer has extended counts for it too.
#[derive(Clone, Debug)]
struct Suspecting(Arc<Monitor>);

/// Evaluates the calls of one backend. All times are those of its clock.
#[derive(Debug)]
pub struct Monitor {
    clock: Clock,
    detector: Detector,
    /// When the last response was complete, in nanoseconds.
    completed_at: AtomicU64,
}

impl Monitor {
    /// For a backend that was not called yet.
    #[must_use]
    pub const fn new(config: ValidConfig, clock: Clock) -> Self {
        Self { clock, detector: Detector::new(config), completed_at: AtomicU64::new(0) }
    }

    /// What it knows about the backend.
    #[must_use]
    pub const fn detector(&self) -> &Detector {
        &self.detector
    }

    /// Records headers without a status. Returns the latency, as [`Sent::responded`] does.
    pub fn responded(&self, sent: &mut Sent, now: Instant) -> Option<Duration> {
        let latency = sent.responded(now);
        self.detector.answered(sent.method, now.before(latency.unwrap_or_default()), now);
        latency
    }

    /// Records the end of a call, and returns the outcome to count: [`Outcome::Cancelled`] if it
    /// says nothing about the backend, and DEADLINE_EXCEEDED if the backend hangs.
    pub fn end(&self, sent: &Sent, outcome: Outcome, reading: Reading, now: Instant) -> Outcome {
        let hangs = match sent.ending(outcome, reading, now) {
            Ending::Own(Outcome::Status(code)) => {
                self.completed_at.store(now.as_nanos(), Relaxed);
                if !sent.has_response() {
                    self.detector.answered(sent.method, sent.waits_since().unwrap_or(now), now);
                }
                return Outcome::Status(code);
            }
            Ending::Own(outcome) => return outcome,
            Ending::Void => false,
            Ending::Empty { since } => self.completed_at.load(Relaxed) <= since.as_nanos(),
            Ending::Unanswered { since } => {
                let limit = self.limit(sent);
                // If the backend has ended the call itself, it will not answer within the limit.
                let is_over = outcome != Outcome::Cancelled || is_whole(now.since(since), limit);
                if sent.is_extended && is_over && !self.detector.hangs(now) {
                    self.detector.overdue(since, limit, now);
                }
                self.detector.unanswered(since, limit, now)
            }
        };
        if hangs { Outcome::Status(Code::DeadlineExceeded) } else { Outcome::Cancelled }
    }

    /// A call that cannot be extended has no more time than its owner gives it.
    fn limit(&self, sent: &Sent) -> Duration {
        match sent.own {
            Some(own) if !sent.may_extend => self.detector.limit(sent.method, None).min(own),
            own => self.detector.limit(sent.method, own),
        }
    }
}
