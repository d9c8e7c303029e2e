//! The client: its connections and limits, which all its handles and clones share.
//!
//! The handles are in files of their own, each with the method of [`Client`] that creates it.

pub(crate) mod batch;
pub(crate) mod credential;
pub(crate) mod history;
pub(crate) mod renewals;
pub(crate) mod request_ids;
pub(crate) mod retries;
pub(crate) mod router;
mod shown;
pub(crate) mod spare;
pub(crate) mod stack;
mod withdrawals;

use std::{
    any::Any,
    fmt,
    sync::{Arc, OnceLock},
};

use tokio::time::Instant;
use tokio_util::sync::DropGuard;
use tonic::{Code, metadata::MetadataMap, service::Interceptor};

use crate::{
    Error,
    client::{
        credential::Credential,
        history::History,
        renewals::Renewals,
        request_ids::RequestIds,
        retries::{Retries, RetryStats},
        router::Router,
        stack::Stack,
        withdrawals::Withdrawals,
    },
};
use quorate_balance::{Balancer, BalancerView, Endpoint, Interceptors};
use quorate_proto::{CLUSTER_ID_KEY, TraceParent};
use quorate_resilience::{Breaker, Limiter};
use quorate_types::Duration;

/// A client of one cluster. Cheap to clone; clones share their connections.
#[derive(Clone, Debug)]
pub struct Client {
    pub(super) router: Arc<Router>,
    /// Updates the router with the registered nodes, from the first call until the last clone of
    /// this client is dropped. `None` if disabled.
    pub(super) following: Option<Arc<RegistryWatch>>,
    pub(super) timeout: Duration,
    pub(super) reconnect_timeout: Duration,
    pub(super) parent: Option<TraceParent>,
    /// The interceptors of this clone; those of all clones are in the balancer.
    pub(super) interceptors: Interceptors,
    pub(super) credential: Option<Arc<Credential>>,
    pub(super) retries: Arc<Retries>,
    pub(super) ids: Arc<RequestIds>,
    pub(super) stack: Arc<Stack>,
    /// Clones share it unless they have other nodes or other interceptors.
    pub(super) renewals: Arc<Renewals>,
    pub(super) withdrawals: Arc<Withdrawals>,
    pub(super) history: Arc<History>,
    /// Whether requests name the clusters that their versions and positions come from.
    pub(super) checks_history: bool,
}

impl Client {
    /// The same client with the same connections, but another time limit for unary calls. With
    /// zero, each call fails at once; above 100 years, the limit is 100 years.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout: bounded(timeout), ..self.clone() }
    }

    /// The same client with the same connections, whose unary calls belong to a trace: they have a
    /// W3C `traceparent` header. In builds with the feature `otel`, other calls belong to
    /// OpenTelemetry's current span, if there is one.
    #[must_use]
    pub fn with_trace_parent(&self, parent: TraceParent) -> Self {
        Self { parent: Some(parent), ..self.clone() }
    }

    /// The same client with the same connections, whose requests have these entries in their
    /// metadata, in place of others with the same keys.
    ///
    /// The entries are in every attempt of a call, in streams whenever they are opened, and in the
    /// renewals of guards, for which the new client opens a stream of its own. The background watch of the
    /// registered nodes has only the entries of
    /// [`ClientBuilder::metadata`](crate::ClientBuilder::metadata).
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = quorate::testing::Cluster::start(1).await;
    /// # let client = cluster.client();
    /// use tonic::metadata::MetadataMap;
    ///
    /// let mut metadata = MetadataMap::new();
    /// metadata.insert("tenant", "blue".parse()?);
    /// client.with_metadata(metadata).kv().set("greeting", "hello").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_metadata(&self, metadata: MetadataMap) -> Self {
        self.intercepted(self.interceptors.clone().metadata(metadata))
    }

    /// The same client with the same connections, whose requests pass this interceptor, as
    /// described for [`Client::with_metadata`]. If it returns an error, the request is not sent,
    /// and the error counts as the response of the node.
    #[must_use]
    pub fn with_interceptor(
        &self,
        interceptor: impl Interceptor + Clone + Send + Sync + 'static,
    ) -> Self {
        self.intercepted(self.interceptors.clone().with(interceptor))
    }

    fn intercepted(&self, interceptors: Interceptors) -> Self {
        Self { interceptors, renewals: Arc::default(), ..self.clone() }
    }

    /// The id of the cluster that this client's numbers come from; `None` before the first response.
    /// Store it with each version or position that outlives the program, and
    /// pass it to [`Client::with_cluster_id`].
    ///
    /// A number may be older than the last response. So after a restore this returns the old and the new id,
    /// separated by a comma, until [`Client::accept_restore`]. The last one has responded last.
    #[must_use]
    pub fn cluster_id(&self) -> Option<String> {
        Some(self.history.all()).filter(|ids| !ids.is_empty())
    }

    /// The same client with the same connections, for versions and positions that come from this cluster.
    /// If it was restored since, a call with a number that the restore has lost fails with
    /// `WRONG_IDENTITY`. Only the reads of the new client and its clones count as reading a number again.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), quorate_client::Error> {
    /// # let cluster = quorate::testing::Cluster::start(1).await;
    /// # let client = cluster.client();
    /// use quorate_client::Append;
    ///
    /// let appended = client.events().append(Append::to("order-1").event("Placed", "{}")).await?;
    /// let cluster_id = client.cluster_id().unwrap_or_default();
    /// let version = appended.last_version;
    /// // Later, perhaps in another program:
    /// let paid = Append::to("order-1").event("Paid", "{}").expected_version(version);
    /// client.with_cluster_id(&cluster_id).events().append(paid).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_cluster_id(&self, cluster_id: &str) -> Self {
        Self { history: Arc::new(History::of(cluster_id)), checks_history: true, ..self.clone() }
    }

    /// The same client with the same connections, whose versions and positions are not checked after a
    /// restore. Use it for numbers that you verify yourself, such as by the id of an event. A stream that
    /// has begun is still checked when it resumes.
    #[must_use]
    pub fn without_restore_check(&self) -> Self {
        Self { checks_history: false, ..self.clone() }
    }

    /// Declares that the program keeps no version or position from before a restore any more. This client
    /// and its clones then accept all numbers of the cluster that has responded last, also those that
    /// they have not read themselves.
    pub fn accept_restore(&self) {
        self.history.accept();
    }

    /// The clusters that the numbers of a request may come from; `None` if there is nothing to check.
    pub(super) fn origins(&self, request: &dyn Any) -> Option<Arc<str>> {
        if self.checks_history { self.history.origins(request) } else { None }
    }

    /// The same client, whose requests name these clusters.
    pub(super) fn naming(&self, origins: &str) -> Self {
        let mut metadata = MetadataMap::new();
        metadata.insert(CLUSTER_ID_KEY, origins.parse().expect("ids are visible ASCII"));
        self.with_metadata(metadata)
    }

    /// A client for calls to the node at `address` (`host:port`), with the same TLS settings, token,
    /// metadata and time limit. It has its own connection, and makes one attempt per call.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if the address is malformed.
    pub fn at(&self, address: &str) -> Result<Self, Error> {
        let endpoint = Endpoint::new(address)?;
        Ok(Self {
            router: Arc::new(self.router.only(endpoint)),
            following: None,
            retries: Arc::new(Retries::new(None)),
            stack: Arc::new(Stack::without_retries()),
            renewals: Arc::default(),
            ..self.clone()
        })
    }

    /// The same client for the calls that guards make in the background. These must not be delayed, so no
    /// budget, limit or breaker applies to them.
    pub(super) fn for_guards(&self) -> Self {
        let retries = Arc::new(Retries::new(None));
        let stack = Arc::new(self.stack.for_guards());
        Self { retries, stack, ..self.clone() }
    }

    /// The same client for releases that no caller waits for. They outlast an outage as streams do,
    /// because what belongs to a session does not expire by itself.
    pub(super) fn for_cleanup(&self) -> Self {
        self.for_guards().with_timeout(self.timeout.max(self.reconnect_timeout))
    }

    /// Statistics about the retries of this client and its clones.
    #[must_use]
    pub fn retry_stats(&self) -> RetryStats {
        self.retries.stats()
    }

    /// The circuit breaker of the node at `address` (`host:port`), which this client and its clones
    /// share. `None` if disabled with
    /// [`ClientBuilder::circuit_breaker`](crate::ClientBuilder::circuit_breaker).
    ///
    /// ```
    /// use quorate_client::Client;
    ///
    /// let client = Client::builder().endpoints(["127.0.0.1:7401"]).build()?;
    /// let breaker = client.circuit_breaker("127.0.0.1:7401").expect("it is enabled by default");
    /// assert_eq!((breaker.state().name(), breaker.stats().refused), ("closed", 0));
    /// # Ok::<(), quorate_client::Error>(())
    /// ```
    #[must_use]
    pub fn circuit_breaker(&self, address: &str) -> Option<Breaker> {
        self.stack.breaker(address, &self.router)
    }

    /// The concurrency limit of this client and its clones. `None` if disabled with
    /// [`ClientBuilder::concurrency_limit`](crate::ClientBuilder::concurrency_limit).
    #[must_use]
    pub fn concurrency_limit(&self) -> Option<Limiter> {
        self.stack.concurrency_limit()
    }

    /// The error of a request that began at `start`; transient if a new token may remove its cause.
    pub(super) fn review_token(&self, error: Error, start: Instant) -> Error {
        let is_refused = error.code() == Code::Unauthenticated && !error.is_transient();
        match &self.credential {
            Some(token) if is_refused => token.review(error, start),
            _ => error,
        }
    }

    /// The trace to which new calls belong.
    pub(super) fn trace_parent(&self) -> Option<TraceParent> {
        self.parent.or_else(current_span)
    }

    /// The time limit of unary calls, including retries.
    #[must_use]
    pub const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// How long an established stream, or a call that waits for a lock, tries to reconnect.
    #[must_use]
    pub const fn reconnect_timeout(&self) -> Duration {
        self.reconnect_timeout
    }

    /// The known nodes as `host:port`: the configured endpoints, leaders named by other nodes, and
    /// registered nodes.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.router.addresses()
    }

    /// The balancer over the known nodes, with its view and its metrics; any client generated by
    /// tonic can use it too. Must be called within a tokio runtime; connections are opened from
    /// the first call on.
    #[must_use]
    pub fn balancer(&self) -> Balancer {
        self.follow_registry();
        self.router.balance().clone()
    }

    /// The state of the nodes and their connections. As [`Client::balancer`].
    #[must_use]
    pub fn view(&self) -> BalancerView {
        self.balancer().view()
    }

    pub(super) fn follow_registry(&self) {
        if let Some(following) = &self.following {
            following.guard.get_or_init(|| {
                let interceptors = Interceptors::default();
                (following.start)(Self { following: None, interceptors, ..self.clone() })
            });
        }
    }
}

/// The background task that updates the router; `start` gets a client that does not hold it.
pub(super) struct RegistryWatch {
    start: fn(Client) -> DropGuard,
    guard: OnceLock<DropGuard>,
}

impl RegistryWatch {
    pub(super) const fn new(start: fn(Client) -> DropGuard) -> Self {
        Self { start, guard: OnceLock::new() }
    }
}

impl fmt::Debug for RegistryWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Following").field("started", &self.guard.get().is_some()).finish()
    }
}

/// The maximum duration: 100 years, so that it can be added to any time.
pub(super) const DURATION_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// Limits a duration from the user, who may have meant "indefinitely".
pub(super) const fn bounded(span: Duration) -> Duration {
    if span.as_secs() < DURATION_MAX.as_secs() { span } else { DURATION_MAX }
}

/// OpenTelemetry's current span.
#[cfg(feature = "otel")]
fn current_span() -> Option<TraceParent> {
    use opentelemetry::{Context, trace::TraceContextExt as _};

    let context = Context::current();
    let span = context.span().span_context().clone();
    span.is_valid().then(|| TraceParent {
        trace_id: u128::from_be_bytes(span.trace_id().to_bytes()),
        parent_id: u64::from_be_bytes(span.span_id().to_bytes()),
        sampled: span.is_sampled(),
    })
}

/// This build has no current span.
#[cfg(not(feature = "otel"))]
const fn current_span() -> Option<TraceParent> {
    None
}
