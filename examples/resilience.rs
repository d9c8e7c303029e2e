//! Retry with back-off, a timeout, a limit on concurrency, and a cancel scope.
//!
//! The first three are tower layers around a plain tonic channel. None of them needs a cluster.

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
use quorate_resilience::{
    concurrency_limit,
    layers::{GrpcConcurrencyLimitLayer, GrpcResponseTimeoutLayer, GrpcRetryLayer, Scope},
    retry,
};
use tokio::time::sleep;
use tonic::{
    Code, Request, Response, Status,
    transport::{Channel, Server, server::TcpIncoming},
};
use tower::Layer as _;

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

fn request(name: &str) -> GreetRequest {
    GreetRequest { name: name.into() }
}

#[tokio::main]
async fn main() -> Result<()> {
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
    let url = format!("http://{}", incoming.local_addr()?);
    let greeter = GreeterServiceServer::new(Greeter::default());
    tokio::spawn(Server::builder().serve_with_incoming(greeter, incoming));
    let channel = Channel::from_shared(url)?.connect().await?;

    retry(channel.clone()).await?;
    timeout(channel.clone()).await;
    limit(channel.clone()).await?;
    cancel(channel).await;
    Ok(())
}

async fn retry(channel: Channel) -> Result<()> {
    // The pauses are random: up to 100 ms, then up to 200 ms, and so on.
    let base = Duration::from_millis(100);
    let backoff = retry::Config { base, factor: 2.0, ..Default::default() }.validate()?;
    // A failed call may have taken effect, so name the methods that are safe to repeat.
    let layer = GrpcRetryLayer::new(backoff).repeatable(|path| path.ends_with("/Greet"));
    GreeterServiceClient::new(layer.layer(channel)).greet(request("flaky")).await?;

    println!("retry: a call to a flaky server succeeds after {} retries", layer.stats().retries);
    assert_eq!(layer.stats().retries, 2);
    Ok(())
}

async fn timeout(channel: Channel) {
    let layer = GrpcResponseTimeoutLayer::new(Duration::from_millis(300));
    let result = GreeterServiceClient::new(layer.layer(channel)).greet(request("hanging")).await;

    let code = result.expect_err("the server never responds").code();
    println!("timeout: a call to a hanging server ends with {code:?}");
    assert_eq!(code, Code::DeadlineExceeded);
}

async fn limit(channel: Channel) -> Result<()> {
    let config = concurrency_limit::Config { queue_max: 0, ..concurrency_limit::Config::fixed(3) };
    let layer = GrpcConcurrencyLimitLayer::new(config.validate()?);
    let greeter = GreeterServiceClient::new(layer.layer(channel));
    let results = join_all((0..10).map(async |_| greeter.clone().greet(request("slow")).await));

    let served = results.await.iter().flatten().count();
    let refused = layer.handle().stats().refused;
    println!("limit: of 10 calls at once, a slow server gets {served}, and {refused} fail fast");
    assert_eq!((served, refused), (3, 7));
    Ok(())
}

/// With `tokio::spawn`, the two hanging calls would outlive the request that they belong to.
async fn cancel(channel: Channel) {
    let scope = Scope::new();
    for name in ["hanging", "hanging", "broken"] {
        let mut greeter = GreeterServiceClient::new(channel.clone());
        scope.spawn(name, async move { greeter.greet(request(name)).await });
    }
    let counts = scope.join().await.counts;

    let cancelled = counts.cancelled + counts.not_started;
    println!("scope: one of three calls fails, which cancels the other {cancelled}");
    assert_eq!((counts.failed, cancelled), (1, 2));
}
