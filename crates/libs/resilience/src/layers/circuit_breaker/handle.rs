//! Access to a layer's circuit breakers for operators and metrics.

use std::{
    fmt,
    sync::{Arc, PoisonError},
};

use crate::{
    circuit_breaker::{State, Stats, Transition},
    layers::circuit_breaker::circuits::{Circuit, Shared},
};

/// The breakers of a [`GrpcCircuitBreakerLayer`](super::GrpcCircuitBreakerLayer), or one of them.
/// Cheap to clone.
///
/// ```
/// use quorate_resilience::{
///     layers::circuit_breaker::GrpcCircuitBreakerLayer,
///     circuit_breaker::{State, ValidConfig},
/// };
///
/// let handle = GrpcCircuitBreakerLayer::new(ValidConfig::default()).handle();
/// handle.observe(|key, change| println!("{key:?}: {:?} because {}", change.to, change.reason));
/// handle.force_open();
/// assert_eq!(handle.state(), State::ForcedOpen);
/// handle.reset();
/// assert_eq!(handle.state(), State::Closed);
/// ```
#[derive(Clone)]
pub struct CircuitBreakerHandle {
    shared: Arc<Shared>,
    /// `None` for all breakers.
    only: Option<Arc<Circuit>>,
}

impl CircuitBreakerHandle {
    pub(super) const fn new(shared: Arc<Shared>) -> Self {
        Self { shared, only: None }
    }

    /// The breaker of one key; `None` if there was no recent call with that key.
    #[must_use]
    pub fn key(&self, key: &str) -> Option<Self> {
        let only = Some(self.shared.circuits.get(key)?);
        Some(Self { shared: Arc::clone(&self.shared), only })
    }

    /// Rejects all calls until [`reset`](Self::reset) or [`force_close`](Self::force_close),
    /// including those with new keys, unless this is the handle of a single key.
    pub fn force_open(&self) {
        self.force(State::ForcedOpen);
    }

    /// Permits all calls, whatever their results, until [`reset`](Self::reset) or
    /// [`force_open`](Self::force_open).
    pub fn force_close(&self) {
        self.force(State::ForcedClosed);
    }

    /// Resets the breakers: closed, with no counts.
    pub fn reset(&self) {
        self.force(State::Closed);
    }

    /// The state of this key's breaker, or else of the breaker for all calls, or, with keys, of
    /// the one that the remaining keys share. [`states`](Self::states) returns all of them.
    #[must_use]
    pub fn state(&self) -> State {
        self.only.as_ref().unwrap_or_else(|| self.shared.circuits.shared()).breaker.state()
    }

    /// The keys and states of all breakers, ordered by key; the one without a key is for all
    /// calls, or for the remaining keys.
    #[must_use]
    pub fn states(&self) -> Vec<(Option<Arc<str>>, State)> {
        let circuits = self.circuits();
        let mut states: Vec<_> =
            circuits.iter().map(|circuit| (circuit.key.clone(), circuit.breaker.state())).collect();
        states.sort_by(|left, right| left.0.cmp(&right.0));
        states
    }

    /// The keys whose breakers would reject a call now, so that callers can use other endpoints.
    #[must_use]
    pub fn refusing(&self) -> Vec<Arc<str>> {
        let now = self.shared.clock.now();
        let circuits = self.circuits();
        let refusing = circuits.iter().filter(|circuit| circuit.breaker.refuses(now));
        refusing.filter_map(|circuit| circuit.key.clone()).collect()
    }

    /// The statistics of the breaker, or the sum of all. The data of removed keys is not included.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let mut sum = Stats::default();
        for stats in self.circuits().iter().map(|circuit| circuit.breaker.stats()) {
            sum.permitted += stats.permitted;
            sum.refused += stats.refused;
            sum.successes += stats.successes;
            sum.failures += stats.failures;
            sum.neutral += stats.neutral;
            sum.slow += stats.slow;
            sum.stale += stats.stale;
            sum.opened += stats.opened;
            sum.panics += stats.panics;
        }
        sum.panics += self.shared.observers.panics.count();
        sum
    }

    /// Calls `observer` after each state change of any breaker, with its key, in the call that
    /// caused it; it should return quickly. It may use this handle. Its panics are logged and
    /// counted in [`Stats::panics`].
    pub fn observe(&self, observer: impl Fn(Option<&str>, &Transition) + Send + Sync + 'static) {
        self.shared.observers.add(Arc::new(observer));
    }

    fn force(&self, to: State) {
        if self.only.is_none() {
            let forced = (to != State::Closed).then_some(to);
            *self.shared.forced.lock().unwrap_or_else(PoisonError::into_inner) = forced;
        }
        let now = self.shared.clock.now();
        for circuit in self.circuits() {
            match to {
                State::ForcedOpen => circuit.breaker.force_open(now),
                State::ForcedClosed => circuit.breaker.force_close(now),
                _ => circuit.breaker.reset(now),
            }
        }
    }

    fn circuits(&self) -> Vec<Arc<Circuit>> {
        self.only
            .as_ref()
            .map_or_else(|| self.shared.circuits.all(), |circuit| vec![Arc::clone(circuit)])
    }
}

impl fmt::Debug for CircuitBreakerHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CircuitBreakerHandle")
            .field("states", &self.states())
            .field("stats", &self.stats())
            .finish()
    }
}
