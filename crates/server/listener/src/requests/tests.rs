//! Tests of admission, deadlines and the drain in a real server with plain HTTP/2 requests, because tonic's client
//! would add its own timeout.

use core::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use h2::client::SendRequest;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpListener, TcpStream};
use tonic::{Code, codegen::BoxFuture};

use super::*;
use crate::tests::{ACQUIRE, CHECK, KEEP_ALIVE, PROTOCOL, PUT, RANGE, RENEW, WATCH};
use quorate_api::{Call, Drain, Limits};
use quorate_proto::{command::v1::Reason, status::reason};

type Request = http::Request<Body>;
type Response = http::Response<Body>;

const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The front end of a node, with one handler for all services.
struct Node {
    requests: Arc<Requests>,
    drain: Drain,
    metrics: Metrics,
}

impl Node {
    fn new<F, R>(limits: Limits, handler: F) -> Self
    where
        F: Fn(Request) -> R + Clone + Send + Sync + 'static,
        R: Future<Output = Response> + Send + 'static,
    {
        let (drain, metrics) = (Drain::default(), Metrics::new());
        let admission = Admission::new(&limits, drain.clone(), Default::default(), &metrics);
        let mut services = Services::default();
        for (name, _) in PROTOCOL.operations.iter().map(names) {
            let handler = handler.clone();
            services = services.with_handler(name, move |request| {
                let handler = handler.clone();
                Box::pin(async move { Ok(handler(request).await) })
            });
        }
        let reporters = Reporters {
            metrics: metrics.clone(),
            exceeded: ExceededLog::default(),
            slow: SlowLog::new(Duration::ZERO),
            spans: Spans::default(),
            activity: Arc::default(),
        };
        Self {
            requests: Arc::new(Requests::with(
                &PROTOCOL,
                admission,
                None,
                services,
                reporters.into(),
            )),
            drain,
            metrics,
        }
    }

    /// A call without a socket. It is admitted before this returns.
    fn call(&self, path: &str) -> impl Future<Output = Response> + use<> {
        let request = http::Request::post(path).body(Body::empty()).unwrap();
        let response = self.requests.call(Caller::default(), request);
        async { response.await.unwrap() }
    }
}

fn answer(status: Status) -> Response {
    status.into_http()
}

/// A connection to a server for the node.
async fn serve(node: &Node) -> SendRequest<Bytes> {
    let (requests, caller) = (Arc::clone(&node.requests), Caller::default());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = service_fn(move |request: http::Request<Incoming>| {
        requests.call(caller.clone(), request.map(Body::new))
    });
    let socket = TcpStream::connect(address).await.unwrap();
    let accepted = TokioIo::new(listener.accept().await.unwrap().0);
    let served: BoxFuture<(), hyper::Error> =
        Box::pin(http2::Builder::new(TokioExecutor::new()).serve_connection(accepted, service));
    tokio::spawn(served);
    let (requests, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    requests
}

/// The code and the message of the response to a call.
async fn call(requests: &SendRequest<Bytes>, path: &str, timeout: &str) -> (Code, String) {
    let mut request = http::Request::post(format!("http://test{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    if !timeout.is_empty() {
        request = request.header("grpc-timeout", timeout);
    }
    let mut requests = requests.clone().ready().await.unwrap();
    let (response, mut body) = requests.send_request(request.body(()).unwrap(), false).unwrap();
    // The handler may have responded before; then the body is not read.
    let _ = body.send_data(Bytes::from_static(&[0; 5]), true);
    let response = tokio::time::timeout(WAIT_TIMEOUT, response).await.expect("an answer").unwrap();
    let header = |name| response.headers().get(name).map_or("", |value| value.to_str().unwrap());
    let code = Code::from_bytes(header("grpc-status").as_bytes());
    (code, header("grpc-message").replace("%20", " "))
}

async fn hang(_: Request) -> Response {
    core::future::pending().await
}

#[tokio::test]
async fn an_expired_deadline_is_never_reported_as_cancelled() {
    let node = Node::new(Limits::default(), hang);
    let server = serve(&node).await;
    let mut calls = tokio::task::JoinSet::new();
    for round in 0..200 {
        let server = server.clone();
        let timeout = format!("{}m", 20 + round % 40);
        calls.spawn(async move { call(&server, PUT, &timeout).await });
    }
    for (code, message) in calls.join_all().await {
        assert_eq!(code, Code::DeadlineExceeded, "{message}");
        // On a busy machine, some expire before they are admitted.
        let says = ["may still take effect", "nothing was done"];
        assert!(says.iter().any(|says| message.contains(says)), "{message}");
    }
    let (_, message) = call(&server, PUT, "1S").await;
    assert!(message.contains("may still take effect"), "{message}");
    let (code, message) = call(&server, RANGE, "20m").await;
    assert_eq!(code, Code::DeadlineExceeded);
    assert!(!message.contains("unknown"), "a read changes nothing: {message}");
    assert_eq!(call(&server, CHECK, "20m").await.0, Code::DeadlineExceeded);
    assert_eq!(call(&server, PUT, "0m").await.0, Code::DeadlineExceeded);
}

#[tokio::test]
async fn a_handler_that_keeps_its_deadline_has_the_last_word() {
    let node = Node::new(Limits::default(), async |mut request: Request| {
        let call: Call = request.extensions_mut().remove().unwrap();
        tokio::time::sleep_until(call.deadline().unwrap()).await;
        answer(Status::deadline_exceeded("certainly not proposed"))
    });
    let server = serve(&node).await;
    for _ in 0..20 {
        let (code, message) = call(&server, PUT, "30m").await;
        // On a busy machine, it may expire before it is admitted.
        let says = ["certainly not proposed", "nothing was done"];
        assert!(says.iter().any(|says| message.contains(says)), "{message}");
        assert_eq!(code, Code::DeadlineExceeded);
    }
    let answer = call(&server, PUT, "1S").await;
    assert_eq!(answer, (Code::DeadlineExceeded, "certainly not proposed".to_owned()));
}

#[tokio::test]
async fn what_is_too_much_is_refused_by_kind() {
    let limits = Limits { calls_max: 2, streams_max: 1, ..Limits::default() };
    let running = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&running);
    let node = Node::new(limits, move |request| {
        count.fetch_add(1, Relaxed);
        hang(request)
    });
    let server = serve(&node).await;
    let hold = |path: &'static str| {
        let server = server.clone();
        tokio::spawn(async move { call(&server, path, "").await });
    };
    hold(PUT);
    hold(RANGE);
    hold(WATCH);
    let held = async {
        while running.load(Relaxed) < 3 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, held).await.expect("the calls arrive");
    for path in [PUT, RANGE, WATCH] {
        assert_eq!(call(&server, path, "").await.0, Code::ResourceExhausted, "{path}");
    }
    let keep_alive = call(&server, KEEP_ALIVE, "20m").await;
    assert_eq!(keep_alive.0, Code::DeadlineExceeded, "watches take no place of a session");
    let renewal = call(&server, RENEW, "20m").await;
    assert_eq!(renewal.0, Code::DeadlineExceeded, "nor do changes take one of a held lock");
    let acquire = call(&server, ACQUIRE, "20m").await;
    assert_eq!(acquire.0, Code::DeadlineExceeded, "only its request says whether it waits");
    assert_eq!(call(&server, CHECK, "20m").await.0, Code::DeadlineExceeded, "health is let in");
}

#[tokio::test]
async fn a_call_holds_one_slot_from_its_arrival_until_it_is_dropped() {
    let node = Node::new(Limits { calls_max: 2, streams_max: 0, ..Limits::default() }, hang);
    // No call can wait. An admitted call hangs, and is dropped after its first poll.
    let refusal = || {
        let response = futures_util::FutureExt::now_or_never(node.call(PUT))?;
        reason(&Status::from_header_map(response.headers()).unwrap())
    };
    let _first = node.call(PUT);
    assert_eq!(refusal(), None);
    let second = node.call(PUT);
    assert_eq!(refusal(), Some(Reason::Overloaded));
    assert!(node.metrics.encode().contains("method=\"Put\",code=\"RESOURCE_EXHAUSTED\"} 1"));
    drop(second);
    assert_eq!(refusal(), None);
    let _third = node.call(PUT);
    node.drain.streams.cancel();
    assert_eq!(refusal(), Some(Reason::Draining), "a full node must not hide that it drains");
}

#[tokio::test]
async fn a_place_is_free_again_after_the_answer_or_the_streams_end() {
    let limits = Limits { calls_max: 1, streams_max: 1, ..Limits::default() };
    let open: Arc<std::sync::Mutex<Vec<Call>>> = Arc::default();
    let kept = Arc::clone(&open);
    let node = Node::new(limits, move |mut request: Request| {
        // As the task of a stream does; a unary handler drops it.
        let call: Call = request.extensions_mut().remove().unwrap();
        if request.uri().path() == WATCH {
            kept.lock().unwrap().push(call);
        }
        async { answer(Status::ok("")) }
    });
    let server = serve(&node).await;
    for _ in 0..3 {
        assert_eq!(call(&server, PUT, "").await.0, Code::Ok);
    }
    assert_eq!(call(&server, WATCH, "").await.0, Code::Ok);
    assert_eq!(call(&server, WATCH, "").await.0, Code::ResourceExhausted, "the stream is open");
    open.lock().unwrap().clear();
    assert_eq!(call(&server, WATCH, "").await.0, Code::Ok);
}

#[tokio::test]
async fn a_draining_node_takes_no_calls_and_stays_observable() {
    let node = Node::new(Limits::default(), async |_| answer(Status::ok("")));
    let server = serve(&node).await;
    node.drain.streams.cancel();
    assert_eq!(call(&server, PUT, "").await.0, Code::Unavailable);
    assert_eq!(call(&server, WATCH, "").await.0, Code::Unavailable);
    assert_eq!(call(&server, CHECK, "").await.0, Code::Ok);
}

#[tokio::test]
async fn a_call_without_a_row_reaches_no_handler() {
    let node = Node::new(Limits::default(), async |_| answer(Status::ok("")));
    let server = serve(&node).await;
    for path in
        ["/quorate.kv.v1.KvService/Nothing", "/quorate.raft.v1.RaftService/RequestVote", "/"]
    {
        assert_eq!(call(&server, path, "").await.0, Code::Unimplemented, "{path}");
    }
}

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

async fn next(body: &mut Pin<Box<Body>>) -> Option<Result<Frame<Bytes>, Status>> {
    std::future::poll_fn(|context| body.as_mut().poll_frame(context)).await
}

#[tokio::test]
async fn a_drain_ends_an_open_stream_with_a_status_that_says_where_to_go() {
    let node = Node::new(Limits::default(), async |_| Response::new(Body::new(Never)));
    let response = node.call(WATCH).await;
    let mut body = Box::pin(response.into_body());
    {
        let open =
            tokio::time::timeout(std::time::Duration::from_millis(20), next(&mut body)).await;
        assert!(open.is_err(), "the stream is open");
    }
    node.drain.streams.cancel();
    let frame = next(&mut body).await.expect("a frame").expect("no error");
    let trailers = frame.into_trailers().expect("trailers");
    let status = Status::from_header_map(&trailers).expect("a status");
    assert_eq!(status.code(), Code::Unavailable);
    assert_eq!(reason(&status), Some(Reason::Draining));
    assert!(next(&mut body).await.is_none(), "the body is over");
    drop(body);
    assert!(node.metrics.encode().contains("method=\"Watch\",code=\"UNAVAILABLE\"} 1"));
}

#[tokio::test]
async fn a_request_that_may_be_proposed_outlives_the_streams_and_ends_as_unknown() {
    for path in [PUT, ACQUIRE] {
        let node = Node::new(Limits::default(), hang);
        let mut answer = Box::pin(node.call(path));
        node.drain.streams.cancel();
        let early = tokio::time::timeout(std::time::Duration::from_millis(20), &mut answer).await;
        assert!(early.is_err(), "{path} is given time to finish");
        node.drain.requests.cancel();
        let response = answer.await;
        let status = Status::from_header_map(response.headers()).expect("a status");
        assert_eq!(reason(&status), Some(Reason::OutcomeUnknown), "{path}");
    }
}
