//! Accepts the connections of a listener into its pool, with a limit on the duration of the handshake.
//!
//! A handshake never blocks accepting the next connection, and counts in the pool from its first
//! packet. Handshakes take turns with the other tasks, so a burst of them delays only handshakes.
//! Rejected connections are counted, and logged at a limited rate. In plaintext, a connection is
//! the socket itself behind one match.

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf},
    sync::{Semaphore, mpsc},
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_stream::Stream;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::server::Connected;

use super::{
    authority::AuthorityMask,
    budget::Source,
    first_bytes::{FirstBytes, H2_METHOD, TLS_HANDSHAKE},
    gather::{Gather, Writer},
    listener::ListenOptions,
    listener::ListenerShared,
    pool::{QUEUE_STEP, SWEEP_INTERVAL},
    slot::{Received, Slot, TURN_BYTES_MAX},
    waiting::Waiting,
};
use crate::{Caller, ConnectionLimits, Fault, x509::Fields};
use quorate_runtime::tcp::{TcpListener, TcpStream, keep_alive, reset_on_close, set_backlog};
use quorate_types::Duration;

/// The maximum number of accepted connections in the queue.
const READY_MAX: usize = 128;

/// The connections that the system queues. If the queue is full, a client tries again only after a
/// second, and in a flood it is then full again.
const BACKLOG: u16 = 4_096;

/// The pause for each new connection that evicts another, so that a flood cannot displace a client
/// faster than it can log in.
const EVICTION_INTERVAL: Duration = Duration::from_micros(200);

/// The delay after the system could not accept a connection because there are no file descriptors
/// left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a rejected client may take to read the reason.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// How many bytes of a rejected client are read, so that it receives the reason.
const LINGER_BYTES_MAX: u64 = 64 << 10;

/// The response to HTTP/2 in plaintext: empty SETTINGS, then GOAWAY with INADEQUATE_SECURITY and
/// the reason as text, which gRPC clients show.
const TLS_DEMANDED: &[u8] =
    b"\0\0\0\x04\0\0\0\0\0\0\0\x1d\x07\0\0\0\0\0\0\0\0\0\0\0\0\x0cthis port demands TLS";

/// Accepts connections. Must be called within a tokio runtime. Dropping the stream closes the
/// listener, but not the accepted connections.
#[must_use]
pub fn incoming(listener: TcpListener, options: ListenOptions) -> Incoming {
    // This fails only on a closed socket.
    let _gone = set_backlog(&listener, BACKLOG);
    let pool = Arc::clone(&options.pool);
    let (sender, ready) = mpsc::channel(READY_MAX);
    let shared = Arc::new(ListenerShared::new(options));
    let waiting = Arc::new(Waiting::new());
    let accept = tokio::spawn(accept(listener, Arc::clone(&shared), Arc::clone(&waiting)));
    let admit = tokio::spawn(admit(waiting, shared, sender));
    let sweep = tokio::spawn(async move {
        loop {
            sleep(SWEEP_INTERVAL).await;
            pool.sweep();
        }
    });
    Incoming {
        ready,
        accept: AbortOnDropHandle::new(accept),
        _tasks: [admit, sweep].map(AbortOnDropHandle::new),
    }
}

/// The accepted connections of a listener.
#[derive(Debug)]
pub struct Incoming {
    ready: mpsc::Receiver<Connection>,
    /// The task that owns the socket.
    accept: AbortOnDropHandle<()>,
    _tasks: [AbortOnDropHandle<()>; 2],
}

impl Incoming {
    /// Closes the listener. Unlike after a drop, its address can be bound again at once.
    pub async fn close(self) {
        self.accept.abort();
        let _cancelled = self.accept.await;
    }
}

impl Stream for Incoming {
    type Item = io::Result<Connection>;

    fn poll_next(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Connection>>> {
        self.ready.poll_recv(context).map(|next| next.map(Ok))
    }
}

/// Moves connections from the system's queue to those of their sources.
async fn accept(
    listener: TcpListener,
    shared: Arc<ListenerShared>,
    waiting: Arc<Waiting<(TcpStream, SocketAddr)>>,
) {
    loop {
        let (tcp, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) if is_connection_error(&error) => continue,
            Err(error) => {
                if let Some(left_out) = shared.may_log() {
                    let listener = shared.options.listener;
                    tracing::warn!(listener, %error, left_out, "accepting connections failed");
                }
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let source = Source::new(shared.options.listener, from.ip());
        if let Some((_closed, from)) = waiting.add(&shared.options.pool, source, (tcp, from)).await
        {
            shared.full(from);
        }
    }
}

/// Moves waiting connections into the pool, as fast as it can take them.
async fn admit(
    waiting: Arc<Waiting<(TcpStream, SocketAddr)>>,
    shared: Arc<ListenerShared>,
    sender: mpsc::Sender<Connection>,
) {
    let pool = &shared.options.pool;
    let mut evictions = 0;
    let mut due = Instant::now();
    loop {
        let source = waiting.next_turn().await;
        // Each wait is short, so that other sources get their turns.
        if pool.wait_for_logins(source).await {
            continue;
        }
        let has_priority = pool.has_priority(source);
        if pool.evictions() != evictions {
            if !has_priority && timeout(QUEUE_STEP, pool.freeing.caught_up()).await.is_err() {
                continue;
            }
            evictions = pool.evictions();
            due = pace(&shared, due).await;
        }
        let Some(((tcp, from), mut socket)) = waiting.take(source) else { continue };
        if socket.is_none() {
            socket = pool.socket().await;
        }
        let Some(socket) = socket else {
            shared.full(from);
            continue;
        };
        let slot = Slot::new(&shared.options, from, socket, has_priority);
        // This fails only on a closed socket.
        let _gone = tcp.set_nodelay(true);
        match &shared.options.tls {
            None => {
                let first = Some(FirstBytes::new(&shared, from, true));
                let connection = Connection::new(Io::Plain(tcp), first, slot);
                if sender.send(connection).await.is_err() {
                    return;
                }
            }
            Some(tls) => {
                let acceptor = TlsAcceptor::from(tls.server_at(shared.options.listener));
                let shared = Arc::clone(&shared);
                let sender = sender.clone();
                tokio::spawn(async move {
                    let caller = slot.caller.clone();
                    let connection = tokio::select! {
                        biased;
                        () = caller.closed() => None,
                        connection = handshake(&shared, acceptor, tcp, from, slot) => connection,
                    };
                    if let Some(connection) = connection {
                        let _ended = sender.send(connection).await;
                    }
                });
            }
        }
    }
}

/// Delays new connections while others make way, and returns when the next one is due.
async fn pace(shared: &ListenerShared, due: Instant) -> Instant {
    // The semaphore is fair, so waiting for a permit lets the handshakes in its queue run first.
    drop(shared.handshake_steps.acquire().await);
    let burst = (shared.options.pool.budget.connections / 32).clamp(8, 128) as u32;
    let now = Instant::now();
    let due = due.max(now) + EVICTION_INTERVAL;
    if due > now + EVICTION_INTERVAL * burst {
        sleep_until(due).await;
    }
    due
}

fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::Interrupted
    )
}

async fn handshake(
    shared: &Arc<ListenerShared>,
    acceptor: TlsAcceptor,
    tcp: TcpStream,
    from: SocketAddr,
    slot: Slot,
) -> Option<Connection> {
    let deadline = shared.deadline();
    let mut first = [0; 1];
    match timeout_at(deadline, tcp.peek(&mut first)).await {
        Ok(Ok(1)) => {}
        Ok(_) => {
            shared.refuse(from, Fault::Closed, "");
            return None;
        }
        Err(_) => {
            shared.refuse(from, Fault::TooSlow, "");
            return None;
        }
    }
    if first[0] != TLS_HANDSHAKE {
        shared.refuse(from, Fault::Plaintext, "");
        if first[0] == H2_METHOD[0] {
            close_lingering(tcp, TLS_DEMANDED).await;
        }
        return None;
    }
    let handshake = poll_throttled(&shared.handshake_steps, acceptor.accept(tcp).into_fallible());
    match timeout_at(deadline, handshake).await {
        Ok(Ok(stream)) => {
            let first = Some(FirstBytes::new(shared, from, false));
            // After the handshake, rustls has a certificate only if it has verified it.
            let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            if let Some(der) = certificate {
                let names = Fields::parse(der).map(|fields| fields.identities);
                slot.set_identities(names.unwrap_or_default().into());
            }
            Some(Connection::new(Io::Tls(Box::new(stream)), first, slot))
        }
        Ok(Err((error, tcp))) => {
            shared.refuse_handshake(from, &error);
            // The alert with the reason is being sent.
            close_lingering(tcp, &[]).await;
            None
        }
        Err(_) => {
            shared.refuse(from, Fault::TooSlow, "");
            None
        }
    }
}

/// Runs a future whose polls are expensive. Each poll takes a permit, and holds it while the
/// runtime runs its other ready tasks. Waiting for the client needs none.
pub(crate) async fn poll_throttled<F: Future>(turns: &Semaphore, future: F) -> F::Output {
    let mut future = pin!(future);
    loop {
        let turn = turns.acquire().await;
        tokio::task::yield_now().await;
        let mut turn = Some(turn);
        // The second poll only learns that the future was woken.
        let step = poll_fn(|context| match turn.take() {
            Some(_turn) => future.as_mut().poll(context).map(Some),
            None => Poll::Ready(None),
        });
        if let Some(output) = step.await {
            return output;
        }
    }
}

/// Lets a rejected client read the reason. Reads its data in the meantime: closing a socket with
/// unread data would discard what was sent.
async fn close_lingering(mut tcp: TcpStream, message: &[u8]) {
    let reported = async {
        tcp.write_all(message).await?;
        tcp.shutdown().await?;
        let mut unread = tcp.take(LINGER_BYTES_MAX);
        tokio::io::copy(&mut unread, &mut tokio::io::sink()).await
    };
    // It does not matter whether the client reads it.
    let _reported = timeout_at(Instant::now() + LINGER_TIMEOUT, reported).await;
}

/// An accepted connection.
#[derive(Debug)]
pub struct Connection {
    io: Io,
    first: Option<Box<FirstBytes>>,
    /// What [`Connection::starts_http2`] has read. The next read returns it.
    sniffed: Vec<u8>,
    gather: Option<Gather>,
    authority: Option<AuthorityMask>,
    slot: Slot,
}

#[derive(Debug)]
enum Io {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Io {
    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(tcp) => Pin::new(tcp).poll_read(context, buffer),
            Self::Tls(tls) => Pin::new(tls.as_mut()).poll_read(context, buffer),
        }
    }

    /// Reads for a connection that has not authenticated.
    fn poll_read_turn(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let count = buffer.remaining().min(TURN_BYTES_MAX);
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(count));
        ready!(self.poll_read(context, &mut part))?;
        let count = part.filled().len();
        buffer.advance(count);
        Poll::Ready(Ok(()))
    }
}

/// Associates requests with their connection.
impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller().clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        this.slot.check(context)?;
        let before = buffer.filled().len();
        if !this.sniffed.is_empty() {
            let count = this.sniffed.len().min(buffer.remaining());
            buffer.put_slice(this.sniffed.drain(..count).as_slice());
            if let Some(authority) = &mut this.authority {
                authority.apply(&mut buffer.filled_mut()[before..]);
            }
            return Poll::Ready(Ok(()));
        }
        let polled = if this.slot.caller.is_budgeted() {
            ready!(this.slot.poll_turn(context));
            this.io.poll_read_turn(context, buffer)
        } else {
            this.io.poll_read(context, buffer)
        };
        if polled.is_pending()
            && let Some(gather) = &mut this.gather
        {
            gather.count_turn();
        }
        if let Some(first) = &mut this.first {
            match &polled {
                Poll::Pending => {
                    let error = ready!(first.poll_timeout(context));
                    return Poll::Ready(Err(error));
                }
                Poll::Ready(Err(_)) => this.first = None,
                Poll::Ready(Ok(())) => {
                    if first.read(&buffer.filled()[before..]) {
                        this.first = None;
                    }
                }
            }
        }
        let bytes = &mut buffer.filled_mut()[before..];
        let mut received = Received { bytes: bytes.len(), ..Received::default() };
        if let Some(authority) = &mut this.authority {
            received.frames = authority.apply(bytes);
            received.header_bytes = authority.unfinished_bytes();
        }
        this.slot.record_read(context, received);
        polled
    }
}

impl Connection {
    const fn new(io: Io, first: Option<Box<FirstBytes>>, slot: Slot) -> Self {
        Self { io, first, sniffed: Vec::new(), gather: None, authority: None, slot }
    }

    /// What is known about the other side.
    #[must_use]
    pub const fn caller(&self) -> &Caller {
        &self.slot.caller
    }

    /// Waits for the first bytes, and returns whether they begin HTTP/2. Only before the first read.
    ///
    /// # Errors
    /// If the connection ends, or stays silent beyond the time limit of a handshake.
    pub async fn starts_http2(&mut self) -> io::Result<bool> {
        let mut start = [0; H2_METHOD.len()];
        self.read_exact(&mut start).await?;
        self.sniffed = start.to_vec();
        Ok(start == H2_METHOD)
    }

    /// Makes the system probe the connection while it is idle, and close it if the other side has
    /// vanished.
    pub fn keep_alive(&self, limits: &ConnectionLimits) {
        // This fails only on a closed socket.
        let _gone = keep_alive(self.tcp(), limits.keepalive_interval, limits.keepalive_timeout);
    }

    /// Resets the connection. Clients retry after that, whereas some take an orderly end before the
    /// first response for a fault of their settings, and give up.
    pub fn reset(self) {
        // This fails only on a closed socket.
        let _gone = reset_on_close(self.tcp());
    }

    fn tcp(&self) -> &TcpStream {
        match &self.io {
            Io::Plain(tcp) => tcp,
            Io::Tls(tls) => tls.get_ref().0,
        }
    }

    /// Overwrites the `:authority` of requests, so that h2 accepts any, also a list of addresses.
    /// Only for HTTP/2, before the first read.
    #[must_use]
    pub fn ignoring_authority(self) -> Self {
        Self { authority: Some(AuthorityMask::default()), ..self }
    }

    /// Makes one write of the responses that are ready at about the same time. Only for HTTP/2: a
    /// flush no longer writes at once, but when the connection's task flushes again in its next turn.
    #[must_use]
    pub fn gathering(self) -> Self {
        Self { gather: Some(Gather::default()), ..self }
    }

    fn writer(&mut self) -> (Writer<'_>, Option<&mut Gather>) {
        let io: Writer<'_> = match &mut self.io {
            Io::Plain(tcp) => Pin::new(tcp),
            Io::Tls(tls) => Pin::new(tls.as_mut()),
        };
        // A client of another protocol must get the greeting before its connection is dropped.
        let gather = if self.first.is_none() { self.gather.as_mut() } else { None };
        (io, gather)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.slot.check(context)?;
        let written = match this.writer() {
            (io, Some(gather)) => gather.poll_write(io, context, &[io::IoSlice::new(bytes)]),
            (io, None) => io.poll_write(context, bytes),
        };
        this.slot.record_write(written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.slot.check(context)?;
        let written = match this.writer() {
            (io, Some(gather)) => gather.poll_write(io, context, parts),
            (io, None) => io.poll_write_vectored(context, parts),
        };
        this.slot.record_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        match &self.io {
            Io::Plain(tcp) => tcp.is_write_vectored(),
            Io::Tls(tls) => tls.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.slot.check(context)?;
        let written = match this.writer() {
            (io, Some(gather)) => gather.poll_flush(io, context),
            (io, None) => io.poll_flush(context),
        };
        this.slot.record_write(written)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.slot.check(context)?;
        let (mut io, gather) = this.writer();
        if let Some(gather) = gather {
            ready!(gather.poll_drain(io.as_mut(), context))?;
        }
        io.poll_shutdown(context)
    }
}
