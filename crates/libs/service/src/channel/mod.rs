//! The client's side. From the outside in, a call passes its time limits, retries, the breaker, the
//! concurrency limit and the balancer.

mod attempt;
mod builder;
mod retries;

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::{Request, Response};
use tonic::{Status, body::Body};
use tower::Service;

pub use builder::ChannelBuilder;

use quorate_balance::{Balancer, BalancerBuilder, Connectivity, Http2Connector, Resolver};
use quorate_client::{Client, Registry};
use quorate_health::{Check, Outcome};
use quorate_resilience::{
    BoxFuture, Breaker, ConfigError, Deadline, Error, Limiter, Retry,
    breaker::State,
    grpc::{Tried, timeout_in},
};

/// How long a registered instance may be silent before a ping, and then until it answers.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// A response, or the error instead of one.
type Answer = Result<Response<Body>, Status>;

/// A channel to all instances of a service, for any client that tonic generated. Cheap to clone;
/// clones share their connections, breaker and limit. [`ChannelBuilder`] lists the defaults.
///
/// It is also a health [`Check`]: failing while it has no endpoint or after a panic in its balancer,
/// and degraded while its breaker is open or its resolver fails.
///
/// ```no_run
/// use quorate_service::{Channel, balance::Static, health::pb::health_client::HealthClient};
///
/// #[derive(Clone)]
/// struct Shop {
///     prices: HealthClient<Channel>,
/// }
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let channel = Channel::over("prices", Static::parse(["127.0.0.1:50051", "127.0.0.1:50052"])?);
/// let shop = Shop { prices: HealthClient::new(channel) };
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Channel(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    service: Arc<str>,
    settings: ChannelBuilder,
    balancer: Balancer,
    breaker: Breaker,
    limiter: Limiter,
    retry: Retry,
}

/// What the attempts of one call share.
struct Call {
    /// It is sent to the server, and ends the response too.
    deadline: Option<Deadline>,
    /// The earlier of the deadline and the response timeout.
    response_deadline: Option<Deadline>,
    is_exempt: bool,
    tried: Tried,
}

impl Channel {
    /// A channel to the instances that are registered as `service`. Must be called within a tokio
    /// runtime.
    #[must_use]
    pub fn discover(client: &Client, service: &str) -> Self {
        Self::builder().discover(client, service).expect("the defaults are valid")
    }

    /// A channel to the endpoints of a resolver. Its errors and metrics name `service`. Must be
    /// called within a tokio runtime.
    #[must_use]
    pub fn over(service: &str, resolver: impl Resolver) -> Self {
        Self::builder().over(service, resolver).expect("the defaults are valid")
    }

    /// A builder with the defaults.
    pub fn builder() -> ChannelBuilder {
        ChannelBuilder::default()
    }

    /// The name of its service.
    #[must_use]
    pub fn service(&self) -> &str {
        &self.0.service
    }

    /// The balancer, whose `view` has the state of each endpoint.
    #[must_use]
    pub fn balancer(&self) -> &Balancer {
        &self.0.balancer
    }

    /// The circuit breaker.
    #[must_use]
    pub fn circuit_breaker(&self) -> &Breaker {
        &self.0.breaker
    }

    /// The concurrency limit.
    #[must_use]
    pub fn concurrency_limit(&self) -> &Limiter {
        &self.0.limiter
    }

    /// The number of retries since it was created.
    #[must_use]
    pub fn retries(&self) -> u64 {
        self.0.retry.retries()
    }
}

impl ChannelBuilder {
    /// As [`Channel::discover`].
    ///
    /// # Errors
    /// The first invalid field of a configuration.
    pub fn discover(self, client: &Client, service: &str) -> Result<Channel, ConfigError> {
        // Pings end the streams of a frozen instance.
        let balancer = default_balancer().connect(Http2Connector::new().keep_alive(KEEP_ALIVE));
        self.balancer(service, balancer.resolve(Registry::new(client.clone(), service)))
    }

    /// As [`Channel::over`].
    ///
    /// # Errors
    /// The first invalid field of a configuration.
    pub fn over(self, service: &str, resolver: impl Resolver) -> Result<Channel, ConfigError> {
        self.balancer(service, default_balancer().resolve(resolver))
    }

    /// The channel over your own balancer: with TLS, another policy, or interceptors.
    ///
    /// # Errors
    /// The first invalid field of a configuration.
    pub fn balancer(self, service: &str, balancer: Balancer) -> Result<Channel, ConfigError> {
        Ok(Channel(Arc::new(Shared {
            service: service.into(),
            balancer,
            breaker: Breaker::new(service, self.breaker)?,
            limiter: Limiter::new(format!("the channel to {service}"), self.limit)?,
            retry: Retry::new(self.retry, self.budget)?,
            settings: self,
        })))
    }
}

fn default_balancer() -> BalancerBuilder {
    Balancer::builder().health_check("")
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<Answer>;

    /// Always ready: if necessary, the call itself waits, within its time limits.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let shared = Arc::clone(&self.0);
        let call = shared.begin(&mut request);
        Box::pin(async move {
            let attempts = shared.send_with_retries(&call, request);
            let Some(deadline) = call.response_deadline else { return attempts.await };
            let limit = deadline.left();
            if !limit.is_zero()
                && let Some(answer) = deadline.run(attempts).await
            {
                return answer;
            }
            let service = Arc::clone(&shared.service);
            if call.tried.count() == 0 {
                let message = format!("the call to {service} was not sent within {limit:.0?}");
                return Err(Status::deadline_exceeded(message));
            }
            Err(Error::TimedOut { service, limit }.into())
        })
    }
}

impl Shared {
    /// Determines the time limits of a call, and marks its request for the balancer.
    fn begin(&self, request: &mut Request<Body>) -> Call {
        let settings = &self.settings;
        let is_exempt = (settings.exempt)(request.uri().path());
        let has_own_timeout = timeout_in(request.headers()).is_some();
        let deadlines = [
            Deadline::of(request),
            Deadline::current().map(Deadline::with_margin),
            settings.deadline.map(Deadline::after),
        ];
        let deadline = deadlines.into_iter().flatten().reduce(Deadline::earlier);
        let response_timeout =
            (!has_own_timeout && !is_exempt).then(|| Deadline::after(settings.response_timeout));
        let response_deadline =
            deadline.into_iter().chain(response_timeout).reduce(Deadline::earlier);
        let tried = Tried::default();
        request.extensions_mut().insert(tried.clone());
        if let Some(deadline) = deadline {
            request.extensions_mut().insert(deadline);
        }
        Call { deadline, response_deadline, is_exempt, tried }
    }
}

impl Check for Channel {
    async fn run(&self) -> Outcome {
        let Shared { balancer, breaker, .. } = &*self.0;
        if let Some(panic) = balancer.error() {
            return Outcome::failing(panic);
        }
        match (balancer.connectivity(), balancer.view().resolver_error, breaker.state()) {
            (Connectivity::Ready, Some(error), _) => Outcome::degraded(error),
            (Connectivity::Ready, None, State::Closed) => Outcome::passing(),
            (Connectivity::Ready, None, state) => {
                Outcome::degraded(format!("the circuit breaker is {}", state.name()))
            }
            (_, error, _) => {
                Outcome::failing(error.as_deref().unwrap_or("no endpoint is available"))
            }
        }
    }
}
