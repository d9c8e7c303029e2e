//! The layer and its service: passes calls to their breakers and evaluates the results.

use std::{borrow::Cow, fmt, sync::Arc};

use http::{HeaderMap, Request, Response};
use tonic::{Code, body::Body};
use tower::Layer;

use super::circuits::{Circuit, Classifier, Shared};
use crate::{
    circuit_breaker::{Permit, ValidConfig, Verdict},
    hang,
    layers::{
        Outcome,
        circuit_breaker::CircuitBreakerHandle,
        code_of,
        hang::{Provoked, Reading, Role, Sent},
        keyed::{KEYS_MAX, KeyOf},
        marks::RefusedHere,
        outcome::observe_until,
    },
};
use quorate_types::{Duration, Instant, Rng};

/// A stream without messages is established once its response is this old.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(1);

/// The default evaluation of results: failures are those of [`Outcome::is_failure`], with two
/// exceptions. UNIMPLEMENTED is caused by the caller's version, so it has no meaning, like a
/// cancellation. RESOURCE_EXHAUSTED comes from a working server that sheds less important calls:
/// opening the breaker would also reject calls that the server still accepts. Everything else is a
/// success.
#[must_use]
pub const fn verdict(outcome: Outcome) -> Verdict {
    match outcome {
        Outcome::Cancelled | Outcome::Status(Code::Unimplemented) => Verdict::Neutral,
        Outcome::Status(Code::ResourceExhausted) => Verdict::Success,
        outcome if outcome.is_failure() => Verdict::Failure,
        _ => Verdict::Success,
    }
}

/// Adds circuit breakers to a client or server: see [the module](crate::layers::circuit_breaker).
///
/// All services created by a layer or its clones share its breakers. Configure it before use: each
/// configuration method creates new breakers.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use quorate_resilience::{
///     layers::circuit_breaker::GrpcCircuitBreakerLayer,
///     circuit_breaker::{Config, State},
/// };
/// use tonic::{Status, body::Body};
/// use tower::{Layer as _, Service as _, ServiceExt as _};
///
/// let config = Config { consecutive_failures: Some(2), ..Config::default() };
/// let layer = GrpcCircuitBreakerLayer::new(config.validate()?);
/// let handle = layer.handle();
/// // Instead of a `tonic::transport::Channel`, this example uses a service that always fails.
/// let down = tower::service_fn(|_: http::Request<Body>| async {
///     Ok::<_, tonic::transport::Error>(Status::unavailable("down").into_http::<Body>())
/// });
/// let mut client = layer.layer(down);
/// for _ in 0..3 {
///     let answer = client.ready().await?.call(http::Request::new(Body::empty())).await?;
///     let status = Status::from_header_map(answer.headers()).expect("it has a status");
///     println!("{}", status.message());
/// }
/// assert!(matches!(handle.state(), State::Open { .. }));
/// assert_eq!(handle.stats().refused, 1);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct GrpcCircuitBreakerLayer {
    settings: Settings,
    shared: Arc<Shared>,
}

#[derive(Clone)]
struct Settings {
    config: ValidConfig,
    hang: hang::ValidConfig,
    key_of: Option<KeyOf>,
    keys_max: usize,
    classifier: Classifier,
    ignores_streams: bool,
    seed: u64,
}

impl GrpcCircuitBreakerLayer {
    /// One breaker for all calls.
    #[must_use]
    pub fn new(config: ValidConfig) -> Self {
        let classifier: Classifier = Arc::new(|outcome, _| verdict(outcome));
        Self::of(Settings {
            config,
            hang: hang::ValidConfig::default(),
            key_of: None,
            keys_max: KEYS_MAX,
            classifier,
            ignores_streams: false,
            seed: quorate_runtime::seed(),
        })
    }

    /// Uses one breaker per method.
    #[must_use]
    pub fn by_path(self) -> Self {
        self.by(|request| request.uri().path().into())
    }

    /// Uses one breaker per key, for example the endpoint in a request's extensions.
    #[must_use]
    pub fn by(
        self,
        key_of: impl for<'a> Fn(&'a Request<Body>) -> Cow<'a, str> + Send + Sync + 'static,
    ) -> Self {
        Self::of(Settings { key_of: Some(Arc::new(key_of)), ..self.settings })
    }

    /// Sets the maximum number of keys with their own breaker; at least 1, default 1024. A breaker
    /// without recorded problems is replaced; if there is none, further keys share one.
    #[must_use]
    pub fn keys_max(self, keys: usize) -> Self {
        Self::of(Settings { keys_max: keys.max(1), ..self.settings })
    }

    /// Sets when a call without an answer is a failure; default [`hang::Config::default`]. It is
    /// then evaluated as DEADLINE_EXCEEDED, and otherwise as a cancellation.
    #[must_use]
    pub fn hang(self, hang: hang::ValidConfig) -> Self {
        Self::of(Settings { hang, ..self.settings })
    }

    /// Sets how results are evaluated; default [`verdict`].
    #[must_use]
    pub fn verdict(self, verdict: impl Fn(Outcome) -> Verdict + Send + Sync + 'static) -> Self {
        self.judge(move |outcome, _| verdict(outcome))
    }

    /// Sets how results are evaluated, with access to the headers or trailers that contain the
    /// status and its details; these are empty if the call ended without a status. Replaces
    /// [`verdict`](Self::verdict). If it panics, the default applies, and the statistics count that.
    #[must_use]
    pub fn judge(
        self,
        classifier: impl Fn(Outcome, &HeaderMap) -> Verdict + Send + Sync + 'static,
    ) -> Self {
        Self::of(Settings { classifier: Arc::new(classifier), ..self.settings })
    }

    /// Ignores how a stream ends once it is established: its first message is its success, and one
    /// without messages has no result after a second. Use it in front of a balancer, where the
    /// streams of one lost endpoint must not open the breaker of all.
    #[must_use]
    pub fn ignore_established_streams(self) -> Self {
        Self::of(Settings { ignores_streams: true, ..self.settings })
    }

    /// Sets the random seed for the duration of the open state; by default it comes from the
    /// system.
    #[must_use]
    pub fn seed(self, seed: u64) -> Self {
        Self::of(Settings { seed, ..self.settings })
    }

    /// A handle for operators and metrics.
    #[must_use]
    pub fn handle(&self) -> CircuitBreakerHandle {
        CircuitBreakerHandle::new(Arc::clone(&self.shared))
    }

    /// A service whose calls all have the same key, which is looked up once.
    pub fn layer_for<S>(&self, key: &str, inner: S) -> GrpcCircuitBreaker<S> {
        let shared = Arc::clone(&self.shared);
        let only = shared.circuit_of(key, shared.clock.now());
        GrpcCircuitBreaker { inner, shared, only: Some(only) }
    }

    fn of(settings: Settings) -> Self {
        let Settings { config, hang, key_of, keys_max, classifier, ignores_streams, seed } =
            settings.clone();
        let mut shared = Shared::new((config, hang), Rng::new(seed), classifier, key_of, keys_max);
        shared.ignores_streams = ignores_streams;
        Self { settings, shared: Arc::new(shared) }
    }
}

impl<S> Layer<S> for GrpcCircuitBreakerLayer {
    type Service = GrpcCircuitBreaker<S>;

    fn layer(&self, inner: S) -> Self::Service {
        GrpcCircuitBreaker { inner, shared: Arc::clone(&self.shared), only: None }
    }
}

impl fmt::Debug for GrpcCircuitBreakerLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GrpcCircuitBreakerLayer").field(&self.handle()).finish()
    }
}

/// A service with circuit breakers; see [`GrpcCircuitBreakerLayer`].
#[derive(Clone)]
pub struct GrpcCircuitBreaker<S> {
    inner: S,
    shared: Arc<Shared>,
    /// The breaker of all its calls, if it was looked up before.
    only: Option<Arc<Circuit>>,
}

service!(
    GrpcCircuitBreaker<S>,
    S::Error,
    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let now = self.shared.clock.now();
        let only = self.only.as_ref().map(Arc::clone);
        let circuit = only.unwrap_or_else(|| self.shared.circuit(&request, now));
        let permit = match circuit.breaker.try_acquire(now) {
            Ok(permit) => permit,
            Err(refused) => {
                let response = circuit.refusal(refused, now);
                return Box::pin(std::future::ready(Ok(response)));
            }
        };
        let role = if permit.is_probe() { Role::Probe } else { Role::Ordinary };
        let (sent, extension) = circuit.monitor.begin(&mut request, role, now);
        let shared = Arc::clone(&self.shared);
        let call = Call { circuit, shared, permit: Some(permit), began: now, sent };
        let send = || call.follow(self.inner.call(request));
        match extension {
            None => Box::pin(send()),
            Some(extension) => extension.run(send),
        }
    }
);

impl<S> fmt::Debug for GrpcCircuitBreaker<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let handle = CircuitBreakerHandle::new(Arc::clone(&self.shared));
        f.debug_tuple("GrpcCircuitBreaker").field(&handle).finish()
    }
}

/// A call in flight. If it is dropped before its response, it was cancelled or reached its
/// deadline.
struct Call {
    circuit: Arc<Circuit>,
    shared: Arc<Shared>,
    permit: Option<Permit>,
    began: Instant,
    sent: Sent,
}

impl Call {
    /// Records the result of the call, from its response or its error.
    async fn follow<E: 'static>(
        mut self,
        answer: impl Future<Output = Result<Response<Body>, E>>,
    ) -> Result<Response<Body>, E> {
        let response = answer.await.inspect_err(|error| {
            self.record(Provoked::outcome_of(error), &HeaderMap::new(), Reading::NotBegun);
        })?;
        // A rejection by an inner layer, such as a limit, says nothing about the other side.
        if response.extensions().get::<RefusedHere>().is_some() {
            if let Some(permit) = self.permit.take() {
                self.circuit.breaker.record(permit, Verdict::Neutral, self.began);
            }
            return Ok(response);
        }
        let first_message = code_of(&response).is_none() && self.answered();
        Ok(observe_until(response, first_message, move |outcome, status, reading| {
            self.record(outcome, status, reading);
        }))
    }

    /// Records that the response has begun: however long the stream lasts, this is the latency.
    /// Returns whether its first message is its success.
    fn answered(&mut self) -> bool {
        let latency = self.circuit.monitor.responded(&mut self.sent, self.shared.clock.now());
        let Some(permit) = &mut self.permit else { return false };
        permit.answered(self.began.after(latency.unwrap_or_default()));
        self.circuit.breaker.release_probe(permit);
        permit.is_probe() || self.shared.ignores_streams
    }

    fn record(&mut self, outcome: Outcome, status: &HeaderMap, reading: Reading) {
        let Some(mut permit) = self.permit.take() else { return };
        let breaker = &self.circuit.breaker;
        let now = self.shared.clock.now();
        let outcome = self.circuit.monitor.end(&self.sent, outcome, reading, now);
        let classified =
            breaker.panics.catch("judge", || (self.shared.classifier)(outcome, status));
        let mut verdict = classified.unwrap_or(verdict(outcome));
        if !self.sent.has_response() {
            let waited = now.since(self.sent.waits_since().unwrap_or(now));
            permit.answered(self.began.after(waited));
            // The call is slow by the owner's threshold, whenever its answer would have come.
            if outcome == Outcome::Cancelled && self.shared.is_slow(waited) {
                verdict = Verdict::Success;
            }
        } else if verdict == Verdict::Failure
            && self.shared.ignores_streams
            && permit.response_age(now) >= ESTABLISHED_AFTER
            && outcome != Outcome::Status(Code::DeadlineExceeded)
        {
            verdict = Verdict::Neutral;
        }
        breaker.record(permit, verdict, now);
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.record(Outcome::Cancelled, &HeaderMap::new(), Reading::NotBegun);
    }
}
