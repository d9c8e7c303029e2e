//! The listener and its connections: HTTP/1.1, in plaintext or with TLS.
//!
//! Connections are limited in number, and one that neither asks nor reads is closed.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    Router,
    http::{HeaderValue, Request, StatusCode},
};
use futures_util::StreamExt as _;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    task::JoinSet,
    time::{Sleep, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tower::ServiceExt as _;

use crate::{
    access::{Access, HEADERS, PageToken, login_name},
    live::Live,
    player,
    routes::Site,
};
use quorate_net::{Denial, DenialKind, DenialLog, ListenOptions, Pool, Tls, incoming};
use quorate_runtime::{boxed, tcp::TcpListener};

/// The maximum number of connections; a browser opens up to six.
const CONNECTIONS_MAX: usize = 128;

/// The maximum size of a request's head.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// The time limit for a handshake, for the head of the next request, and for a blocked write.
const IO_TIMEOUT: Duration = Duration::from_secs(15);

/// The time limit for ending the faults when the server stops.
const STOP_LIMIT: Duration = Duration::from_secs(2);

/// Why the page cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Other machines could reach the page without protection.
    #[error(
        "off loopback or with a name, the page requires TLS, and a login or client certificates"
    )]
    Unprotected,
    /// The certificates are invalid.
    #[error(transparent)]
    Tls(#[from] quorate_net::Error),
    /// The address is not available.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The port of the page. Requests wait until [`Listener::serve`].
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    url: String,
    access: Access,
    tls: Option<Arc<Tls>>,
}

impl Listener {
    /// Takes the port; 0 lets the system choose one.
    ///
    /// # Errors
    /// See [`BindError`]. A page with [`Access::names`] counts as off loopback.
    pub async fn bind(address: SocketAddr, access: Access) -> Result<Self, BindError> {
        let is_local = address.ip().is_loopback() && access.names.is_empty();
        if !is_local && !access.is_protected() {
            return Err(BindError::Unprotected);
        }
        let tls = access.tls.clone().map(|files| Tls::for_browsers(files, access.names.clone()));
        let tls = tls.transpose()?;
        let socket = TcpListener::bind(address).await?;
        let scheme = access.scheme();
        let address = socket.local_addr()?;
        let mut url = match access.names.first() {
            Some(name) => format!("{scheme}://{name}:{}", address.port()),
            None => format!("{scheme}://{address}"),
        };
        url.extend(access.token.as_ref().map(PageToken::path));
        Ok(Self { socket, url, access, tls })
    }

    /// The address for a browser, such as `http://127.0.0.1:7400`.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Serves the page in the background.
    #[must_use]
    pub fn serve(self, site: Site) -> Server {
        let (routes, live) = site.start();
        Server { live, task: AbortOnDropHandle::new(tokio::spawn(boxed(self.accept(routes)))) }
    }

    /// Serves a page that only plays a recording, which has one event per line. It ends when it is dropped.
    pub async fn play(self, recording: String) {
        self.accept(player::routes(recording)).await;
    }

    async fn accept(self, routes: Router) {
        let mut tasks = JoinSet::new();
        if let Some(tls) = self.tls.clone() {
            tasks.spawn(boxed(tls.follow(Arc::new(()))));
        }
        let options = ListenOptions {
            listener: "web",
            pool: Pool::without_budget(CONNECTIONS_MAX),
            handshake_timeout: IO_TIMEOUT,
            tls: self.tls,
            meter: Arc::new(()),
        };
        let mut connections = incoming(self.socket, options);
        let denials = DenialLog::default();
        while let Some(Ok(connection)) = connections.next().await {
            while tasks.try_join_next().is_some() {}
            let from = connection.caller().address();
            let access = self.access.clone();
            tasks.spawn(boxed(converse(connection, access, routes.clone(), denials.clone(), from)));
        }
    }
}

/// A page that is being served. Dropping it closes all connections and kills their simulations.
#[derive(Debug)]
pub struct Server {
    live: Live,
    task: AbortOnDropHandle<()>,
}

impl Server {
    /// Stops serving, and ends the workload and the faults. Takes at most 2 seconds.
    pub async fn stop(self) {
        drop(self.task);
        // Faults on nodes that do not answer end by themselves.
        let _late = timeout(STOP_LIMIT, self.live.stop()).await;
    }
}

/// Answers the requests of one connection.
async fn converse(
    io: impl AsyncRead + AsyncWrite + Unpin,
    access: Access,
    routes: Router,
    denials: DenialLog,
    from: Option<IpAddr>,
) {
    let service = service_fn(move |request: Request<Incoming>| {
        let refusal = access.intercept(request.method(), request.uri(), request.headers());
        if refusal.as_ref().is_some_and(|refusal| refusal.status() == StatusCode::UNAUTHORIZED)
            && let Some(user) = login_name(request.headers())
        {
            let kind = DenialKind::Login;
            let reason = "the login is wrong";
            denials.log(Denial { kind, user: &user, from, call: "web", reason });
        }
        let routes = routes.clone();
        async move {
            let mut response = match refusal {
                Some(refusal) => refusal,
                None => routes.oneshot(request).await?,
            };
            for (name, value) in HEADERS {
                response.headers_mut().insert(name, HeaderValue::from_static(value));
            }
            Ok::<_, std::convert::Infallible>(response)
        }
    });
    let _broken = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IO_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        // Otherwise hyper copies a body, which releases its slot before it is sent.
        .writev(true)
        .serve_connection(TokioIo::new(WriteLimit { io, blocked: None }), service)
        .await;
}

/// Fails a write that makes no progress within [`IO_TIMEOUT`].
struct WriteLimit<T> {
    io: T,
    blocked: Option<Pin<Box<Sleep>>>,
}

impl<T: Unpin> WriteLimit<T> {
    fn limit<R>(
        &mut self,
        context: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut T>, &mut Context<'_>) -> Poll<io::Result<R>>,
    ) -> Poll<io::Result<R>> {
        let polled = write(Pin::new(&mut self.io), context);
        if polled.is_ready() {
            self.blocked = None;
            return polled;
        }
        let timer = self.blocked.get_or_insert_with(|| Box::pin(sleep(IO_TIMEOUT)));
        timer.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for WriteLimit<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for WriteLimit<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.limit(context, |io, context| io.poll_write(context, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.limit(context, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.limit(context, AsyncWrite::poll_shutdown)
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;
    use crate::answer::{Json, Slots, holding};

    #[tokio::test(start_paused = true)]
    async fn a_client_that_stalls_loses_its_connection_and_its_slot() {
        let post = "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n";
        for (sent, holds_slot) in [
            (post, false),
            (&format!("{post}Content-Length: 2\r\n\r\n1"), false),
            (&format!("{post}Content-Length: 1\r\n\r\n1"), false),
            ("GET / HTTP/1.1\r\nHost: localhost\r\n\r\n", true),
        ] {
            let slots = Arc::new(Slots::new(1, "reads"));
            let shared = Arc::clone(&slots);
            let large = move || async move { holding(shared.take().unwrap(), "", vec![0; 9999]) };
            let routes = Router::new().route("/", get(large).post(|_: Json<u8>| async {}));
            let (mut client, server) = duplex(4096);
            client.write_all(sent.as_bytes()).await.unwrap();
            let mut served =
                tokio::spawn(converse(server, Access::default(), routes, Default::default(), None));
            timeout(IO_TIMEOUT / 2, &mut served).await.expect_err(sent);
            assert_eq!(slots.take().is_err(), holds_slot, "{sent}");
            timeout(IO_TIMEOUT * 2, served).await.expect(sent).unwrap();
            assert!(slots.take().is_ok());
        }
    }
}
