//! A service of three processes and a client with all layers. One process is paused (SIGSTOP) and
//! continued later. The example prints the layers' counters each second and logs their decisions.
//!
//! `cargo run --example resilient` pauses and continues a process itself and ends after 20 s.
//! `cargo run --example resilient -- by-hand` runs for ten minutes, and you send the signals.

mod backend;

use std::{
    collections::BTreeMap,
    env,
    error::Error,
    future::ready,
    io::{self, IsTerminal as _},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use hdrhistogram::Histogram;
use quorate::{
    client::balance::{Balancer, PeakEwma, Static},
    layers::{
        CircuitBreakerHandle, ConcurrencyLimitHandle, GrpcCircuitBreakerLayer,
        GrpcConcurrencyLimitLayer, GrpcDeadlineLayer, GrpcFallbackLayer, GrpcHedgeLayer,
        GrpcRateLimitLayer, GrpcRetryLayer, RateLimitHandle, Repeatable, fallback,
    },
    resilience::{circuit_breaker, concurrency_limit, deadline, hedge, outlier, rate_limit, retry},
};
use rustix::process::{Signal, kill_process};
use tokio::{
    sync::Mutex,
    task::JoinSet,
    time::{Instant, interval, sleep_until},
};
use tonic::{Request, body::Body, client::GrpcService, codegen::StdError};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus,
    health_client::HealthClient,
};
use tower::ServiceBuilder;

use crate::backend::Process;

/// Concurrent calls; each caller pauses briefly between two calls.
const CALLERS: usize = 24;
const REST: Duration = Duration::from_millis(20);
/// The time limit of a call, including all attempts.
const DEADLINE: Duration = Duration::from_secs(1);

const SECONDS: u32 = 20;
const STOPS_AT: u32 = 5;
const RESUMES_AT: u32 = 13;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let by_hand = match env::args().nth(1).as_deref() {
        Some("serve") => return backend::serve().await,
        Some("by-hand") => true,
        None => false,
        Some(other) => return Err(format!("{other} is not by-hand").into()),
    };
    tracing_subscriber::fmt()
        .with_env_filter("warn,quorate=info")
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal())
        .init();
    let mut processes = BTreeMap::new();
    for name in ["anna", "bert", "cleo"] {
        let process = Process::start()?;
        println!("{name} is process {} at {}", process.id(), process.address);
        processes.insert(name, process);
    }
    // Ejected only briefly, so that the return is visible.
    let outlier = outlier::Config {
        interval: Duration::from_millis(500),
        base_ejection_time: Duration::from_secs(2),
        ..outlier::Config::default()
    };
    let balance = Balancer::builder()
        .policy(PeakEwma)
        .outlier(outlier.validate()?)
        .resolve(Static::parse(processes.values().map(|process| &*process.address))?);
    let deadline = deadline::Config { default: Some(DEADLINE), ..Default::default() };
    let deadline = GrpcDeadlineLayer::new(deadline.validate()?);
    let retry = GrpcRetryLayer::new(retry::ValidConfig::default());
    // The breaker covers all three processes together. A few failures in a row may come from one of
    // them, which the balancer handles, so the breaker opens only if half of all calls fail.
    let breaker = circuit_breaker::Config {
        consecutive_failures: None,
        ..circuit_breaker::Config::default()
    };
    let breaker = GrpcCircuitBreakerLayer::new(breaker.validate()?);
    let limit = GrpcConcurrencyLimitLayer::new(concurrency_limit::ValidConfig::default());
    let hedge = GrpcHedgeLayer::new(hedge::ValidConfig::default());
    // More than the callers need: it protects against too many callers.
    let rate = GrpcRateLimitLayer::new(
        rate_limit::Config { rate: 5_000, ..Default::default() }.validate()?,
    );
    let fallback = GrpcFallbackLayer::new(|_| {
        let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
        ready(Some(fallback::unary(&unknown)))
    });
    // From the outside in: a fallback answers for failed calls. Each call has a deadline and a rate
    // limit. Its attempts are retried within a budget, rejected while the breaker is open, limited
    // in number, and hedged over the balanced processes.
    let stack = ServiceBuilder::new()
        .layer(fallback.clone())
        .layer(deadline)
        .layer(rate.clone())
        .layer(retry.clone())
        .layer(breaker.clone())
        .layer(limit.clone())
        .layer(hedge.clone())
        .service(balance.clone());

    let counts = Arc::new(Counts::new());
    let mut callers = JoinSet::new();
    for _ in 0..CALLERS {
        callers.spawn(call(HealthClient::new(stack.clone()), Arc::clone(&counts)));
    }
    let mut story = Story {
        addresses: processes.iter().map(|(name, p)| (*name, p.address.clone())).collect(),
        picks: BTreeMap::new(),
        balance,
        retry,
        hedge,
        limit: limit.handle(),
        breaker: breaker.handle(),
        rate: rate.handle(),
        fallback,
        counts,
    };
    if by_hand {
        println!("pause a process with `kill -STOP PID`, continue it with `kill -CONT PID`");
    }
    let mut seconds = interval(Duration::from_secs(1));
    seconds.tick().await;
    for second in 1..=if by_hand { 600 } else { SECONDS } {
        seconds.tick().await;
        story.row(second).await;
        let (signal, word) = match second {
            STOPS_AT => (Signal::STOP, "is paused: it accepts calls but answers none"),
            RESUMES_AT => (Signal::CONT, "continues"),
            _ => continue,
        };
        if !by_hand {
            kill_process(processes["bert"].pid(), signal)?;
            println!("    -- bert {word}");
        }
    }
    callers.shutdown().await;
    story.end();
    Ok(())
}

struct Counts {
    ok: AtomicU64,
    failed: AtomicU64,
    /// In microseconds, since the last row.
    latencies: Mutex<Histogram<u64>>,
}

impl Counts {
    fn new() -> Self {
        let latencies = Histogram::new(3).expect("three digits are supported");
        Self { ok: AtomicU64::new(0), failed: AtomicU64::new(0), latencies: Mutex::new(latencies) }
    }
}

/// Sends calls in a loop.
async fn call<S>(mut client: HealthClient<S>, counts: Arc<Counts>)
where
    S: GrpcService<Body>,
    S::Error: Into<StdError>,
    S::ResponseBody: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    <S::ResponseBody as http_body::Body>::Error: Into<StdError> + Send,
{
    loop {
        let mut request = Request::new(HealthCheckRequest::default());
        // The call only reads, so repeating it is harmless.
        request.extensions_mut().insert(Repeatable(true));
        let from = Instant::now();
        match client.check(request).await {
            Ok(answer) if answer.get_ref().status() == ServingStatus::Serving => {
                counts.ok.fetch_add(1, Relaxed);
            }
            // The status of the fallback, or no response.
            _ => _ = counts.failed.fetch_add(1, Relaxed),
        }
        let micros = u64::try_from(from.elapsed().as_micros()).unwrap_or(u64::MAX);
        counts.latencies.lock().await.record(micros).expect("it holds any");
        sleep_until(Instant::now() + REST).await;
    }
}

/// Prints a row each second.
struct Story {
    addresses: Vec<(&'static str, String)>,
    picks: BTreeMap<String, u64>,
    balance: Balancer,
    retry: GrpcRetryLayer,
    hedge: GrpcHedgeLayer,
    limit: ConcurrencyLimitHandle,
    breaker: CircuitBreakerHandle,
    rate: RateLimitHandle,
    fallback: GrpcFallbackLayer,
    counts: Arc<Counts>,
}

impl Story {
    async fn row(&mut self, second: u32) {
        if second == 1 {
            println!(
                "{:>4} {:>7} {:>6} {:>8} {:>8} {:>7} {:>6} {:>12}  {:<9}{:<24}{:<24}{:<24}",
                "s",
                "ok",
                "failed",
                "p50, ms",
                "p99, ms",
                "retries",
                "hedges",
                "limit, used",
                "breaker",
                "anna",
                "bert",
                "cleo"
            );
        }
        let (p50, p99) = {
            let mut latencies = self.counts.latencies.lock().await;
            let of = |quantile| latencies.value_at_quantile(quantile) as f64 / 1e3;
            let both = (of(0.5), of(0.99));
            latencies.clear();
            both
        };
        let limit = self.limit.stats();
        let mut line = format!(
            "{second:>4} {:>7} {:>6} {p50:>8.1} {p99:>8.1} {:>7} {:>6} {:>12}  {:<9}",
            self.counts.ok.load(Relaxed),
            self.counts.failed.load(Relaxed),
            self.retry.stats().retries,
            self.hedge.stats().hedged,
            format!("{}, {}", limit.limit, limit.in_flight),
            format!("{:?}", self.breaker.state()).split(' ').next().unwrap_or_default(),
        );
        let view = self.balance.view();
        for (_, address) in &self.addresses {
            let cell = view.endpoints.iter().find(|endpoint| endpoint.address == *address);
            let cell = cell.map_or_else(String::new, |endpoint| {
                let before = self.picks.insert(address.clone(), endpoint.picks).unwrap_or(0);
                let state = if endpoint.ejected { "EJECTED" } else { &endpoint.state };
                format!("{}/s {state}", endpoint.picks - before)
            });
            line.push_str(&format!("{cell:<24}"));
        }
        println!("{}", line.trim_end());
    }

    fn end(&self) {
        let (ok, failed) = (self.counts.ok.load(Relaxed), self.counts.failed.load(Relaxed));
        println!("{ok} calls answered, {failed} failed");
        println!("retry: {:?}\nhedge: {:?}", self.retry.stats(), self.hedge.stats());
        println!("rate limit: {:?}\nfallback: {:?}", self.rate.stats(), self.fallback.stats());
    }
}
