//! Creates all connections between nodes, with their limits, windows and timeouts.
//!
//! The flow-control windows are large and fixed, not adaptive: with a small window, h2 closes a
//! connection if many small frames are unread. A channel is one connection; the lanes reconnect
//! when it breaks, with an increasing pause.

pub(crate) mod names;

use std::{future::ready, io, net::SocketAddr, sync::Arc};

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::{io::DuplexStream, task::JoinSet, time::timeout};
use tonic::{
    Status,
    transport::{Channel, Endpoint, Server},
};
use tower::service_fn;

use quorate_net::{Dial, Fault, Tls};
use quorate_proto::raft::v1::raft_service_client::RaftServiceClient;
use quorate_resilience::backoff::{self, Backoff};
use quorate_runtime::tcp;
use quorate_types::Duration;

/// The maximum size of a received message in bytes. Appends, snapshot chunks and forwarded batches
/// are well below it. A page of a repair may have the longest key four times, with its zeroes escaped.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;

const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
const STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// The time limit for the TCP connection, again for the TLS handshake, and again for the HTTP/2
/// preface.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// An idle connection is probed after this time, and closed after the same time without a response.
/// After a partition has healed, TCP alone would take much longer.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The time limit for looking up a name in [`connect`].
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Why [`connect`] has failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The name was not resolved, for this reason.
    #[error("{0}")]
    Lookup(String),
    /// No address has accepted the connection. There is one reason for each.
    #[error("{}", .0.join("; "))]
    Unreachable(Vec<String>),
}

/// Connects to a peer listener at `host:port`, with TLS if certificates are configured. It is for a
/// node that is no member yet: it waits for DNS, and accepts any of the host's addresses.
///
/// # Errors
/// If the lookup or all addresses fail, within 12 s.
pub async fn connect(name: &str, tls: Option<&Arc<Tls>>) -> Result<Channel, ConnectError> {
    let Ok(addresses) = timeout(LOOKUP_TIMEOUT, names::lookup(name)).await else {
        return Err(ConnectError::Lookup(names::too_slow(name)));
    };
    let mut attempts = JoinSet::new();
    for address in addresses.map_err(ConnectError::Lookup)? {
        let name = name.to_owned();
        let tls = tls.cloned();
        attempts.spawn(async move { connect_to(address, &name, tls.as_ref()).await });
    }
    let mut reasons = Vec::new();
    while let Some(Ok(attempt)) = attempts.join_next().await {
        match attempt {
            Ok(channel) => return Ok(channel),
            Err(reason) => reasons.push(reason),
        }
    }
    Err(ConnectError::Unreachable(reasons))
}

/// Connects to one address of `host:port`. With TLS, the certificate must be valid for that host.
pub(crate) async fn connect_to(
    address: SocketAddr,
    name: &str,
    tls: Option<&Arc<Tls>>,
) -> Result<Channel, String> {
    let invalid = |error: &dyn std::fmt::Display| format!("{name:?} is not an address: {error}");
    let scheme = if tls.is_some() { "https" } else { "http" };
    let origin: Uri = format!("{scheme}://{name}").parse().map_err(|error| invalid(&error))?;
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    let endpoint = configured(endpoint.map_err(|error| invalid(&error))?).origin(origin.clone());
    let connected = match tls {
        None => {
            let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
            timeout(CONNECT_TIMEOUT * 2, tcp::connect(&endpoint)).await
        }
        Some(tls) => {
            let dial =
                Dial::peer(Arc::clone(tls)).called(&origin).map_err(|error| invalid(&error))?;
            let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT * 2);
            timeout(CONNECT_TIMEOUT * 3, endpoint.connect_with_connector(dial)).await
        }
    };
    match connected {
        Ok(Ok(channel)) => Ok(channel),
        Ok(Err(error)) => Err(format!("cannot connect to {address}: {}", causes(&error))),
        Err(_) => Err(format!("cannot connect to {address}: timed out")),
    }
}

/// Connects through a tunnel, which has the security of the connection that carries it.
pub(crate) async fn connect_over(tunnel: DuplexStream) -> Result<Channel, String> {
    let mut unused = Some(TokioIo::new(tunnel));
    let connector = service_fn(move |_: Uri| {
        ready(unused.take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)))
    });
    let endpoint = configured(Endpoint::from_static("http://tunnel"));
    let connected = endpoint.connect_with_connector(connector).await;
    connected.map_err(|error| format!("the tunnel broke: {}", causes(&error)))
}

fn configured(endpoint: Endpoint) -> Endpoint {
    endpoint
        .tcp_nodelay(true)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .http2_keep_alive_interval(KEEP_ALIVE_TIMEOUT)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
}

/// The client of a connection, with the message limit set.
pub(crate) fn client(channel: Channel) -> RaftServiceClient<Channel> {
    RaftServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// A server with the windows and keep-alive probes for connections between nodes.
#[must_use]
pub(crate) fn server_builder() -> Server {
    Server::builder()
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .http2_keepalive_interval(Some(KEEP_ALIVE_TIMEOUT))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
}

/// The backoff between attempts to connect: 25 to 50 ms at first, and later 0.5 to 1 s, so that the
/// lanes to a recovering peer do not all connect at once.
pub(crate) fn backoff() -> Backoff {
    let config = backoff::Config {
        base: Duration::from_micros(37_500),
        factor: 2.0,
        jitter: 1.0 / 3.0,
        max: Duration::from_millis(750),
    };
    Backoff::new(config).expect("the parameters are in range")
}

/// A status as text.
#[must_use]
pub fn text(status: &Status) -> String {
    match Fault::behind(status) {
        Some(fault) => fault.description().to_owned(),
        None => format!("{:?}: {}", status.code(), status.message()),
    }
}

/// An error with its causes: tonic's own message is only "transport error".
fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    if let Some(fault) = Fault::behind(error) {
        return fault.description().to_owned();
    }
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}
