//! Serves the connections of peers.

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::{body::Body, service::Routes};
use tower::util::MapRequestLayer;

use crate::channel::server_builder;
use quorate_net::{Caller, ConnectionLimits, ListenOptions, call_bytes};
use quorate_runtime::{boxed, tcp::TcpListener};

/// What the listener serves.
#[derive(Debug)]
pub struct PeerRoutes {
    /// [`PeerTransport::routes`](crate::PeerTransport::routes), and further services.
    pub routes: Routes,
    /// Wraps each request, to bound its messages before they are decoded.
    pub scan: fn(http::Request<Body>) -> http::Request<Body>,
}

/// Serves peers until `stop`, then until the last connection has closed. Call it in the runtime that
/// bound the listener.
pub fn serve(
    listener: TcpListener,
    PeerRoutes { routes, scan }: PeerRoutes,
    limits: ConnectionLimits,
    options: ListenOptions,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let mut server = server_builder()
        .layer(MapRequestLayer::new(move |mut request: http::Request<Body>| {
            if let Some(caller) = request.extensions().get::<Caller>() {
                caller.count_call(call_bytes(request.uri().path()));
                if caller.is_closed() {
                    // The empty path matches no route, so no service works for a closed connection.
                    *request.uri_mut() = http::Uri::default();
                }
            }
            scan(request)
        }))
        .max_concurrent_streams(limits.streams_per_connection_max)
        .http2_max_header_list_size(limits.header_bytes_max);
    let incoming = quorate_net::incoming(listener, options);
    tokio::spawn(boxed(async move {
        let served = server
            .add_routes(routes)
            .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
            .await;
        if let Err(error) = served {
            tracing::error!(%error, "the peer listener ended");
        }
    }))
}
