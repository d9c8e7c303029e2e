//! Serves one connection with HTTP/2, and counts all that it holds for its calls.
//!
//! It uses h2 without hyper, which hides both what a stream has received and what is still to be
//! sent (decision 55). The calls of a connection add to its own counters, and its task passes the
//! sums to the node's budgets once in a turn. A stream's flow-control window is small, which bounds a request that
//! waits unread. The connection's window grows by such bytes, so they never block other calls.

use std::{
    future::{pending, poll_fn},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use h2::{Ping, PingPong, Reason, RecvStream, SendStream, server::SendResponse};
use http::{
    Method, Request, Response,
    header::CONTENT_LENGTH,
    request::Parts,
    uri::{Authority, PathAndQuery},
};
use http_body::Body as _;
use tokio::time::{sleep, timeout};
use tonic::body::Body;

use crate::{
    request_body::{self, Inbox},
    router::{Handler, ResponseFuture},
};
use quorate_api::{Admission, Memory};
use quorate_net::{Caller, Connection, ConnectionLimits, Permit, call_bytes};

const STREAM_WINDOW_BYTES: u32 = 128 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// The connection's window follows the unread bytes in steps of this size.
const WINDOW_STEP_BYTES: usize = 4 << 20;

/// h2 closes a connection whose small unread frames have more overhead than this.
const FRAME_OVERHEAD_BYTES_MAX: usize = 8 << 20;

/// A connection ends if more calls are cancelled before the node has read them (CVE-2023-44487).
/// A client that retries at another node exceeds h2's default of 20 when this one stalls briefly.
const CANCELLED_UNREAD_CALLS_MAX: usize = 1_024;

/// A connection that has not authenticated gets no further call once its calls have this much state.
/// Clients repeat such a call.
const UNAUTHENTICATED_STATE_BYTES_MAX: usize = 1 << 20;

/// The memory of a header, apart from its text.
const HEADER_BYTES: usize = 96;

/// The memory of a frame in h2's queue, apart from its data. The first of a response also keeps its
/// stream and tonic's buffer.
const FRAME_BYTES: usize = 512;
const FIRST_FRAME_BYTES: usize = 10 << 10;

/// The memory of a call whose status waits for the socket.
const ENDED_CALL_BYTES: usize = 2 << 10;

/// Without memory to spare, a connection with more bytes of headers and unsent frames gets no call.
const BUFFERED_BYTES_MIN: usize = 256 << 10;

/// What the calls of a connection share.
struct Shared {
    caller: Caller,
    admission: Admission,
    state_bytes: AtomicUsize,
    /// The bytes of large headers and of small frames that are not sent yet.
    buffered_bytes: AtomicUsize,
    /// Whether the client has sent a request since the last probe.
    is_active: AtomicBool,
}

/// Serves a connection. After `stop`, it accepts no more calls and ends with the last one.
pub(crate) async fn serve(
    connection: Connection,
    handler: &dyn Handler,
    limits: &ConnectionLimits,
    admission: &Admission,
    stop: impl Future,
) -> Result<(), h2::Error> {
    let shared = Arc::new(Shared {
        caller: connection.caller().clone(),
        admission: admission.clone(),
        state_bytes: AtomicUsize::new(0),
        buffered_bytes: AtomicUsize::new(0),
        is_active: AtomicBool::new(false),
    });
    let handshake = h2::server::Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .data_frame_budget(FRAME_OVERHEAD_BYTES_MAX)
        .max_concurrent_streams(limits.streams_per_connection_max)
        .max_pending_accept_reset_streams(CANCELLED_UNREAD_CALLS_MAX)
        .max_header_list_size(limits.header_bytes_max)
        .handshake::<_, Unsent>(connection.gathering().ignoring_authority());
    let mut connection = handshake.await?;
    let mut vanished = pin!(vanished(connection.ping_pong(), &shared, limits));
    let mut stop = pin!(stop);
    let mut is_stopping = false;
    let mut window = CONNECTION_WINDOW_BYTES;
    let ended_calls_max = limits.streams_per_connection_max as usize;
    let mut calls = Calls { shared: &shared, ended: 0, ended_calls_max, state: None, bytes: None };
    poll_fn(|context| {
        if !is_stopping && stop.as_mut().poll(context).is_ready() {
            is_stopping = true;
            connection.graceful_shutdown();
        }
        if vanished.as_mut().poll(context).is_ready() {
            return Poll::Ready(Ok(()));
        }
        let wanted = connection_window(&shared.caller);
        if std::mem::replace(&mut window, wanted) != wanted {
            connection.set_target_window_size(wanted);
        }
        while let Poll::Ready(next) = connection.poll_accept(context) {
            let Some((request, respond)) = next.transpose()? else { return Poll::Ready(Ok(())) };
            calls.start(handler, request, respond);
        }
        calls.report();
        Poll::Pending
    })
    .await
}

/// The window that a connection needs beside its unread requests, up to the largest of HTTP/2.
fn connection_window(caller: &Caller) -> u32 {
    let unread = caller.unread_bytes() / WINDOW_STEP_BYTES * WINDOW_STEP_BYTES;
    (CONNECTION_WINDOW_BYTES as usize + unread).min(i32::MAX as usize) as u32
}

/// Waits until the client neither answers a probe nor sends anything else.
async fn vanished(pings: Option<PingPong>, shared: &Shared, limits: &ConnectionLimits) {
    if let Some(mut pings) = pings {
        loop {
            sleep(limits.keepalive_interval).await;
            let mut answer = pin!(pings.ping(Ping::opaque()));
            let answer = loop {
                shared.is_active.store(false, Relaxed);
                match timeout(limits.keepalive_timeout, answer.as_mut()).await {
                    Ok(answer) => break answer,
                    Err(_) if shared.is_active.load(Relaxed) => {}
                    Err(_) => return,
                }
            };
            if answer.is_err() {
                break;
            }
        }
    }
    pending().await
}

/// Starts the calls of a connection, and holds their permits.
struct Calls<'a> {
    shared: &'a Arc<Shared>,
    /// The calls that have begun since the socket was blocked, up to `ended_calls_max`.
    ended: usize,
    ended_calls_max: usize,
    state: Option<Permit>,
    bytes: Option<Permit>,
}

impl Calls<'_> {
    fn start(
        &mut self,
        handler: &dyn Handler,
        request: Request<RecvStream>,
        mut respond: SendResponse<Unsent>,
    ) {
        let Shared { caller, is_active, .. } = &**self.shared;
        is_active.store(true, Relaxed);
        if caller.is_blocked() {
            self.ended = self.ended_calls_max.min(self.ended + 1);
        }
        if self.is_full() {
            respond.send_reset(Reason::REFUSED_STREAM);
        } else {
            let (head, stream) = request.into_parts();
            let open = OpenCall::new(self.shared, &head);
            let (body, inbox) = request_body::split(stream, &head.headers);
            let is_head = head.method == Method::HEAD;
            let answer = handler.call(caller.clone(), Request::from_parts(head, body));
            let stage = Stage::Answering(answer);
            tokio::spawn(Exchange { open, respond, inbox, stage, is_head });
        }
        if caller.is_budgeted() {
            self.report();
        }
    }

    fn is_full(&self) -> bool {
        let Shared { caller, admission, state_bytes, buffered_bytes, .. } = &**self.shared;
        if caller.is_budgeted() {
            return state_bytes.load(Relaxed) >= UNAUTHENTICATED_STATE_BYTES_MAX;
        }
        buffered_bytes.load(Relaxed) > BUFFERED_BYTES_MIN
            && admission.connection_memory().bytes(Some(caller)).check_spare().is_err()
    }

    /// Passes the sums of the connection to the node's budgets.
    fn report(&mut self) {
        let Shared { caller, admission, state_bytes, buffered_bytes, .. } = &**self.shared;
        if !caller.is_blocked() {
            self.ended = 0;
        }
        let state = state_bytes.load(Relaxed);
        match &mut self.state {
            Some(held) => held.resize(state),
            None => self.state = Some(admission.connection_memory().state(caller).count(state)),
        }
        let bytes = buffered_bytes.load(Relaxed) + self.ended * ENDED_CALL_BYTES;
        if bytes != self.bytes.as_ref().map_or(0, Permit::amount) {
            admission.connection_memory().bytes(Some(caller)).hold(&mut self.bytes, bytes);
        }
    }
}

/// Counts a call and its headers until it is dropped.
struct OpenCall {
    shared: Arc<Shared>,
    state_bytes: usize,
    header_bytes: usize,
}

impl OpenCall {
    fn new(shared: &Arc<Shared>, head: &Parts) -> Self {
        let headers = &head.headers;
        let state_bytes = call_bytes(head.uri.path());
        let sizes = headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let pseudo_headers = [
            Some(head.method.as_str()),
            head.uri.authority().map(Authority::as_str),
            head.uri.path_and_query().map(PathAndQuery::as_str),
        ];
        let sizes = sizes.chain(pseudo_headers.into_iter().flatten().map(str::len));
        let bytes = sizes.sum::<usize>() + headers.len() * HEADER_BYTES;
        let header_bytes = if bytes > Memory::UNCOUNTED_MAX { bytes } else { 0 };
        shared.state_bytes.fetch_add(state_bytes, Relaxed);
        if header_bytes > 0 {
            shared.buffered_bytes.fetch_add(header_bytes, Relaxed);
        }
        Self { shared: Arc::clone(shared), state_bytes, header_bytes }
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.shared.state_bytes.fetch_sub(self.state_bytes, Relaxed);
        if self.header_bytes > 0 {
            self.shared.buffered_bytes.fetch_sub(self.header_bytes, Relaxed);
        }
    }
}

/// A frame of a response. It is counted until h2 has written it, even if its call has ended.
struct Unsent {
    data: Bytes,
    counted_bytes: usize,
    shared: Arc<Shared>,
}

impl Unsent {
    fn new(data: Bytes, overhead_bytes: usize, shared: &Arc<Shared>) -> Self {
        // A larger frame has a permit of its own.
        let own = if data.len() <= Memory::UNCOUNTED_MAX { data.len() } else { 0 };
        let counted_bytes = own + overhead_bytes;
        shared.buffered_bytes.fetch_add(counted_bytes, Relaxed);
        Self { data, counted_bytes, shared: Arc::clone(shared) }
    }
}

impl Buf for Unsent {
    fn remaining(&self) -> usize {
        self.data.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.data
    }

    fn advance(&mut self, count: usize) {
        self.data.advance(count);
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.shared.buffered_bytes.fetch_sub(self.counted_bytes, Relaxed);
    }
}

/// The task of a call: it receives the request, runs the handler and sends the response.
struct Exchange {
    // Dropped first, so that the connection's task sees it when the end of the stream wakes it.
    open: OpenCall,
    respond: SendResponse<Unsent>,
    inbox: Option<Inbox>,
    stage: Stage,
    /// Whether the method is `HEAD`, whose response has no body.
    is_head: bool,
}

enum Stage {
    Answering(ResponseFuture),
    Sending(Sending),
}

impl Future for Exchange {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        if let Some(inbox) = &this.inbox {
            this.open.shared.is_active.store(true, Relaxed);
            inbox.fill(context);
        }
        let sent = this.poll_response(context);
        if let (Poll::Pending, Some(inbox)) = (&sent, &this.inbox) {
            let Shared { admission, caller, .. } = &*this.open.shared;
            inbox.count(admission, caller);
            if connection_window(caller) > CONNECTION_WINDOW_BYTES {
                caller.wake();
            }
        }
        if let Err(error) = ready!(sent) {
            tracing::debug!(%error, "a client's stream broke");
        }
        Poll::Ready(())
    }
}

impl Exchange {
    fn poll_response(&mut self, context: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        loop {
            let answer = match &mut self.stage {
                Stage::Answering(answer) => answer,
                Stage::Sending(sending) => return sending.poll(context, &self.open.shared),
            };
            let Poll::Ready(Ok(response)) = answer.as_mut().poll(context) else {
                return self.respond.poll_reset(context).map_ok(drop);
            };
            let (mut head, body) = response.into_parts();
            let is_empty = body.is_end_stream();
            if let Some(length) = body.size_hint().exact()
                && !is_empty
            {
                head.headers.entry(CONTENT_LENGTH).or_insert_with(|| length.into());
            }
            let is_last = is_empty || self.is_head;
            let stream = self.respond.send_response(Response::from_parts(head, ()), is_last)?;
            if is_last {
                return Poll::Ready(Ok(()));
            }
            self.stage = Stage::Sending(Sending { body, stream, next: None, is_first: true });
        }
    }
}

/// Sends the body of a response.
struct Sending {
    body: Body,
    /// The frame that waits for the client's window.
    next: Option<Unsent>,
    stream: SendStream<Unsent>,
    is_first: bool,
}

impl Sending {
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        shared: &Arc<Shared>,
    ) -> Poll<Result<(), h2::Error>> {
        loop {
            if self.next.is_some() {
                while self.stream.capacity() == 0 {
                    match self.stream.poll_capacity(context) {
                        Poll::Ready(Some(Ok(_))) => {}
                        Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(error)),
                        Poll::Ready(None) => return Poll::Ready(Ok(())),
                        Poll::Pending => return self.stream.poll_reset(context).map_ok(drop),
                    }
                }
            }
            if let Some(next) = self.next.take() {
                self.stream.send_data(next, false)?;
            }
            let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
                return self.stream.poll_reset(context).map_ok(drop);
            };
            let frame = match frame {
                Some(Ok(frame)) => frame,
                Some(Err(_)) => {
                    self.stream.send_reset(Reason::INTERNAL_ERROR);
                    return Poll::Ready(Ok(()));
                }
                None => {
                    let end = Unsent::new(Bytes::new(), FRAME_BYTES, shared);
                    return Poll::Ready(self.stream.send_data(end, true));
                }
            };
            match frame.into_data() {
                Ok(data) if data.is_empty() => {}
                // Most responses end with this frame, and need not wait for the window.
                Ok(data) if self.is_first && data.len() <= Memory::UNCOUNTED_MAX => {
                    self.stream.send_data(Unsent::new(data, FIRST_FRAME_BYTES, shared), false)?;
                }
                Ok(data) => {
                    // Reserved only with a frame in hand: an idle stream must not keep a part of the
                    // connection's window.
                    self.stream.reserve_capacity(1);
                    self.next = Some(Unsent::new(data, FRAME_BYTES, shared));
                }
                Err(frame) => {
                    let trailers = frame.into_trailers().unwrap_or_default();
                    return Poll::Ready(self.stream.send_trailers(trailers));
                }
            }
            self.is_first = false;
        }
    }
}

#[cfg(test)]
mod tests;
