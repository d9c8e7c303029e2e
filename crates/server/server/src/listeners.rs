//! Binds the listeners, and assembles what the one for peers serves.

use std::net::SocketAddr;

use crate::Error;
use quorate_health::Health;
use quorate_peer::{PeerRoutes, PeerTransport};
use quorate_runtime::tcp::TcpListener;

/// The service on the peer listener.
const RAFT_SERVICE: &str = "quorate.raft.v1.RaftService";

/// Binds an address.
pub(crate) async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
    let refuse = |reason| Error::Listen { address, why: reason };
    let listener = TcpListener::bind(address).await.map_err(refuse)?;
    let bound = listener.local_addr().map_err(refuse)?;
    Ok((listener, bound))
}

/// The routes for peers, with health and reflection. The health service only reports that the
/// process responds; leadership is tracked by the members themselves.
pub(crate) fn peer_routes(transport: &PeerTransport) -> PeerRoutes {
    let health = Health::new();
    health.service(RAFT_SERVICE, &[]).expect("it needs no check");
    let routes = transport.routes().add_service(health.grpc());
    let routes = quorate_grpc::add_reflection(routes, &[RAFT_SERVICE]).prepare();
    PeerRoutes { routes, scan: quorate_listener::scanned }
}
