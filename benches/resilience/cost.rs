//! What each layer adds to a real unary call, and all of them: against a bare tonic channel to the
//! same server, which answers at once, in turn and in the same run.

use std::{future::ready, sync::Arc, time::Duration};

use quorate::{
    client::balance::{Balancer, Static},
    layers::{
        GrpcBulkheadLayer, GrpcCircuitBreakerLayer, GrpcConcurrencyLimitLayer, GrpcDeadlineLayer,
        GrpcFallbackLayer, GrpcHedgeLayer, GrpcLoadShedLayer, GrpcRateLimitLayer, GrpcRetryLayer,
        GrpcServerDeadlineLayer,
    },
    resilience::{
        circuit_breaker, concurrency_limit, deadline, hedge, load_shed, rate_limit, retry,
    },
};
use tonic::transport::Endpoint;
use tower::Layer as _;

use crate::{
    backends::Backend,
    load::{self, Target},
    rounds::compare,
};

/// How often both are measured, in turn.
const ROUNDS: usize = 12;
/// How long one of them is measured in a round.
const ROUND: Duration = Duration::from_millis(400);
const CALLERS: [u64; 2] = [1, 64];

pub(crate) fn measure() {
    let runtime = tokio::runtime::Runtime::new().expect("threads can be started");
    runtime.block_on(rows());
}

async fn rows() {
    println!("\nAdded to a unary call, {ROUNDS} rounds of both in turn, medians:\n");
    println!("| what | callers | bare channel, calls/s | with it, calls/s | added to a call |");
    println!("|---|--:|--:|--:|--:|");
    let backends = Arc::new(vec![Backend::start(Duration::ZERO)]);
    let address = backends[0].address.to_string();
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("it is an address");
    let bare = endpoint.tcp_nodelay(true).connect().await.expect("it serves");
    let second = deadline::Config { default: Some(Duration::from_secs(1)), ..Default::default() };
    let deadline = GrpcDeadlineLayer::new(second.validate().expect("the settings are valid"));
    let served = GrpcServerDeadlineLayer::new(deadline::ValidConfig::default());
    let retry = GrpcRetryLayer::new(retry::ValidConfig::default());
    let hedge = GrpcHedgeLayer::new(hedge::ValidConfig::default());
    let breaker = GrpcCircuitBreakerLayer::new(circuit_breaker::ValidConfig::default());
    // Neither refuses anything here: it is the price of counting that is asked for.
    let limit = concurrency_limit::Config { initial: 200, min: 100, ..Default::default() };
    let limit = GrpcConcurrencyLimitLayer::new(limit.validate().expect("the settings are valid"));
    let rate = rate_limit::Config { rate: 1_000_000, burst: 1_000_000, ..Default::default() };
    let rate = GrpcRateLimitLayer::new(rate.validate().expect("the settings are valid"));
    let shed = GrpcLoadShedLayer::new(load_shed::ValidConfig::default());
    let each = concurrency_limit::Config::fixed(200).validate().expect("the settings are valid");
    let bulkhead = GrpcBulkheadLayer::new(each, |request| request.uri().path().into());
    // The calls of the benchmark are health checks.
    let (limit, rate) = (limit.limit_health_checks(), rate.limit_health_checks());
    let (shed, bulkhead) = (shed.limit_health_checks(), bulkhead.limit_health_checks());
    let fallback = GrpcFallbackLayer::new(|_| ready(None));
    let channel = || bare.clone();
    // The server knows when the response is due, so the deadline layer runs on both sides.
    let reported = || deadline.layer(channel());
    row("nothing", channel(), channel(), &backends).await;
    row("deadline", channel(), deadline.layer(channel()), &backends).await;
    row("server's deadline", reported(), served.layer(reported()), &backends).await;
    row("retry", channel(), retry.layer(channel()), &backends).await;
    row("hedge", channel(), hedge.layer(channel()), &backends).await;
    row("circuit breaker", channel(), breaker.layer(channel()), &backends).await;
    row("concurrency limit", channel(), limit.layer(channel()), &backends).await;
    row("rate limit", channel(), rate.layer(channel()), &backends).await;
    row("bulkhead", channel(), bulkhead.layer(channel()), &backends).await;
    row("load shedding", channel(), shed.layer(channel()), &backends).await;
    row("fallback", channel(), fallback.layer(channel()), &backends).await;
    let balance = Balancer::over(Static::parse([&address]).expect("it is an address"));
    balance.ready().await.expect("it serves");
    row("balance", channel(), balance.clone(), &backends).await;
    let stack = deadline.layer(retry.layer(breaker.layer(limit.layer(balance))));
    row("deadline, retry, breaker, limit, balance", channel(), stack, &backends).await;
}

async fn row<B, T>(what: &str, bare: B, with: T, backends: &Arc<Vec<Backend>>)
where
    B: Target,
    T: Target,
{
    for callers in CALLERS {
        let time = (ROUND, Duration::ZERO);
        let theirs =
            || async { load::run(bare.clone(), callers, time, Arc::clone(backends)).await.rate() };
        let ours =
            || async { load::run(with.clone(), callers, time, Arc::clone(backends)).await.rate() };
        compare(what, callers, ROUNDS, (theirs, ours)).await;
    }
}
