//! Counts the memory of requests that are not answered yet and of responses that clients are still
//! reading, against budgets of the node and of each connection.
//!
//! hyper takes a frame of a body before the client's window has space for it, and h2 keeps it
//! until it is written, even if the call has ended. Therefore the buffers themselves hold the
//! budget's permits. A large response is passed on in pieces; the rest stays here, where the call's
//! deadline can end it even if the client reads nothing.

use std::{
    future::poll_fn,
    mem,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::{Code, Status, body::Body};

use crate::{
    protocol::{Protocol, too_large},
    responses::Pacing,
    shape::{PREFIX_BYTES, Scanner, scan_message},
};
use quorate_api::{AdmittedCall, Kind, Memory, Refusal, Ticket, deadline_exceeded};
use quorate_net::Permit;
use quorate_proto::status::to_refusal;
use quorate_resilience::{BoxFuture, grpc::Held};
use quorate_types::lock;

/// A larger message is decoded and validated off the runtime's threads: it may have so many fields
/// that this takes long.
const INLINE_BYTES_MAX: usize = 128 << 10;

/// The size of the pieces of a large response: an HTTP/2 frame as most clients accept it.
const PIECE_BYTES: usize = 16 << 10;

/// The budgets that apply to a call.
#[derive(Clone, Debug)]
pub(crate) struct Buffers {
    protocol: &'static Protocol,
    memory: Memory,
    kind: Kind,
    due: Option<Instant>,
}

impl Buffers {
    pub(crate) fn of(protocol: &'static Protocol, call: &AdmittedCall, ticket: &Ticket) -> Self {
        Self {
            protocol,
            memory: Memory::of_admitted(call),
            kind: call.operation().kind,
            due: ticket.deadline(),
        }
    }

    /// The budgets for a response that is not paced like others of its kind.
    pub(crate) fn paced(self, pacing: Option<&Pacing>) -> Self {
        match pacing {
            Some(Pacing::InParts) => Self { memory: self.memory.in_parts(), ..self },
            Some(Pacing::Unpaced) => Self { memory: self.memory.unpaced(), ..self },
            None => self,
        }
    }

    /// Wraps a request so that its messages are checked and counted. Keep the second result as
    /// long as the handler may keep the request.
    pub(crate) fn count_request(
        &self,
        request: Request<Body>,
    ) -> (Request<Incoming>, RequestMemory) {
        let scanner = Scanner::new(self.protocol.protos, request.uri().clone());
        let held = RequestMemory::default();
        let request = request.map(|body| Incoming {
            protocol: self.protocol,
            body: Some(body),
            memory: self.memory.clone(),
            scanner,
            held: held.clone(),
            partial: Vec::new(),
            received: None,
            has_message: false,
            large: false,
            delayed: None,
        });
        (request, held)
    }

    /// Checks and counts a whole request of the RPC at `path`. A large one waits for memory. Keep the result as long
    /// as the handler may keep the request.
    pub(crate) async fn count_message(
        &self,
        path: &str,
        message: &[u8],
    ) -> Result<RequestPermits, Refusal> {
        let bytes_max = self.memory.message_bytes_max();
        if message.len() > bytes_max {
            return Err(too_large(bytes_max));
        }
        let size = PREFIX_BYTES + message.len();
        let mut permits = RequestPermits::default();
        if size > Memory::UNCOUNTED_MAX {
            permits.reserved = Box::pin(self.memory.reserve_request(size, size)).await?;
        }
        permits.count(&self.memory, size, scan_message(self.protocol.protos, path, message)?)?;
        Ok(permits)
    }
}

/// Waits for memory for a stream's next message. A stream is delayed for some seconds, while a unary
/// response is refused.
#[derive(Default)]
struct MemoryWait(Option<BoxFuture<Result<(), Refusal>>>);

impl MemoryWait {
    fn poll(&mut self, buffers: &Buffers, context: &mut Context<'_>) -> Poll<Result<(), Refusal>> {
        if self.0.is_none() {
            self.0 = buffers.memory.back_pressure().map(|wait| Box::pin(wait) as _);
        }
        let Some(wait) = &mut self.0 else { return Poll::Ready(Ok(())) };
        let waited = ready!(wait.as_mut().poll(context));
        self.0 = None;
        Poll::Ready(waited)
    }
}

/// The memory of a call's largest message; on a stream, as far as it has arrived. tonic keeps that much
/// for the next message. Counted until the body and all clones are dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestMemory(Arc<Mutex<RequestPermits>>);

#[derive(Debug, Default)]
pub(crate) struct RequestPermits {
    /// The whole message of a read or a change.
    reserved: Option<Permit>,
    /// What is not reserved: a message as it arrives, and the elements of a decoded transaction.
    counted: Option<Permit>,
}

impl RequestPermits {
    /// Counts what is not reserved of a message of `bytes`, whose decoded elements take `element_bytes`.
    fn count(
        &mut self,
        memory: &Memory,
        bytes: usize,
        element_bytes: usize,
    ) -> Result<(), Refusal> {
        let bytes = bytes.saturating_sub(self.reserved.as_ref().map_or(0, Permit::amount));
        match element_bytes {
            0 if bytes <= Memory::UNCOUNTED_MAX => Ok(()),
            0 => memory.hold_request(&mut self.counted, bytes),
            _ => memory.hold_decoded(&mut self.counted, bytes + element_bytes),
        }
    }
}

/// The body of a request. It passes on only whole messages, because tonic allocates what a prefix
/// announces: five bytes could take megabytes of the budget.
pub(crate) struct Incoming {
    protocol: &'static Protocol,
    /// `None` after the body has ended.
    body: Option<Body>,
    memory: Memory,
    scanner: Scanner,
    held: RequestMemory,
    /// The start of a message.
    partial: Vec<u8>,
    /// The bytes that [`Incoming::receive`] has read.
    received: Option<Bytes>,
    /// Whether a message has been passed on.
    has_message: bool,
    /// Whether the body had a large message.
    large: bool,
    /// The result of the next poll, after the task has yielded its thread. `Some(None)` is the end
    /// of the body.
    delayed: Option<Option<Bytes>>,
}

impl Incoming {
    /// Reads the whole body of a call with one request. A large one waits unread until there is memory
    /// for all of it, so flow control slows its client.
    pub(crate) async fn receive(&mut self) -> Result<(), Status> {
        let protocol = self.protocol;
        while let Some(data) = poll_fn(|context| self.poll_data(context)).await? {
            if let Some(size) = self.unreserved_size(&data) {
                let reserved = self.memory.reserve_request(self.partial.len() + data.len(), size);
                let held = Box::pin(reserved).await.map_err(|error| protocol.body_error(error))?;
                lock(&self.held.0).reserved = held;
            }
            if let Some(message) = self.add(data).map_err(|error| protocol.body_error(error))?
                && self.received.replace(message).is_some()
            {
                return Err(Status::internal("this method takes only one request"));
            }
        }
        Ok(())
    }

    /// The size of the message with its prefix, if it has no memory yet and needs some for `data`.
    fn unreserved_size(&self, data: &[u8]) -> Option<usize> {
        if self.partial.len() + data.len() <= Memory::UNCOUNTED_MAX
            || lock(&self.held.0).reserved.is_some()
        {
            return None;
        }
        let length = self.partial.iter().chain(data).take(PREFIX_BYTES).skip(1);
        let length = length.fold(0, |length, byte| length << 8 | usize::from(*byte));
        (length <= self.memory.message_bytes_max()).then(|| PREFIX_BYTES + length)
    }

    /// The next whole messages; `None` at the end.
    fn poll_messages(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        while let Some(data) = ready!(self.poll_data(context))? {
            if let Some(messages) =
                self.add(data).map_err(|error| self.protocol.body_error(error))?
            {
                return Poll::Ready(Ok(Some(messages)));
            }
        }
        Poll::Ready(Ok(None))
    }

    /// The next bytes of the body; `None` at its end.
    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        while let Some(body) = &mut self.body {
            let frame = ready!(Pin::new(body).poll_frame(context)).transpose();
            let translate = |status: Status| match to_refusal(&status) {
                Some(refusal) => self.protocol.body_error(refusal),
                None => status,
            };
            match frame.map_err(translate)?.map(Frame::into_data) {
                Some(Ok(data)) => return Poll::Ready(Ok(Some(data))),
                // The trailers of a request are ignored.
                Some(Err(_)) => {}
                None => self.body = None,
            }
        }
        Poll::Ready(if self.partial.is_empty() {
            Ok(None)
        } else {
            Err(Status::internal("the request ends within a message"))
        })
    }

    /// Returns the messages that end in `data`.
    fn add(&mut self, data: Bytes) -> Result<Option<Bytes>, Refusal> {
        let bytes_max = self.memory.message_bytes_max();
        let finished = self.scanner.read(&data, bytes_max)?;
        let incomplete = self.scanner.incomplete(bytes_max).ok_or_else(|| too_large(bytes_max))?;
        lock(&self.held.0).count(
            &self.memory,
            finished.max(incomplete),
            self.scanner.element_bytes(),
        )?;
        if incomplete == 0 && self.partial.is_empty() {
            return Ok(Some(data).filter(|data| !data.is_empty()));
        }
        self.partial.extend_from_slice(&data);
        let whole = self.partial.len() - incomplete;
        Ok((whole > 0).then(|| {
            let rest = self.partial.split_off(whole);
            mem::replace(&mut self.partial, rest).into()
        }))
    }
}

impl HttpBody for Incoming {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = |messages: Option<Bytes>| Poll::Ready(messages.map(Frame::data).map(Ok));
        if let Some(delayed) = self.delayed.take() {
            return frame(delayed);
        }
        let messages = match self.received.take() {
            Some(received) => Some(received),
            None => ready!(self.poll_messages(context)).map_err(|status| match status.code() {
                // tonic takes this for the end of the body, and a missing message for an internal error.
                Code::Cancelled if !self.has_message => Status::unknown("the call was cancelled"),
                _ => status,
            })?,
        };
        self.has_message |= messages.is_some();
        let decodes = messages.as_ref().is_some_and(|data| data.len() > INLINE_BYTES_MAX);
        self.large |= decodes;
        // The handler of a unary call runs at the end of the body.
        if decodes || (self.large && messages.is_none()) {
            self.delayed = Some(messages);
            return quorate_runtime::request_offload(context);
        }
        frame(messages)
    }
}

/// The body of a response.
pub(crate) struct Outgoing {
    protocol: &'static Protocol,
    body: Held,
    /// `None` once the body counts itself.
    buffers: Option<Buffers>,
    wait: MemoryWait,
    /// When the body is ended early, and with which status.
    end: Option<(Pin<Box<Sleep>>, Kind)>,
    /// The permit of an exempt call, as long as it streams.
    _permit: Option<Arc<Permit>>,
}

impl Outgoing {
    pub(crate) fn of(buffers: Buffers, body: Body, permit: Option<Arc<Permit>>) -> Self {
        // The request layer enforces the deadlines of its own streams.
        let due = if buffers.kind.is_exempt() { buffers.due } else { None };
        let body = Held::Here(body);
        let mut outgoing = Self {
            protocol: buffers.protocol,
            body,
            buffers: Some(buffers),
            wait: MemoryWait::default(),
            end: None,
            _permit: permit,
        };
        if let Some(due) = due {
            outgoing.end_at(due, Kind::Exempt);
        }
        outgoing
    }

    fn end_at(&mut self, due: Instant, kind: Kind) {
        self.end = Some((Box::pin(sleep_until(due)), kind));
    }

    pub(crate) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(buffers) = &self.buffers
            && let Err(refusal) = ready!(self.wait.poll(buffers, context))
        {
            return Poll::Ready(Some(trailers(self.protocol, refusal)));
        }
        let frame = match self.body.poll_frame(context) {
            Poll::Ready(frame) => frame,
            Poll::Pending => {
                let Some((timer, kind)) = &mut self.end else { return Poll::Pending };
                ready!(timer.as_mut().poll(context));
                return Poll::Ready(Some(trailers(self.protocol, deadline_exceeded(*kind))));
            }
        };
        let is_large = |frame: &Frame<Bytes>| {
            frame.data_ref().is_some_and(|d| d.len() > Memory::UNCOUNTED_MAX)
        };
        let Some(Ok(large)) = frame else { return Poll::Ready(frame) };
        if !is_large(&large) {
            return Poll::Ready(Some(Ok(large)));
        }
        let (Some(buffers), Held::Here(body)) = (self.buffers.take(), &mut self.body) else {
            return Poll::Ready(Some(Ok(large)));
        };
        // From its first large frame on, the body is wrapped, and sent in counted pieces.
        let due = buffers.due;
        let kind = buffers.kind;
        let next = large.into_data().ok();
        let body = mem::take(body);
        let wait = MemoryWait::default();
        let rest = Bytes::new();
        let pieces = ChunkedBody { body, buffers, wait, next, rest, held: None };
        self.body = Held::Here(Body::new(pieces));
        if let Some(due) = due {
            self.body.watch(due);
            self.end_at(due, kind);
        }
        self.body.poll_frame(context)
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        matches!(&self.body, Held::Here(body) if body.is_end_stream())
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        match &self.body {
            Held::Here(body) if self.buffers.is_none() => body.size_hint(),
            // The body may still be replaced by a refusal.
            _ => SizeHint::new(),
        }
    }
}

/// A body with a large message: passes on that message and all later ones in pieces.
struct ChunkedBody {
    body: Body,
    buffers: Buffers,
    wait: MemoryWait,
    /// Data that was already taken from the body.
    next: Option<Bytes>,
    /// The rest of a message, and its permit.
    rest: Bytes,
    held: Option<Permit>,
}

impl HttpBody for ChunkedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if this.held.is_none() {
            let data = match this.next.take() {
                Some(data) => data,
                None => {
                    if let Err(refusal) = ready!(this.wait.poll(&this.buffers, context)) {
                        return Poll::Ready(Some(trailers(this.buffers.protocol, refusal)));
                    }
                    match ready!(Pin::new(&mut this.body).poll_frame(context)) {
                        Some(Ok(frame)) => match frame.into_data() {
                            Ok(data) => data,
                            Err(frame) => return Poll::Ready(Some(Ok(frame))),
                        },
                        last => return Poll::Ready(last),
                    }
                }
            };
            let size = data.len();
            if size <= Memory::UNCOUNTED_MAX {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            let held = match this.buffers.memory.hold_response(size) {
                Ok(held) => held,
                Err(refusal) => return Poll::Ready(Some(trailers(this.buffers.protocol, refusal))),
            };
            if size <= PIECE_BYTES {
                return Poll::Ready(Some(Ok(Frame::data(counted(data, held)))));
            }
            this.rest = data;
            this.held = Some(held);
        }
        let Some(held) = &mut this.held else { return Poll::Ready(None) };
        let piece = this.rest.split_to(this.rest.len().min(PIECE_BYTES));
        let held = held.split(piece.len());
        // Copied, so that the rest can be freed while this piece is queued.
        let piece = Bytes::copy_from_slice(&piece);
        if this.rest.is_empty() {
            this.rest = Bytes::new();
            this.held = None;
        }
        Poll::Ready(Some(Ok(Frame::data(counted(piece, held)))))
    }
}

/// Attaches a permit to `bytes`. It is released when their last reference is dropped.
#[must_use]
pub fn counted(bytes: Bytes, held: Permit) -> Bytes {
    struct Counted(Bytes, #[expect(dead_code, reason = "it is held")] Permit);

    impl AsRef<[u8]> for Counted {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    Bytes::from_owner(Counted(bytes, held))
}

/// Trailers with a status, in place of the rest of the body.
fn trailers(protocol: &Protocol, refusal: Refusal) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    (protocol.status)(refusal).add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}

#[cfg(test)]
mod tests;
