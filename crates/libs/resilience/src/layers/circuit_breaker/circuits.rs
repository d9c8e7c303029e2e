//! The breakers of a layer, which its services and handles share.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use http::{HeaderMap, Request, Response};
use tonic::{Code, body::Body};

use crate::{
    callback::Panics,
    circuit_breaker::{
        Breaker, Reason, RefusalCause, Refused, State, Transition, ValidConfig, Verdict,
    },
    hang,
    layers::{
        Outcome,
        hang::Monitor,
        keyed::{Idle, KeyOf, Keyed},
        marks::FailFast,
        refusal::Refusal,
    },
};
use quorate_runtime::Clock;
use quorate_types::{Instant, Rng};

/// The `ErrorInfo` reason of rejected calls.
pub const CIRCUIT_OPEN: &str = "CIRCUIT_OPEN";

/// When to retry while all probe slots are occupied: they have results soon.
const PROBES_OUT_RETRY: Duration = Duration::from_millis(100);

/// Evaluates the result of a call, with the headers or trailers that contain its status.
pub(super) type Classifier = Arc<dyn Fn(Outcome, &HeaderMap) -> Verdict + Send + Sync>;

/// The shared state of a layer's services.
pub(super) struct Shared {
    pub(super) circuits: Keyed<Circuit>,
    make: Make,
    pub(super) classifier: Classifier,
    pub(super) ignores_streams: bool,
    pub(super) clock: Clock,
    pub(super) observers: Arc<Observers>,
    /// The state that new breakers are forced to.
    pub(super) forced: Mutex<Option<State>>,
}

/// The parameters of new breakers.
struct Make {
    config: ValidConfig,
    hang: hang::ValidConfig,
    clock: Clock,
    rng: Rng,
    observers: Arc<Observers>,
}

/// A breaker with its key.
pub(super) struct Circuit {
    pub(super) key: Option<Arc<str>>,
    pub(super) breaker: Breaker,
    pub(super) monitor: Arc<Monitor>,
}

/// The receivers of state changes.
#[derive(Default)]
pub(super) struct Observers {
    all: Mutex<Vec<Observer>>,
    pub(super) panics: Panics,
}

type Observer = Arc<dyn Fn(Option<&str>, &Transition) + Send + Sync>;

impl Observers {
    pub(super) fn add(&self, observer: Observer) {
        self.all.lock().unwrap_or_else(PoisonError::into_inner).push(observer);
    }

    fn notify(&self, key: Option<&str>, change: &Transition) {
        log(key, change);
        let observers = self.all.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for observer in observers {
            self.panics.catch("observer of a breaker", || observer(key, change));
        }
    }
}

/// Logs a state change.
fn log(key: Option<&str>, change: &Transition) {
    let key = key.unwrap_or("all");
    let reason = &change.reason;
    let from = change.from.name();
    let to = change.to.name();
    if let Some(open_for) = change.open_for() {
        tracing::warn!(key, from, to, %reason, ?open_for, "circuit breaker opened");
    } else {
        tracing::info!(key, from, to, %reason, "circuit breaker changed");
    }
}

impl Make {
    fn circuit(&self, key: Option<&Arc<str>>, forced: Option<State>, now: Instant) -> Arc<Circuit> {
        let rng = key.map_or_else(|| self.rng.clone(), |key| self.rng.stream(key));
        let breaker = Breaker::new(self.config, rng);
        match forced {
            Some(State::ForcedOpen) => breaker.force_open(now),
            Some(State::ForcedClosed) => breaker.force_close(now),
            _ => {}
        }
        // Observers may use the handle, so they are only notified once the breaker is registered.
        let observers = Arc::clone(&self.observers);
        let name = key.cloned();
        breaker.observe(move |change| observers.notify(name.as_deref(), change));
        let monitor = Arc::new(Monitor::new(self.hang, self.clock));
        Arc::new(Circuit { key: key.cloned(), breaker, monitor })
    }
}

impl Shared {
    pub(super) fn new(
        (config, hang): (ValidConfig, hang::ValidConfig),
        rng: Rng,
        classifier: Classifier,
        key_of: Option<KeyOf>,
        keys_max: usize,
    ) -> Self {
        let observers = Arc::new(Observers::default());
        let clock = Clock::start();
        let make = Make { config, hang, clock, rng, observers: Arc::clone(&observers) };
        let only = make.circuit(None, None, Instant::ZERO);
        Self {
            circuits: Keyed::new(key_of, keys_max, only),
            make,
            classifier,
            ignores_streams: false,
            clock,
            observers,
            forced: Mutex::new(None),
        }
    }

    /// Whether a call that took this long is slow.
    pub(super) fn is_slow(&self, took: Duration) -> bool {
        self.make.config.is_slow(took)
    }

    /// The breaker for a request.
    pub(super) fn circuit(&self, request: &Request<Body>, now: Instant) -> Arc<Circuit> {
        self.circuits.of(request, now, |key| self.new_circuit(key, now))
    }

    /// The breaker of a key.
    pub(super) fn circuit_of(&self, key: &str, now: Instant) -> Arc<Circuit> {
        self.circuits.of_key(key, now, |key| self.new_circuit(key, now))
    }

    fn new_circuit(&self, key: &Arc<str>, now: Instant) -> Arc<Circuit> {
        let forced = *self.forced.lock().unwrap_or_else(PoisonError::into_inner);
        self.make.circuit(Some(key), forced, now)
    }
}

impl Idle for Circuit {
    fn is_idle(&self, now: Instant) -> bool {
        self.breaker.is_idle(now)
    }
}

impl Circuit {
    /// The response to a rejected call.
    pub(super) fn refusal(&self, refused: Refused, now: Instant) -> Response<Body> {
        let of = self.key.as_deref().unwrap_or("this service");
        let last = self.breaker.last_transition();
        // Only a probe that has just begun is worth waiting for.
        let may_close_soon = refused.cause == RefusalCause::ProbesOut
            && last.is_some_and(|last| now.since(last.at) < PROBES_OUT_RETRY);
        let last = last.map(|last| last.reason);
        let retry_after = match refused.cause {
            RefusalCause::Open => refused.until.map(|until| until.since(now)),
            RefusalCause::ProbesOut => Some(PROBES_OUT_RETRY),
            RefusalCause::ForcedOpen => None,
        };
        let message = match (refused.cause, last) {
            (RefusalCause::ForcedOpen, _) => {
                format!(
                    "the circuit breaker of {of} was opened manually; wait until an operator closes it"
                )
            }
            (RefusalCause::ProbesOut, _) => format!(
                "the circuit breaker of {of} is half-open and waits for its probes; retry soon"
            ),
            (RefusalCause::Open, reason) => {
                let reason = reason.unwrap_or(Reason::ProbeFailed);
                let wait = retry_after.unwrap_or_default();
                format!(
                    "the circuit breaker of {of} is open because {reason}; retry in {wait:.0?} or \
                     use another endpoint"
                )
            }
        };
        let mut facts = HashMap::from([("state".to_owned(), self.breaker.state().name().into())]);
        if let Some(key) = &self.key {
            facts.insert("key".to_owned(), key.to_string());
        }
        let code = Code::Unavailable;
        let reason = CIRCUIT_OPEN;
        let mut response = Refusal { code, reason, message, retry_after, facts }.into_response();
        if !may_close_soon {
            response.extensions_mut().insert(FailFast);
        }
        response
    }
}
