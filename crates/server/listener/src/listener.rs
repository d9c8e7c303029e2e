//! Serves the connections of a listener for clients: HTTP/2, and HTTP/1.1 if the protocol has it.
//!
//! It does not use tonic's server, whose layers repeat what ours do, at a cost for each call. A
//! connection that has not authenticated in time ends as at a stop, so that its client loses no call.

use std::{convert::Infallible, pin::pin, sync::Arc};

use http::{Request, Response};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use crate::{
    accept::Listener,
    http2,
    router::{Handler, ResponseFuture},
};
use quorate_api::Admission;
use quorate_net::{Caller, Connection, ConnectionLimits};
use quorate_types::Duration;

/// How long a connection with HTTP/1.1 may take for the head of its next request. Clients usually
/// close idle ones earlier, so that none is closed under a request that was just sent.
const REQUEST_HEAD_TIMEOUT: Duration = Duration::from_secs(120);

/// The smallest buffer for HTTP/1.1 that hyper accepts, in bytes.
const BUFFER_BYTES_MIN: u32 = 8 << 10;

impl Listener {
    /// Serves clients until the listener stops, then until the last connection has closed.
    pub fn serve(self, handler: impl Handler) -> JoinHandle<()> {
        let limits = self.options().limits;
        let admission = self.options().admission.clone();
        let server = Arc::new(Server { handler: Arc::new(handler), limits, admission });
        self.serve_each(move |connection, end| Arc::clone(&server).serve(connection, end))
    }
}

/// What the connections of a listener share.
struct Server {
    handler: Arc<dyn Handler>,
    limits: ConnectionLimits,
    admission: Admission,
}

impl Server {
    async fn serve(self: Arc<Self>, mut connection: Connection, end: CancellationToken) {
        let mut is_http2 = true;
        if self.handler.has_http1() {
            let sniffed = end.run_until_cancelled(connection.starts_http2()).await;
            let Some(Ok(sniffed)) = sniffed else { return };
            is_http2 = sniffed;
        }
        let caller = connection.caller().clone();
        let stop = end.run_until_cancelled(caller.expired());
        let served = if is_http2 {
            let served =
                http2::serve(connection, &*self.handler, &self.limits, &self.admission, stop);
            served.await.map_err(|error| error.to_string())
        } else {
            self.serve_http1(connection, stop).await.map_err(|error| error.to_string())
        };
        if let Err(error) = served {
            tracing::debug!(error, "a client's connection broke");
        }
    }

    /// Serves a connection. After `stop`, it ends with its current response.
    async fn serve_http1(&self, connection: Connection, stop: impl Future) -> hyper::Result<()> {
        let caller = connection.caller().clone();
        let state = self.admission.connection_memory().state(&caller);
        // The buffer for a request's head counts against the quota until the connection ends.
        let _head = state.count(self.limits.header_bytes_max as usize);
        // HTTP/1.1 has no pings, and an idle watch of a client that has vanished must end.
        connection.keep_alive(&self.limits);
        let service = ConnectionService { caller, handler: Arc::clone(&self.handler) };
        let mut served = pin!(self.http1().serve_connection(TokioIo::new(connection), service));
        tokio::select! {
            biased;
            ended = served.as_mut() => return ended,
            _ = stop => served.as_mut().graceful_shutdown(),
        }
        served.await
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

/// The service of one connection.
struct ConnectionService {
    caller: Caller,
    handler: Arc<dyn Handler>,
}

impl hyper::service::Service<Request<hyper::body::Incoming>> for ConnectionService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn call(&self, request: Request<hyper::body::Incoming>) -> Self::Future {
        self.handler.call(self.caller.clone(), request.map(Body::new))
    }
}
