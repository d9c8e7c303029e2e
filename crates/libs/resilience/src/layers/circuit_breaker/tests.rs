//! Tests of the layer with all kinds of gRPC responses: statuses in headers and trailers, streams,
//! broken connections and callers that give up, in virtual time; and one test with a real client
//! and server.

use std::{
    fmt::Debug,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tokio_stream::StreamExt as _;
use tonic::{
    Code, Status,
    body::Body,
    transport::{Endpoint, Server},
};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tonic_types::StatusExt as _;
use tower::{Layer as _, Service, ServiceExt as _, util::BoxCloneService};

use super::*;
use crate::{
    backoff,
    circuit_breaker::{Config, SlowRate, State, Verdict},
    deadline,
    layers::{
        BoxError, Due, GrpcDeadlineLayer, Outcome, code_in, rate_limit::GrpcRateLimitLayer,
        refusal::REFUSAL_DOMAIN,
    },
    rate_limit,
};

/// The response of the service behind the layer.
#[derive(Clone, Copy)]
enum Answer {
    Headers(Code),
    Trailers(Code),
    Broken,
    Never,
    EndlessBody,
    /// One message, and then nothing.
    Talking,
    /// The headers immediately, the end after an hour.
    LongStream,
}

type Client = BoxCloneService<Request<Body>, Response<Body>, BoxError>;

fn config() -> Config {
    let open = backoff::Config {
        base: Duration::from_secs(1),
        factor: 2.0,
        jitter: 0.0,
        max: Duration::from_secs(60),
    };
    Config { consecutive_failures: Some(2), failure_rate: None, open, ..Config::default() }
}

fn layer() -> GrpcCircuitBreakerLayer {
    GrpcCircuitBreakerLayer::new(config().validate().expect("the settings are valid"))
}

fn trailers(code: Code) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", (code as i32).into());
    Ok(Frame::trailers(trailers))
}

/// A client of a service whose response the test can change.
fn client(layer: &GrpcCircuitBreakerLayer) -> (Client, Arc<Mutex<Answer>>) {
    let says = Arc::new(Mutex::new(Answer::Headers(Code::Unavailable)));
    let answer = Arc::clone(&says);
    let service = tower::service_fn(move |_: Request<Body>| {
        let answer = *answer.lock().expect("not poisoned");
        async move {
            match answer {
                Answer::Headers(code) => Ok(Status::new(code, "").into_http::<Body>()),
                Answer::Trailers(code) => {
                    let frames = [Ok(Frame::data(Bytes::from_static(b"x"))), trailers(code)];
                    Ok(Response::new(Body::new(StreamBody::new(tokio_stream::iter(frames)))))
                }
                Answer::Broken => Err(BoxError::from("reset")),
                Answer::Never => std::future::pending().await,
                Answer::LongStream => {
                    let end = tokio_stream::once(trailers(Code::Ok)).then(async |last| {
                        tokio::time::advance(Duration::from_secs(3_000)).await;
                        last
                    });
                    Ok(Response::new(Body::new(StreamBody::new(end))))
                }
                Answer::Talking => {
                    let said = Frame::data(Bytes::from_static(b"x"));
                    let said = tokio_stream::once(Ok::<_, Status>(said));
                    let body = StreamBody::new(said.chain(tokio_stream::pending()));
                    Ok(Response::new(Body::new(body)))
                }
                Answer::EndlessBody => {
                    let body = StreamBody::new(tokio_stream::pending::<Result<_, Status>>());
                    Ok(Response::new(Body::new(body)))
                }
            }
        }
    });
    (BoxCloneService::new(layer.layer(service)), says)
}

fn to(path: &str) -> Request<Body> {
    Request::builder().uri(path).body(Body::empty()).expect("it is a request")
}

/// Sends a call and reads the response to its end, which must come.
async fn call(client: &mut Client, path: &str) -> Result<Option<Status>, BoxError> {
    let answer = async {
        let response = client.ready().await?.call(to(path)).await?;
        let headers = response.headers().clone();
        let trailers = response.into_body().collect().await?.trailers().cloned();
        Ok(Status::from_header_map(&headers)
            .or_else(|| trailers.as_ref().and_then(Status::from_header_map)))
    };
    tokio::time::timeout(Duration::from_secs(3_600), answer).await.expect("it ends")
}

async fn open(client: &mut Client, path: &str) {
    for _ in 0..2 {
        assert_eq!(
            call(client, path).await.expect("it answers").expect("it has a status").code(),
            Code::Unavailable
        );
    }
}

#[tokio::test(start_paused = true)]
async fn failures_in_headers_trailers_and_transport_open_it() {
    for failure in
        [Answer::Headers(Code::Unavailable), Answer::Trailers(Code::Internal), Answer::Broken]
    {
        let layer = layer();
        let (mut client, says) = client(&layer);
        *says.lock().expect("not poisoned") = Answer::Trailers(Code::Ok);
        call(&mut client, "/a").await.expect("it answers");
        *says.lock().expect("not poisoned") = Answer::Headers(Code::NotFound);
        call(&mut client, "/a").await.expect("it answers");
        assert_eq!(layer.handle().stats().successes, 2, "the service works");
        *says.lock().expect("not poisoned") = failure;
        for _ in 0..2 {
            assert_eq!(layer.handle().state(), State::Closed);
            let _ = call(&mut client, "/a").await;
        }
        assert!(matches!(layer.handle().state(), State::Open { .. }));
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_says_who_why_and_when_and_is_not_sent() {
    let layer = layer();
    let (mut client, says) = client(&layer);
    open(&mut client, "/a").await;
    *says.lock().expect("not poisoned") = Answer::Never;
    tokio::time::advance(Duration::from_millis(400)).await;
    let refused = call(&mut client, "/a").await.expect("it answers").expect("it has a status");
    assert_eq!(refused.code(), Code::Unavailable);
    assert_eq!(
        refused.message(),
        "the circuit breaker of this service is open because 2 consecutive calls failed; \
         retry in 600ms or use another endpoint"
    );
    let info = refused.get_details_error_info().expect("it says cause");
    assert_eq!((info.reason.as_str(), info.domain.as_str()), (CIRCUIT_OPEN, REFUSAL_DOMAIN));
    assert_eq!(info.metadata["state"], "open");
    let retry = refused.get_details_retry_info().expect("it says when").retry_delay;
    assert_eq!(retry, Some(Duration::from_millis(600)));
    layer.handle().force_open();
    let refused = call(&mut client, "/a").await.expect("it answers").expect("it has a status");
    assert!(refused.get_details_retry_info().is_none() && refused.message().contains("manually"));
}

#[tokio::test(start_paused = true)]
async fn after_its_time_one_probe_closes_it_or_opens_it_for_longer() {
    let layer = layer();
    let (mut client, says) = client(&layer);
    open(&mut client, "/a").await;
    tokio::time::advance(Duration::from_secs(1)).await;
    let _ = call(&mut client, "/a").await;
    assert!(matches!(layer.handle().state(), State::Open { .. }), "the probe failed");
    *says.lock().expect("not poisoned") = Answer::Trailers(Code::Ok);
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(
        call(&mut client, "/a").await.expect("it answers").expect("it has a status").code(),
        Code::Unavailable
    );
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(
        call(&mut client, "/a").await.expect("it answers").expect("it has a status").code(),
        Code::Ok
    );
    assert_eq!((layer.handle().state(), layer.handle().stats().opened), (State::Closed, 2));
}

#[tokio::test(start_paused = true)]
async fn a_probe_that_is_dropped_gives_its_place_back() {
    let layer = layer();
    let (mut client, says) = client(&layer);
    open(&mut client, "/a").await;
    tokio::time::advance(Duration::from_secs(1)).await;
    *says.lock().expect("not poisoned") = Answer::Never;
    let waits = client.ready().await.expect("it is always ready").call(to("/a"));
    let refused = call(&mut client, "/a").await.expect("it answers").expect("it has a status");
    assert!(refused.message().contains("waits for its probes"), "{}", refused.message());
    let retry = refused.get_details_retry_info().expect("it says when").retry_delay;
    assert_eq!(retry, Some(Duration::from_millis(100)));
    drop(waits);
    *says.lock().expect("not poisoned") = Answer::EndlessBody;
    let stream =
        client.ready().await.expect("it is always ready").call(to("/a")).await.expect("it answers");
    drop(stream);
    *says.lock().expect("not poisoned") = Answer::Headers(Code::Ok);
    call(&mut client, "/a").await.expect("it answers");
    assert_eq!((layer.handle().state(), layer.handle().stats().neutral), (State::Closed, 2));
}

#[tokio::test(start_paused = true)]
async fn each_method_has_its_own_breaker_where_it_is_asked_for() {
    let layer = layer().by_path();
    let (mut client, says) = client(&layer);
    open(&mut client, "/a").await;
    *says.lock().expect("not poisoned") = Answer::Headers(Code::Ok);
    assert_eq!(
        call(&mut client, "/b").await.expect("it answers").expect("it has a status").code(),
        Code::Ok
    );
    let refused = call(&mut client, "/a").await.expect("it answers").expect("it has a status");
    assert_eq!(refused.get_details_error_info().expect("it says cause").metadata["key"], "/a");
    let handle = layer.handle();
    let names: Vec<_> = handle
        .states()
        .into_iter()
        .map(|(key, state)| (key.map(|key| key.to_string()), state.name()))
        .collect();
    let named = |key: &str, state| (Some(key.to_owned()), state);
    assert_eq!(names, [(None, "closed"), named("/a", "open"), named("/b", "closed")]);
    let one = handle.key("/a").expect("it was called");
    assert_eq!((one.stats().failures, handle.stats().successes), (2, 1));
    one.reset();
    assert_eq!(
        call(&mut client, "/a").await.expect("it answers").expect("it has a status").code(),
        Code::Ok
    );
    assert!(handle.key("/c").is_none());
}

#[tokio::test(start_paused = true)]
async fn a_key_may_stand_in_the_extensions() {
    #[derive(Clone)]
    struct Endpoint(&'static str);
    let layer =
        layer().by(|request| request.extensions().get::<Endpoint>().map_or("", |to| to.0).into());
    let (mut client, _) = client(&layer);
    for endpoint in ["one", "one", "two"] {
        let mut request = to("/a");
        request.extensions_mut().insert(Endpoint(endpoint));
        client.ready().await.expect("it is always ready").call(request).await.expect("it answers");
    }
    assert!(matches!(
        layer.handle().key("one").expect("it was called").state(),
        State::Open { .. }
    ));
    assert_eq!(layer.handle().key("two").expect("it was called").state(), State::Closed);
}

#[tokio::test(start_paused = true)]
async fn forced_states_hold_for_keys_that_come_later() {
    let layer = layer().by_path();
    let (mut client, says) = client(&layer);
    layer.handle().force_open();
    *says.lock().expect("not poisoned") = Answer::Headers(Code::Ok);
    assert_eq!(
        call(&mut client, "/new").await.expect("it answers").expect("it has a status").code(),
        Code::Unavailable
    );
    layer.handle().force_close();
    *says.lock().expect("not poisoned") = Answer::Broken;
    for path in ["/new", "/new", "/new", "/newer", "/newer", "/newer"] {
        assert!(call(&mut client, path).await.is_err(), "the call is sent");
    }
    layer.handle().reset();
    open_broken(&mut client).await;
    assert!(matches!(
        layer.handle().key("/new").expect("it was called").state(),
        State::Open { .. }
    ));
}

async fn open_broken(client: &mut Client) {
    for _ in 0..2 {
        assert!(call(client, "/new").await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn observers_hear_each_transition_with_its_key() {
    let layer = layer().by_path();
    let (mut client, says) = client(&layer);
    let heard = Arc::new(Mutex::new(Vec::new()));
    let hears = Arc::clone(&heard);
    layer.handle().observe(move |key, change| {
        let key = key.map(str::to_owned);
        hears.lock().expect("not poisoned").push((key, change.from.name(), change.to.name()));
    });
    open(&mut client, "/a").await;
    tokio::time::advance(Duration::from_secs(1)).await;
    *says.lock().expect("not poisoned") = Answer::Headers(Code::Ok);
    call(&mut client, "/a").await.expect("it answers");
    let expected = [("closed", "open"), ("open", "half-open"), ("half-open", "closed")];
    let expected = expected.map(|(from, to)| (Some("/a".to_owned()), from, to));
    assert_eq!(*heard.lock().expect("not poisoned"), expected);
}

#[tokio::test(start_paused = true)]
async fn which_codes_count_can_be_said() {
    assert_eq!(verdict(Outcome::Status(Code::Unimplemented)), Verdict::Neutral);
    assert_eq!(verdict(Outcome::Status(Code::Aborted)), Verdict::Success);
    let layer = layer().verdict(|outcome| match outcome {
        Outcome::Status(Code::Aborted) => Verdict::Failure,
        other => verdict(other),
    });
    let (mut client, says) = client(&layer);
    *says.lock().expect("not poisoned") = Answer::Trailers(Code::Aborted);
    for _ in 0..2 {
        call(&mut client, "/a").await.expect("it answers");
    }
    assert!(matches!(layer.handle().state(), State::Open { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_server_that_rejects_some_calls_is_asked_for_the_others() {
    let layer = layer();
    let (mut client, says) = client(&layer);
    *says.lock().expect("not poisoned") = Answer::Headers(Code::ResourceExhausted);
    for _ in 0..20 {
        call(&mut client, "/list").await.expect("it answers");
    }
    assert_eq!((layer.handle().state(), layer.handle().stats().failures), (State::Closed, 0));
}

#[tokio::test(start_paused = true)]
async fn calls_that_are_given_up_count_for_nothing() {
    let layer = layer();
    let (mut client, says) = client(&layer);
    *says.lock().expect("not poisoned") = Answer::Never;
    for _ in 0..20 {
        let call = client.ready().await.expect("it is always ready").call(to("/a"));
        let late = tokio::time::timeout(Duration::from_millis(1), call).await;
        assert!(late.is_err());
    }
    assert_eq!((layer.handle().state(), layer.handle().stats().neutral), (State::Closed, 20));
}

/// Both layers over HTTP/2: the server's limit rejects, and the client's breaker counts it.
#[tokio::test]
async fn it_stands_between_a_tonic_client_and_a_tonic_server() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("loopback has ports");
    let address = listener.local_addr().expect("it is bound");
    let two = rate_limit::Config { rate: 1, period: Duration::from_secs(3_600), burst: 2 };
    let limit = GrpcRateLimitLayer::new(two.validate().expect("the settings are valid")).by_path();
    let limit = limit.limit_health_checks();
    let limited = limit.handle();
    let (_reporter, health) = tonic_health::server::health_reporter();
    let server = Server::builder().layer(limit).add_service(health);
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let serving = tokio::spawn(server.serve_with_incoming(incoming));

    let layer = layer().by_path().verdict(|outcome| match outcome {
        Outcome::Status(Code::ResourceExhausted) => Verdict::Failure,
        other => verdict(other),
    });
    let channel = Endpoint::from_shared(format!("http://{address}"))
        .expect("it is an address")
        .connect_lazy();
    let mut client = HealthClient::new(layer.layer(channel));
    let mut codes = Vec::new();
    for _ in 0..5 {
        let answer = client.check(HealthCheckRequest::default()).await;
        codes.push(answer.err().map(|status| status.code()));
    }
    let full = Some(Code::ResourceExhausted);
    assert_eq!(codes, [None, None, full, full, Some(Code::Unavailable)]);
    let (passed, stats) = (limited.stats().passed, layer.handle().stats());
    assert_eq!((passed, stats.successes, stats.failures, stats.refused), (2, 2, 2, 1));
    assert!(layer.handle().key("/grpc.health.v1.Health/Check").is_some());
    serving.abort();
}

/// The status code in the headers of a response through a stack of layers.
async fn code_of<S>(stack: &mut S) -> Code
where
    S: Service<Request<Body>, Response = Response<Body>, Error: Debug>,
{
    let ready = stack.ready().await.expect("it is always ready");
    let answer = ready.call(Request::new(Body::empty())).await.expect("it answers");
    Status::from_header_map(answer.headers()).expect("it has a status").code()
}

#[tokio::test(start_paused = true)]
async fn what_its_deadline_ends_counts_as_a_failure() {
    let layer = layer();
    let (client, says) = client(&layer);
    *says.lock().expect("not poisoned") = Answer::Never;
    let limit = deadline::Config { default: Some(Duration::from_millis(20)), ..Default::default() };
    let mut stack =
        GrpcDeadlineLayer::new(limit.validate().expect("the settings are valid")).layer(client);
    for _ in 0..2 {
        assert_eq!(code_of(&mut stack).await, Code::DeadlineExceeded);
    }
    assert_ne!(layer.handle().state(), State::Closed, "two in a row");
}

#[tokio::test(start_paused = true)]
async fn what_a_layer_further_in_refuses_says_nothing_of_the_other_side() {
    let layer = layer();
    let one = rate_limit::Config { rate: 1, burst: 1, ..rate_limit::Config::default() };
    let limit = GrpcRateLimitLayer::new(one.validate().expect("the settings are valid"));
    let inside = tower::service_fn(async |_: Request<Body>| {
        Ok::<_, BoxError>(Status::ok("").into_http::<Body>())
    });
    let mut stack = layer.layer(limit.layer(inside));
    let mut refused = 0;
    for _ in 0..10 {
        refused += u32::from(code_of(&mut stack).await == Code::ResourceExhausted);
    }
    assert_eq!((refused, layer.handle().state()), (9, State::Closed));
}

#[tokio::test(start_paused = true)]
async fn what_its_deadline_ends_after_its_headers_counts_too() {
    let layer = layer();
    let (client, says) = client(&layer);
    *says.lock().expect("not poisoned") = Answer::EndlessBody;
    let limit = deadline::Config { default: Some(Duration::from_millis(20)), ..Default::default() };
    let deadline = GrpcDeadlineLayer::new(limit.validate().expect("the settings are valid"));
    let mut stack = BoxCloneService::new(deadline.layer(client));
    for _ in 0..2 {
        let status = call(&mut stack, "/a").await.expect("it answers").expect("it has a status");
        assert_eq!(status.code(), Code::DeadlineExceeded);
    }
    assert_ne!(layer.handle().state(), State::Closed, "two in a row");
    // A cancelled stream that has received something counts as a success.
    layer.handle().reset();
    *says.lock().expect("not poisoned") = Answer::Talking;
    for _ in 0..5 {
        let status = call(&mut stack, "/a").await.expect("it answers").expect("it has a status");
        assert_eq!(status.code(), Code::DeadlineExceeded);
    }
    assert_eq!(layer.handle().state(), State::Closed);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_continues_for_long_is_not_slow() {
    let slow = SlowRate { percent: 50, threshold: Duration::from_secs(1) };
    let config = Config { slow_rate: Some(slow), minimum_calls: 2, ..config() };
    let layer = GrpcCircuitBreakerLayer::new(config.validate().expect("the settings are valid"));
    let (mut client, says) = client(&layer);
    *says.lock().expect("not poisoned") = Answer::LongStream;
    for _ in 0..5 {
        let status = call(&mut client, "/a").await.expect("it answers").expect("it has a status");
        assert_eq!(status.code(), Code::Ok);
    }
    assert_eq!((layer.handle().stats().slow, layer.handle().state()), (0, State::Closed));
}

#[tokio::test(start_paused = true)]
async fn what_a_deadline_keeps_from_being_sent_says_nothing_of_the_other_side() {
    let layer = layer();
    let (client, _) = client(&layer);
    let deadline = GrpcDeadlineLayer::new(deadline::ValidConfig::default());
    let mut stack = layer.layer(deadline.layer(client));
    for _ in 0..5 {
        let mut late = to("/a");
        late.extensions_mut().insert(Due::at(tokio::time::Instant::now()));
        let answer =
            stack.ready().await.expect("it is ready").call(late).await.expect("it answers");
        assert_eq!(code_in(answer.headers()), Some(Code::DeadlineExceeded));
    }
    assert_eq!(layer.handle().state(), State::Closed);
}
