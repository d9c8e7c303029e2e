//! Which calls a channel sends again.

use std::sync::atomic::Ordering::Relaxed;

use tonic::{Code, Request};

use super::{
    backend::{Backend, call, open, send},
    channel, eventually, layer,
};
use crate::{Channel, Repeatable, resilience::breaker};

#[tokio::test]
async fn only_a_repeatable_call_is_sent_twice_and_the_request_has_the_last_word() {
    let backend = Backend::start(layer()).await;
    for (by_path, mark, attempts) in
        [(false, None, 1), (true, None, 4), (true, Some(false), 1), (false, Some(true), 4)]
    {
        let channel = channel(Channel::builder().repeatable(move |_| by_path), &[&backend]);
        let mut request = Request::new("x".to_owned());
        mark.map(|mark| request.extensions_mut().insert(Repeatable(mark)));
        assert_eq!(send(&channel, "Fail", request).await.unwrap_err().code(), Code::Unavailable);
        assert_eq!(backend.calls.swap(0, Relaxed), attempts);
    }
}

#[tokio::test]
async fn a_stream_a_large_request_and_a_response_that_has_begun_are_sent_once() {
    let backend = Backend::start(layer()).await;
    let channel = channel(Channel::builder().repeatable(|_| true), &[&backend]);
    send(&channel, "Fail", Request::new("x".repeat(300 << 10))).await.unwrap_err();
    call(&channel, "FailLater").await.unwrap_err();
    let (parts, failed) = open(&channel, "Fail");
    eventually("the stream begins", async || backend.calls.load(Relaxed) == 3).await;
    drop(parts);
    failed.await.unwrap().unwrap_err();
    assert_eq!((backend.calls.load(Relaxed), channel.retries()), (3, 0));
}

#[tokio::test]
async fn a_repeatable_call_whose_connection_breaks_is_sent_whole_to_another_instance() {
    let [lost, other] = [Backend::start(layer()).await, Backend::start(layer()).await];
    lost.hangs.store(true, Relaxed);
    let channel = channel(Channel::builder().repeatable(|_| true), &[&lost, &other]);
    let calls = async {
        while channel.retries() == 0 {
            assert_eq!(call(&channel, "Join").await.unwrap(), "x");
        }
    };
    let crash = async {
        eventually("a call arrives", async || lost.calls.load(Relaxed) == 1).await;
        drop(lost);
    };
    tokio::join!(calls, crash);
}

#[tokio::test]
async fn an_attempt_that_may_have_been_executed_is_reported_in_place_of_a_refusal() {
    let backend = Backend::start(layer()).await;
    let mut config = breaker::Config { consecutive_failures: Some(1), ..Default::default() };
    config.open.base = super::LIMIT;
    let builder = Channel::builder().repeatable(|_| true).circuit_breaker(config);
    let channel = channel(builder, &[&backend]);
    assert_eq!(call(&channel, "Fail").await.unwrap_err().message(), "on purpose");
    assert_eq!(channel.circuit_breaker().stats().refused, 1);
}
