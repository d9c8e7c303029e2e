//! Tests that what a client makes a connection hold is counted and bounded, over real sockets.

use std::{future::ready, sync::Mutex};

use futures_util::stream;
use h2::client::{Builder, SendRequest};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::time::{Instant, sleep_until};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Code, Status};

use super::*;
use crate::Listener;
use quorate_api::{Drain, Limits};
use quorate_metrics::Metrics;
use quorate_net::{ListenOptions, Pool, incoming};
use quorate_runtime::tcp::TcpListener;
use quorate_types::{Duration, lock};

const LIMIT: Duration = Duration::from_secs(60);
const MIB: usize = 1 << 20;

/// The preface, and settings with the largest window for streams.
const START: &[u8] =
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x06\x04\0\0\0\0\0\0\x04\x7f\xff\xff\xff";

/// Keeps the bodies of requests without reading them. It answers `/` with endless small frames, and
/// other paths never.
#[derive(Clone, Debug, Default)]
struct Unread(Arc<Mutex<Vec<Body>>>);

impl Handler for Unread {
    fn has_http1(&self) -> bool {
        false
    }

    fn call(&self, _: Caller, request: Request<Body>) -> ResponseFuture {
        let is_answered = request.uri().path() == "/";
        lock(&self.0).push(request.into_body());
        if !is_answered {
            return Box::pin(pending());
        }
        let frames =
            stream::repeat_with(|| Ok::<_, Status>(Frame::data(Bytes::from(vec![0; 4_000]))));
        Box::pin(ready(Ok(Response::new(Body::new(StreamBody::new(frames))))))
    }
}

/// A listener with 16 MiB for its clients.
struct Node {
    address: std::net::SocketAddr,
    admission: Admission,
    metrics: Metrics,
    bodies: Unread,
    _serves: quorate_health::Reporter,
    _stop: DropGuard,
}

impl Node {
    async fn start(is_enforced: bool) -> Self {
        let calls = Limits { buffer_bytes_max: 16 * MIB, ..Limits::default() };
        let metrics = Metrics::new();
        let admission = Admission::new(&calls, Drain::default(), Default::default(), &metrics);
        admission.connection_memory().set_enforced(is_enforced);
        let limits = ConnectionLimits {
            connections_max: 100,
            peer_connections_max: 0,
            unauthenticated_bytes_max: 4 * MIB,
            streams_per_connection_max: 200,
            header_bytes_max: 64 << 10,
            handshake_timeout: LIMIT,
            keepalive_interval: LIMIT,
            keepalive_timeout: LIMIT,
        };
        let socket =
            TcpListener::bind(std::net::SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let (address, stop) = (socket.local_addr().unwrap(), CancellationToken::new());
        let options = ListenOptions {
            listener: "client",
            pool: Pool::for_clients(&limits, admission.connection_memory()),
            handshake_timeout: LIMIT,
            tls: None,
            meter: Arc::new(()),
        };
        let (incoming, bodies) = (incoming(socket, options), Unread::default());
        let health = quorate_health::Health::new();
        let mut serves = health.reporter("serves", Default::default()).unwrap();
        while !health.watch().borrow().checks["serves"].state.is_up() {
            serves.report(quorate_health::Outcome::passing());
        }
        let options = crate::ListenerOptions {
            limits,
            stop: stop.clone(),
            gate: crate::Gate { health, check: "serves" },
            has_sticky_clients: false,
            admission: admission.clone(),
        };
        Listener::new(incoming, options).serve(bodies.clone());
        Self { address, admission, metrics, bodies, _serves: serves, _stop: stop.drop_guard() }
    }

    async fn connect(&self) -> SendRequest<Bytes> {
        let tcp = TcpStream::connect(self.address).await.unwrap();
        let (requests, connection) = Builder::new().handshake(tcp).await.unwrap();
        tokio::spawn(connection);
        requests
    }

    async fn send_raw(&self, frames: &[Vec<u8>]) -> TcpStream {
        let mut tcp = TcpStream::connect(self.address).await.unwrap();
        tcp.write_all(START).await.unwrap();
        // The node's windows are open after its WINDOW_UPDATE, and after its settings are acknowledged.
        let mut head = [0; 9];
        while head[3] != 8 {
            timeout(LIMIT, tcp.read_exact(&mut head)).await.expect("a frame").unwrap();
            tcp.read_exact(&mut vec![0; head[2].into()]).await.unwrap();
        }
        tcp.write_all(&[frame(4, 1, 0, &[]), frames.concat()].concat()).await.unwrap();
        tcp
    }

    async fn buffers(&self, is_expected: impl Fn(usize) -> bool) {
        let (bytes, limit) =
            (|| self.admission.connection_memory().buffered_bytes(), Instant::now() + LIMIT);
        while !is_expected(bytes()) {
            assert!(Instant::now() < limit, "{} bytes are counted", bytes());
            sleep_until(Instant::now() + Duration::from_millis(2)).await;
        }
    }
}

async fn open(requests: &SendRequest<Bytes>) -> (h2::client::ResponseFuture, SendStream<Bytes>) {
    let request = Request::post("http://node/unread").body(()).unwrap();
    requests.clone().ready().await.unwrap().send_request(request, false).unwrap()
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

#[tokio::test]
async fn a_request_counts_until_its_handler_reads_it_and_arrives_in_order() {
    let node = Node::start(false).await;
    let (_answer, mut body) = open(&node.connect().await).await;
    let sent: Vec<u8> = (0..=250).cycle().take(3 * MIB).collect();
    for (number, part) in sent.chunks(20_000).enumerate() {
        let (first, rest) = part.split_at(number);
        body.send_data(Bytes::copy_from_slice(first), false).unwrap();
        body.send_data(Bytes::copy_from_slice(rest), false).unwrap();
    }
    body.send_trailers(http::HeaderMap::new()).unwrap();
    node.buffers(|bytes| bytes == STREAM_WINDOW_BYTES as usize).await;
    let unread = lock(&node.bodies.0).pop().unwrap();
    let read = timeout(LIMIT, unread.collect()).await.expect("the window opens").unwrap();
    assert!(read.to_bytes() == sent);
    node.buffers(|bytes| bytes == 0).await;
}

#[tokio::test]
async fn unread_requests_block_no_other_call_and_fail_with_a_reason_beyond_their_budget() {
    let node = Node::start(false).await;
    let (requests, mut calls) = (node.connect().await, Vec::new());
    let window = STREAM_WINDOW_BYTES as usize;
    // Together they are as large as the budget, and as the connection's first window.
    for _ in 0..=16 * MIB / window {
        node.buffers(|bytes| bytes == calls.len() * window).await;
        let (answer, mut body) = open(&requests).await;
        body.send_data(vec![0; window].into(), false).unwrap();
        calls.push((answer, body));
    }
    let refusals = r#"reason="bytes"} 1"#;
    node.buffers(|_| node.metrics.encode().contains(refusals)).await;
    let refused = lock(&node.bodies.0).pop().unwrap();
    let status = timeout(LIMIT, refused.collect()).await.expect("it has ended").unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
}

#[tokio::test]
async fn a_connection_outlives_a_burst_of_cancelled_calls() {
    let node = Node::start(false).await;
    let call = |stream| frame(1, 4, stream, b"\x83\x86\x85");
    let cancel = |stream| frame(3, 0, stream, &u32::from(Reason::CANCEL).to_be_bytes());
    let cancelled = (1..100).step_by(2).flat_map(|stream| [call(stream), cancel(stream)]);
    let frames = cancelled.chain([call(101), frame(0, 0, 101, &[0; 5_000])]);
    let _tcp = node.send_raw(&Vec::from_iter(frames)).await;
    node.buffers(|bytes| bytes == 5_000).await;
}

#[tokio::test]
async fn small_responses_count_while_the_socket_is_not_read() {
    let node = Node::start(false).await;
    let window = frame(8, 0, 0, &0x7000_0000_u32.to_be_bytes());
    let calls = (0..20).map(|call| frame(1, 5, 2 * call + 1, b"\x83\x86\x84"));
    let tcp = node.send_raw(&Vec::from_iter(std::iter::once(window).chain(calls))).await;
    // h2 queues 400 KiB for each stream.
    node.buffers(|bytes| bytes > 7 * MIB).await;
    drop(tcp);
    node.buffers(|bytes| bytes == 0).await;
}

#[tokio::test]
async fn an_unfinished_header_block_counts() {
    let node = Node::start(false).await;
    let value = [&b"\0\x01x\x7f\xff\xff\x02"[..], &[b'x'; 15_993]].concat();
    let tcp = node.send_raw(&[frame(1, 0, 1, &value), frame(9, 0, 1, &[b'x'; 16_000])]).await;
    node.buffers(|bytes| (32_000..33_000).contains(&bytes)).await;
    drop(tcp);
    node.buffers(|bytes| bytes == 0).await;
    // Each byte is a header from the static table.
    let _tcp = node.send_raw(&[frame(1, 0, 1, &[0x90; 400])]).await;
    node.buffers(|bytes| bytes > 25_000).await;
}

#[tokio::test]
async fn a_long_uri_counts() {
    let node = Node::start(false).await;
    let request = Request::post(format!("http://node/unread?{}", "a".repeat(15_000)));
    let mut requests = node.connect().await.ready().await.unwrap();
    let _call = requests.send_request(request.body(()).unwrap(), false).unwrap();
    node.buffers(|bytes| bytes > 15_000 && !lock(&node.bodies.0).is_empty()).await;
}

#[tokio::test]
async fn the_response_to_head_has_no_body() {
    let node = Node::start(false).await;
    let mut requests = node.connect().await.ready().await.unwrap();
    let request = Request::head("http://node/").body(()).unwrap();
    let (answer, _) = requests.send_request(request, true).unwrap();
    assert!(timeout(LIMIT, answer).await.expect("a response").unwrap().body().is_end_stream());
}

#[test]
fn strangers_have_few_reflection_calls_and_one_of_others_counts_as_many_streams() {
    use crate::{rows::exempt_stream, tests};
    use quorate_api::{Arrival, Kind, Operation, Permission::Public, Principal};

    static REFLECTION: Operation = exempt_stream(tests::REFLECTION, Kind::Exempt, Public);
    static HEALTH: Operation = exempt_stream(tests::HEALTH_WATCH, Kind::HealthWatch, Public);
    let limits = Limits { streams_max: 2_000, ..Limits::default() };
    let admission = Admission::new(&limits, Drain::default(), Default::default(), &Metrics::new());
    let admit = |operation| {
        let (principal, connection) = (Principal::Anonymous, Some(Caller::default()));
        admission.admit(Arrival { operation, principal, connection, timeout: None }).ok()
    };
    let mut open = Vec::new();
    for (is_enforced, expected) in [(true, 64), (false, 64 + 2_000 / 20)] {
        admission.connection_memory().set_enforced(is_enforced);
        open.extend((0..1_000).filter_map(|_| admit(&REFLECTION)));
        assert_eq!(open.len(), expected);
        assert!(admit(&HEALTH).is_some());
    }
}

#[tokio::test]
async fn a_stranger_has_few_calls_and_few_bytes() {
    let node = Node::start(true).await;
    let (requests, mut calls) = (node.connect().await, Vec::new());
    for _ in 0..64 {
        calls.push(open(&requests).await);
    }
    let refused = timeout(LIMIT, open(&requests).await.0).await.expect("it is not served");
    assert_eq!(refused.unwrap_err().reason(), Some(Reason::REFUSED_STREAM));
    let mut frames = Vec::from([1, 3, 5, 7].map(|call| frame(1, 4, call, b"\x83\x86\x85")));
    for call in [1, 3, 5] {
        frames.extend(vec![frame(0, 0, call, &[0; 16 << 10]); 8]);
    }
    frames.push(frame(0, 1, 7, b"last"));
    let _tcp = node.send_raw(&frames).await;
    node.buffers(|_| lock(&node.bodies.0).len() == 68).await;
    let [last, large] = [(); 2].map(|()| lock(&node.bodies.0).pop().unwrap().collect());
    timeout(LIMIT, last).await.expect("the connection is still read").unwrap();
    let status = timeout(LIMIT, large).await.expect("it has ended").unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
}
