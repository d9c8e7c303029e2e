//! A connection to an endpoint: HTTP/2 over TCP, with or without TLS.
//!
//! Opening connections is behind a trait, so that a balancer can use anything that answers gRPC
//! requests. This module does not reconnect, count or choose.

pub(crate) mod message;

use std::{fmt, sync::Arc};

use http::{
    HeaderValue, Request, Response, Uri,
    header::USER_AGENT,
    uri::{Authority, Scheme},
};
use rustls::ClientConfig;
use tokio::time::timeout;
use tonic::body::Body;
use tower::ServiceExt as _;

use crate::{
    Endpoint, MessageCall, MessageOutcome,
    error::{CallError, NotConnected},
    http2::{Calls, KeepAlive},
};
use quorate_net::{Dial, Tls};
use quorate_resilience::{BoxError, BoxFuture};
use quorate_runtime::tcp;
use quorate_types::Duration;

/// The default time limit for connecting.
const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// The interval of HTTP/2 pings that check whether a Quorate node responds.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// From this interval on, no pings are sent.
const KEEP_ALIVE_MAX: Duration = Duration::from_hours(365 * 24);

/// The `user-agent` header.
const AGENT: HeaderValue = HeaderValue::from_static(concat!("quorate/", env!("CARGO_PKG_VERSION")));

/// Opens connections.
pub trait Connect: fmt::Debug + Send + Sync + 'static {
    /// Connects to an endpoint. The balancer limits how often this is called, but not how long it
    /// takes.
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<Result<Arc<dyn Connection>, BoxError>>;
}

/// A connection that can be used until it is closed.
pub trait Connection: Send + Sync + 'static {
    /// Sends a request.
    fn call(&self, request: Request<Body>) -> BoxFuture<Result<Response<Body>, CallError>>;

    /// Takes a call that it can carry without an HTTP request. Default: `None`, which means that
    /// the caller must use [`Connection::call`].
    fn offer(&self, _call: &mut MessageCall) -> Option<BoxFuture<MessageOutcome>> {
        None
    }

    /// The maximum number of concurrent calls, as far as known. If that many are in flight,
    /// further calls go to other endpoints, and only wait here if those are full too. Default:
    /// unlimited.
    fn concurrency_max(&self) -> usize {
        usize::MAX
    }

    /// Resolves once no more calls can be sent, with the reason if the other side gave one; calls
    /// in flight may continue.
    fn closed(&self) -> BoxFuture<Option<BoxError>>;
}

/// Connects with TCP, and with TLS if configured. The default of a balancer.
#[derive(Clone)]
#[must_use]
pub struct Http2Connector {
    connect_timeout: Duration,
    keep_alive: Option<KeepAlive>,
    tls: Option<Dial>,
}

impl Default for Http2Connector {
    fn default() -> Self {
        Self { connect_timeout: CONNECT_TIMEOUT_DEFAULT, keep_alive: None, tls: None }
    }
}

impl Http2Connector {
    /// In plaintext, with a time limit of 5 s for connecting.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the time limit for connecting: DNS, TCP, TLS and the server's first frame, three round
    /// trips in total. Zero and [`Duration::MAX`] mean no limit.
    pub const fn connect_timeout(mut self, limit: Duration) -> Self {
        self.connect_timeout = if limit.is_zero() { Duration::MAX } else { limit };
        self
    }

    /// Sends HTTP/2 pings at this interval, even without calls, and closes the connection if there
    /// is no response for another interval. Default: no pings, because many servers close
    /// connections with more than one ping per 5 minutes. After the first such closure, pings are
    /// reduced to that rate, except when a call has had no response for the interval.
    /// Zero, and a year or more, mean no pings.
    pub fn keep_alive(mut self, interval: Duration) -> Self {
        let pings = !interval.is_zero() && interval < KEEP_ALIVE_MAX;
        self.keep_alive = pings.then(|| KeepAlive::every(interval));
        self
    }

    /// Uses TLS. ALPN must offer `h2`.
    pub fn tls(mut self, config: Arc<ClientConfig>) -> Self {
        self.tls = Some(Dial::fixed(config));
        self
    }

    /// Connects to other nodes, with the certificates of this node's peer listener.
    pub fn peers(mut self, tls: Arc<Tls>) -> Self {
        self.tls = Some(Dial::peer(tls));
        self.keep_alive(KEEPALIVE_INTERVAL)
    }
}

impl fmt::Debug for Http2Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tls = self.tls.is_some();
        f.debug_struct("Http2Connector")
            .field("connect_timeout", &self.connect_timeout)
            .field("keep_alive", &self.keep_alive)
            .field("tls", &tls)
            .finish()
    }
}

impl Connect for Http2Connector {
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<Result<Arc<dyn Connection>, BoxError>> {
        let Self { connect_timeout, keep_alive, tls } = self.clone();
        let endpoint = endpoint.clone();
        Box::pin(async move {
            let connecting = establish(&endpoint, keep_alive, tls);
            match timeout(connect_timeout, connecting).await {
                Ok(connected) => connected,
                Err(_) => Err(NotConnected(connect_timeout).into()),
            }
        })
    }
}

async fn establish(
    endpoint: &Endpoint,
    keep_alive: Option<KeepAlive>,
    tls: Option<Dial>,
) -> Result<Arc<dyn Connection>, BoxError> {
    let scheme = if tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
    let uri = |authority: &str| {
        Uri::builder().scheme(scheme.clone()).authority(authority).path_and_query("/").build()
    };
    let authority: Authority = endpoint.authority().parse()?;
    let calls = match tls {
        None => {
            let address = endpoint.address().parse()?;
            Calls::begin(tcp::dial(&address).await?.into_inner(), keep_alive).await?
        }
        Some(dial) => {
            let dial = dial.called(&uri(endpoint.authority())?)?;
            let dialled = dial.oneshot(uri(endpoint.address())?).await?;
            Calls::begin(dialled.into_inner(), keep_alive).await?
        }
    };
    Ok(Arc::new(Established { calls: Arc::new(calls), scheme, authority }))
}

struct Established {
    calls: Arc<Calls>,
    scheme: Scheme,
    authority: Authority,
}

impl Connection for Established {
    fn call(&self, mut request: Request<Body>) -> BoxFuture<Result<Response<Body>, CallError>> {
        let mut parts = std::mem::take(request.uri_mut()).into_parts();
        parts.scheme = Some(self.scheme.clone());
        parts.authority = Some(self.authority.clone());
        if parts.path_and_query.is_none() {
            parts.path_and_query = Some(http::uri::PathAndQuery::from_static("/"));
        }
        *request.uri_mut() = Uri::from_parts(parts).expect("all three parts are there");
        request.headers_mut().entry(USER_AGENT).or_insert(AGENT);
        Box::pin(Arc::clone(&self.calls).call(request))
    }

    fn concurrency_max(&self) -> usize {
        self.calls.concurrency_max()
    }

    fn closed(&self) -> BoxFuture<Option<BoxError>> {
        Box::pin(self.calls.closed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_takes_connections_and_says_nothing_is_not_connected_to() {
        let mute = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("loopback has ports");
        let endpoint = Endpoint::new(mute.local_addr().expect("it is bound").to_string());
        let endpoint = endpoint.expect("it is an address");
        let connect = Http2Connector::new().connect_timeout(Duration::from_millis(50));
        let error = connect.connect(&endpoint).await.err().expect("nothing was said");
        assert!(error.to_string().starts_with("connection not established within"), "{error}");
        let connecting = tokio::spawn(Http2Connector::new().connect(&endpoint));
        // The first connection is the one that was abandoned.
        for _ in 0..2 {
            drop(mute.accept().await.expect("a client connects"));
        }
        let error = connecting.await.expect("it does not panic").err().expect("it was closed");
        assert!(
            !error.to_string().starts_with("connection not established within"),
            "it waited: {error}"
        );
    }
}
