//! The body of a request over HTTP/2, with what has arrived and its handler has not read.
//!
//! h2 would keep those bytes uncounted, and each small frame would keep the whole
//! buffer into which it was read. So the call's task moves them here at once. The client's window
//! opens only when the handler reads, as before.

use std::{
    collections::VecDeque,
    mem,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use h2::{Reason, RecvStream};
use http::{HeaderMap, header::CONTENT_LENGTH};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tonic::{Status, body::Body};

use quorate_api::{Admission, Memory};
use quorate_net::{Caller, Permit};
use quorate_proto::status::from_refusal;
use quorate_types::lock;

/// Smaller frames are copied together, into chunks of about this many bytes.
const CHUNK_BYTES: usize = 12 << 10;

/// The body of a request, and its inbox unless it has arrived whole.
pub(crate) fn split(mut stream: RecvStream, headers: &HeaderMap) -> (Body, Option<Inbox>) {
    // Only look at what has arrived already. `Inbox::fill` registers the real waker.
    let context = &mut Context::from_waker(Waker::noop());
    let mut queue = Queue::default();
    match stream.poll_data(context) {
        Poll::Ready(Some(Ok(data))) => {
            // Some clients end a stream with an empty frame.
            let next = if stream.is_end_stream() {
                Poll::Ready(Some(Ok(Bytes::new())))
            } else {
                stream.poll_data(context)
            };
            let is_last = matches!(&next, Poll::Ready(Some(Ok(next))) if next.is_empty());
            if is_last && stream.is_end_stream() && data.len() <= Memory::UNCOUNTED_MAX {
                let _closed = stream.flow_control().release_capacity(data.len());
                return (Body::new(Whole(Some(data).filter(|data| !data.is_empty()))), None);
            }
            queue.push(data);
            if let Poll::Ready(next) = next {
                queue.add(next);
            }
        }
        Poll::Ready(None) if stream.is_end_stream() => return (Body::empty(), None),
        Poll::Ready(end) => queue.add(end),
        Poll::Pending => {}
    }
    queue.stream = Some(stream);
    let queue = Arc::new(Mutex::new(queue));
    let length = headers.get(CONTENT_LENGTH).and_then(|text| text.to_str().ok()?.parse().ok());
    (Body::new(Arriving { queue: Arc::clone(&queue), length }), Some(Inbox(queue)))
}

/// A body that has arrived in one frame.
struct Whole(Option<Bytes>);

impl HttpBody for Whole {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(self.0.take().map(|data| Ok(Frame::data(data))))
    }
}

#[derive(Default)]
struct Queue {
    /// `None` once further frames are discarded.
    stream: Option<RecvStream>,
    chunks: VecDeque<Bytes>,
    /// The small frames after the chunks.
    tail: Vec<u8>,
    bytes: usize,
    held: Option<Permit>,
    /// How the body has ended; `None` until that is known.
    end: Option<Result<(), Status>>,
    reader: Option<Waker>,
}

impl Queue {
    fn add(&mut self, next: Option<Result<Bytes, h2::Error>>) {
        match next {
            Some(Ok(data)) => self.push(data),
            Some(Err(error)) if error.reason() != Some(Reason::NO_ERROR) => {
                self.end = Some(Err(Status::from_error(Box::new(error))));
            }
            _ => self.end = Some(Ok(())),
        }
    }

    fn push(&mut self, data: Bytes) {
        self.bytes += data.len();
        let is_large = data.len() >= CHUNK_BYTES;
        if !is_large {
            self.tail.extend_from_slice(&data);
        }
        if self.tail.len() >= CHUNK_BYTES || (is_large && !self.tail.is_empty()) {
            self.chunks.push_back(mem::take(&mut self.tail).into());
        }
        if is_large {
            self.chunks.push_back(data);
        }
    }

    fn pop(&mut self) -> Option<Bytes> {
        let tail = || (!self.tail.is_empty()).then(|| mem::take(&mut self.tail).into());
        let data = self.chunks.pop_front().or_else(tail)?;
        self.release(data.len());
        Some(data)
    }

    /// Opens the client's window for bytes that have left the queue.
    fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
        if let Some(stream) = &mut self.stream {
            let _closed = stream.flow_control().release_capacity(bytes);
        }
        if let Some(held) = &mut self.held {
            held.resize(held.amount().min(self.bytes));
        }
    }

    /// Frees what has arrived, and makes h2 discard the rest.
    fn discard(&mut self) {
        self.release(self.bytes);
        self.stream = None;
        self.held = None;
        self.chunks = VecDeque::new();
        self.tail = Vec::new();
    }

    fn wake_reader(&mut self) {
        self.reader.take().into_iter().for_each(Waker::wake);
    }
}

/// The side of a body that the call's task fills. Dropping it ends the body.
pub(crate) struct Inbox(Arc<Mutex<Queue>>);

impl Inbox {
    /// Takes all that h2 has received. The task must poll the handler afterwards.
    pub(crate) fn fill(&self, context: &mut Context<'_>) {
        let queue = &mut *lock(&self.0);
        while let Some(stream) = &mut queue.stream {
            if queue.end.is_some() {
                // The trailers of a request are ignored.
                drop(stream.poll_trailers(context));
                break;
            }
            let Poll::Ready(next) = stream.poll_data(context) else { break };
            queue.add(next);
        }
        let is_other_task = |reader: &Waker| !reader.will_wake(context.waker());
        if (queue.bytes > 0 || queue.end.is_some())
            && queue.reader.as_ref().is_some_and(is_other_task)
        {
            queue.wake_reader();
        }
    }

    /// Counts what the handler has not read. If there is no memory for it, the body fails.
    pub(crate) fn count(&self, admission: &Admission, caller: &Caller) {
        let queue = &mut *lock(&self.0);
        if queue.bytes <= queue.held.as_ref().map_or(0, Permit::amount) {
            return;
        }
        if let Err(refusal) = admission.hold_unread(caller, &mut queue.held, queue.bytes) {
            queue.discard();
            queue.end = Some(Err(from_refusal(refusal)));
            queue.wake_reader();
        }
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        let queue = &mut *lock(&self.0);
        queue.stream = None;
        queue.end.get_or_insert_with(|| Err(Status::cancelled("the call has ended")));
        queue.wake_reader();
    }
}

/// The side of a body that the handler reads.
struct Arriving {
    queue: Arc<Mutex<Queue>>,
    /// The bytes that the client has announced.
    length: Option<u64>,
}

impl HttpBody for Arriving {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let queue = &mut *lock(&self.queue);
        if let Some(data) = queue.pop() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        let Some(end) = &mut queue.end else {
            queue.reader = Some(context.waker().clone());
            return Poll::Pending;
        };
        // An error is returned once; later polls see an ordinary end.
        Poll::Ready(mem::replace(end, Ok(())).err().map(Err))
    }

    fn size_hint(&self) -> SizeHint {
        self.length.map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}

impl Drop for Arriving {
    fn drop(&mut self) {
        lock(&self.queue).discard();
    }
}
