//! Tests of what is counted, for how long, and what is rejected for lack of memory.

use core::{future::poll_fn, time::Duration};

use http_body_util::{Empty, Full};
use tokio::time::{advance, timeout};
use tonic::Code;

use super::*;
use crate::tests::{HEALTH_WATCH, KEEP_ALIVE, PROTOCOL, PUT, RANGE, REFLECTION, WATCH};
use quorate_api::{Admission, Arrival, Drain, Limits, Principal};
use quorate_metrics::Metrics;
use quorate_net::Caller;
use quorate_proto::{command::v1::Reason, status::reason};

/// A node with 1 MiB for its clients, and one client.
struct Node {
    admission: Admission,
    metrics: Metrics,
    caller: Caller,
}

impl Node {
    fn new() -> Self {
        let (limits, metrics) =
            (Limits { buffer_bytes_max: 1 << 20, ..Limits::default() }, Metrics::new());
        let admission = Admission::new(&limits, Drain::default(), Default::default(), &metrics);
        Self { admission, metrics, caller: Caller::default() }
    }

    /// A call with a deadline of one second.
    fn admit(&self, path: &str) -> (AdmittedCall, Ticket) {
        let arrival = Arrival {
            operation: PROTOCOL.operations.iter().find(|row| row.name == path).unwrap(),
            principal: Principal::Anonymous,
            connection: Some(self.caller.clone()),
            timeout: (path != HEALTH_WATCH).then_some(Duration::from_secs(1)),
        };
        self.admission.admit(arrival).expect("the node is idle")
    }

    fn buffers(&self, path: &str) -> Buffers {
        let (call, ticket) = self.admit(path);
        Buffers::of(&PROTOCOL, &call, &ticket)
    }

    fn answer(&self, path: &str, bytes: usize) -> Outgoing {
        let body = Body::new(Full::new(Bytes::from(vec![7; bytes])));
        Outgoing::of(self.buffers(path), body, None)
    }

    fn buffered(&self) -> usize {
        self.metrics.measure_overload();
        let page = self.metrics.encode();
        let row = page.lines().find_map(|line| line.strip_prefix("quorate_buffered_bytes "));
        row.expect("it is exported").parse().expect("a number")
    }
}

async fn next(response: &mut Outgoing) -> Option<Frame<Bytes>> {
    let next = poll_fn(|context| response.poll_frame(context));
    let next = timeout(Duration::from_secs(3_600), next).await.expect("it continues");
    next.map(|frame| frame.expect("no error"))
}

fn status(frame: Option<Frame<Bytes>>) -> Status {
    let trailers = frame.expect("a frame").into_trailers().expect("trailers");
    Status::from_header_map(&trailers).expect("a status")
}

/// The start of a message of `size` bytes, with a field that the RPC does not know.
fn message(sent: usize, size: usize) -> Request<Body> {
    let mut data = vec![0];
    data.extend(u32::try_from(size).unwrap().to_be_bytes());
    data.push(15 << 3 | 2);
    prost::encode_length_delimiter(size - 4, &mut data).unwrap();
    data.resize(PREFIX_BYTES + sent, 0);
    Request::new(Body::new(Full::new(Bytes::from(data))))
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_until_all_of_it_fits_and_counts_until_it_is_answered() {
    let node = Node::new();
    let read = async |sent, size| {
        let (request, held) = node.buffers(PUT).count_request(message(sent, size));
        let mut body = request.into_body();
        (body.receive().await, body, held)
    };
    let _announced = read(0, 100_000).await;
    assert_eq!(node.buffered(), 0);
    let (cut, stream, _) = read(5_000, 60_000).await;
    assert_eq!(cut.expect_err("most is missing").code(), Code::Internal);
    assert_eq!(node.buffered(), PREFIX_BYTES + 60_000);
    let (whole, _, handler) = read(60_000, 60_000).await;
    whole.expect("there is memory");
    let mut third = core::pin::pin!(read(60_000, 60_000));
    assert!(
        futures_util::FutureExt::now_or_never(&mut third).is_none(),
        "the connection has its share"
    );
    assert_eq!(node.buffered(), 3 * (PREFIX_BYTES + 60_000));
    drop(handler);
    third.await.0.expect("it has waited");
    drop(stream);
    assert_eq!(node.buffered(), 0);
}

#[tokio::test]
async fn a_call_steps_aside_before_a_large_message_is_decoded_and_before_its_handler_runs() {
    for (size, steps) in [(INLINE_BYTES_MAX / 2, 0), (INLINE_BYTES_MAX, 2)] {
        let mut body = Node::new().buffers(PUT).count_request(message(size, size)).0.into_body();
        let (mut pending, mut bytes) = (0, 0);
        let context = &mut Context::from_waker(std::task::Waker::noop());
        loop {
            match Pin::new(&mut body).poll_frame(context) {
                Poll::Pending => pending += 1,
                Poll::Ready(Some(frame)) => bytes += frame.unwrap().data_ref().unwrap().len(),
                Poll::Ready(None) => break,
            }
        }
        assert_eq!((pending, bytes), (steps, PREFIX_BYTES + size));
    }
}

#[tokio::test(start_paused = true)]
async fn the_unread_part_of_a_response_is_freed_at_its_deadline() {
    let node = Node::new();
    let mut response = node.answer(RANGE, 200_000);
    let first = next(&mut response).await.expect("a piece");
    assert_eq!(first.data_ref().map(Bytes::len), Some(PIECE_BYTES));
    assert_eq!(node.buffered(), 200_000);
    let freed = async {
        while node.buffered() > PIECE_BYTES {
            advance(Duration::from_millis(100)).await;
        }
    };
    timeout(Duration::from_secs(60), freed).await.expect("its deadline passes");
    assert_eq!(node.buffered(), PIECE_BYTES, "what was handed over is still held");
    assert_eq!(status(next(&mut response).await).code(), Code::DeadlineExceeded);
    drop(first);
    assert_eq!(node.buffered(), 0);
}

#[tokio::test]
async fn an_answer_comes_whole_in_pieces_and_a_small_one_as_it_is() {
    let node = Node::new();
    for size in
        [1, Memory::UNCOUNTED_MAX, Memory::UNCOUNTED_MAX + 1, PIECE_BYTES, PIECE_BYTES + 1, 200_000]
    {
        let (mut response, mut read) = (node.answer(RANGE, size), Vec::new());
        while let Some(frame) = next(&mut response).await {
            let data = frame.into_data().expect("data");
            assert!(data.len() <= PIECE_BYTES);
            read.extend_from_slice(&data);
        }
        assert_eq!(read, vec![7; size]);
        assert_eq!(node.buffered(), 0, "{size} bytes were read");
    }
}

#[tokio::test(start_paused = true)]
async fn where_there_is_no_memory_answers_are_refused_and_streams_wait() {
    let node = Node::new();
    let mut unread = node.answer(WATCH, 300_000);
    let first = next(&mut unread).await;
    let refused = status(next(&mut node.answer(RANGE, 10_000)).await);
    assert_eq!(reason(&refused), Some(Reason::Overloaded));
    assert!(refused.message().contains("this connection has reached"), "{}", refused.message());
    assert!(next(&mut node.answer(PUT, 10_000)).await.is_some_and(|frame| frame.is_data()));
    let _queue = node.admission.connection_memory().unread(None).count(1 << 20);
    let unknown = status(next(&mut node.answer(PUT, 10_000)).await);
    assert_eq!(reason(&unknown), Some(Reason::OutcomeUnknown), "it was carried out");
    assert!(
        next(&mut node.answer(PUT, Memory::UNCOUNTED_MAX))
            .await
            .is_some_and(|frame| frame.is_data())
    );
    assert!(next(&mut node.answer(KEEP_ALIVE, 10)).await.is_some(), "sessions do not wait");
    let other =
        Node { caller: Caller::default(), admission: node.admission.clone(), ..Node::new() };
    assert!(next(&mut other.answer(RANGE, 10_000)).await.is_some_and(|frame| frame.is_data()));

    let mut waiting = node.answer(WATCH, 10_000);
    let early = timeout(Duration::from_millis(500), next(&mut waiting)).await;
    assert!(early.is_err(), "the connection has its share");
    drop((first, unread));
    assert!(next(&mut waiting).await.is_some_and(|frame| frame.is_data()));
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_gets_no_memory_ends_with_a_reason() {
    let node = Node::new();
    let _others = node.admission.connection_memory().bytes(None).count(1 << 20);
    let ended = status(next(&mut node.answer(WATCH, 10)).await);
    assert_eq!(reason(&ended), Some(Reason::Overloaded));
    assert!(ended.message().contains("--buffer-memory"), "{}", ended.message());
}

#[tokio::test(start_paused = true)]
async fn reflection_ends_at_a_deadline_and_a_watch_of_the_health_does_not() {
    struct Never;

    impl HttpBody for Never {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Pending
        }
    }
    let node = Node::new();
    let open = |path| Outgoing::of(node.buffers(path), Body::new(Never), None);
    assert_eq!(status(next(&mut open(REFLECTION)).await).code(), Code::DeadlineExceeded);
    let watch = timeout(Duration::from_secs(3_000), next(&mut open(HEALTH_WATCH))).await;
    assert!(watch.is_err(), "it lasts");
    let permit = node.admit(REFLECTION).1.permit().expect("there are some");
    let held = Arc::downgrade(&permit);
    let body = Outgoing::of(node.buffers(REFLECTION), Body::new(Empty::new()), Some(permit));
    assert!(held.upgrade().is_some(), "it has its permit for as long as it is open");
    drop(body);
    assert!(held.upgrade().is_none());
}
