//! Runs tonic's server behind a [`ServerLayer`], with connections that a drain can close.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::TryStreamExt as _;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
};
use tokio_util::{
    sync::{DropGuard, WaitForCancellationFutureOwned},
    task::AbortOnDropHandle,
};
use tonic::{
    service::Routes,
    transport::{
        self,
        server::{Connected, TcpConnectInfo, TcpIncoming},
    },
};

use crate::{Drained, Error, Metrics, ServerLayer, faults::FailOnDrop};
use quorate_client::Client;

/// A connection ends if more calls are cancelled before the server has read them (CVE-2023-44487).
/// A caller that drops a few dozen calls exceeds h2's default of 20, and would lose its other calls.
const CANCELLED_UNREAD_CALLS_MAX: usize = 1_024;

/// A running gRPC server with a [`ServerLayer`] and `grpc.health.v1`. Dropping it without a
/// [drain](Self::drain) closes its connections at once.
///
/// ```no_run
/// use quorate_service::{Routes, Server, ServerLayer, health::Health};
///
/// # async fn example(routes: Routes) -> Result<(), Box<dyn std::error::Error>> {
/// let listener = tokio::net::TcpListener::bind("127.0.0.1:7500").await?;
/// let server = Server::start(listener, ServerLayer::new("prices", &Health::new()), routes)?;
/// let drained = server.drain_on_signal().await?;
/// println!("{} calls were ended early", drained.ended);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the server stops when it is dropped"]
pub struct Server {
    address: SocketAddr,
    layer: ServerLayer,
    _task: AbortOnDropHandle<()>,
    _connections: DropGuard,
}

impl Server {
    /// Serves `routes` and the layer's health in plaintext. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// If the listener has no address.
    pub fn start(listener: TcpListener, layer: ServerLayer, routes: Routes) -> io::Result<Self> {
        Self::start_with(transport::Server::builder(), listener, layer, routes)
    }

    /// As [`start`](Self::start), with your settings of tonic's server, such as TLS. Only
    /// `http2_max_pending_accept_reset_streams` is always 1,024.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub fn start_with(
        settings: transport::Server,
        listener: TcpListener,
        layer: ServerLayer,
        routes: Routes,
    ) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let lifecycle = &layer.0.lifecycle;
        let health = Routes::new(lifecycle.health.grpc()).into_axum_router();
        let routes = Routes::from(health.fallback_service(routes.prepare()));
        let aborted = lifecycle.aborted.child_token();
        let connections = aborted.clone().drop_guard();
        let stop = aborted.clone();
        // Without `nodelay`, Nagle's algorithm adds 40 ms to some calls.
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true)).map_ok(move |stream| {
            Connection { stream, aborted: Box::pin(aborted.clone().cancelled_owned()) }
        });
        let settings =
            settings.http2_max_pending_accept_reset_streams(Some(CANCELLED_UNREAD_CALLS_MAX));
        let server = settings.layer(layer.clone()).add_routes(routes);
        let serving = server.serve_with_incoming_shutdown(incoming, layer.closing());
        let reason = format!("the server on {address} has stopped");
        let mut end = FailOnDrop { faults: Arc::clone(&lifecycle.faults), reason };
        let task = lifecycle.servers.spawn(async move {
            if let Some(Err(error)) = stop.run_until_cancelled(serving).await {
                tracing::error!(%error, "server failed");
                end.reason += &format!(": {error}");
            }
            drop(end);
        });
        Ok(Self { address, layer, _task: AbortOnDropHandle::new(task), _connections: connections })
    }

    /// The address of its listener.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Its layer, for statistics and for a registration with more options.
    #[must_use]
    pub const fn layer(&self) -> &ServerLayer {
        &self.layer
    }

    /// As [`ServerLayer::metrics`].
    pub fn metrics(&self) -> Metrics {
        self.layer.metrics()
    }

    /// Registers its address as an instance of `service`; see [`ServerLayer::register`].
    ///
    /// # Errors
    /// As that, and if it listens on all addresses, such as `0.0.0.0`.
    pub async fn register(&self, client: &Client, service: &str) -> Result<(), Error> {
        if self.address.ip().is_unspecified() {
            return Err(Error::UnspecifiedAddress(self.address));
        }
        self.layer.register(client.discovery().register(service, self.address.to_string())).await
    }

    /// Drains its health, its registrations and its calls, and returns when it has stopped; see
    /// [`ServerLayer::drain`].
    ///
    /// # Errors
    /// As that.
    pub async fn drain(&self) -> Result<Drained, Error> {
        self.layer.drain().await
    }

    /// Serves until Ctrl-C or SIGTERM, or another task's drain, and then [drains](Self::drain).
    ///
    /// # Errors
    /// As that, and if the signals cannot be handled.
    pub async fn drain_on_signal(&self) -> Result<Drained, Error> {
        let signal = tokio::select! {
            signal = tokio::signal::ctrl_c() => signal,
            signal = terminated() => signal,
            () = self.layer.closing() => Ok(()),
        };
        signal.map_err(|error| Error::Task(format!("cannot handle signals: {error}")))?;
        self.drain().await
    }
}

#[cfg(unix)]
async fn terminated() -> io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    signal(SignalKind::terminate())?.recv().await;
    Ok(())
}

#[cfg(not(unix))]
async fn terminated() -> io::Result<()> {
    std::future::pending().await
}

/// A connection that fails once the server is aborted. tonic gives no access to its tasks.
struct Connection {
    stream: TcpStream,
    aborted: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Connection {
    fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match operation(Pin::new(&mut self.stream), context) {
            Poll::Pending => {
                let aborted = self.aborted.as_mut().poll(context);
                aborted.map(|()| Err(io::ErrorKind::ConnectionAborted.into()))
            }
            ready => ready,
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll(context, |stream, context| stream.poll_read(context, buffer))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll(context, |stream, context| stream.poll_write(context, data))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(context, |stream, context| stream.poll_write_vectored(context, data))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
