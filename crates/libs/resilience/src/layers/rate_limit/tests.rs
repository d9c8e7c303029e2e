//! Tests of which calls pass, wait and are rejected, by key and in virtual time.

use std::{sync::Arc, time::Duration};

use http::{Request, Response};
use tonic::{Code, Status, body::Body};
use tonic_types::StatusExt as _;
use tower::{Layer as _, Service, ServiceExt as _, limit::ConcurrencyLimit, util::BoxCloneService};

use super::*;
use crate::{
    deadline,
    layers::{BoxError, GrpcDeadlineLayer, code_in, refusal::REFUSAL_DOMAIN},
    rate_limit::{Config, RateLimiter},
};
use quorate_types::Instant;

type Client = BoxCloneService<Request<Body>, Response<Body>, BoxError>;

/// One call per 100 ms, and a burst of two.
fn layer() -> GrpcRateLimitLayer {
    let config = Config { rate: 10, period: Duration::from_secs(1), burst: 2 };
    GrpcRateLimitLayer::new(config.validate().expect("the settings are valid"))
}

fn client(layer: &GrpcRateLimitLayer) -> Client {
    let works = |_: Request<Body>| async { Ok(Status::ok("").into_http::<Body>()) };
    BoxCloneService::new(layer.layer(tower::service_fn(works)))
}

fn to(path: &str) -> Request<Body> {
    Request::builder().uri(path).body(Body::empty()).expect("it is a request")
}

async fn call(client: &mut Client, path: &str) -> Status {
    let response = ask(client, path).await;
    Status::from_header_map(response.headers()).expect("it has a status")
}

#[tokio::test(start_paused = true)]
async fn what_is_over_the_rate_is_refused_with_the_time_to_come_back() {
    let layer = layer();
    let mut client = client(&layer);
    for _ in 0..2 {
        assert_eq!(call(&mut client, "/a").await.code(), Code::Ok);
    }
    tokio::time::advance(Duration::from_millis(40)).await;
    let refused = call(&mut client, "/a").await;
    assert_eq!(refused.code(), Code::ResourceExhausted);
    let expected = "the rate limit of this service (10 calls per 1s) is reached; retry in 60ms";
    assert_eq!(refused.message(), expected);
    let info = refused.get_details_error_info().expect("it says why");
    assert_eq!((info.reason.as_str(), info.domain.as_str()), (RATE_LIMITED, REFUSAL_DOMAIN));
    let delay =
        refused.get_details_retry_info().expect("it says when").retry_delay.expect("it says when");
    assert_eq!(delay, Duration::from_millis(60));
    tokio::time::advance(delay).await;
    assert_eq!(call(&mut client, "/a").await.code(), Code::Ok);
    let expected = Stats { passed: 3, waited: 0, refused: 1, given_up: 0 };
    assert_eq!(layer.handle().stats(), expected);
}

#[tokio::test(start_paused = true)]
async fn calls_wait_in_order_up_to_the_bound() {
    let layer = layer().wait(Duration::from_millis(250));
    let mut client = client(&layer);
    let start = tokio::time::Instant::now();
    let mut calls = tokio::task::JoinSet::new();
    for number in 0..6 {
        let answer = client.ready().await.expect("it is always ready").call(to("/a"));
        calls.spawn(async move {
            let response = answer.await.expect("it answers");
            let code = Status::from_header_map(response.headers()).expect("it has a status").code();
            (number, code, start.elapsed().as_millis())
        });
    }
    let mut ended = calls.join_all().await;
    ended.sort_unstable_by_key(|end| end.0);
    let codes: Vec<_> = ended.iter().map(|end| end.1).collect();
    let (ok, refused) = (Code::Ok, Code::ResourceExhausted);
    assert_eq!(codes, [ok, ok, ok, ok, refused, refused]);
    let times: Vec<_> = ended.iter().map(|end| end.2).collect();
    assert_eq!(times, [0, 0, 100, 200, 0, 0]);
    let expected = Stats { passed: 4, waited: 2, refused: 2, given_up: 0 };
    assert_eq!(layer.handle().stats(), expected);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_given_up_while_it_waits_frees_its_slot() {
    let layer = layer().wait(Duration::from_millis(100));
    let mut client = client(&layer);
    for _ in 0..2 {
        call(&mut client, "/a").await;
    }
    let waits = client.ready().await.expect("it is always ready").call(to("/a"));
    assert_eq!(call(&mut client, "/a").await.code(), Code::ResourceExhausted);
    drop(waits);
    assert_eq!(call(&mut client, "/a").await.code(), Code::Ok);
    let expected = Stats { passed: 3, waited: 2, refused: 1, given_up: 1 };
    assert_eq!(layer.handle().stats(), expected);
}

#[tokio::test(start_paused = true)]
async fn each_key_has_its_own_rate_and_idle_keys_are_evicted() {
    let layer = layer().by_path().keys_max(2);
    let mut client = client(&layer);
    let codes = async |client: &mut Client, path: &str| {
        [
            call(client, path).await.code(),
            call(client, path).await.code(),
            call(client, path).await.code(),
        ]
    };
    let all = [Code::Ok, Code::Ok, Code::ResourceExhausted];
    assert_eq!(codes(&mut client, "/a").await, all);
    assert_eq!(codes(&mut client, "/b").await, all);
    assert_eq!(codes(&mut client, "/c").await, all, "it is the first of those that share one");
    assert_eq!(call(&mut client, "/d").await.code(), Code::ResourceExhausted, "it shares it");
    assert_eq!((layer.handle().keys(), layer.handle().available_to("/c")), (2, None));
    tokio::time::advance(Duration::from_millis(200)).await;
    assert_eq!(codes(&mut client, "/d").await, all, "the others have rested");
    assert_eq!(layer.handle().available_to("/d"), Some(0));
    assert_eq!((layer.handle().keys(), layer.handle().available()), (1, 2));
}

#[test]
fn threads_together_get_no_more_than_the_burst() {
    let config = Config { rate: 1, period: Duration::from_secs(1), burst: 1_000 };
    let limiter = Arc::new(RateLimiter::new(config.validate().expect("the settings are valid")));
    let threads: Vec<_> = (0..4)
        .map(|_| {
            let limiter = Arc::clone(&limiter);
            let take = move |_: &u32| limiter.try_take(1, Instant::ZERO).is_ok();
            std::thread::spawn(move || (0..1_000).filter(take).count())
        })
        .collect();
    let taken: usize = threads.into_iter().map(|thread| thread.join().expect("it counts")).sum();
    assert_eq!(taken, 1_000);
}

/// For seconds, 1.5 times the permitted rate: a call that waited for its whole deadline would take
/// the permit of one that could still finish in time.
#[tokio::test(start_paused = true)]
async fn no_call_waits_longer_than_leaves_time_for_an_answer() {
    let layer = layer().wait(Duration::from_secs(60));
    let answers = |_: Request<Body>| async {
        tokio::time::sleep_until(tokio::time::Instant::now() + Duration::from_millis(300)).await;
        Ok::<_, BoxError>(Status::ok("").into_http::<Body>())
    };
    let deadline = deadline::Config { default: Some(Duration::from_secs(1)), ..Default::default() };
    let deadline = GrpcDeadlineLayer::new(deadline.validate().expect("the settings are valid"));
    let client = deadline.layer(layer.layer(tower::service_fn(answers)));
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..150 {
        calls.spawn(client.clone().oneshot(to("/a")));
        tokio::time::advance(Duration::from_millis(66)).await;
    }
    let answered = calls.join_all().await.into_iter().map(|answer| answer.expect("it answers"));
    let codes: Vec<_> = answered.filter_map(|answer| code_in(answer.headers())).collect();
    let count = |code| codes.iter().filter(|seen| **seen == code).count();
    assert!(count(Code::Ok) >= 99, "ten a second for ten seconds: {codes:?}");
    assert_eq!(count(Code::DeadlineExceeded), 0);
    assert_eq!(layer.handle().stats().given_up, 0);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_leaves_the_channels_places_to_others() {
    let layer = layer().by_path().wait(Duration::from_secs(1));
    let works = |_: Request<Body>| async { Ok::<_, BoxError>(Status::ok("").into_http::<Body>()) };
    let mut client = layer.layer(ConcurrencyLimit::new(tower::service_fn(works), 1));
    for _ in 0..2 {
        assert_eq!(code_in(ask(&mut client, "/a").await.headers()), Some(Code::Ok));
    }
    let waits = tokio::spawn(client.clone().oneshot(to("/a")));
    tokio::task::yield_now().await;
    let start = tokio::time::Instant::now();
    assert_eq!(code_in(ask(&mut client, "/b").await.headers()), Some(Code::Ok));
    assert!(start.elapsed().is_zero(), "it waited for the one that waits");
    assert_eq!(
        code_in(waits.await.expect("it ran").expect("it answers").headers()),
        Some(Code::Ok)
    );
}

async fn ask<S>(client: &mut S, path: &str) -> Response<Body>
where
    S: Service<Request<Body>, Response = Response<Body>, Error: std::fmt::Debug>,
{
    client.ready().await.expect("it gets ready").call(to(path)).await.expect("it answers")
}
