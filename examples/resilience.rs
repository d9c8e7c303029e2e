//! Retry with back-off, a timeout, limits on concurrency and rate, and a cancel scope.
//!
//! Here they wrap calls over a plain tonic channel, but any future works. None needs a cluster.

use std::{
    error::Error,
    future::pending,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::join_all;
use quorate_examples::greeter::{
    GreetRequest, GreetResponse,
    greeter_service_client::GreeterServiceClient,
    greeter_service_server::{GreeterService, GreeterServiceServer},
};
use quorate_resilience::{Limiter, RateLimiter, Retry, limiter, rate_limit, retry, timeout};
use tokio::{task::JoinSet, time::sleep};
use tonic::{
    Code, Request, Response, Status,
    transport::{Channel, Server, server::TcpIncoming},
};

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

/// A server that misbehaves as the name in the request says.
#[derive(Default)]
struct Greeter {
    flaky_calls: AtomicU32,
}

#[tonic::async_trait]
impl GreeterService for Greeter {
    async fn greet(&self, call: Request<GreetRequest>) -> Result<Response<GreetResponse>, Status> {
        match call.get_ref().name.as_str() {
            "flaky" if self.flaky_calls.fetch_add(1, Relaxed) < 2 => {
                return Err(Status::unavailable("try again"));
            }
            "broken" => return Err(Status::internal("a bug")),
            "slow" => sleep(Duration::from_millis(500)).await,
            "hanging" => pending().await,
            _ => {}
        }
        Ok(Response::new(GreetResponse { greeting: "hello".into() }))
    }
}

async fn greet(channel: &Channel, name: &str) -> Result<Response<GreetResponse>, Status> {
    GreeterServiceClient::new(channel.clone()).greet(GreetRequest { name: name.into() }).await
}

#[tokio::main]
async fn main() -> Result<()> {
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
    let url = format!("http://{}", incoming.local_addr()?);
    let greeter = GreeterServiceServer::new(Greeter::default());
    tokio::spawn(Server::builder().serve_with_incoming(greeter, incoming));
    let channel = Channel::from_shared(url)?.connect().await?;

    show_retry(&channel).await?;
    show_timeout(&channel).await;
    show_limit(&channel).await?;
    show_rate(&channel).await?;
    show_cancel_scope(&channel).await;
    Ok(())
}

async fn show_retry(channel: &Channel) -> Result<()> {
    // The pauses are random: up to 100 ms, then up to 200 ms, and so on.
    let pauses = retry::Config { base: Duration::from_millis(100), ..Default::default() };
    let retry = Retry::new(pauses, Some(Default::default()))?;
    // A failed call may have taken effect, so repeat only one that is safe to repeat.
    let is_unavailable = |result: &Result<_, Status>| {
        result.as_ref().is_err_and(|status| status.code() == Code::Unavailable)
    };
    retry.call(is_unavailable, || greet(channel, "flaky")).await?;

    println!("retry: a call to a flaky server succeeds after {} retries", retry.retries());
    assert_eq!(retry.retries(), 2);
    Ok(())
}

async fn show_timeout(channel: &Channel) {
    let result = timeout("greeter", Duration::from_millis(300), greet(channel, "hanging")).await;

    println!("timeout: {}", result.expect_err("the server never responds"));
}

async fn show_limit(channel: &Channel) -> Result<()> {
    let config = limiter::Config { queue_max: 0, ..limiter::Config::new(3) };
    let limiter = Limiter::new("greeter", config)?;
    let results = join_all((0..10).map(|_| limiter.call(greet(channel, "slow")))).await;

    let served = results.iter().flatten().count();
    let refused = limiter.stats().refused;
    println!("limit: of 10 calls at once, a slow server gets {served}, and {refused} fail fast");
    assert_eq!((served, refused), (3, 7));
    Ok(())
}

async fn show_rate(channel: &Channel) -> Result<()> {
    let config = rate_limit::Config { rate: 1, period: Duration::from_mins(1), burst: 4 };
    let limiter = RateLimiter::new("greeter", config)?;
    let results = join_all((0..10).map(|_| limiter.call(greet(channel, "ada")))).await;

    let served = results.iter().flatten().count();
    println!("rate: of 10 calls, a burst of {served} is sent");
    assert_eq!(served, 4);
    Ok(())
}

/// With `tokio::spawn`, the two hanging calls would outlive the request that they belong to. A
/// `JoinSet` also cancels its tasks when it is dropped.
async fn show_cancel_scope(channel: &Channel) {
    let mut scope = JoinSet::new();
    for name in ["hanging", "hanging", "broken"] {
        let channel = channel.clone();
        scope.spawn(async move { greet(&channel, name).await });
    }
    let first = scope.join_next().await.expect("there are three").expect("it does not panic");
    assert!(first.is_err());
    let cancelled = scope.len();
    scope.shutdown().await;

    println!("scope: one of three calls fails, which cancels the other {cancelled}");
    assert_eq!(cancelled, 2);
}
