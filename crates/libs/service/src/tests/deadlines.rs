//! Deadlines and cancellations, from the caller to the handler and on to its calls.

use std::{convert::Infallible, time::Duration};

use http::{Request, Response};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status, body::Body};
use tower::{Layer as _, ServiceExt as _, service_fn};

use super::{
    LIMIT,
    backend::{Backend, call, call_within, open},
    channel, eventually, layer, permits,
};
use crate::{
    Channel, ServerLayer,
    health::Health,
    resilience::{
        Deadline,
        grpc::{code_of, set_timeout, timeout_in},
    },
};

const MS: Duration = Duration::from_millis(1);

fn request(limit: Duration) -> Request<Body> {
    let request = Request::post("/test/Call").header("content-type", "application/grpc");
    let mut request = request.body(Body::empty()).unwrap();
    set_timeout(request.headers_mut(), limit);
    request
}

#[tokio::test]
async fn no_handler_outlasts_the_deadline_or_the_cancellation_of_its_caller() {
    let backend = Backend::start(layer()).await;
    let never_opens = crate::resilience::breaker::Config {
        consecutive_failures: None,
        failure_rate: None,
        ..Default::default()
    };
    let channel = channel(Channel::builder().circuit_breaker(never_opens), &[&backend]);
    call(&channel, "Join").await.unwrap();
    for _ in 0..10 {
        call_within(&channel, "Hang", 50 * MS).await.unwrap_err();
        timeout(50 * MS, call(&channel, "Hang")).await.unwrap_err();
        assert_eq!(channel.balancer().view().endpoints[0].in_flight, 0);
    }
    eventually("the handlers are dropped", async || backend.running() == 0).await;
}

#[tokio::test]
async fn the_server_gets_the_earliest_deadline_and_no_response_timeout() {
    let echo = service_fn(async |request: Request<_>| {
        let left = timeout_in(request.headers()).map(|left| left.as_secs().div_ceil(10) * 10);
        Ok::<_, Infallible>(Status::aborted(format!("{left:?}")).into_http::<Body>())
    });
    let routes = crate::Routes::from(axum::Router::new().fallback_service(echo));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let layer = ServerLayer::new("echo", &Health::new());
    let server = crate::Server::start(listener, layer, routes).unwrap();
    let at = || crate::balance::Static::parse([server.address().to_string()]).unwrap();
    let seen = |result: Result<String, Status>| result.unwrap_err().message().to_owned();
    let seconds = Duration::from_secs;

    let plain = Channel::over("echo", at());
    assert_eq!(seen(call(&plain, "Call").await), "None");
    let bounded = Channel::builder().deadline(seconds(60)).over("echo", at()).unwrap();
    assert_eq!(seen(call_within(&bounded, "Call", seconds(90)).await), "Some(60)");
    assert_eq!(seen(call_within(&bounded, "Call", seconds(40)).await), "Some(40)");
    let inherited = Deadline::inherited(Instant::now() + seconds(20));
    assert_eq!(seen(inherited.scope(call(&bounded, "Call")).await), "Some(20)");
}

#[tokio::test(start_paused = true)]
async fn a_handler_inherits_the_deadline_minus_a_margin_or_has_the_servers_own() {
    let layer = layer().deadline(500 * MS).build("prices", &Health::new()).unwrap();
    let service = layer.layer(service_fn(async |request: Request<Body>| {
        let deadline = Deadline::current().unwrap();
        assert_eq!(request.extensions().get(), Some(&deadline));
        let mut response = Response::new(Body::empty());
        response.extensions_mut().insert((deadline.left(), deadline.is_own()));
        Ok::<_, Infallible>(response)
    }));
    for (limit, expected) in [(100 * MS, (96 * MS, false)), (LIMIT, (500 * MS, true))] {
        let response = service.clone().oneshot(request(limit)).await.unwrap();
        assert_eq!(response.extensions().get(), Some(&expected));
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadline_ends_a_call_in_the_queue_and_a_late_call_is_not_served() {
    let layer = layer().concurrency_limit(permits(1, LIMIT)).build("prices", &Health::new());
    let layer = layer.unwrap();
    let service =
        layer.layer(service_fn(async |_: Request<Body>| -> Result<Response<Body>, Infallible> {
            panic!("it is served")
        }));
    let late = service.clone().oneshot(request(Duration::ZERO)).await.unwrap();
    assert_eq!(code_of(&late), Some(Code::DeadlineExceeded));

    let _busy = layer.concurrency_limit().acquire().await.unwrap();
    let began = Instant::now();
    let queued = service.oneshot(request(100 * MS)).await.unwrap();
    assert_eq!((code_of(&queued), began.elapsed()), (Some(Code::DeadlineExceeded), 96 * MS));
}

#[tokio::test]
async fn a_stream_ends_at_the_servers_deadline_also_if_its_reader_stalls() {
    let backend = Backend::start(layer().deadline(1_000 * MS)).await;
    let channel = channel(Channel::builder(), &[&backend]);
    let mut quiet = open(&channel, "Quiet").1.await.unwrap().unwrap();
    let other = self::channel(Channel::builder(), &[&backend]);
    let _unread = open(&other, "Flood").1.await.unwrap().unwrap();
    let ended = quiet.message().await.unwrap_err();
    assert!(ended.code() == Code::DeadlineExceeded && ended.message().starts_with("backend"));
    eventually("the handlers are dropped", async || backend.running() == 0).await;
}
