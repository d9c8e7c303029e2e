//! Binds the listeners, and serves the one for peers.

use std::net::SocketAddr;

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tower::util::MapRequestLayer;

use crate::Error;
use quorate_health::Health;
use quorate_net::{ConnectionLimits, ListenOptions};
use quorate_peer::PeerTransport;
use quorate_runtime::tcp::TcpListener;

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
    quorate_grpc::add_reflection(routes, &[RAFT_SERVICE]).prepare()
}

/// Serves peers until `stop`, then until the last connection has closed. Call it in the runtime that
/// bound the listener.
pub(crate) fn serve_peers(
    listener: TcpListener,
    routes: Routes,
    limits: ConnectionLimits,
    options: ListenOptions,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let mut server = quorate_peer::server_builder()
        .layer(MapRequestLayer::new(quorate_grpc::scanned))
        .max_concurrent_streams(limits.streams_per_connection_max)
        .http2_max_header_list_size(limits.header_bytes_max);
    let incoming = quorate_net::incoming(listener, options);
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
