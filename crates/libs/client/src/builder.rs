//! Builds a client from endpoints and limits.
//!
//! Building opens no connection; the first call does. So calls need a tokio runtime, but building
//! does not.

use std::{path::PathBuf, sync::Arc};

use tonic::{metadata::MetadataMap, service::Interceptor};

use crate::{
    Client, Error, Tls,
    client::{
        RegistryWatch, bounded,
        credential::{Connector, Credential, Source},
        request_ids::RequestIds,
        retries::{self, Retries},
        router::Router,
        spare::Spreading,
        stack::{Settings, Stack},
    },
    discovery::registry::follow_registry,
};
use quorate_balance::{
    Balancer, BalancerBuilder, Endpoint, Http2Connector, Interceptors, KEEPALIVE_INTERVAL,
    LeastRequests, Policy, outlier,
};
use quorate_net::Token;
use quorate_resilience::{
    ConfigError, backoff, breaker, limiter, retry,
    retry_budget::{self, RetryBudget},
};
use quorate_types::Duration;

/// The default time limit of a unary call, including retries.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// The default time limit for reconnecting an established stream or waiting call.
const RECONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// The minimum and maximum of the default time limit for connecting. A long limit costs little,
/// because calls use other nodes that are connected at the same time. After the maximum the
/// attempt is restarted, because TCP retransmits at increasing intervals.
const CONNECT_TIMEOUT_BOUNDS: (Duration, Duration) =
    (Duration::from_secs(5), Duration::from_secs(20));

/// The backoff between attempts to connect to a node: short, because a restarted node or an
/// election takes only a moment.
const BACKOFF: backoff::Config = backoff::Config {
    base: Duration::from_millis(20),
    factor: 1.6,
    jitter: 0.2,
    max: Duration::from_millis(500),
};

/// When slow or failing nodes are ejected, compared to the others. Consecutive failures do not
/// count: a restart that breaks five calls would eject a node for half a minute. The circuit
/// breakers handle those.
fn outliers() -> outlier::Config {
    outlier::Config { consecutive_failures: None, ..outlier::Config::default() }
}

impl Client {
    /// Creates a builder.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use quorate_client::Client;
    ///
    /// let client = Client::builder()
    ///     .endpoints(["127.0.0.1:7401", "127.0.0.1:7402"])
    ///     .timeout(Duration::from_secs(2))
    ///     .build()?;
    /// assert_eq!(client.endpoints().len(), 2);
    /// # Ok::<(), quorate_client::Error>(())
    /// ```
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }
}

/// Builds a [`Client`].
#[derive(Clone, Debug)]
#[must_use]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    timeout: Duration,
    reconnect_timeout: Duration,
    connect_timeout: Option<Duration>,
    tls: Option<Tls>,
    token: Option<Source>,
    balance: BalancerBuilder,
    discover: bool,
    retry_budget: Option<retry_budget::Config>,
    stack: Settings,
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            timeout: TIMEOUT_DEFAULT,
            reconnect_timeout: RECONNECT_TIMEOUT_DEFAULT,
            connect_timeout: None,
            tls: None,
            token: None,
            balance: Balancer::builder()
                .policy(LeastRequests)
                .outlier(outliers())
                .and_then(|builder| builder.backoff(BACKOFF))
                .expect("the constants are valid"),
            discover: true,
            retry_budget: Some(retries::BUDGET),
            stack: Settings::default(),
        }
    }
}

impl ClientBuilder {
    /// Adds endpoints: `host:port`, also with the prefix `http://`, or `https://` with
    /// [`ClientBuilder::tls`]. The first is tried first.
    pub fn endpoints<I>(mut self, endpoints: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.endpoints.extend(endpoints.into_iter().map(Into::into));
        self
    }

    /// Sets the time limit of unary calls, including retries. Default 5 s; not zero. This and the
    /// other limits count as 100 years if they are longer.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = bounded(timeout);
        self
    }

    /// Sets how long an established stream, or a call that waits for a lock, tries to reconnect.
    /// Default 30 s; with zero, it ends at the first interruption.
    pub const fn reconnect_timeout(mut self, reconnect_timeout: Duration) -> Self {
        self.reconnect_timeout = bounded(reconnect_timeout);
        self
    }

    /// Sets the time limit for connecting, which takes three round trips with TLS and two without.
    /// Default: as [`ClientBuilder::timeout`], but at least 5 s and at most 20 s; not zero.
    pub const fn connect_timeout(mut self, connect_timeout: Duration) -> Self {
        self.connect_timeout = Some(bounded(connect_timeout));
        self
    }

    /// Sets how to choose a node for reads, and for changes while the leader is unknown or
    /// unreachable. Default [`LeastRequests`].
    pub fn policy(mut self, policy: impl Policy) -> Self {
        self.balance = self.balance.policy(policy);
        self
    }

    /// Sets whether the client finds nodes through the registry, in which each node is an instance
    /// of the service `quorate`. Then calls can go to all registered nodes, even if they are not
    /// among the endpoints, and not to draining nodes. Default `true`. If disabled, the client
    /// uses only the endpoints and nodes named in refusals. Disable it if the client should use
    /// one specific node, or if registered addresses are unreachable.
    pub const fn discover(mut self, discover: bool) -> Self {
        self.discover = discover;
        self
    }

    /// Sets the retry budget for all calls together, so that the retries of many clients cannot
    /// overload a cluster. While the budget is exhausted, retries wait for it, up to the time
    /// limit of their call. Default: a fifth of the calls plus 250 per second, over two seconds;
    /// `None` disables it. Streams and calls that wait for a lock, which reconnect one by one, and
    /// the renewals of guards do not count.
    ///
    /// ```
    /// use quorate_client::{Client, resilience::retry_budget::Config};
    ///
    /// let budget = Config { ratio: 0.1, ..Config::default() };
    /// let client = Client::builder()
    ///     .endpoints(["127.0.0.1:7401"])
    ///     .retry_budget(Some(budget))
    ///     .build()?;
    /// assert_eq!(client.retry_stats().held_back, 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub const fn retry_budget(mut self, budget: Option<retry_budget::Config>) -> Self {
        self.retry_budget = budget;
        self
    }

    /// Sets the circuit breakers: each node has one and gets no calls while it is open. Default:
    /// opens after 3 consecutive failures, where simultaneous ones count as one; stays open for
    /// 500 ms, doubled up to 2 s, with 20 % jitter; one probe, which is replaced by another one
    /// after 1 s. `None` disables them.
    ///
    /// Failures are broken connections, no response by the deadline or before another node
    /// responded to a hedge, and UNAVAILABLE, INTERNAL, UNKNOWN, DEADLINE_EXCEEDED or
    /// DATA_LOSS without a reason. A node that gives a reason works, so an election opens no
    /// breaker. Attempts with less than 500 ms left do not count.
    ///
    /// Nodes with an open breaker are avoided. A rejected attempt was not sent and goes to another
    /// node immediately. If all breakers are open, the call waits for one, and in its last 500 ms
    /// it is sent anyway: no call fails because of a breaker. Streams, calls that wait for a lock
    /// and the renewals of guards are never rejected. See [`Client::circuit_breaker`].
    ///
    /// ```
    /// use quorate_client::{Client, resilience::breaker::Config};
    ///
    /// let breaker = Config { consecutive_failures: Some(10), ..Config::default() };
    /// let client = Client::builder()
    ///     .endpoints(["127.0.0.1:7401"])
    ///     .circuit_breaker(Some(breaker))
    ///     .build()?;
    /// assert!(client.circuit_breaker("127.0.0.1:7401").is_some());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub const fn circuit_breaker(mut self, config: Option<breaker::Config>) -> Self {
        self.stack.circuit_breaker = config;
        self
    }

    /// Sets the maximum number of concurrent unary calls of this client and its clones; more calls
    /// wait in a queue. Default 4,096, with a queue of 65,536 in which a call waits up to its own
    /// time limit; `None` disables it.
    ///
    /// The default is the maximum that a node accepts, so larger bursts wait here. The limit is
    /// not adaptive, because the nodes' limit is: they know which calls are important,
    /// and calls that they reject are retried within the budget. If the
    /// queue is full, or a call waited too long, it fails with RESOURCE_EXHAUSTED and the reason `LIMIT_REACHED`.
    /// Streams, calls that wait for a lock and the renewals of guards do not count. See
    /// [`Client::concurrency_limit`].
    ///
    /// ```
    /// use quorate_client::{Client, resilience::limiter::Config};
    ///
    /// let client = Client::builder()
    ///     .endpoints(["127.0.0.1:7401"])
    ///     .concurrency_limit(Some(Config::new(64)))
    ///     .build()?;
    /// let limit = client.concurrency_limit().expect("it was just configured");
    /// assert_eq!((limit.stats().limit, limit.stats().refused), (64, 0));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub const fn concurrency_limit(mut self, config: Option<limiter::Config>) -> Self {
        self.stack.concurrency_limit = config;
        self
    }

    /// Sets how often failed calls are retried, and the pauses between. Default: as often as the
    /// time limit allows, with a random pause of up to 10 ms, doubled with each failure up to
    /// 250 ms. `None` disables retries: the first failure is returned, even if the node is just
    /// not the leader.
    ///
    /// `max` also limits the pause that a node requests.
    /// Streams and calls that wait for a lock always reconnect, and renewals of guards
    /// are always retried. A call that a breaker rejected was not sent, and does not count as an
    /// attempt.
    ///
    /// ```
    /// use quorate_client::{Client, resilience::retry::Config};
    ///
    /// let retry = Config { attempts_max: 2, ..Config::default() };
    /// let client = Client::builder()
    ///     .endpoints(["127.0.0.1:7401"])
    ///     .retry(Some(retry))
    ///     .build()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub const fn retry(mut self, config: Option<retry::Config>) -> Self {
        self.stack.retry = config;
        self
    }

    /// Sets whether to hedge unary calls that can be repeated: if a node does not respond within a
    /// quarter of the remaining time, another node is asked too, and the first response counts.
    /// Uses the retry budget. Default `true`. If disabled, such a call to a paused node takes all
    /// of its time.
    ///
    /// ```
    /// use quorate_client::Client;
    ///
    /// let client = Client::builder().endpoints(["127.0.0.1:7401"]).hedge(false).build()?;
    /// # Ok::<(), quorate_client::Error>(())
    /// ```
    pub const fn hedge(mut self, hedge: bool) -> Self {
        self.stack.hedge = hedge;
        self
    }

    /// Sets whether a busy client sends its small calls to a node on one stream. Calls that are waiting
    /// leave together, and none waits for a timer. Each keeps its deadline, retries and outcome.
    /// Default `true`. Disable it if a proxy must see each call.
    ///
    /// Unary RPCs still carry ranges of keys, long lists, calls that wait, requests above
    /// 16 KiB, and all calls with metadata or an interceptor of your own. If you drop
    /// a call that has left in a batch, the node may still work on it until its deadline.
    ///
    /// ```
    /// use quorate_client::Client;
    ///
    /// let client = Client::builder().endpoints(["127.0.0.1:7401"]).batching(false).build()?;
    /// # Ok::<(), quorate_client::Error>(())
    /// ```
    pub const fn batching(mut self, batching: bool) -> Self {
        self.stack.batching = batching;
        self
    }

    /// Adds these entries to the metadata of all requests of the client, including those that it
    /// sends in the background; in place of others with the same keys. For single
    /// calls, see [`Client::with_metadata`].
    pub fn metadata(mut self, metadata: MetadataMap) -> Self {
        self.balance = self.balance.metadata(metadata);
        self
    }

    /// Sends all requests of the client through this interceptor, as described for
    /// [`ClientBuilder::metadata`]. Interceptors run in the order in which they were added, after
    /// those of [`Client::with_interceptor`]. If one returns an error, the request is not sent,
    /// and the error counts as the response of the node.
    ///
    /// ```
    /// use quorate_client::Client;
    /// use tonic::{Request, Status};
    ///
    /// let client = Client::builder()
    ///     .endpoints(["127.0.0.1:7401"])
    ///     .interceptor(|mut request: Request<()>| {
    ///         let zone = std::env::var("ZONE").unwrap_or_default();
    ///         let zone = zone.parse().map_err(|_| Status::internal("ZONE is not ASCII"))?;
    ///         request.metadata_mut().insert("zone", zone);
    ///         Ok(request)
    ///     })
    ///     .build()?;
    /// # Ok::<(), quorate_client::Error>(())
    /// ```
    pub fn interceptor(
        mut self,
        interceptor: impl Interceptor + Clone + Send + Sync + 'static,
    ) -> Self {
        self.balance = self.balance.interceptor(interceptor);
        self
    }

    /// Connects to all nodes with TLS. Default: plaintext.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Sends this token with every request that has no `authorization` entry in its metadata.
    /// Without [`ClientBuilder::tls`], the client connects only to nodes on loopback.
    pub fn token(mut self, token: Token) -> Self {
        self.token = Some(Source::Fixed(token));
        self
    }

    /// Like [`ClientBuilder::token`], with the token in a file that may change. The client reads
    /// it at most once a second, and after each UNAUTHENTICATED. If the token has changed, the
    /// call is repeated or the stream resumed. So replace the file, then revoke the old token.
    ///
    /// If a JWT is refused later than a second after [`ClientBuilder::build`], calls and streams wait
    /// up to 5 s for a new one, and sessions and locks for as long as their TTL allows.
    pub fn token_file(self, path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        self.token_provider(move || Token::from_file(&path))
    }

    /// Like [`ClientBuilder::token_file`], with a function that returns the current token. It must
    /// not block, so let a task of your own talk to the issuer. After an error, the last token stays.
    ///
    /// ```
    /// use quorate_client::{Client, Token};
    /// use std::convert::Infallible;
    ///
    /// let (renewals, current) = tokio::sync::watch::channel(Token::generate());
    /// let provider = move || Ok::<_, Infallible>(current.borrow().clone());
    /// let client = Client::builder().endpoints(["127.0.0.1:7401"]).token_provider(provider).build()?;
    /// renewals.send_replace(Token::generate());
    /// # Ok::<(), quorate_client::Error>(())
    /// ```
    pub fn token_provider<E: Into<Box<dyn std::error::Error + Send + Sync>>>(
        mut self,
        provider: impl Fn() -> Result<Token, E> + Send + Sync + 'static,
    ) -> Self {
        self.token = Some(Source::Changing(Arc::new(move || provider().map_err(Into::into))));
        self
    }

    /// Creates the client. Opens no connection yet.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if there is no endpoint, if one is not `host:port` or has a scheme that
    /// does not match the TLS configuration, if the certificates or the token's file are invalid,
    /// if a token would leave this machine in plaintext, if a time limit is zero, or if a
    /// field of a configuration is out of range.
    pub fn build(self) -> Result<Client, Error> {
        if self.endpoints.is_empty() {
            return Err(Error::invalid("a client needs at least one endpoint"));
        }
        if self.timeout.is_zero() || self.connect_timeout == Some(Duration::ZERO) {
            return Err(Error::invalid("`timeout` and `connect_timeout` must be more than zero"));
        }
        let tls = self.tls.as_ref().map(Tls::config).transpose()?;
        let has_tls = tls.is_some();
        let endpoints: Vec<Endpoint> = self
            .endpoints
            .iter()
            .map(|endpoint| parse(endpoint, has_tls))
            .collect::<Result<_, _>>()?;
        let (min, max) = CONNECT_TIMEOUT_BOUNDS;
        let connect_timeout = self.connect_timeout.unwrap_or(self.timeout.clamp(min, max));
        let mut connect =
            Http2Connector::new().connect_timeout(connect_timeout).keep_alive(KEEPALIVE_INTERVAL);
        if let Some(config) = tls {
            connect = connect.tls(config);
        }
        let connect = Spreading(connect);
        let credential = self.token.map(Credential::new).transpose()?.map(Arc::new);
        let balance = if credential.is_some() || has_tls {
            let connect = Connector { inner: connect, credential: credential.clone(), has_tls };
            endpoints.iter().try_for_each(|endpoint| connect.check(endpoint))?;
            self.balance.connect(connect)
        } else {
            self.balance.connect(connect)
        };
        let router = Arc::new(Router::new(endpoints, balance));
        let following = self.discover.then(|| Arc::new(RegistryWatch::new(follow_registry)));
        let timeout = self.timeout;
        let reconnect_timeout = self.reconnect_timeout;
        let invalid = |error: ConfigError| Error::invalid(error.to_string());
        let budget = self.retry_budget.map(RetryBudget::new).transpose().map_err(invalid)?;
        let retries = Arc::new(Retries::new(budget));
        let stack = Arc::new(Stack::new(self.stack).map_err(invalid)?);
        let ids = Arc::new(RequestIds::new());
        let parent = None;
        let interceptors = Interceptors::default();
        Ok(Client {
            router,
            following,
            timeout,
            reconnect_timeout,
            parent,
            interceptors,
            credential,
            retries,
            ids,
            stack,
            renewals: Arc::default(),
            withdrawals: Arc::default(),
            history: Arc::default(),
            checks_history: true,
        })
    }
}

/// Parses `host:port`, optionally with the scheme that matches the TLS configuration.
fn parse(text: &str, tls: bool) -> Result<Endpoint, Error> {
    let wrong = |reason: &str| Error::invalid(format!("endpoint {text:?} {reason}"));
    let (scheme, address) = text.split_once("://").unwrap_or(("", text));
    match (scheme, tls) {
        ("", _) | ("http", false) | ("https", true) => {}
        ("https", false) => return Err(wrong("uses https; also configure the CA to trust")),
        ("http", true) => {
            return Err(wrong("uses http, but TLS is configured; use https or omit the CA"));
        }
        _ => return Err(wrong("is not host:port")),
    }
    Ok(Endpoint::new(address.trim_end_matches('/'))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_needs_well_formed_endpoints() {
        let build = |endpoint: &str| Client::builder().endpoints([endpoint]).build();
        for good in ["127.0.0.1:7401", "localhost:1", "http://node-1:7401", "[::1]:7401"] {
            assert!(build(good).is_ok(), "{good}");
        }
        for bad in ["", "localhost", "7401", "host:port", "https://a:1", "a b:1", "a:99999", ":1"] {
            let refused = build(bad).expect_err(bad);
            assert_eq!(refused.code(), tonic::Code::InvalidArgument, "{bad}");
            assert!(refused.message().contains(bad), "{refused}");
        }
        assert!(Client::builder().build().is_err());
    }
}
