//! The rate limiting layer, its service and its handle.

use std::{
    borrow::Cow,
    collections::HashMap,
    fmt,
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use http::{Request, Response};
use tonic::{Code, body::Body};
use tower::Layer;

use crate::{
    layers::{
        Due,
        exempt::Exempt,
        keyed::{Idle, KEYS_MAX, KeyOf, Keyed},
        refusal::Refusal,
    },
    rate_limit::{RateLimiter, Reservation, ValidConfig},
};
use quorate_runtime::Clock;
use quorate_types::{Instant, LogLimit};

/// The `ErrorInfo` reason of rejected calls.
pub const RATE_LIMITED: &str = "RATE_LIMITED";

/// The minimum interval between log messages of a limiter.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Limits the rate of calls on a client or server: see [the module](crate::layers::rate_limit).
///
/// Health checks bypass it.
///
/// All services created by a layer or its clones share its limiters. Configure it before use: each
/// configuration method creates new limiters.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use quorate_resilience::{layers::rate_limit::GrpcRateLimitLayer, rate_limit::Config};
/// use tonic::{Code, Status, body::Body};
/// use tower::{Layer as _, Service as _, ServiceExt as _};
///
/// let config = Config { rate: 1, burst: 2, ..Config::default() };
/// // On a server: `tonic::transport::Server::builder().layer(layer)`.
/// let layer = GrpcRateLimitLayer::new(config.validate()?).by_path();
/// let works = tower::service_fn(|_: http::Request<Body>| async {
///     Ok::<_, std::convert::Infallible>(Status::ok("").into_http::<Body>())
/// });
/// let mut limited = layer.layer(works);
/// let mut codes = Vec::new();
/// for _ in 0..3 {
///     let answer = limited.ready().await?.call(http::Request::new(Body::empty())).await?;
///     codes.push(Status::from_header_map(answer.headers()).expect("it has a status").code());
/// }
/// assert_eq!(codes, [Code::Ok, Code::Ok, Code::ResourceExhausted]);
/// assert_eq!(layer.handle().stats().refused, 1);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct GrpcRateLimitLayer {
    settings: Settings,
    shared: Arc<Shared>,
}

#[derive(Clone)]
struct Settings {
    config: ValidConfig,
    key_of: Option<KeyOf>,
    keys_max: usize,
    exempt: Exempt,
    wait_max: Duration,
}

impl GrpcRateLimitLayer {
    /// Uses one limiter for all calls, which rejects calls above the rate.
    #[must_use]
    pub fn new(config: ValidConfig) -> Self {
        let exempt = Exempt::default();
        let wait_max = Duration::ZERO;
        Self::of(Settings { config, key_of: None, keys_max: KEYS_MAX, exempt, wait_max })
    }

    /// Lets a call wait until it is allowed, if that takes at most `wait_max` and at most half of
    /// the time until its deadline, so that there is time for the response; otherwise it is
    /// rejected immediately. Waiting calls are served in order, and their number is limited by
    /// `wait_max`.
    #[must_use]
    pub fn wait(self, wait_max: Duration) -> Self {
        Self::of(Settings { wait_max, ..self.settings })
    }

    /// Uses one limiter per method.
    #[must_use]
    pub fn by_path(self) -> Self {
        self.by(|request| request.uri().path().into())
    }

    /// Uses one limiter per key, for example the caller's name in a request's headers.
    #[must_use]
    pub fn by(
        self,
        key_of: impl for<'a> Fn(&'a Request<Body>) -> Cow<'a, str> + Send + Sync + 'static,
    ) -> Self {
        Self::of(Settings { key_of: Some(Arc::new(key_of)), ..self.settings })
    }

    /// Sets the maximum number of keys with their own limiter; at least 1, default 1024. An idle
    /// limiter is replaced; if there is none, further keys share one.
    #[must_use]
    pub fn keys_max(self, keys: usize) -> Self {
        Self::of(Settings { keys_max: keys.max(1), ..self.settings })
    }

    /// Applies the layer to `grpc.health.v1.Health` too, which bypasses it by default.
    #[must_use]
    pub fn limit_health_checks(self) -> Self {
        Self::of(Settings { exempt: self.settings.exempt.without_health_checks(), ..self.settings })
    }

    /// A handle for statistics.
    #[must_use]
    pub fn handle(&self) -> RateLimitHandle {
        RateLimitHandle { shared: Arc::clone(&self.shared) }
    }

    fn of(settings: Settings) -> Self {
        let limiter = Arc::new(Limiter::new(settings.config, None));
        let shared = Shared {
            limiters: Keyed::new(settings.key_of.clone(), settings.keys_max, limiter),
            config: settings.config,
            exempt: settings.exempt.clone(),
            wait_max: settings.wait_max,
            clock: Clock::start(),
            counts: Counts::default(),
        };
        Self { settings, shared: Arc::new(shared) }
    }
}

impl<S> Layer<S> for GrpcRateLimitLayer {
    type Service = GrpcRateLimit<S>;

    fn layer(&self, inner: S) -> Self::Service {
        GrpcRateLimit { inner, shared: Arc::clone(&self.shared) }
    }
}

impl fmt::Debug for GrpcRateLimitLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GrpcRateLimitLayer").field(&self.handle()).finish()
    }
}

/// The shared state of a layer's services.
struct Shared {
    limiters: Keyed<Limiter>,
    exempt: Exempt,
    config: ValidConfig,
    wait_max: Duration,
    clock: Clock,
    counts: Counts,
}

/// A limiter with its key.
struct Limiter {
    key: Option<Arc<str>>,
    machine: RateLimiter,
    log_limit: LogLimit,
}

#[derive(Default)]
struct Counts {
    passed: AtomicU64,
    waited: AtomicU64,
    refused: AtomicU64,
    given_up: AtomicU64,
}

impl Idle for Limiter {
    fn is_idle(&self, now: Instant) -> bool {
        self.machine.is_idle(now)
    }
}

impl Limiter {
    const fn new(config: ValidConfig, key: Option<Arc<str>>) -> Self {
        Self { key, machine: RateLimiter::new(config), log_limit: LogLimit::every(LOG_EVERY) }
    }

    fn refusal(&self, again: Instant, now: Instant) -> Response<Body> {
        let config = self.machine.config();
        let of = self.key.as_deref().unwrap_or("this service");
        let rate = config.rate;
        let period = config.period;
        let wait = again.since(now);
        self.log(now);
        let message = format!(
            "the rate limit of {of} ({rate} calls per {period:?}) is reached; retry in {wait:.0?}"
        );
        let limit = ("limit".to_owned(), format!("{rate} in {period:?}"));
        let mut facts = HashMap::from([limit]);
        if let Some(key) = &self.key {
            facts.insert("key".to_owned(), key.to_string());
        }
        let code = Code::ResourceExhausted;
        let reason = RATE_LIMITED;
        Refusal { code, reason, message, retry_after: Some(wait), facts }.into_response()
    }

    /// Logs one message for many rejections, so that a flood of calls does not flood the log.
    fn log(&self, now: Instant) {
        if self.log_limit.pass(now).is_some() {
            let key = self.key.as_deref().unwrap_or("all");
            let config = self.machine.config();
            tracing::info!(key, rate = config.rate, period = ?config.period, "rate limit reached");
        }
    }
}

/// The statistics of a layer's limiters since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Calls that were allowed, immediately or after waiting.
    pub passed: u64,
    /// Calls that had to wait, whatever their result.
    pub waited: u64,
    /// Rejected calls.
    pub refused: u64,
    /// Calls that were cancelled while they waited.
    pub given_up: u64,
}

/// The limiters of one [`GrpcRateLimitLayer`]. Cheap to clone.
#[derive(Clone)]
pub struct RateLimitHandle {
    shared: Arc<Shared>,
}

impl RateLimitHandle {
    /// The statistics of all limiters together.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let counts = &self.shared.counts;
        Stats {
            passed: counts.passed.load(Relaxed),
            waited: counts.waited.load(Relaxed),
            refused: counts.refused.load(Relaxed),
            given_up: counts.given_up.load(Relaxed),
        }
    }

    /// The number of keys with their own limiter.
    #[must_use]
    pub fn keys(&self) -> usize {
        self.shared.limiters.len()
    }

    /// How many calls would be allowed now: of all calls, or, with keys, of those that share a
    /// limiter.
    #[must_use]
    pub fn available(&self) -> u32 {
        self.shared.limiters.shared().machine.available(self.shared.clock.now())
    }

    /// The same for one key; `None` if it has no limiter, so that a full burst would be allowed.
    #[must_use]
    pub fn available_to(&self, key: &str) -> Option<u32> {
        let limiter = self.shared.limiters.get(key)?;
        Some(limiter.machine.available(self.shared.clock.now()))
    }
}

impl fmt::Debug for RateLimitHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RateLimitHandle")
            .field("config", &self.shared.config.config())
            .field("keys", &self.keys())
            .field("stats", &self.stats())
            .finish()
    }
}

/// A service with rate limits; see [`GrpcRateLimitLayer`].
#[derive(Clone)]
pub struct GrpcRateLimit<S> {
    inner: S,
    shared: Arc<Shared>,
}

service!(
    GrpcRateLimit<S>,
    S::Error,
    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let shared = &self.shared;
        if shared.exempt.contains(&request) {
            return Box::pin(self.inner.call(request));
        }
        let now = shared.clock.now();
        let new = |key: &Arc<str>| Arc::new(Limiter::new(shared.config, Some(Arc::clone(key))));
        let limiter = shared.limiters.of(&request, now, new);
        let due = if shared.wait_max.is_zero() { None } else { Due::of(&request) };
        let wait_max = due.map_or(shared.wait_max, |due| shared.wait_max.min(due.left() / 2));
        let reservation = match limiter.machine.reserve(1, now, wait_max) {
            Ok(reservation) => reservation,
            Err(again) => {
                shared.counts.refused.fetch_add(1, Relaxed);
                return Box::pin(std::future::ready(Ok(limiter.refusal(again, now))));
            }
        };
        if reservation.at() <= now {
            shared.counts.passed.fetch_add(1, Relaxed);
            return Box::pin(self.inner.call(request));
        }
        shared.counts.waited.fetch_add(1, Relaxed);
        // A service that is ready may hold a slot itself, as in a channel's buffer, and other
        // calls need it while this one waits.
        let mut inner = self.inner.clone();
        self.inner = inner.clone();
        let at = shared.clock.at(reservation.at());
        let header_due = Due::from_timeout_header(&request);
        let waits = Waits { shared: Arc::clone(shared), limiter, reservation: Some(reservation) };
        Box::pin(async move {
            tokio::time::sleep_until(at).await;
            waits.pass();
            poll_fn(|context| inner.poll_ready(context)).await?;
            header_due.inspect(|due| due.write_timeout(request.headers_mut()));
            inner.call(request).await
        })
    }
);

impl<S> fmt::Debug for GrpcRateLimit<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let handle = RateLimitHandle { shared: Arc::clone(&self.shared) };
        f.debug_tuple("GrpcRateLimit").field(&handle).finish()
    }
}

/// A waiting call. If it is dropped before it is allowed, it returns its reservation.
struct Waits {
    shared: Arc<Shared>,
    limiter: Arc<Limiter>,
    reservation: Option<Reservation>,
}

impl Waits {
    fn pass(mut self) {
        self.reservation = None;
        self.shared.counts.passed.fetch_add(1, Relaxed);
    }
}

impl Drop for Waits {
    fn drop(&mut self) {
        if let Some(reservation) = self.reservation.take() {
            self.limiter.machine.cancel(reservation);
            self.shared.counts.given_up.fetch_add(1, Relaxed);
        }
    }
}
