//! The server's side: the layer, and its settings.

use std::{
    fmt,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use crate::{ByPath, Drained, Error, drain::Lifecycle};
use quorate_client::RegistrationRequest;
use quorate_health::Health;
use quorate_resilience::{ConfigError, Limiter, limiter};

/// The layer of a tonic server or an axum router. Cheap to clone. [`ServerLayerBuilder`] lists the
/// defaults.
///
/// It limits the concurrent calls, enforces their deadlines, catches their panics, and
/// [drains](Self::drain) the server. It answers in the protocol of the request:
///
/// | | gRPC | HTTP |
/// |---|---|---|
/// | the limit refuses the call | RESOURCE_EXHAUSTED | 429 |
/// | its deadline expires | DEADLINE_EXCEEDED | 504 |
/// | a drain ends it | UNAVAILABLE | 503 |
/// | its handler panics | INTERNAL | 500 |
///
/// It adds the check `grpc_server` to the [`Health`]: degraded after a panic, and failing if the
/// server has stopped or has lost a registration permanently.
///
/// [`Server`](crate::Server) is the short way to use it. With your own server:
///
/// ```no_run
/// use quorate_service::{ServerLayer, health::Health};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let health = Health::new();
/// let layer = ServerLayer::new("prices", &health);
/// let server = tonic::transport::Server::builder().layer(layer.clone()).add_service(health.grpc());
/// let serving = tokio::spawn(server.serve_with_shutdown("127.0.0.1:7500".parse()?, layer.closing()));
///
/// tokio::signal::ctrl_c().await?;
/// layer.drain().await?;
/// serving.await??;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct ServerLayer(pub(crate) Arc<Shared>);

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) settings: ServerLayerBuilder,
    pub(crate) limiter: Limiter,
    pub(crate) lifecycle: Arc<Lifecycle>,
    /// The number of calls that were ended at their deadline.
    pub(crate) expired: AtomicU64,
}

impl ServerLayer {
    /// The layer with the defaults. Its errors and metrics name `service`.
    #[must_use]
    pub fn new(service: &str, health: &Health) -> Self {
        Self::builder().build(service, health).expect("the defaults are valid")
    }

    /// A builder with the defaults.
    pub fn builder() -> ServerLayerBuilder {
        ServerLayerBuilder::default()
    }

    /// Waits until the server's health is ready, registers it, and returns once it gets calls. Start
    /// the server before. The layer keeps the registration until [`drain`](Self::drain). Unless the
    /// request has a probe, it reports each change of readiness to the registry.
    ///
    /// # Errors
    /// As [`RegistrationRequest::register`], or if the server is draining.
    pub async fn register(&self, request: RegistrationRequest) -> Result<(), Error> {
        self.0.lifecycle.register(request).await
    }

    /// Takes the server out of service without failing a call:
    ///
    /// 1. Readiness and the gRPC health service fail, and the registrations are marked as draining.
    /// 2. After the drain's delay, the server [closes](Self::closing), and health watches end.
    /// 3. Calls and streams finish. Those left at the drain's timeout end with UNAVAILABLE.
    /// 4. The registrations are removed.
    ///
    /// Cancel-safe: once begun, the drain continues, and each call returns its result.
    ///
    /// # Errors
    /// If a registration could not be removed. All other steps were done.
    pub async fn drain(&self) -> Result<Drained, Error> {
        self.0.lifecycle.drain().await
    }

    /// Resolves when a drain wants the server to stop accepting calls: the signal for tonic's
    /// `serve_with_shutdown`.
    pub fn closing(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.lifecycle.closing.clone().cancelled_owned()
    }

    /// The name of its service.
    #[must_use]
    pub fn service(&self) -> &str {
        self.0.limiter.service()
    }

    /// The concurrency limit.
    #[must_use]
    pub fn concurrency_limit(&self) -> &Limiter {
        &self.0.limiter
    }
}

/// Builds a [`ServerLayer`].
///
/// ```
/// use quorate_service::{ServerLayer, health::Health, resilience::limiter};
///
/// let layer = ServerLayer::builder()
///     .concurrency_limit(limiter::Config::new(200))
///     .exempt(|path| path.ends_with("/Upload"))
///     .build("prices", &Health::new())?;
/// # Ok::<(), quorate_service::resilience::ConfigError>(())
/// ```
#[derive(Clone)]
#[must_use]
pub struct ServerLayerBuilder {
    pub(crate) deadline: Option<Duration>,
    pub(crate) exempt: ByPath,
    limit: limiter::Config,
    drain_delay: Duration,
    drain_timeout: Duration,
}

impl Default for ServerLayerBuilder {
    fn default() -> Self {
        Self {
            deadline: None,
            exempt: Arc::new(|_| false),
            limit: limiter::Config::new(1_024),
            drain_delay: Duration::from_secs(1),
            drain_timeout: Duration::from_secs(10),
        }
    }
}

impl ServerLayerBuilder {
    /// Gives every call a deadline of at most this, which ends streams too. Default: only the
    /// caller's.
    pub const fn deadline(mut self, limit: Duration) -> Self {
        self.deadline = Some(limit);
        self
    }

    /// Limits the calls whose response has not begun. Default: 1,024, and as many in a queue for at
    /// most 1 s.
    pub const fn concurrency_limit(mut self, config: limiter::Config) -> Self {
        self.limit = config;
        self
    }

    /// Names the methods or pages that need no permit, by their path: long polls and long uploads,
    /// for example. gRPC's health service, `/livez`, `/readyz`, `/startupz` and `/healthz` never
    /// need one.
    pub fn exempt(mut self, by_path: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        self.exempt = Arc::new(by_path);
        self
    }

    /// How long a draining server still accepts connections and calls, so that its callers can learn
    /// of it. Default 1 s. Zero closes at once; with `Duration::MAX` it never closes.
    pub const fn drain_delay(mut self, delay: Duration) -> Self {
        self.drain_delay = delay;
        self
    }

    /// How long a draining server then waits for its calls and streams, before it ends them with
    /// UNAVAILABLE. Default 10 s. Zero ends them at once; `Duration::MAX` is no limit.
    pub const fn drain_timeout(mut self, limit: Duration) -> Self {
        self.drain_timeout = limit;
        self
    }

    /// The layer, which adds its check to `health` and drains it.
    ///
    /// # Errors
    /// If the limit is out of range.
    pub fn build(self, service: &str, health: &Health) -> Result<ServerLayer, ConfigError> {
        Ok(ServerLayer(Arc::new(Shared {
            limiter: Limiter::new(service, self.limit)?,
            lifecycle: Arc::new(Lifecycle::new(health, self.drain_delay, self.drain_timeout)),
            expired: AtomicU64::new(0),
            settings: self,
        })))
    }
}

impl fmt::Debug for ServerLayerBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerLayerBuilder")
            .field("drain_delay", &self.drain_delay)
            .field("drain_timeout", &self.drain_timeout)
            .finish_non_exhaustive()
    }
}
