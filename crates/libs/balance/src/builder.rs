//! The builder of a balancer.

use std::{fmt, sync::Arc, time::Duration};

use tonic::{metadata::MetadataMap, service::Interceptor};
use tower::discover::Discover;

use crate::{
    Balancer, Connect, Discovered, Endpoint, Http2Connector, Interceptors, LeastRequests, Policy,
    Resolver, SlowStart, options::Options, outlier, service::Shared, worker::Worker,
};
use quorate_resilience::{
    ConfigError,
    backoff::{self, Backoff},
};

/// If the share of serving endpoints that are not ejected is below this, ejections are ignored.
/// (Envoy's default.)
const PANIC_THRESHOLD_DEFAULT: f64 = 0.5;

/// With gRPC's 120 s, calls would fail for minutes after a backend has returned.
const RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(5);

impl Balancer {
    /// Creates a builder.
    pub fn builder() -> BalancerBuilder {
        BalancerBuilder::default()
    }

    /// A balancer with default settings over a resolver. Must be called within a tokio runtime.
    #[must_use]
    pub fn over(resolver: impl Resolver) -> Self {
        Self::builder().resolve(resolver)
    }
}

/// Builds a [`Balancer`].
#[derive(Clone)]
#[must_use]
pub struct BalancerBuilder {
    options: Options,
}

impl Default for BalancerBuilder {
    fn default() -> Self {
        let backoff = backoff::Config { max: RECONNECT_PAUSE_MAX, ..backoff::Config::default() };
        let options = Options {
            policy: Arc::new(LeastRequests),
            connect: Arc::new(Http2Connector::new()),
            backoff: Backoff::new(backoff).expect("it is valid"),
            outlier: outlier::Config::default(),
            panic_threshold: PANIC_THRESHOLD_DEFAULT,
            slow_start: None,
            health: None,
            wait_for_ready: false,
            interceptors: Interceptors::default(),
            seed: quorate_runtime::seed(),
        };
        Self { options }
    }
}

impl BalancerBuilder {
    /// Sets how endpoints are chosen. Default [`LeastRequests`].
    pub fn policy(mut self, policy: impl Policy) -> Self {
        self.options.policy = Arc::new(policy);
        self
    }

    /// Sets how connections are opened. Default [`Http2Connector`] in plaintext.
    pub fn connect(mut self, connect: impl Connect) -> Self {
        self.options.connect = Arc::new(connect);
        self
    }

    /// Sets the pauses between attempts to connect to an endpoint. Default: 1 s, multiplied by 1.6
    /// each time, at most 5 s.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn backoff(mut self, config: backoff::Config) -> Result<Self, ConfigError> {
        self.options.backoff = Backoff::new(config)?;
        Ok(self)
    }

    /// Sets when failing endpoints are ejected for a while. Default [`outlier::Config::default`];
    /// [`outlier::Config::off`] disables it.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn outlier(mut self, config: outlier::Config) -> Result<Self, ConfigError> {
        config.validate()?;
        self.options.outlier = config;
        Ok(self)
    }

    /// If the share of serving endpoints that are not ejected is below this, the ejected ones get
    /// calls too. Endpoints that report NOT_SERVING get calls only if none is serving. 0, less and
    /// NaN disable both; more than 1 counts as 1. Default 0.5.
    pub const fn panic_threshold(mut self, share: f64) -> Self {
        self.options.panic_threshold = share.clamp(0.0, 1.0);
        self
    }

    /// Sets a slow start for new connections. Default: none.
    pub const fn slow_start(mut self, slow_start: SlowStart) -> Self {
        self.options.slow_start = Some(slow_start);
        self
    }

    /// Watches `grpc.health.v1` of each endpoint for this service (empty for the whole server),
    /// and only uses endpoints that are SERVING. An endpoint without that service counts as
    /// healthy, and one that does not answer within 5 s as not serving. Default: no health checks.
    pub fn health_check(mut self, service: impl AsRef<str>) -> Self {
        self.options.health = Some(service.as_ref().into());
        self
    }

    /// Sets whether calls wait for an endpoint by default. Default `false`.
    pub const fn wait_for_ready(mut self, waits: bool) -> Self {
        self.options.wait_for_ready = waits;
        self
    }

    /// Sends all requests through this interceptor, those of health checks included. Interceptors
    /// run in the order in which they were added. If one returns an error, the request is not
    /// sent, and the error counts as the response of the endpoint.
    pub fn interceptor(
        mut self,
        interceptor: impl Interceptor + Clone + Send + Sync + 'static,
    ) -> Self {
        self.options.interceptors = self.options.interceptors.with(interceptor);
        self
    }

    /// Adds these entries to the metadata of all requests, in place of others with the same keys.
    pub fn metadata(mut self, metadata: MetadataMap) -> Self {
        self.options.interceptors = self.options.interceptors.metadata(metadata);
        self
    }

    /// Uses this random seed.
    #[cfg(test)]
    pub(crate) const fn seed(mut self, seed: u64) -> Self {
        self.options.seed = seed;
        self
    }

    /// Creates the balancer over the endpoints of a resolver. Must be called within a tokio
    /// runtime; starts connecting immediately.
    pub fn resolve(self, resolver: impl Resolver) -> Balancer {
        let shared = Arc::new(Shared::new(self.options));
        let owner = Arc::clone(&shared);
        let discovered = Discovered::start(resolver, move |panic| {
            owner.fatal.get_or_init(|| panic.into());
        });
        tokio::spawn(Worker::new(Arc::clone(&shared), discovered).run());
        Balancer::new(shared)
    }

    /// Creates the balancer over the endpoints of a [`Discover`]. As [`BalancerBuilder::resolve`].
    pub fn discover<D>(self, discover: D) -> Balancer
    where
        D: Discover<Service = Endpoint> + Send + 'static,
        D::Key: AsRef<str> + Send,
        D::Error: fmt::Display + Send,
    {
        let shared = Arc::new(Shared::new(self.options));
        let balance = Balancer::new(Arc::clone(&shared));
        tokio::spawn(Worker::new(shared, discover).run());
        balance
    }
}

impl fmt::Debug for BalancerBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BalancerBuilder").field("options", &self.options).finish()
    }
}
