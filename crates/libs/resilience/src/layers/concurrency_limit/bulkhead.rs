//! A layer with one concurrency limit per key: per backend, method or tenant.
//!
//! Keys come from requests, so their number is limited: a key without calls in flight is replaced
//! by a new key, and if all keys have calls, further keys share one limit.

use std::{borrow::Cow, fmt, sync::Arc};

use http::Request;
use tonic::body::Body;

use super::{entry::Entry, layer::through};
use crate::{
    concurrency_limit::{Stats, ValidConfig},
    layers::{
        exempt::Exempt,
        keyed::{KEYS_MAX, KeyOf, Keyed},
        service::take_ready,
    },
};
use quorate_runtime::Clock;

/// Gives the calls of each key their own limit and queue. Clones share the limits.
///
/// Health checks bypass them, and a stream counts only until it has begun.
///
/// ```
/// use quorate_resilience::{layers::concurrency_limit::GrpcBulkheadLayer, concurrency_limit::Config};
/// use tonic::{Status, body::Body};
/// use tower::{Service, ServiceBuilder, ServiceExt as _, service_fn};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let config = Config { queue_max: 0, ..Config::fixed(1) }.validate()?;
/// let bulkhead = GrpcBulkheadLayer::new(config, |request| request.uri().path().into());
/// let handle = bulkhead.handle();
/// let service = service_fn(async |_: http::Request<Body>| {
///     tokio::task::yield_now().await;
///     Ok::<_, std::convert::Infallible>(Status::ok("").into_http::<Body>())
/// });
/// let mut service = ServiceBuilder::new().layer(bulkhead).service(service);
///
/// let mut call = async |path: &'static str| {
///     let request = http::Request::post(path).body(Body::empty())?;
///     Ok::<_, Box<dyn std::error::Error>>(service.ready().await?.call(request))
/// };
/// let a = call("/a").await?;
/// let again = call("/a").await?;
/// let b = call("/b").await?;
/// let (a, again, b) = tokio::join!(a, again, b);
/// assert_eq!(a?.headers()["grpc-status"], "0");
/// assert_eq!(again?.headers()["grpc-status"], "8", "the limit of this key is reached");
/// assert_eq!(b?.headers()["grpc-status"], "0", "the other key has its own limit");
/// assert_eq!(handle.stats("/a").map(|stats| stats.refused), Some(1));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct GrpcBulkheadLayer {
    shared: Arc<Shared>,
    exempt: Exempt,
    counts_streams: bool,
}

struct Shared {
    config: ValidConfig,
    clock: Clock,
    entries: Keyed<Entry>,
}

impl GrpcBulkheadLayer {
    /// Creates limits of this kind for each key. Up to 1,024 keys.
    #[must_use]
    pub fn new(
        config: ValidConfig,
        key: impl for<'a> Fn(&'a Request<Body>) -> Cow<'a, str> + Send + Sync + 'static,
    ) -> Self {
        Self::with_keys_max(config, KEYS_MAX, key)
    }

    /// As [`new`](Self::new), with another maximum number of keys. Further keys share one limit of
    /// this kind as long as all others have calls in flight; with zero, all keys do.
    #[must_use]
    pub fn with_keys_max(
        config: ValidConfig,
        keys_max: usize,
        key: impl for<'a> Fn(&'a Request<Body>) -> Cow<'a, str> + Send + Sync + 'static,
    ) -> Self {
        let clock = Clock::start();
        let key: KeyOf = Arc::new(key);
        let rest = Arc::new(Entry::new(config, clock, "further keys".to_owned()));
        let entries = Keyed::new(Some(key), keys_max, rest);
        let shared = Arc::new(Shared { config, clock, entries });
        Self { shared, exempt: Exempt::default(), counts_streams: false }
    }

    /// Excludes calls, as
    /// [`GrpcConcurrencyLimitLayer::except`](super::GrpcConcurrencyLimitLayer::except) does.
    #[must_use]
    pub fn except(self, is: impl Fn(&Request<Body>) -> bool + Send + Sync + 'static) -> Self {
        Self { exempt: self.exempt.with(is), ..self }
    }

    /// Applies the layer to `grpc.health.v1.Health` too, which bypasses it by default.
    #[must_use]
    pub fn limit_health_checks(self) -> Self {
        Self { exempt: self.exempt.without_health_checks(), ..self }
    }

    /// As [`GrpcConcurrencyLimitLayer::count_streams`](super::GrpcConcurrencyLimitLayer::count_streams).
    #[must_use]
    pub fn count_streams(self) -> Self {
        Self { counts_streams: true, ..self }
    }

    /// A handle for statistics.
    #[must_use]
    pub fn handle(&self) -> BulkheadHandle {
        BulkheadHandle(Arc::clone(&self.shared))
    }
}

impl Shared {
    fn entry(&self, request: &Request<Body>) -> Arc<Entry> {
        let config = self.config;
        let clock = self.clock;
        self.entries
            .of(request, clock.now(), |key| Arc::new(Entry::new(config, clock, key.to_string())))
    }
}

impl fmt::Debug for GrpcBulkheadLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcBulkheadLayer")
            .field("entries", &self.shared.entries)
            .finish_non_exhaustive()
    }
}

/// The state of each key's limit. Cheap to clone.
#[derive(Clone)]
pub struct BulkheadHandle(Arc<Shared>);

impl BulkheadHandle {
    /// The state of a key's limit; `None` if it has none.
    #[must_use]
    pub fn stats(&self, key: &str) -> Option<Stats> {
        self.0.entries.get(key).map(|entry| entry.stats())
    }

    /// The state of the limit that further keys share.
    #[must_use]
    pub fn rest(&self) -> Stats {
        self.0.entries.shared().stats()
    }

    /// The keys that have a limit now, sorted.
    #[must_use]
    pub fn keys(&self) -> Vec<String> {
        let all = self.0.entries.all();
        // The first one is the shared limit.
        let mut keys: Vec<String> = all[1..].iter().map(|entry| entry.name().to_owned()).collect();
        keys.sort();
        keys
    }
}

impl fmt::Debug for BulkheadHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BulkheadHandle").field("keys", &self.keys()).finish()
    }
}

layer! {
    /// A service with a concurrency limit per key.
    GrpcBulkhead from GrpcBulkheadLayer
}

service!(
    GrpcBulkhead<S>,
    S::Error,
    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if self.layer.exempt.contains(&request) {
            return Box::pin(self.inner.call(request));
        }
        let entry = self.layer.shared.entry(&request);
        Box::pin(through(entry, 0, self.layer.counts_streams, take_ready(&mut self.inner), request))
    }
);
