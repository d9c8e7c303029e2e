//! The server's side: the layer, and its settings.

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, Response};
use tonic::{Status, body::Body};
use tower::{Layer, Service, ServiceExt as _, util::BoxCloneService};

use crate::{Drained, Error, ServerService, drain::Lifecycle};
use quorate_client::RegistrationRequest;
use quorate_health::Health;
use quorate_resilience::{
    concurrency_limit, deadline,
    layers::{
        BoxError, ConcurrencyLimitHandle, GrpcConcurrencyLimitLayer, GrpcLoadShedLayer,
        GrpcServerDeadlineLayer, LoadShedHandle,
    },
    load_shed,
};

/// The layer of a tonic server. Cheap to clone. [`ServerLayerBuilder`] lists the defaults.
///
/// It enforces the deadlines of callers, rejects calls under overload, answers a panic with
/// INTERNAL, and [drains](Self::drain) the server. Health checks bypass its limits, and open streams
/// do not count against them.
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
/// let layer = ServerLayer::new(&health);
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
pub struct ServerLayer {
    deadline: GrpcServerDeadlineLayer,
    shed: GrpcLoadShedLayer,
    limit: GrpcConcurrencyLimitLayer,
    pub(crate) lifecycle: Arc<Lifecycle>,
}

impl ServerLayer {
    /// The layer with the defaults.
    #[must_use]
    pub fn new(health: &Health) -> Self {
        Self::builder().build(health)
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
        self.lifecycle.register(request).await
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
        self.lifecycle.drain().await
    }

    /// Resolves when a drain wants the server to stop accepting calls: the signal for tonic's
    /// `serve_with_shutdown`.
    pub fn closing(&self) -> impl Future<Output = ()> + Send + use<> {
        self.lifecycle.closing.clone().cancelled_owned()
    }

    /// The state of the concurrency limit.
    #[must_use]
    pub fn concurrency_limit(&self) -> ConcurrencyLimitHandle {
        self.limit.handle()
    }

    /// The state of load shedding.
    #[must_use]
    pub fn load_shed(&self) -> LoadShedHandle {
        self.shed.handle()
    }
}

impl<S, B> Layer<S> for ServerLayer
where
    S: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
    S::Error: Into<BoxError>,
    S::Future: Send,
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Service = ServerService;

    fn layer(&self, inner: S) -> ServerService {
        let inner = inner
            .map_response(|response: Response<B>| {
                let mut response = response.map(Body::new);
                // A handler's quota is per caller, so it must not lower the limit of all.
                if quorate_resilience::layers::code_of(&response)
                    == Some(tonic::Code::ResourceExhausted)
                {
                    response.extensions_mut().insert(quorate_resilience::layers::RefusedHere);
                }
                response
            })
            .map_err(|error: S::Error| Status::from_error(error.into()));
        let Self { deadline, shed, limit, lifecycle } = self;
        let stack = (deadline, shed, limit).layer(inner);
        ServerService::new(BoxCloneService::new(stack), Arc::clone(lifecycle))
    }
}

type Classes = Arc<dyn Fn(&Request<Body>) -> u8 + Send + Sync>;

/// Builds a [`ServerLayer`].
#[derive(Clone)]
#[must_use]
pub struct ServerLayerBuilder {
    deadline: deadline::ValidConfig,
    shed: load_shed::ValidConfig,
    limit: concurrency_limit::ValidConfig,
    classes: Classes,
    drain_delay: Duration,
    drain_timeout: Duration,
}

impl Default for ServerLayerBuilder {
    fn default() -> Self {
        let millis = Duration::from_millis;
        // The layer does not know the service, so it reacts only to an overload that is beyond doubt.
        let target = millis(50);
        let interval = millis(250);
        let shed = load_shed::Config { target, interval, classes: 1, never_shed: 0 };
        let limit = concurrency_limit::Config {
            initial: 1_000,
            min: 100,
            max: 1_000,
            queue_max: 1_000,
            queue_wait_max: millis(500),
            ..Default::default()
        };
        Self {
            deadline: deadline::ValidConfig::default(),
            shed: shed.validate().expect("the defaults are valid"),
            limit: limit.validate().expect("the defaults are valid"),
            classes: Arc::new(|_| 0),
            drain_delay: Duration::from_secs(1),
            drain_timeout: Duration::from_secs(10),
        }
    }
}

impl ServerLayerBuilder {
    /// Sets a default or a maximum for deadlines, which end streams too. Default: only the caller's.
    pub const fn deadline(mut self, config: deadline::ValidConfig) -> Self {
        self.deadline = config;
        self
    }

    /// Limits the calls whose response has not begun. Default: between 100 and 1,000, following the
    /// latency, and a queue of 1,000 for at most 500 ms.
    pub const fn concurrency_limit(mut self, config: concurrency_limit::ValidConfig) -> Self {
        self.limit = config;
        self
    }

    /// Sets when calls are shed. Default: if all have waited over 50 ms for a permit or a thread
    /// during 250 ms; one class.
    pub const fn load_shed(mut self, config: load_shed::ValidConfig) -> Self {
        self.shed = config;
        self
    }

    /// Assigns a class to each call: 0 gets a permit first and is shed last. Set the number of
    /// classes with [`load_shed`](Self::load_shed). Default: all are equal.
    pub fn by_class(
        mut self,
        class: impl Fn(&Request<Body>) -> u8 + Send + Sync + 'static,
    ) -> Self {
        self.classes = Arc::new(class);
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
    #[must_use]
    pub fn build(self, health: &Health) -> ServerLayer {
        let [for_shed, for_limit] = [Arc::clone(&self.classes), self.classes];
        let shed = GrpcLoadShedLayer::new(self.shed).by_class(move |request| for_shed(request));
        let queue = shed.handle();
        let observer = move |class, delay| queue.observe(class, delay);
        let limit = GrpcConcurrencyLimitLayer::with_delay_observer(self.limit, observer);
        ServerLayer {
            deadline: GrpcServerDeadlineLayer::new(self.deadline),
            shed,
            limit: limit.by_class(move |request| for_limit(request)),
            lifecycle: Arc::new(Lifecycle::new(health, self.drain_delay, self.drain_timeout)),
        }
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
