//! One stream of batches: it sends the calls that are waiting, and gives each its outcome.
//!
//! A call that has left counts as not begun only if the node has proved that. A status of the stream
//! is never passed on as the refusal of a call.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    mem::take,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
};

use bytes::{BufMut as _, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use http_body::{Body as HttpBody, Frame};
use prost::{Message as _, encoding::message};
use tokio::{
    runtime::Handle,
    sync::oneshot,
    time::{Instant, sleep, sleep_until},
};
use tonic::{Code, Status, Streaming, body::Body, codec::Codec as _, metadata::MetadataMap};

use quorate_balance::{CallError, MessageOutcome as Outcome};
use quorate_proto::{
    Codec,
    batch::v1::{Answer, Call, ExchangeRequest, ExchangeResponse},
    batching::{CALLS_MAX, PREFIX_BYTES},
    status::to_refusal,
};
use quorate_resilience::{BoxFuture, grpc::code_of};
use quorate_types::{Duration, lock};

/// The number of the field `ExchangeRequest.calls`.
const CALLS_TAG: u32 = 1;

/// A request is complete at this many bytes. Its last call adds at most 19 KiB, so it fits the smallest
/// `--message-bytes-max` of a node, 64 KiB.
const REQUEST_BYTES: usize = 40 << 10;

/// A stream takes no more calls after this many bytes. By default, nginx cuts it off at 1 MiB.
const STREAM_BYTES: usize = 960 << 10;

/// The most bytes that a request and the fields `id` and `timeout` add to a call.
const CALL_OVERHEAD_BYTES: usize = 40;

/// How often the sender lets other tasks add their calls, as long as they do.
const TURNS_MAX: u8 = 3;

/// How often a stream that takes no more calls checks whether a caller still waits.
const ABANDONED_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct BatchStream {
    state: Mutex<State>,
    /// The callers that wait, or have not yet taken their outcome.
    callers: AtomicUsize,
    is_accepted: AtomicBool,
    is_refused: AtomicBool,
    is_full: AtomicBool,
}

#[derive(Default)]
struct State {
    unsent: VecDeque<Unsent>,
    sent: BTreeMap<u64, Waiter>,
    last_id: u64,
    bytes: usize,
    is_closed: bool,
    sender: Option<Waker>,
}

/// A call that waits for the next request of the stream.
struct Unsent {
    call: Call,
    deadline: Option<Instant>,
    waiter: Waiter,
}

struct Waiter {
    outcome: oneshot::Sender<Outcome>,
    /// The start of a large response.
    parts: Vec<u8>,
    response_bytes_max: usize,
}

/// A caller's handle to its call. If it is dropped before the call has left, the call is not sent.
pub(super) struct Ticket {
    stream: Arc<BatchStream>,
    outcome: oneshot::Receiver<Outcome>,
}

impl Ticket {
    pub(super) async fn outcome(mut self) -> Outcome {
        (&mut self.outcome).await.unwrap_or_else(|_| Outcome::Unknown(broken("it was dropped")))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.stream.callers.fetch_sub(1, Relaxed);
    }
}

impl BatchStream {
    /// Opens a stream that takes calls until `until`. They follow its headers without a round trip.
    pub(super) fn open(
        open: impl FnOnce(Body) -> BoxFuture<Result<Response<Body>, CallError>> + Send + 'static,
        until: Instant,
        runtime: &Handle,
    ) -> Arc<Self> {
        let stream = Arc::new(Self::default());
        let driver = Driver(Arc::clone(&stream));
        runtime.spawn(async move {
            let stream = &driver.0;
            let requests = Requests { stream: Arc::clone(stream), turns: 0, seen: 0 };
            tokio::select! {
                biased;
                ended = stream.receive(open(Body::new(requests))) => stream.end(ended.err()),
                () = stream.abandoned(until) => {}
            }
        });
        stream
    }

    /// Whether the response has begun before the request has ended. Behind a proxy that buffers
    /// requests, it does not.
    pub(super) fn is_accepted(&self) -> bool {
        self.is_accepted.load(Relaxed)
    }

    /// Whether the stream has closed because of its size.
    pub(super) fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// Whether the node has refused the stream for a reason that lasts.
    pub(super) fn is_refused(&self) -> bool {
        self.is_refused.load(Relaxed)
    }

    /// Queues a call; `None` if the stream takes no more.
    pub(super) fn add(
        self: Arc<Self>,
        mut call: Call,
        deadline: Option<Instant>,
        response_bytes_max: usize,
    ) -> Option<Ticket> {
        let (sender, outcome) = oneshot::channel();
        let mut state = lock(&self.state);
        if state.is_closed {
            return None;
        }
        self.callers.fetch_add(1, Relaxed);
        state.bytes += call.encoded_len() + CALL_OVERHEAD_BYTES;
        if state.bytes >= STREAM_BYTES {
            state.is_closed = true;
            self.is_full.store(true, Relaxed);
        }
        state.last_id += 1;
        call.id = state.last_id;
        let waiter = Waiter { outcome: sender, parts: Vec::new(), response_bytes_max };
        state.unsent.push_back(Unsent { call, deadline, waiter });
        let sender = state.sender.take();
        drop(state);
        if let Some(sender) = sender {
            sender.wake();
        }
        Some(Ticket { stream: self, outcome })
    }

    /// Closes the stream at `until`, and resolves once all callers have left after that.
    async fn abandoned(&self, until: Instant) {
        sleep_until(until).await;
        let sender = {
            let mut state = lock(&self.state);
            state.is_closed = true;
            state.sender.take()
        };
        if let Some(sender) = sender {
            sender.wake();
        }
        loop {
            sleep(ABANDONED_INTERVAL).await;
            if self.callers.load(Relaxed) == 0 {
                return;
            }
        }
    }

    /// Passes on the answers. `Ok` if the calls without one were not begun.
    async fn receive(
        &self,
        response: BoxFuture<Result<Response<Body>, CallError>>,
    ) -> Result<(), Status> {
        let response = match response.await {
            Ok(response) => response,
            Err(CallError::NotSent(..)) => return Ok(()),
            Err(CallError::Broken(error)) => return Err(unknown(Status::from_error(error))),
        };
        if let Some(code) = code_of(&response) {
            return self.refused(code, response.headers());
        }
        self.is_accepted.store(!lock(&self.state).is_closed, Relaxed);
        let (head, body) = response.into_parts();
        let decoder = Codec::<ExchangeRequest, ExchangeResponse>::default().decoder();
        let mut responses = Streaming::new_response(decoder, body, head.status, None, None);
        let mut headers = Arc::default();
        while let Some(response) = responses.message().await.map_err(unknown)? {
            for mut answer in response.answers {
                if let Some(metadata) = answer.metadata.take() {
                    headers = Arc::new(to_metadata(metadata.entries));
                }
                self.deliver(answer, &headers);
            }
            if response.closed {
                self.end(None);
            }
        }
        Err(broken("it has ended without all answers"))
    }

    /// Classifies a response without messages. Only a proxy can send one after a call has begun, and its
    /// code then shows that it has failed, not refused.
    fn refused(&self, code: Code, headers: &HeaderMap) -> Result<(), Status> {
        let lasts =
            matches!(code, Code::Unimplemented | Code::Unauthenticated | Code::PermissionDenied);
        self.is_refused.store(lasts, Relaxed);
        let status = Status::from_header_map(headers).unwrap_or_else(|| Status::new(code, ""));
        if lasts || to_refusal(&status).is_some() { Ok(()) } else { Err(unknown(status)) }
    }

    fn deliver(&self, answer: Answer, headers: &Arc<MetadataMap>) {
        let Answer { id, response, more, code, message, details, metadata: _ } = answer;
        let Some(mut waiter) = lock(&self.state).sent.remove(&id) else { return };
        let limit = waiter.response_bytes_max;
        let outcome = if code != Code::Ok as i32 {
            let metadata = MetadataMap::clone(headers);
            let status = Status::with_details_and_metadata(code.into(), message, details, metadata);
            Outcome::Status(status)
        } else if waiter.parts.len() + response.len() > limit {
            Outcome::Status(Status::out_of_range(format!("the response exceeds {limit} bytes")))
        } else if more {
            if !waiter.outcome.is_closed() {
                waiter.parts.extend_from_slice(&response);
                lock(&self.state).sent.insert(id, waiter);
            }
            return;
        } else {
            // Copied, so that a value which its caller keeps does not keep the whole batch.
            let mut whole = take(&mut waiter.parts);
            whole.reserve_exact(response.len());
            whole.extend_from_slice(&response);
            Outcome::Response(whole.into(), Arc::clone(headers))
        };
        // The caller may have left.
        let _ = waiter.outcome.send(outcome);
    }

    /// Ends all calls. With an error, the outcome of the calls that were sent is unknown.
    fn end(&self, error: Option<Status>) {
        let closed = State { is_closed: true, ..State::default() };
        let State { unsent, sent, sender, .. } = std::mem::replace(&mut *lock(&self.state), closed);
        if let Some(sender) = sender {
            sender.wake();
        }
        for waiter in sent.into_values() {
            let _ = waiter.outcome.send(error.clone().map_or(Outcome::NotBegun, Outcome::Unknown));
        }
        for Unsent { waiter, .. } in unsent {
            let _ = waiter.outcome.send(Outcome::NotBegun);
        }
    }
}

/// Ends the calls of a stream whose task is dropped.
struct Driver(Arc<BatchStream>);

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.end(Some(broken("its task has ended")));
    }
}

/// The well-formed entries of an answer's metadata.
fn to_metadata(entries: BTreeMap<String, String>) -> MetadataMap {
    let mut headers = HeaderMap::new();
    for (key, value) in entries {
        if let Ok(name) = HeaderName::try_from(key)
            && let Ok(value) = HeaderValue::try_from(value)
        {
            headers.append(name, value);
        }
    }
    MetadataMap::from_headers(headers)
}

/// The error of the calls of a stream that has ended with this status. A connection's error is
/// passed on unchanged, because its source already marks it as a transport failure.
fn unknown(status: Status) -> Status {
    if std::error::Error::source(&status).is_some() {
        return status;
    }
    broken(&format!("{:?}: {}", status.code(), status.message()))
}

fn broken(why: &str) -> Status {
    let mut status = Status::unavailable("the stream of calls broke");
    status.set_source(Arc::new(io::Error::other(why)));
    status
}

/// The body of a stream's request.
struct Requests {
    stream: Arc<BatchStream>,
    /// How often it has yielded since the last request, and how many calls were waiting then.
    turns: u8,
    seen: usize,
}

impl HttpBody for Requests {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self { stream, turns, seen } = &mut *self;
        let state = &mut *lock(&stream.state);
        let waiting = state.unsent.len();
        if waiting == 0 {
            state.sender = Some(context.waker().clone());
            return if state.is_closed { Poll::Ready(None) } else { Poll::Pending };
        }
        // tokio runs this task directly after the first caller. Others that have just got their
        // outcomes are ready too, and probably call again.
        let has_ready_callers = stream.callers.load(Relaxed) > waiting + state.sent.len();
        if has_ready_callers && waiting > *seen && waiting < CALLS_MAX && *turns < TURNS_MAX {
            *turns += 1;
            *seen = waiting;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        *turns = 0;
        *seen = 0;
        Poll::Ready(Some(Ok(Frame::data(state.next_request()))))
    }
}

impl State {
    /// Encodes the first calls that still have a caller, after gRPC's prefix.
    fn next_request(&mut self) -> Bytes {
        let now = Instant::now();
        let sizes = self.unsent.iter().take(CALLS_MAX).map(|unsent| unsent.call.request.len() + 96);
        let mut data = Vec::with_capacity(sizes.sum::<usize>().min(REQUEST_BYTES));
        data.put_bytes(0, PREFIX_BYTES);
        for _ in 0..CALLS_MAX {
            let Some(Unsent { mut call, deadline, waiter }) = self.unsent.pop_front() else {
                break;
            };
            if waiter.outcome.is_closed() {
                continue;
            }
            let left = deadline.map(|deadline| deadline.saturating_duration_since(now));
            call.timeout = left.and_then(|left| left.try_into().ok());
            message::encode(CALLS_TAG, &call, &mut data);
            self.sent.insert(call.id, waiter);
            if data.len() >= REQUEST_BYTES {
                break;
            }
        }
        let length = u32::try_from(data.len() - PREFIX_BYTES).expect("a request is small");
        data[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
        data.into()
    }
}
