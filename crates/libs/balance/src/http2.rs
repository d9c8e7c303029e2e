//! The calls on an HTTP/2 connection, each sent by the task that makes it.
//!
//! Uses h2 directly: hyper's client would pass each call through a queue and two more tasks
//! (`docs/decisions/0014-calls-without-tasks.md`). Only requests that take time, such as streams,
//! have a separate task here.

mod heard;
#[cfg(test)]
mod tests;

use std::{
    convert::Infallible,
    future::{Future, pending, poll_fn},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
use h2::{
    Ping, PingPong, Reason, RecvStream, SendStream,
    client::{self, ResponseFuture},
};
use http::{HeaderName, Request, Response, header};
use http_body::{Body as HttpBody, Frame};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::{Status, body::Body};

use self::heard::Heard;
use super::{BoxError, CallError};
use quorate_types::Duration;

/// The flow-control window of a connection. Fixed, not adaptive: with an adaptive one, h2 closes
/// connections with many small unread frames.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// The flow-control window of one stream.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;

/// After how much idle time a server that complained about pings gets one: by default, gRPC
/// servers allow one ping in 5 minutes.
const QUIET_MAX_SLOWED: Duration = Duration::from_secs(330);

/// The number of streams to open before the other side has sent its limit (RFC 9113, section
/// 6.5.2).
const STREAMS_AT_FIRST: usize = 100;

/// The maximum size of response headers.
const HEADERS_BYTES_MAX: u32 = 16 << 10;

/// Headers that only apply to one connection, for example of a request that was received over
/// HTTP/1 and is forwarded. HTTP/2 does not allow them (RFC 9113, section 8.2.2).
const HOP_BY_HOP: [HeaderName; 5] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// How much of a request is sent without waiting for the window: it is then buffered in its
/// stream, and no task is needed.
const AT_ONCE_BYTES: usize = 64 << 10;

/// Drives a connection until it ends or the other side stops responding.
async fn drive<T>(
    mut connection: client::Connection<T>,
    dropped: oneshot::Receiver<Infallible>,
    silent: impl Future<Output = ()>,
    keep_alive: Option<&KeepAlive>,
) where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let mut dropped = pin!(dropped);
    let mut silent = pin!(silent);
    let mut is_used = true;
    loop {
        tokio::select! {
            biased;
            ended = &mut connection => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "connection ended");
                    if let Some(keep_alive) = keep_alive {
                        keep_alive.ended(&error);
                    }
                }
                return;
            }
            // h2 does not wake a connection that can no longer be used; it only notices when
            // polled.
            _ = &mut dropped, if is_used => is_used = false,
            () = &mut silent => {
                tracing::debug!("connection unresponsive");
                return;
            }
        }
    }
}

/// The keep-alive pings. Shared by the connections of a client.
#[derive(Clone, Debug)]
pub(crate) struct KeepAlive {
    interval: Duration,
    /// Set once a server, or a proxy before it, has closed a connection because of too many pings.
    is_slowed: Arc<AtomicBool>,
}

impl KeepAlive {
    pub(crate) fn every(interval: Duration) -> Self {
        Self { interval, is_slowed: Arc::default() }
    }

    /// The idle time after which a ping is sent.
    fn quiet_max(&self) -> Duration {
        if self.is_slowed.load(Relaxed) {
            self.interval.max(QUIET_MAX_SLOWED)
        } else {
            self.interval
        }
    }

    /// Records why a connection ended. (gRPC proposal A8 requires fewer pings in that case.)
    fn ended(&self, error: &h2::Error) {
        if error.is_remote() && error.reason() == Some(Reason::ENHANCE_YOUR_CALM) {
            tracing::info!(interval = ?QUIET_MAX_SLOWED, "server received too many pings, sending fewer");
            self.is_slowed.store(true, Relaxed);
        }
    }
}

/// Resolves when the other side has been idle for long and does not respond to a ping within an
/// interval. After a call, a ping is always allowed after one interval, however low the rate is:
/// servers do not count the first ping after data.
async fn silence(mut pings: PingPong, heard: &Heard, keep_alive: &KeepAlive) {
    let interval = keep_alive.interval;
    loop {
        let idle = keep_alive.quiet_max().saturating_sub(heard.quiet_for());
        let unanswered = heard.unanswered_for().map(|span| interval.saturating_sub(span));
        let rest = unanswered.map_or(idle, |rest| rest.min(idle));
        if !rest.is_zero() {
            // A call may be sent in the meantime.
            sleep(rest.min(interval)).await;
            continue;
        }
        let mut answered = pin!(pings.ping(Ping::opaque()));
        loop {
            match timeout(interval, &mut answered).await {
                Ok(Ok(_)) => break,
                // The connection itself ends then.
                Ok(Err(_)) => return pending().await,
                // The response to the ping is queued behind earlier data.
                Err(_) if heard.quiet_for() < interval => {}
                Err(_) => return,
            }
        }
    }
}

/// The calls of a connection. The connection closes when this is dropped and the last call has
/// ended.
pub(crate) struct Calls {
    /// Cloned for each call, because h2 allows one unopened stream per sender.
    sender: client::SendRequest<Bytes>,
    /// The maximum number of concurrent streams that the other side accepted at the last call.
    streams_max: AtomicUsize,
    /// Held while a stream waits until the other side accepts another one. The requests behind it
    /// wait here, and go to another endpoint if the connection ends. Only tasks wait here, never
    /// the callers' futures: one that is not polled would block all others.
    turn: Arc<Semaphore>,
    heard: Heard,
    /// Cancelled when no more calls can be sent.
    closed: CancellationToken,
    /// Cancelled when the connection was closed because the other side did not respond.
    silent: CancellationToken,
    /// Dropped after the sender.
    _unused: oneshot::Sender<Infallible>,
}

impl Calls {
    /// Starts a connection over a stream of bytes, and drives it in a task. With `keep_alive`, it
    /// ends if the other side does not respond for two intervals.
    pub(crate) async fn begin<T>(io: T, keep_alive: Option<KeepAlive>) -> Result<Self, BoxError>
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut builder = client::Builder::new();
        builder
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_max_send_streams(STREAMS_AT_FIRST)
            .max_header_list_size(HEADERS_BYTES_MAX)
            .enable_push(false);
        let heard = Heard::default();
        let (sender, mut connection) = builder.handshake(heard.listen(io)).await?;
        let (unused, dropped) = oneshot::channel();
        let closed = CancellationToken::new();
        let silent = CancellationToken::new();
        let pings = connection.ping_pong().zip(keep_alive.clone());
        let silence = {
            let heard = heard.clone();
            let silent = silent.clone();
            async move {
                match pings {
                    None => pending().await,
                    Some((pings, keep_alive)) => silence(pings, &heard, &keep_alive).await,
                }
                silent.cancel();
            }
        };
        let ends = closed.clone().drop_guard();
        tokio::spawn(async move {
            drive(connection, dropped, silence, keep_alive.as_ref()).await;
            drop(ends);
        });
        let calls = Self {
            sender,
            streams_max: AtomicUsize::new(STREAMS_AT_FIRST),
            turn: Arc::new(Semaphore::new(1)),
            heard,
            closed,
            silent,
            _unused: unused,
        };
        // A port that accepts connections but sends nothing is no server: servers start with
        // SETTINGS.
        tokio::select! {
            biased;
            () = calls.heard.first_bytes() => {}
            () = calls.closed.cancelled() => return Err("closed before the first message".into()),
        }
        Ok(calls)
    }

    /// Resolves once no more calls can be sent, with the reason if the other side sent one
    /// immediately.
    pub(crate) fn closed(&self) -> impl Future<Output = Option<BoxError>> + Send + use<> {
        let closed = self.closed.clone();
        let heard = self.heard.clone();
        async move {
            closed.cancelled().await;
            heard.goaway_reason().map(|reason| h2::Error::from(reason).into())
        }
    }

    /// The maximum number of concurrent calls; 0 while calls wait for a free stream.
    pub(crate) fn concurrency_max(&self) -> usize {
        if self.turn.available_permits() == 0 { 0 } else { self.streams_max.load(Relaxed) }
    }

    /// Sends a request and waits for the response headers. Resets the stream if dropped.
    pub(crate) async fn call(
        self: Arc<Self>,
        request: Request<Body>,
    ) -> Result<Response<Body>, CallError> {
        let (answer, rest) = if self.turn.available_permits() == 0 {
            self.queue(request).await?
        } else {
            let (answer, mut opening) = self.begin_call(request)?;
            let rest = match poll_fn(|context| Poll::Ready(opening.poll_open(context))).await {
                Poll::Ready(()) => match opening.upload() {
                    Some(upload) => upload.begin().await,
                    None => None,
                },
                Poll::Pending => {
                    let turn = Arc::clone(&self.turn).try_acquire_owned().ok();
                    Some(AbortOnDropHandle::new(tokio::spawn(opening.finish(turn))))
                }
            };
            (answer, rest)
        };
        match answer.await {
            Ok(answer) => Ok(answer.map(|stream| Body::new(Answer { stream, _rest: rest }))),
            Err(error) => Err(CallError::Broken(self.status_of(error).into())),
        }
    }

    /// Sends a request when a stream is available.
    async fn queue(
        self: &Arc<Self>,
        request: Request<Body>,
    ) -> Result<(ResponseFuture, Option<AbortOnDropHandle<()>>), CallError> {
        let calls = Arc::clone(self);
        let (begun, answer) = oneshot::channel();
        let sending = AbortOnDropHandle::new(tokio::spawn(async move {
            let turn = tokio::select! {
                biased;
                () = calls.closed.cancelled() => None,
                turn = Arc::clone(&calls.turn).acquire_owned() => turn.ok(),
            };
            // If the connection has ended, the request is returned.
            let (answer, opening) = match calls.begin_call(request) {
                Ok((answer, opening)) => (Ok(answer), Some(opening)),
                Err(error) => (Err(error), None),
            };
            drop(calls);
            // If the caller has left, it has aborted this task.
            let _ = begun.send(answer);
            if let Some(opening) = opening {
                opening.finish(turn).await;
            }
        }));
        // Otherwise only the end of the runtime aborts the task.
        let ended = |_| CallError::Broken("the runtime is shutting down".into());
        Ok((answer.await.map_err(ended)??, Some(sending)))
    }

    /// Passes the request headers to h2, which opens a stream as soon as the other side accepts
    /// another one.
    fn begin_call(&self, request: Request<Body>) -> Result<(ResponseFuture, Opening), CallError> {
        let mut sender = self.sender.clone();
        // There is no stream to wait for yet; this only shows whether the connection has ended.
        let ready = sender.poll_ready(&mut Context::from_waker(Waker::noop()));
        if let Poll::Ready(Err(error)) = ready {
            self.closed.cancel();
            return Err(CallError::NotSent(Box::new(request), error.into()));
        }
        self.streams_max.store(sender.current_max_send_streams(), Relaxed);
        let (mut head, body) = request.into_parts();
        for name in HOP_BY_HOP {
            head.headers.remove(name);
        }
        let begun = sender.send_request(Request::from_parts(head, ()), body.is_end_stream());
        self.heard.record_call();
        // Fails if the connection has just ended, or if a header is not valid in HTTP/2.
        let (answer, stream) =
            begun.map_err(|error| CallError::Broken(self.status_of(error).into()))?;
        Ok((answer, Opening { sender, body_and_stream: Some((body, stream)) }))
    }

    fn status_of(&self, error: h2::Error) -> Status {
        if !self.silent.is_cancelled() {
            return Status::from_error(error.into());
        }
        let mut status =
            Status::unavailable("closed the connection because the node does not respond");
        status.set_source(Arc::new(error));
        status
    }
}

/// A request whose stream may not be open yet. Until it is, the sender refers to the stream too,
/// so it must be reset explicitly when dropped.
struct Opening {
    sender: client::SendRequest<Bytes>,
    /// Taken once the stream is open.
    body_and_stream: Option<(Body, SendStream<Bytes>)>,
}

impl Opening {
    /// Ready once the stream is open. If the connection ended, the response has the error.
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.sender.poll_ready(context).map(drop)
    }

    /// The remaining upload once the stream is open.
    fn upload(mut self) -> Option<Upload> {
        let (body, stream) = self.body_and_stream.take()?;
        (!body.is_end_stream()).then(|| Upload::new(body, stream))
    }

    /// Waits until the stream is open, lets the next request proceed, and sends the body.
    async fn finish(mut self, turn: Option<OwnedSemaphorePermit>) {
        poll_fn(|context| self.poll_open(context)).await;
        drop(turn);
        if let Some(upload) = self.upload() {
            upload.await;
        }
    }
}

impl Drop for Opening {
    fn drop(&mut self) {
        if let Some((_, stream)) = &mut self.body_and_stream {
            stream.send_reset(Reason::CANCEL);
        }
    }
}

/// The upload of a request body.
struct Upload {
    body: Body,
    stream: SendStream<Bytes>,
    /// How much can still be sent without waiting for the window.
    at_once: usize,
    /// Data that waits for the window, and whether it is the last.
    held: Option<(Bytes, bool)>,
}

impl Upload {
    const fn new(body: Body, stream: SendStream<Bytes>) -> Self {
        Self { body, stream, at_once: AT_ONCE_BYTES, held: None }
    }

    /// Sends the available data. The rest is sent by a task, which ends when the returned handle
    /// is dropped.
    async fn begin(mut self) -> Option<AbortOnDropHandle<()>> {
        let first = poll_fn(|context| Poll::Ready(Pin::new(&mut self).poll(context))).await;
        first.is_pending().then(|| AbortOnDropHandle::new(tokio::spawn(self)))
    }

    fn advance(&mut self, context: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        loop {
            if self.held.is_some() {
                while self.stream.capacity() == 0 {
                    match ready!(self.stream.poll_capacity(context)) {
                        Some(more) => _ = more?,
                        // The other side does not want the rest.
                        None => return Poll::Ready(Ok(())),
                    }
                }
            }
            if let Some((data, is_last)) = self.held.take() {
                self.stream.send_data(data, is_last)?;
                if is_last {
                    return Poll::Ready(Ok(()));
                }
            }
            // A panic of this task would leave the call waiting.
            let polled =
                quorate_runtime::catch_panic(|| Pin::new(&mut self.body).poll_frame(context))
                    .unwrap_or_else(|panic| {
                        Poll::Ready(Some(Err(Status::internal(panic.to_string()))))
                    });
            let frame = match ready!(polled) {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => {
                    tracing::debug!(%error, "reading a request body failed");
                    self.stream.send_reset(Reason::INTERNAL_ERROR);
                    return Poll::Ready(Ok(()));
                }
                None => return Poll::Ready(self.stream.send_data(Bytes::new(), true)),
            };
            match frame.into_data() {
                Ok(data) => {
                    let is_last = self.body.is_end_stream();
                    if let Some(rest) = self.at_once.checked_sub(data.len()) {
                        self.at_once = rest;
                        self.stream.send_data(data, is_last)?;
                        if is_last {
                            return Poll::Ready(Ok(()));
                        }
                    } else {
                        // Only reserves one byte: reserving a whole window without using it would
                        // block other streams. h2 reserves the rest when it has the data.
                        self.stream.reserve_capacity(1);
                        self.held = Some((data, is_last));
                    }
                }
                Err(frame) => {
                    if let Ok(trailers) = frame.into_trailers() {
                        return Poll::Ready(self.stream.send_trailers(trailers));
                    }
                }
            }
        }
    }
}

impl Future for Upload {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match self.advance(context) {
            Poll::Ready(sent) => {
                if let Err(error) = sent {
                    tracing::debug!(%error, "request not sent completely");
                }
                Poll::Ready(())
            }
            // A reset wakes the task too.
            Poll::Pending => self.stream.poll_reset(context).map(|_| ()),
        }
    }
}

/// The body of a response. Dropping it ends the call and its upload.
struct Answer {
    stream: RecvStream,
    _rest: Option<AbortOnDropHandle<()>>,
}

impl HttpBody for Answer {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let stream = &mut self.stream;
        let frame = match ready!(stream.poll_data(context)) {
            Some(data) => data
                .inspect(|data| {
                    // Fails only if the stream has ended, and then the window is irrelevant.
                    let _ = stream.flow_control().release_capacity(data.len());
                })
                .map(|data| Some(Frame::data(data))),
            None => ready!(stream.poll_trailers(context)).map(|last| last.map(Frame::trailers)),
        };
        Poll::Ready(match frame {
            Ok(frame) => frame.map(Ok),
            // The response did not wait for the whole request (RFC 9113, section 8.1).
            Err(error) if error.reason() == Some(Reason::NO_ERROR) => None,
            Err(error) => Some(Err(Status::from_error(error.into()))),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }
}
