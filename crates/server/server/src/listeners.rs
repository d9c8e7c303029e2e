//! Binds the listeners, gives each its pool of connections, and assembles what the one for peers
//! serves.

use std::{io, net::SocketAddr, sync::Arc};

use axum::{body::Body, http::Uri};
use rustix::io::Errno;
use tonic::{Status, service::Routes};

use crate::{Addresses, Error, ValidConfig, admin, discovery, join::advertised};
use quorate_api::Api;
use quorate_health::Health;
use quorate_metrics::Metrics;
use quorate_net::{ConnectionLimits, ConnectionMemory, ListenOptions, Pool, Tls};
use quorate_peer::{PeerRoutes, PeerTransport};
use quorate_proto::cluster::v1::Listener;
use quorate_runtime::tcp::TcpListener;

/// The service on the peer listener.
const RAFT_SERVICE: &str = "quorate.raft.v1.RaftService";

/// Binds an address. `[::]` means all interfaces, also if the kernel has no IPv6.
pub(crate) async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
    let refuse = |reason| Error::Listen { address, why: reason };
    let mut listener = TcpListener::bind(address).await;
    let lacks_family = |error: &io::Error| Errno::from_io_error(error) == Some(Errno::AFNOSUPPORT);
    if address.ip().is_unspecified() && listener.as_ref().is_err_and(lacks_family) {
        listener = TcpListener::bind(SocketAddr::from(([0; 4], address.port()))).await;
    }
    let listener = listener.map_err(refuse)?;
    let bound = listener.local_addr().map_err(refuse)?;
    Ok((listener, bound))
}

/// The listeners besides those for clients and peers, each with the address at which it is reached.
pub(crate) fn published(config: &ValidConfig, bound: Addresses) -> Vec<Listener> {
    let (client, _) = advertised(config, bound);
    let host = client.rsplit_once(':').map_or(&*client, |(host, _)| host);
    let reachable = |address: SocketAddr| {
        if address.ip().is_unspecified() {
            format!("{host}:{}", address.port())
        } else {
            address.to_string()
        }
    };
    let adapters = config.adapters.iter().zip(bound.adapters());
    let adapters = adapters.map(|(settings, (adapter, address))| {
        let advertised = settings.address(address.port());
        (adapter.info().name, advertised.unwrap_or_else(|| reachable(address)))
    });
    let dns = bound.dns.map(|address| ("dns", reachable(address)));
    let all = [("admin", reachable(bound.admin))].into_iter().chain(adapters).chain(dns);
    all.map(|(name, address)| Listener { name: name.to_owned(), address }).collect()
}

/// The options of the listeners for clients, peers, administration and DNS, with the certificates of
/// the first three. The adapters share the pool of the first.
pub(crate) fn options(
    limits: &ConnectionLimits,
    api: &Api,
    [client, peer, admin]: [&Option<Arc<Tls>>; 3],
) -> [ListenOptions; 4] {
    let memory = api.admission().connection_memory();
    let options = |listener, pool, tls: &Option<Arc<Tls>>| ListenOptions {
        listener,
        pool,
        handshake_timeout: limits.handshake_timeout,
        tls: tls.clone(),
        meter: Arc::new(api.metrics().clone()),
    };
    [
        options("client", Pool::for_clients(limits, memory), client),
        options("peer", Pool::for_peers(limits.peer_connections_max, memory), peer),
        options("admin", Pool::for_anyone(admin::CONNECTIONS_MAX, memory), admin),
        options("dns", Pool::for_anyone(discovery::DNS_CONNECTIONS_MAX, memory), &None),
    ]
}

/// The options of the admin listener of a node that has not started yet.
pub(crate) fn admin_options_while_copying(
    config: &ValidConfig,
    metrics: &Metrics,
    tls: Option<Arc<Tls>>,
) -> ListenOptions {
    ListenOptions {
        listener: "admin",
        pool: Pool::for_anyone(admin::CONNECTIONS_MAX, &ConnectionMemory::unlimited()),
        handshake_timeout: config.connections.handshake_timeout,
        tls,
        meter: Arc::new(metrics.clone()),
    }
}

/// The routes for peers, with health and reflection. The health service only reports that the
/// process responds; leadership is tracked by the members themselves.
pub(crate) fn peer_routes(transport: &PeerTransport) -> PeerRoutes {
    let health = Health::new();
    health.service(RAFT_SERVICE, &[]).expect("it needs no check");
    let routes = transport.routes().add_service(health.grpc());
    let routes = quorate_grpc::add_reflection(routes, &[RAFT_SERVICE]);
    let router = routes.into_axum_router().fallback(async |uri: Uri| {
        let status = quorate_listener::wrong_port("--peer-listen", uri.path());
        status.unwrap_or_else(|| Status::unimplemented("")).into_http::<Body>()
    });
    PeerRoutes { routes: Routes::from(router).prepare(), scan: quorate_listener::scanned }
}
