//! The client's side: the layers of `quorate-resilience` in the right order, over a balancer.

use std::{
    fmt,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::TryFutureExt as _;
use http::{Request, Response};
use tonic::{Status, body::Body};
use tower::{Layer as _, Service};

use quorate_balance::{Balancer, Connectivity, Resolver};
use quorate_client::{Client, Registry};
use quorate_health::{Check, Outcome};
use quorate_resilience::{
    backoff,
    circuit_breaker::{self, State},
    concurrency_limit, deadline, hang, hedge,
    layers::{
        self, BoxFuture, CircuitBreakerHandle, ConcurrencyLimitHandle, GrpcCircuitBreaker,
        GrpcCircuitBreakerLayer, GrpcConcurrencyLimit, GrpcConcurrencyLimitLayer, GrpcDeadline,
        GrpcDeadlineLayer, GrpcHedge, GrpcHedgeLayer, GrpcResponseTimeout,
        GrpcResponseTimeoutLayer, GrpcRetry, GrpcRetryLayer,
    },
    retry,
    retry_budget::RetryBudget,
};

/// How long a registered instance may be silent before a ping, and then until it answers.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

type Attempts = GrpcCircuitBreaker<GrpcConcurrencyLimit<GrpcHedge<Balancer>>>;
type Stack = GrpcResponseTimeout<GrpcDeadline<GrpcRetry<Attempts>>>;

/// A channel to all instances of a service, for any client that tonic generated. Cheap to clone;
/// clones share their connections, breaker and limits. [`ChannelBuilder`] lists the defaults.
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
/// let channel = Channel::over(Static::parse(["127.0.0.1:50051", "127.0.0.1:50052"])?);
/// let shop = Shop { prices: HealthClient::new(channel) };
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Channel {
    stack: Stack,
    parts: Arc<Parts>,
}

#[derive(Debug)]
struct Parts {
    balancer: Balancer,
    breaker: CircuitBreakerHandle,
    limit: ConcurrencyLimitHandle,
    retry: GrpcRetryLayer,
}

impl Channel {
    /// A channel to the instances that are registered as `service`. Must be called within a tokio
    /// runtime.
    #[must_use]
    pub fn discover(client: &Client, service: impl Into<String>) -> Self {
        Self::builder().discover(client, service)
    }

    /// A channel to the endpoints of a resolver. Must be called within a tokio runtime.
    #[must_use]
    pub fn over(resolver: impl Resolver) -> Self {
        Self::builder().resolve(resolver)
    }

    /// A builder with the defaults.
    pub fn builder() -> ChannelBuilder {
        ChannelBuilder::default()
    }

    /// The balancer, whose `view` has the state of each endpoint.
    #[must_use]
    pub fn balancer(&self) -> &Balancer {
        &self.parts.balancer
    }

    /// The state and the controls of the circuit breaker.
    #[must_use]
    pub fn circuit_breaker(&self) -> &CircuitBreakerHandle {
        &self.parts.breaker
    }

    /// The state of the concurrency limit.
    #[must_use]
    pub fn concurrency_limit(&self) -> &ConcurrencyLimitHandle {
        &self.parts.limit
    }

    /// The statistics of retries.
    #[must_use]
    pub fn retry_stats(&self) -> layers::retry::Stats {
        self.parts.retry.stats()
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.stack.poll_ready(context).map_err(Status::from_error)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.stack.call(request).map_err(Status::from_error))
    }
}

impl Check for Channel {
    async fn run(&self) -> Outcome {
        let Parts { balancer, breaker, .. } = &*self.parts;
        if let Some(panic) = balancer.error() {
            return Outcome::failing(panic);
        }
        match (balancer.connectivity(), balancer.view().resolver_error, breaker.state()) {
            (Connectivity::Ready, Some(error), _) => Outcome::degraded(error),
            (Connectivity::Ready, None, State::Closed | State::ForcedClosed) => Outcome::passing(),
            (Connectivity::Ready, None, state) => {
                Outcome::degraded(format!("the circuit breaker is {}", state.name()))
            }
            (_, error, _) => {
                Outcome::failing(error.as_deref().unwrap_or("no endpoint is available"))
            }
        }
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Channel").field(&self.parts).finish()
    }
}

type ByPath = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// Builds a [`Channel`].
#[derive(Clone)]
#[must_use]
pub struct ChannelBuilder {
    response_timeout: Duration,
    deadline: deadline::ValidConfig,
    repeatable: ByPath,
    retry: retry::ValidConfig,
    budget: Option<Arc<RetryBudget>>,
    hedge: hedge::ValidConfig,
    breaker: circuit_breaker::ValidConfig,
    verdict: fn(layers::Outcome) -> circuit_breaker::Verdict,
    hang: hang::ValidConfig,
    limit: concurrency_limit::ValidConfig,
}

impl Default for ChannelBuilder {
    fn default() -> Self {
        let seconds = Duration::from_secs;
        let breaker = circuit_breaker::Config::default();
        let breaker = circuit_breaker::Config {
            // Failures in a row may come from one endpoint, which the balancer ejects.
            consecutive_failures: None,
            open: backoff::Config { max: seconds(5), ..breaker.open },
            // The probe may be a call that is meant to take long.
            probe_timeout: seconds(1),
            ..breaker
        };
        let limit = concurrency_limit::Config {
            queue_max: 1_024,
            queue_wait_max: seconds(1),
            ..concurrency_limit::Config::fixed(1_024)
        };
        let retry = retry::Config { pushback_max: seconds(2), ..Default::default() };
        let hedge = hedge::Config { copies_max: 1, ..Default::default() };
        let valid = "the defaults are valid";
        Self {
            response_timeout: seconds(10),
            deadline: deadline::ValidConfig::default(),
            repeatable: Arc::new(|_| false),
            retry: retry.validate().expect(valid),
            budget: None,
            hedge: hedge.validate().expect(valid),
            breaker: breaker.validate().expect(valid),
            verdict: layers::circuit_breaker::verdict,
            hang: hang::ValidConfig::default(),
            limit: limit.validate().expect(valid),
        }
    }
}

impl ChannelBuilder {
    /// How long a call without its own timeout waits for the start of its response, over all
    /// attempts. It never ends a stream that has begun, and counts from the end of a request that is
    /// a stream. Default 10 s. With zero, such calls fail unsent; `Duration::MAX` is no limit.
    pub const fn response_timeout(mut self, limit: Duration) -> Self {
        self.response_timeout = limit;
        self
    }

    /// Sets a default or a maximum for deadlines, which are sent to the server and end streams too.
    /// Default: only the request's own timeout, and the deadline of the call that is being served.
    pub const fn deadline(mut self, config: deadline::ValidConfig) -> Self {
        self.deadline = config;
        self
    }

    /// Sets which methods can safely be executed twice, by their path, such as `/shop.v1.Prices/Get`.
    /// Default: none. [`Repeatable`](crate::Repeatable) in the extensions of a request overrides it.
    pub fn repeatable(mut self, by_path: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        self.repeatable = Arc::new(by_path);
        self
    }

    /// Sets the retries of calls that were certainly not sent, or are repeatable. Default: 4
    /// attempts, with pauses from 50 ms; a server can ask for a pause of up to 2 s.
    pub const fn retry(mut self, config: retry::ValidConfig) -> Self {
        self.retry = config;
        self
    }

    /// Sets the budget of retries and hedges. Default: one for this channel, of 20 % of its calls
    /// and 10 a second.
    pub fn retry_budget(mut self, budget: Arc<RetryBudget>) -> Self {
        self.budget = Some(budget);
        self
    }

    /// Sends slow repeatable calls to another endpoint too. Default: off.
    pub const fn hedge(mut self, config: hedge::ValidConfig) -> Self {
        self.hedge = config;
        self
    }

    /// Sets the breaker of the whole service. Default: it opens if half of at least 20 calls in 10 s
    /// fail; for 1 s, doubling up to 5 s. Calls fail at once meanwhile. Then it admits a probe, and another
    /// one each second until it has a result.
    pub const fn circuit_breaker(mut self, config: circuit_breaker::ValidConfig) -> Self {
        self.breaker = config;
        self
    }

    /// Sets which results count for the breaker. Default: broken calls, hangs, UNAVAILABLE, INTERNAL,
    /// UNKNOWN and DATA_LOSS are failures. Exclude a code that bad input of one caller can cause.
    pub const fn verdict(
        mut self,
        verdict: fn(layers::Outcome) -> circuit_breaker::Verdict,
    ) -> Self {
        self.verdict = verdict;
        self
    }

    /// Sets when a call without an answer counts against the service, for the breaker and the default
    /// balancer. Default: if the service answers nothing for 3 s.
    pub const fn hang(mut self, config: hang::ValidConfig) -> Self {
        self.hang = config;
        self
    }

    /// Limits the calls that wait for their response; open streams do not count. Default: 1,024,
    /// and as many in a queue for at most 1 s.
    pub const fn concurrency_limit(mut self, config: concurrency_limit::ValidConfig) -> Self {
        self.limit = config;
        self
    }

    /// As [`Channel::discover`]. It pings quiet connections, so that the streams of a frozen instance end.
    #[must_use]
    pub fn discover(self, client: &Client, service: impl Into<String>) -> Channel {
        let connector = quorate_balance::Http2Connector::new().keep_alive(KEEP_ALIVE);
        let balancer = self.default_balancer().connect(connector);
        self.balancer(balancer.resolve(Registry::new(client.clone(), service)))
    }

    /// As [`Channel::over`]. Its balancer has the defaults, and follows the health of the endpoints.
    #[must_use]
    pub fn resolve(self, resolver: impl Resolver) -> Channel {
        let balancer = self.default_balancer().resolve(resolver);
        self.balancer(balancer)
    }

    fn default_balancer(&self) -> quorate_balance::BalancerBuilder {
        Balancer::builder().health_check("").hang(self.hang)
    }

    /// The channel over your own balancer: with TLS, another policy, or interceptors.
    #[must_use]
    pub fn balancer(self, balancer: Balancer) -> Channel {
        let budget = self.budget.unwrap_or_default();
        let [for_retries, for_hedges] = [Arc::clone(&self.repeatable), self.repeatable];
        let retry = GrpcRetryLayer::new(self.retry).budget(Arc::clone(&budget));
        let retry = retry.repeatable(move |path| for_retries(path));
        let hedge = GrpcHedgeLayer::new(self.hedge).budget(budget);
        let hedge = hedge.repeatable(move |path| for_hedges(path));
        let breaker = GrpcCircuitBreakerLayer::new(self.breaker)
            .verdict(self.verdict)
            .hang(self.hang)
            .ignore_established_streams();
        let limit = GrpcConcurrencyLimitLayer::new(self.limit);
        let timeout = GrpcResponseTimeoutLayer::new(self.response_timeout);
        let deadline = GrpcDeadlineLayer::new(self.deadline);
        let stack = (timeout, deadline, &retry, &breaker, &limit, hedge).layer(balancer.clone());
        let parts = Parts { balancer, breaker: breaker.handle(), limit: limit.handle(), retry };
        Channel { stack, parts: Arc::new(parts) }
    }
}

impl fmt::Debug for ChannelBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChannelBuilder")
            .field("response_timeout", &self.response_timeout)
            .finish_non_exhaustive()
    }
}
