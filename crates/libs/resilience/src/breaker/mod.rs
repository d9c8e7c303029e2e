//! A circuit breaker: stops calling a service that fails, and finds out when it is back.
//!
//! After Nygard, "Release It!" (2007). With the defaults of [`Config`]:
//!
//! | from | to | when |
//! |---|---|---|
//! | closed | open | 5 calls in a row fail, or half of at least 20 calls in 10 s |
//! | open | half-open | a call arrives after the pause: it is the first probe |
//! | half-open | closed | 3 probes succeed |
//! | half-open | open, for longer | a probe fails |
//!
//! Each change of the state resets the counts. The result of a call that began before a change is
//! ignored.

mod circuit;
mod config;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use circuit::{State, Stats, Verdict};
pub use config::Config;

use crate::{ConfigError, Error, is_timing_out};
use circuit::{Circuit, Opened, Ticket};
use quorate_runtime::Clock;
use quorate_types::Rng;

/// The circuit breaker of one service. Cheap to clone; clones share their state.
///
/// ```
/// use quorate_resilience::{Breaker, Error, breaker::State};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let breaker = Breaker::new("stock", Default::default())?;
/// let query = async || Err::<u32, _>("connection refused");
/// for _ in 0..5 {
///     assert_eq!(breaker.call(Result::is_err, query()).await, Ok(Err("connection refused")));
/// }
/// assert_eq!(breaker.state(), State::Open);
/// assert!(matches!(breaker.call(Result::is_err, query()).await, Err(Error::Open { .. })));
/// assert_eq!((breaker.stats().failures, breaker.stats().refused), (5, 1));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Breaker(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    service: Arc<str>,
    clock: Clock,
    circuit: Mutex<Circuit>,
}

impl Breaker {
    /// A closed breaker. Its errors and log messages name `service`.
    ///
    /// # Errors
    /// The first invalid field of `config`.
    pub fn new(service: impl Into<Arc<str>>, config: Config) -> Result<Self, ConfigError> {
        let circuit = Mutex::new(Circuit::new(config, Rng::new(quorate_runtime::seed()))?);
        Ok(Self(Arc::new(Shared { service: service.into(), clock: Clock::start(), circuit })))
    }

    /// Runs `future` unless the breaker is open, and counts its output as `is_failure` says.
    ///
    /// If this call is dropped, it counts as neutral. If [`timeout`](crate::timeout) drops it, it
    /// counts as a failure.
    ///
    /// # Errors
    /// [`Error::Open`]. The future was not polled then.
    pub async fn call<F: IntoFuture>(
        &self,
        is_failure: impl FnOnce(&F::Output) -> bool,
        future: F,
    ) -> Result<F::Output, Error> {
        let permit = self.try_acquire()?;
        let output = future.await;
        permit.record(if is_failure(&output) { Verdict::Failure } else { Verdict::Success });
        Ok(output)
    }

    /// Admits one call, for a caller that needs more control than [`call`](Self::call) gives.
    ///
    /// # Errors
    /// [`Error::Open`].
    pub fn try_acquire(&self) -> Result<Permit, Error> {
        let admitted = self.circuit().try_acquire(self.0.clock.now());
        match admitted {
            Ok(ticket) => Ok(Permit { breaker: self.clone(), ticket: Some(ticket) }),
            Err(retry_after) => {
                Err(Error::Open { service: Arc::clone(&self.0.service), retry_after })
            }
        }
    }

    /// Whether it would refuse a call now. Changes nothing.
    #[must_use]
    pub fn refuses(&self) -> bool {
        self.circuit().refuses_for(self.0.clock.now()).is_some()
    }

    /// Refuses all calls until [`reset`](Self::reset).
    pub fn force_open(&self) {
        self.circuit().force_open();
    }

    /// Closes it, and forgets all failures.
    pub fn reset(&self) {
        self.circuit().close();
    }

    /// The name of its service.
    #[must_use]
    pub fn service(&self) -> &str {
        &self.0.service
    }

    /// The current state. It stays open after its pause, until the next call.
    #[must_use]
    pub fn state(&self) -> State {
        self.circuit().state()
    }

    /// The counts since it was created.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.circuit().stats()
    }

    fn record(&self, ticket: Ticket, verdict: Verdict) {
        let mut circuit = self.circuit();
        let was_closed = circuit.state() == State::Closed;
        let opened = circuit.record(ticket, verdict, self.0.clock.now());
        let has_closed = !was_closed && circuit.state() == State::Closed;
        drop(circuit);
        let service = self.service();
        if let Some(Opened { reason, pause }) = opened {
            tracing::warn!(service, reason, ?pause, "circuit breaker opened");
        } else if has_closed {
            tracing::info!(service, "circuit breaker closed");
        }
    }

    fn circuit(&self) -> MutexGuard<'_, Circuit> {
        self.0.circuit.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An admitted call. Dropping it counts as dropping [`Breaker::call`] does.
///
/// ```
/// use quorate_resilience::{Breaker, breaker::Verdict};
///
/// let breaker = Breaker::new("stock", Default::default())?;
/// let permit = breaker.try_acquire()?;
/// // The pool had no connection, so nothing was sent.
/// permit.record(Verdict::Neutral);
/// assert_eq!(breaker.stats().neutral, 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[must_use = "record how the call ended"]
pub struct Permit {
    breaker: Breaker,
    /// Taken when the result is recorded.
    ticket: Option<Ticket>,
}

impl Permit {
    /// Records the result of the call.
    pub fn record(mut self, verdict: Verdict) {
        self.record_once(verdict);
    }

    /// Records that the response has begun, and that its result may take long. If the call is a
    /// probe, the next probe need not wait for it.
    pub fn responded(&self) {
        if let Some(ticket) = &self.ticket {
            self.breaker.circuit().release_probe(ticket);
        }
    }

    fn record_once(&mut self, verdict: Verdict) {
        if let Some(ticket) = self.ticket.take() {
            self.breaker.record(ticket, verdict);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.ticket.is_some() {
            self.record_once(if is_timing_out() { Verdict::Failure } else { Verdict::Neutral });
        }
    }
}
