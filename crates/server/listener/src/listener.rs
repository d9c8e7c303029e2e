//! Serves the connections of a listener for clients: HTTP/2, and HTTP/1.1 if the protocol has it.
//!
//! It uses hyper without tonic's server, whose layers repeat what ours do, at a cost for each call.
//! The flow-control windows are large and fixed, not adaptive: h2 closes a connection with many
//! small unread frames, and its limit for them is a share of the connection's window.

use std::{
    convert::Infallible,
    fmt,
    pin::{Pin, pin},
    sync::Arc,
};

use http::{Request, Response};
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::body::Body;

use crate::router::ResponseFuture;
use quorate_api::Admission;
use quorate_health::{Health, Snapshot};
use quorate_net::{Caller, Connection, ConnectionLimits, Incoming};
use quorate_types::Duration;

const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// How long a connection with HTTP/1.1 may take for the head of its next request. Clients usually
/// close idle ones earlier, so that none is closed under a request that was just sent.
const REQUEST_HEAD_TIMEOUT: Duration = Duration::from_secs(120);

/// The smallest buffer for HTTP/1.1 that hyper accepts, in bytes.
const BUFFER_BYTES_MIN: u32 = 8 << 10;

/// Answers the requests of a listener.
pub trait Handler: fmt::Debug + Send + Sync + 'static {
    /// Whether clients may also use HTTP/1.1.
    fn has_http1(&self) -> bool;

    /// Answers a request. Its deadline counts from this call.
    fn call(&self, connection: Caller, request: Request<Body>) -> ResponseFuture;
}

/// Closes a listener's connections, and each new one, while a check fails or the node drains.
///
/// A gRPC client repeats a failed stream on the same connection. It tries the next address of its
/// target only if it gets no connection.
#[derive(Debug)]
pub struct Gate {
    /// The node's checks.
    pub health: Health,
    /// The name of the check.
    pub check: &'static str,
}

impl Gate {
    fn is_open(&self, now: &Snapshot) -> bool {
        !now.draining && now.checks.get(self.check).is_some_and(|check| check.state.is_up())
    }

    /// Waits until the gate is closed; indefinitely if there is none.
    async fn closed(gate: Option<&Self>) {
        let Some(gate) = gate else { return std::future::pending().await };
        // The gate's registry has the sender.
        let _ = gate.health.watch().wait_for(|now| !gate.is_open(now)).await;
    }
}

/// The connections of clients, and how long they are served.
#[derive(Debug)]
pub struct Listener {
    /// The accepted connections.
    pub incoming: Incoming,
    /// The limits of each connection.
    pub limits: ConnectionLimits,
    /// Closes the socket, and each connection after its last response.
    pub stop: CancellationToken,
    /// Closes each connection in the same way, for a time.
    pub gate: Option<Gate>,
    /// Reports the connections that keep memory and read nothing.
    pub admission: Admission,
}

impl Listener {
    /// Serves clients until `stop`, then until the last connection has closed.
    pub fn serve(self, handler: impl Handler) -> JoinHandle<()> {
        let Self { mut incoming, limits, stop, gate, admission } = self;
        let handler: Arc<dyn Handler> = Arc::new(handler);
        let connections = TaskTracker::new();
        tokio::spawn(async move {
            // Serves the connections that were accepted since the gate opened.
            let mut current: Option<Arc<Server>> = None;
            loop {
                let next = tokio::select! {
                    biased;
                    () = stop.cancelled() => break,
                    () = Gate::closed(gate.as_ref()), if current.is_some() => {
                        if let Some(server) = current.take() {
                            server.stop.cancel();
                        }
                        continue;
                    }
                    next = incoming.next() => next,
                };
                let Some(Ok(connection)) = next else { break };
                if gate.as_ref().is_some_and(|gate| !gate.is_open(&gate.health.watch().borrow())) {
                    continue;
                }
                let server = current.get_or_insert_with(|| {
                    let (handler, stop) = (Arc::clone(&handler), stop.child_token());
                    Arc::new(Server { handler, limits, stop })
                });
                let stalled = admission.stalled(connection.caller());
                let served = Arc::clone(server).serve(connection);
                connections.spawn(async move {
                    tokio::select! {
                        biased;
                        served = served => if let Err(error) = served {
                            tracing::debug!(%error, "a client's connection broke");
                        },
                        () = stalled => {
                            tracing::warn!("closing a connection that keeps memory and reads nothing");
                        }
                    }
                });
            }
            // This closes the socket, so that new clients try another node.
            drop(incoming);
            connections.close();
            connections.wait().await;
        })
    }
}

/// What the connections of a listener share.
struct Server {
    handler: Arc<dyn Handler>,
    limits: ConnectionLimits,
    stop: CancellationToken,
}

impl Server {
    async fn serve(self: Arc<Self>, mut connection: Connection) -> hyper::Result<()> {
        let mut is_http2 = true;
        if self.handler.has_http1() {
            let sniffed = self.stop.run_until_cancelled(connection.starts_http2()).await;
            let Some(Ok(sniffed)) = sniffed else { return Ok(()) };
            is_http2 = sniffed;
        }
        let service = ConnectionService(connection.caller().clone(), Arc::clone(&self.handler));
        if is_http2 {
            let io = TokioIo::new(connection.gathering().ignoring_authority());
            let served = self.http2().serve_connection(io, service);
            return until_closed(served, |served| served.graceful_shutdown(), &self.stop).await;
        }
        // HTTP/1.1 has no pings, and an idle watch of a client that has vanished must end.
        connection.keep_alive(&self.limits);
        let served = self.http1().serve_connection(TokioIo::new(connection), service);
        until_closed(served, |connection| connection.graceful_shutdown(), &self.stop).await
    }

    fn http2(&self) -> http2::Builder<TokioExecutor> {
        let mut server = http2::Builder::new(TokioExecutor::new());
        server
            .timer(TokioTimer::new())
            .auto_date_header(false)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_concurrent_streams(self.limits.streams_per_connection_max)
            .max_header_list_size(self.limits.header_bytes_max)
            .keep_alive_interval(self.limits.keepalive_interval)
            .keep_alive_timeout(self.limits.keepalive_timeout);
        server
    }

    fn http1(&self) -> http1::Builder {
        let mut server = http1::Builder::new();
        server
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST_HEAD_TIMEOUT)
            .max_buf_size(self.limits.header_bytes_max.max(BUFFER_BYTES_MIN) as usize)
            // Otherwise hyper copies a body, which releases its memory permit before it is sent.
            .writev(true);
        server
    }
}

/// Runs a connection, and shuts it down at `stop`.
async fn until_closed<C: Future>(
    served: C,
    shut_down: fn(Pin<&mut C>),
    stop: &CancellationToken,
) -> C::Output {
    let mut served = pin!(served);
    if let Some(ended) = stop.run_until_cancelled(served.as_mut()).await {
        return ended;
    }
    shut_down(served.as_mut());
    served.await
}

/// The service of one connection.
struct ConnectionService(Caller, Arc<dyn Handler>);

impl hyper::service::Service<Request<hyper::body::Incoming>> for ConnectionService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn call(&self, request: Request<hyper::body::Incoming>) -> Self::Future {
        self.1.call(self.0.clone(), request.map(Body::new))
    }
}
