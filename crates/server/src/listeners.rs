//! The gRPC listeners: one for clients, one for peers.
//!
//! The flow-control windows are large and fixed, not adaptive: h2 closes a connection with many
//! small unread frames, and its limit for them is a share of the connection's window.

use std::net::SocketAddr;

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::{service::Routes, transport::Server};

use crate::{
    Error,
    requests::RequestLayer,
    secure::ConnectionLimits,
    services::{
        peer::{self, PeerTransport},
        reflection,
    },
};
use quorate_health::Health;
use quorate_host::tcp::TcpListener;
use quorate_net as net;
use quorate_net::ListenOptions;

const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// The service on the peer listener.
const RAFT_SERVICE: &str = "quorate.raft.v1.RaftService";

/// Binds an address.
pub(crate) async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
    let refuse = |why| Error::Listen { address, why };
    let listener = TcpListener::bind(address).await.map_err(refuse)?;
    let bound = listener.local_addr().map_err(refuse)?;
    Ok((listener, bound))
}

/// The routes for peers, with health and reflection. The health service only reports that the
/// process responds; leadership is tracked by the members themselves.
pub(crate) fn peer_routes(transport: &PeerTransport) -> Routes {
    let health = Health::new();
    health.service(RAFT_SERVICE, &[]).expect("it needs no check");
    let routes = Routes::new(transport.service()).add_service(health.grpc());
    reflection::add(routes, &[RAFT_SERVICE]).prepare()
}

/// Serves clients until `stop`, then until the last connection has closed.
pub(crate) fn serve_clients(
    listener: TcpListener,
    routes: Routes,
    layer: RequestLayer,
    limits: ConnectionLimits,
    options: ListenOptions,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let mut server = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(limits.streams_per_connection_max)
        .http2_max_header_list_size(limits.header_bytes_max)
        .http2_keepalive_interval(Some(limits.keepalive_interval))
        .http2_keepalive_timeout(Some(limits.keepalive_timeout))
        .layer(layer);
    let incoming = net::incoming(listener, options);
    tokio::spawn(async move {
        let served = server
            .add_routes(routes)
            .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
            .await;
        if let Err(error) = served {
            tracing::error!(%error, "the client listener ended");
        }
    })
}

/// Serves peers until `stop`, then until the last connection has closed.
pub(crate) fn serve_peers(
    listener: TcpListener,
    routes: Routes,
    limits: ConnectionLimits,
    options: ListenOptions,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let mut server = peer::server_builder()
        .max_concurrent_streams(limits.streams_per_connection_max)
        .http2_max_header_list_size(limits.header_bytes_max);
    let incoming = net::incoming(listener, options);
    tokio::spawn(async move {
        let served = server
            .add_routes(routes)
            .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
            .await;
        if let Err(error) = served {
            tracing::error!(%error, "the peer listener ended");
        }
    })
}
