//! The gRPC listeners: one for clients, one for peers.
//!
//! The flow-control windows are large and fixed, not adaptive: h2 closes a connection with many
//! small unread frames, and its limit for them is a share of the connection's window.

use std::{cell::RefCell, convert::Infallible, net::SocketAddr, pin::pin};

use hyper::{body::Incoming, server::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::{body::Body, codegen::BoxFuture, service::Routes, transport::server::Connected as _};
use tower::{Layer as _, Service as _, util::MapRequestLayer};

use crate::{
    Error,
    requests::{RequestLayer, Requests},
    secure::ConnectionLimits,
    services::{
        ClientRoutes,
        peer::{self, PeerTransport},
        reflection,
    },
    shape,
};
use quorate_health::Health;
use quorate_net as net;
use quorate_net::{Caller, Connection, ListenOptions};
use quorate_runtime::tcp::TcpListener;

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
///
/// It uses hyper without tonic's server, whose layers repeat what ours do, at a cost for each call.
pub(crate) fn serve_clients(
    listener: TcpListener,
    routes: ClientRoutes,
    layer: RequestLayer,
    limits: ConnectionLimits,
    options: ListenOptions,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let mut server = http2::Builder::new(TokioExecutor::new());
    server
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(limits.streams_per_connection_max)
        .max_header_list_size(limits.header_bytes_max)
        .keep_alive_interval(limits.keepalive_interval)
        .keep_alive_timeout(limits.keepalive_timeout);
    let (mut incoming, connections) = (net::incoming(listener, options), TaskTracker::new());
    tokio::spawn(async move {
        while let Some(Some(Ok(connection))) = stop.run_until_cancelled(incoming.next()).await {
            let service = layer.layer(routes.clone());
            let stalled =
                layer.quotas().expect("a node has them").stalled(&connection.connect_info());
            let served = serve_connection(&server, connection, service, stop.clone());
            connections.spawn(async move {
                tokio::select! {
                    biased;
                    () = served => {}
                    () = stalled => tracing::warn!("closing a connection that keeps memory and reads nothing"),
                }
            });
        }
        // This closes the socket, so that new clients try another node.
        drop(incoming);
        connections.close();
        connections.wait().await;
    })
}

fn serve_connection(
    server: &http2::Builder<TokioExecutor>,
    connection: Connection,
    service: Requests<ClientRoutes>,
    stop: CancellationToken,
) -> impl Future<Output = ()> + Send + use<> {
    let service = OfCaller(connection.connect_info(), service.into());
    let served =
        server.serve_connection(TokioIo::new(connection.gathering().ignoring_authority()), service);
    async move {
        let mut served = pin!(served);
        let mut ended = stop.run_until_cancelled(served.as_mut()).await;
        if ended.is_none() {
            served.as_mut().graceful_shutdown();
            ended = Some(served.await);
        }
        if let Some(Err(error)) = ended {
            tracing::debug!(%error, "a client's connection broke");
        }
    }
}

/// The service of one connection. It marks each request with its caller.
struct OfCaller(Caller, RefCell<Requests<ClientRoutes>>);

impl hyper::service::Service<http::Request<Incoming>> for OfCaller {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn call(&self, mut request: http::Request<Incoming>) -> Self::Future {
        request.extensions_mut().insert(self.0.clone());
        self.1.borrow_mut().call(request.map(Body::new))
    }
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
    let mut server = peer::server_builder()
        .layer(MapRequestLayer::new(shape::scanned))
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
