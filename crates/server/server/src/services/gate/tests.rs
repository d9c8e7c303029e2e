//! Tests of the gate in a real server with plain HTTP/2 requests, because tonic's client
//! would add its own timeout.

use core::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use h2::client::SendRequest;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpListener, TcpStream};
use tonic::{Code, codegen::BoxFuture};

use super::*;
use crate::services::methods::find;
use quorate_types::Duration;

type Request = http::Request<Body>;
type Response = http::Response<Body>;

const PUT: &str = "/quorate.kv.v1.KvService/Put";
const RANGE: &str = "/quorate.kv.v1.KvService/Range";
const WATCH: &str = "/quorate.kv.v1.KvService/Watch";
const RENEW: &str = "/quorate.lock.v1.LockService/Renew";
const KEEP_ALIVE: &str = "/quorate.session.v1.SessionService/KeepAlive";
const CHECK: &str = "/grpc.health.v1.Health/Check";

const PATIENCE: Duration = Duration::from_secs(10);

fn pass<R>(
    gate: &Gate,
    request: Request,
    handler: impl FnOnce(Request) -> R + Send + 'static,
) -> Answer
where
    R: Future<Output = Response> + Send,
{
    gate.pass(request, |request| Box::pin(async { Ok(handler(request).await) }))
}

/// A server with the gate in front of one handler, and a connection to it.
async fn serve<F, R>(gate: Gate, handler: F) -> SendRequest<Bytes>
where
    F: Fn(Request) -> R + Clone + Send + Sync + 'static,
    R: Future<Output = Response> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = service_fn(move |request: http::Request<Incoming>| {
        pass(&gate, request.map(Body::new), handler.clone())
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
    let response = tokio::time::timeout(PATIENCE, response).await.expect("an answer").unwrap();
    let header = |name| response.headers().get(name).map_or("", |value| value.to_str().unwrap());
    let code = Code::from_bytes(header("grpc-status").as_bytes());
    (code, header("grpc-message").replace("%20", " "))
}

fn admission(limits: Limits, drain: &CancellationToken) -> Admission {
    Admission::new(&limits, drain.clone(), LeaderHint::default(), &Metrics::new())
}

fn gate(limits: Limits) -> (Gate, CancellationToken) {
    let drain = CancellationToken::new();
    (Gate::new(limits, admission(limits, &drain), Metrics::new()), drain)
}

async fn hang(_: Request) -> Response {
    core::future::pending().await
}

#[tokio::test]
async fn an_expired_deadline_is_never_told_as_cancelled() {
    let (gate, _drain) = gate(Limits::default());
    let server = serve(gate, hang).await;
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
    let (gate, _drain) = gate(Limits::default());
    let server = serve(gate, async |mut request: Request| {
        let call: Call = request.extensions_mut().remove().unwrap();
        tokio::time::sleep_until(call.deadline.unwrap()).await;
        answer(Status::deadline_exceeded("certainly not proposed"))
    })
    .await;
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
    for control in [OverloadControl::Adaptive, OverloadControl::Fixed] {
        refuse_by_kind(control).await;
    }
}

async fn refuse_by_kind(overload_control: OverloadControl) {
    let limits = Limits { calls_max: 2, waits_max: 1, streams_max: 1, ..Limits::default() };
    let limits = Limits { overload_control, ..limits };
    let (gate, _drain) = gate(limits);
    let running = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&running);
    let server = serve(gate, move |request| {
        count.fetch_add(1, Relaxed);
        hang(request)
    })
    .await;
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
    tokio::time::timeout(PATIENCE, held).await.expect("the calls arrive");
    for path in [PUT, RANGE, WATCH] {
        assert_eq!(call(&server, path, "").await.0, Code::ResourceExhausted, "{path}");
    }
    let keep_alive = call(&server, KEEP_ALIVE, "20m").await;
    assert_eq!(keep_alive.0, Code::DeadlineExceeded, "watches take no place of a session");
    if overload_control == OverloadControl::Adaptive {
        let renewal = call(&server, RENEW, "20m").await;
        assert_eq!(renewal.0, Code::DeadlineExceeded, "nor do changes take one of a held lock");
    }
    let acquire = call(&server, "/quorate.lock.v1.LockService/Acquire", "20m").await;
    assert_eq!(acquire.0, Code::DeadlineExceeded, "waiting has places of its own");
    assert_eq!(call(&server, CHECK, "20m").await.0, Code::DeadlineExceeded, "health is let in");
}

#[tokio::test]
async fn a_call_is_judged_once_and_its_place_goes_with_it() {
    let limits = Limits { calls_max: 2, ..Limits::default() };
    let drain = CancellationToken::new();
    let admission = admission(limits, &drain);
    let gate = Gate::new(limits, admission.clone(), Metrics::new());
    let running = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&running);
    let handler = move |request| {
        count.fetch_add(1, Relaxed);
        hang(request)
    };
    // As `server::requests` does.
    let arrives = || {
        let request = http::Request::post(PUT).body(Body::empty());
        let mut request = request.expect("it is well formed");
        let put = find(PUT).expect("it has a row");
        let refused = admission.reject(put, &mut request);
        refused.map_or(Ok(request), |refused| Err(code_in(refused.headers())))
    };
    let mut calls = Vec::new();
    for number in 1..=2 {
        // If the gate took a second permit for it, there would be none.
        let call = pass(&gate, arrives().expect("there is room"), handler.clone());
        calls.push(tokio::spawn(call));
        let runs = async {
            while running.load(Relaxed) < number {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(PATIENCE, runs).await.expect("it is let in");
    }
    assert_eq!(arrives().expect_err("both are taken"), Some(Code::ResourceExhausted));
    let given_up = calls.pop().expect("there are two");
    given_up.abort();
    assert!(given_up.await.expect_err("it hung").is_cancelled());
    calls.push(tokio::spawn(pass(&gate, arrives().expect("its place is free again"), handler)));
    assert!(arrives().is_err());
    drain.cancel();
    assert!(arrives().is_ok(), "the gate says that it drains, which a full node must not hide");
}

#[tokio::test]
async fn a_place_is_free_again_after_the_answer_or_the_streams_end() {
    let limits = Limits { calls_max: 1, waits_max: 1, streams_max: 1, ..Limits::default() };
    let (gate, _drain) = gate(limits);
    let open: Arc<std::sync::Mutex<Vec<Call>>> = Arc::default();
    let kept = Arc::clone(&open);
    let server = serve(gate, move |mut request: Request| {
        // As the task of a stream does; a unary handler drops it.
        let call: Call = request.extensions_mut().remove().unwrap();
        if request.uri().path() == WATCH {
            kept.lock().unwrap().push(call);
        }
        async { answer(Status::ok("")) }
    })
    .await;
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
    let (gate, drain) = gate(Limits::default());
    let server = serve(gate, async |_| answer(Status::ok(""))).await;
    drain.cancel();
    assert_eq!(call(&server, PUT, "").await.0, Code::Unavailable);
    assert_eq!(call(&server, WATCH, "").await.0, Code::Unavailable);
    assert_eq!(call(&server, CHECK, "").await.0, Code::Ok);
}

#[tokio::test]
async fn a_call_without_a_row_reaches_no_handler() {
    let (gate, _drain) = gate(Limits::default());
    let server = serve(gate, async |_| answer(Status::ok(""))).await;
    for path in
        ["/quorate.kv.v1.KvService/Nothing", "/quorate.raft.v1.RaftService/RequestVote", "/"]
    {
        assert_eq!(call(&server, path, "").await.0, Code::Unimplemented, "{path}");
    }
}
