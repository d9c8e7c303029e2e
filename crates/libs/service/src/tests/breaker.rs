//! What counts for the breaker of a channel.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};
use tonic::Code;

use super::{
    LIMIT,
    backend::{Backend, call, call_within, open},
    channel, eventually, layer, permits,
};
use crate::{
    Channel,
    balance::Static,
    health::{Check as _, Verdict},
    resilience::{Deadline, breaker},
};

const SHORT: Duration = Duration::from_millis(100);

/// The defaults, but an open breaker stays open.
fn stays_open() -> breaker::Config {
    let mut config = breaker::Config::default();
    config.open.base = LIMIT;
    config
}

async fn connected(builder: crate::ChannelBuilder, backend: &Backend) -> Channel {
    let channel = channel(builder, &[backend]);
    channel.balancer().ready().await.unwrap();
    channel
}

#[tokio::test]
async fn it_opens_if_nine_of_ten_calls_time_out() {
    let backend = Backend::start(layer()).await;
    let builder = Channel::builder().circuit_breaker(stays_open());
    let channel = connected(builder.response_timeout(5 * SHORT), &backend).await;
    assert_eq!(channel.run().await.verdict, Verdict::Passing);
    join_all((0..30).map(|number| call(&channel, if number % 10 == 9 { "Join" } else { "Hang" })))
        .await;
    let refused = call(&channel, "Join").await.unwrap_err();
    assert!(refused.message().starts_with("the circuit breaker of prices is open"), "{refused}");
    assert_eq!(channel.retries(), 0);
    assert_eq!(channel.run().await.verdict, Verdict::Degraded);
    assert!(channel.balancer().view().endpoints[0].failures >= 27);
}

#[tokio::test]
async fn each_time_limit_of_this_process_is_a_failure() {
    let backend = Backend::start(layer()).await;
    let plain = connected(Channel::builder(), &backend).await;
    let bounded = connected(Channel::builder().deadline(SHORT), &backend).await;
    // The second method hangs after its headers.
    for method in ["Hang", "Quiet"] {
        let late = call_within(&plain, method, SHORT).await.unwrap_err();
        assert_eq!(late.code(), Code::DeadlineExceeded);
        quorate_resilience::timeout("prices", SHORT, call(&plain, method)).await.unwrap_err();
        call(&bounded, method).await.unwrap_err();
    }
    for (channel, failures) in [(plain, 4), (bounded, 2)] {
        assert_eq!(channel.circuit_breaker().stats().failures, failures);
        assert_eq!(channel.balancer().view().endpoints[0].failures, failures);
    }
}

#[tokio::test]
async fn an_inherited_deadline_and_a_cancellation_are_neutral() {
    let backend = Backend::start(layer()).await;
    let channel = connected(Channel::builder(), &backend).await;
    for method in ["Hang", "Quiet"] {
        let inherited = || Deadline::inherited(Instant::now() + SHORT);
        inherited().scope(call(&channel, method)).await.unwrap_err();
        // A gateway that passes on the header of its caller.
        inherited().scope(call_within(&channel, method, SHORT)).await.unwrap_err();
        timeout(SHORT, call(&channel, method)).await.unwrap_err();
    }
    let stats = channel.circuit_breaker().stats();
    assert_eq!((stats.failures, stats.successes), (0, 0));
    assert_eq!(channel.balancer().view().endpoints[0].failures, 0);
}

#[tokio::test]
async fn a_call_that_was_never_sent_is_neutral_and_its_error_names_the_service() {
    let empty = Channel::over("prices", Static::new([]));
    let error = call(&empty, "Join").await.unwrap_err();
    assert!(error.message().starts_with("prices: no endpoint is available"), "{error}");
    let stats = empty.circuit_breaker().stats();
    assert_eq!((stats.failures, stats.neutral), (0, 4));

    let backend = Backend::start(layer()).await;
    let full = connected(Channel::builder().concurrency_limit(permits(1, LIMIT)), &backend).await;
    let _busy = full.concurrency_limit().acquire().await.unwrap();
    let inherited = Deadline::inherited(Instant::now() + SHORT);
    let error = inherited.scope(call(&full, "Join")).await.unwrap_err();
    assert!(error.message().starts_with("the call to prices was not sent within"), "{error}");
    assert_eq!((full.circuit_breaker().stats().failures, backend.calls.load(Relaxed)), (0, 0));
}

#[tokio::test]
async fn unavailability_counts_in_headers_and_trailers_and_a_server_error_only_for_ejection() {
    let backend = Backend::start(layer()).await;
    let channel = connected(Channel::builder(), &backend).await;
    for method in ["Bug", "Fail", "FailLater"] {
        call(&channel, method).await.unwrap_err();
    }
    assert_eq!(channel.circuit_breaker().stats().failures, 2);
    assert_eq!(channel.balancer().view().endpoints[0].failures, 3);
}

#[tokio::test]
async fn a_request_that_fails_in_this_process_is_neutral() {
    let backend = Backend::start(layer()).await;
    let channel = connected(Channel::builder(), &backend).await;
    let mut client = tonic::client::Grpc::new(channel.clone()).max_encoding_message_size(1);
    let request = tonic::Request::new("too large".to_owned());
    let codec = tonic_prost::ProstCodec::<String, String>::default();
    client.ready().await.unwrap();
    client.unary(request, "/test/Join".parse().unwrap(), codec).await.unwrap_err();
    assert_eq!(channel.circuit_breaker().stats().failures, 0);
    assert_eq!(channel.balancer().view().endpoints[0].failures, 0);
}

#[tokio::test]
async fn quiet_streams_as_probes_block_no_call() {
    let backend = Backend::start(layer()).await;
    let config = breaker::Config { probe_timeout: Duration::MAX, ..Default::default() };
    let channel = connected(Channel::builder().circuit_breaker(config), &backend).await;
    while channel.circuit_breaker().state() != breaker::State::Open {
        call(&channel, "Fail").await.unwrap_err();
    }
    eventually("the pause ends", async || !channel.circuit_breaker().refuses()).await;
    let mut streams = Vec::new();
    for _ in 0..3 {
        streams.push(open(&channel, "Quiet").1.await.unwrap().unwrap());
        call(&channel, "Join").await.unwrap();
    }
    assert_eq!(channel.circuit_breaker().state(), breaker::State::Closed);
}

#[tokio::test]
async fn the_end_of_a_quiet_stream_that_is_older_than_the_window_is_neutral() {
    let backend = Backend::start(layer()).await;
    let config = breaker::Config { window_seconds: 1, ..Default::default() };
    let channel = connected(Channel::builder().circuit_breaker(config), &backend).await;
    let mut stream = open(&channel, "Quiet").1.await.unwrap().unwrap();
    timeout(Duration::from_secs(1), stream.message()).await.unwrap_err();
    drop(backend);
    stream.message().await.unwrap_err();
    let stats = channel.circuit_breaker().stats();
    assert_eq!((stats.failures, stats.neutral), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn the_queue_leaves_the_service_half_of_a_time_limit() {
    let builder = Channel::builder().concurrency_limit(permits(1, LIMIT));
    let channel = channel(builder.response_timeout(SHORT), &[]);
    let _busy = channel.concurrency_limit().acquire().await.unwrap();
    let began = Instant::now();
    let refused = call(&channel, "Join").await.unwrap_err();
    assert_eq!((refused.code(), began.elapsed()), (Code::ResourceExhausted, SHORT / 2));
    assert_eq!(channel.circuit_breaker().stats().failures, 0);
}
