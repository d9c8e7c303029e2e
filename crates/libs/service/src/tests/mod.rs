//! The channel and the server over real connections. `tests/cluster/services/stack.rs` in the root
//! package has the tests with a registry.

mod backend;

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures_util::future::join_all;
use tokio::time::{interval, timeout};
use tonic::Code;

use self::backend::{Backend, call, open};
use crate::{
    Channel, ChannelBuilder, Server, ServerLayer, ServerLayerBuilder,
    balance::{self, Endpoint, Resolver, Static},
    health::{
        Check as _, Probe, State, Verdict,
        pb::{HealthCheckRequest, HealthListRequest, health_client::HealthClient},
    },
    resilience::{circuit_breaker, concurrency_limit},
};

/// The time limit of all conditions.
const LIMIT: Duration = Duration::from_secs(30);

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let mut ticks = interval(Duration::from_millis(5));
    let wait = async {
        while !holds().await {
            ticks.tick().await;
        }
    };
    timeout(LIMIT, wait).await.expect(what);
}

fn channel(builder: ChannelBuilder, backends: &[&Backend]) -> Channel {
    let addresses = backends.iter().map(|backend| backend.server.address().to_string());
    builder.resolve(Static::parse(addresses).unwrap())
}

/// A layer that sheds nothing because the machine of the test is busy.
fn layer() -> ServerLayerBuilder {
    let never =
        crate::resilience::load_shed::Config { classes: 1, never_shed: 1, ..Default::default() };
    ServerLayer::builder().load_shed(never.validate().unwrap())
}

fn permits(count: usize, wait: Duration) -> concurrency_limit::ValidConfig {
    let fixed = concurrency_limit::Config::fixed(count);
    concurrency_limit::Config { queue_wait_max: wait, ..fixed }.validate().unwrap()
}

#[test]
fn the_types_fit_into_a_struct_that_tasks_share() {
    fn fits<T: Send + Sync + 'static>() {}
    fits::<(HealthClient<Channel>, ServerLayer, Server)>();
    let _spawns = |server: Server, client: crate::client::Client, channel: Channel| {
        tokio::spawn(async move {
            let _ = HealthClient::new(channel).check(HealthCheckRequest::default()).await;
            server.register(&client, "service").await?;
            server.drain_on_signal().await
        })
    };
}

#[tokio::test]
async fn streams_outlive_the_response_timeout_and_leave_the_permits_to_unary_calls() {
    let backend = Backend::start(layer().concurrency_limit(permits(2, LIMIT))).await;
    let builder = Channel::builder().concurrency_limit(permits(2, LIMIT));
    let channel = channel(builder.response_timeout(Duration::from_secs(2)), &[&backend]);
    let mut streams = Vec::new();
    for _ in 0..20 {
        let ((messages, echo), (parts, sum)) = (open(&channel, "Echo"), open(&channel, "Join"));
        streams.push((messages, echo.await.unwrap().unwrap(), parts, sum));
    }
    eventually("all streams begin", async || backend.calls.load(Relaxed) == 40).await;
    assert_eq!(call(&channel, "Join").await.unwrap(), "x");
    assert_eq!(call(&channel, "Hang").await.unwrap_err().code(), Code::DeadlineExceeded);
    for (messages, mut echo, parts, sum) in streams {
        messages.send("late".into()).unwrap();
        assert_eq!(echo.message().await.unwrap().unwrap(), "late");
        parts.send("late".into()).unwrap();
        drop(parts);
        assert_eq!(sum.await.unwrap().unwrap().message().await.unwrap().unwrap(), "late");
    }
}

#[tokio::test]
async fn a_server_without_free_permits_answers_health_checks() {
    let backend = Backend::start(layer().concurrency_limit(permits(1, Duration::ZERO))).await;
    let channel = channel(Channel::builder().response_timeout(Duration::MAX), &[&backend]);
    let busy = channel.clone();
    tokio::spawn(async move { call(&busy, "Hang").await });
    eventually("the call begins", async || backend.calls.load(Relaxed) == 1).await;
    assert_eq!(call(&channel, "Join").await.unwrap_err().code(), Code::ResourceExhausted);
    let mut health = HealthClient::new(channel);
    health.check(HealthCheckRequest::default()).await.unwrap();
    health.list(HealthListRequest {}).await.unwrap();
    health.watch(HealthCheckRequest::default()).await.unwrap();
}

#[tokio::test]
async fn the_quota_of_one_caller_does_not_lower_the_limit_of_the_server() {
    let backend = Backend::start(layer()).await;
    let channel = channel(Channel::builder(), &[&backend]);
    let limit = || backend.server.layer().concurrency_limit().stats().limit;
    let before = limit();
    for _ in 0..100 {
        assert_eq!(call(&channel, "Quota").await.unwrap_err().code(), Code::ResourceExhausted);
    }
    assert_eq!(limit(), before);
}

#[tokio::test]
async fn only_a_repeatable_call_is_sent_twice() {
    let backend = Backend::start(layer()).await;
    let repeats = Channel::builder().repeatable(|path| path.ends_with("/Fail"));
    for (builder, attempts) in [(Channel::builder(), 1), (repeats, 4)] {
        let channel = channel(builder, &[&backend]);
        assert_eq!(call(&channel, "Fail").await.unwrap_err().code(), Code::Unavailable);
        assert_eq!(backend.calls.swap(0, Relaxed), attempts);
    }
}

#[tokio::test]
async fn a_hanging_service_opens_the_breaker_and_then_calls_fail_without_a_retry() {
    let backend = Backend::start(layer()).await;
    let mut breaker = circuit_breaker::Config { consecutive_failures: None, ..Default::default() };
    breaker.open.base = LIMIT;
    let builder = Channel::builder().circuit_breaker(breaker.validate().unwrap());
    let channel = channel(builder.response_timeout(Duration::from_millis(300)), &[&backend]);
    channel.balancer().ready().await.unwrap();
    assert_eq!(channel.run().await.verdict, Verdict::Passing);
    join_all((0..20).map(|_| call(&channel, "Hang"))).await;
    let refused = call(&channel, "Join").await.unwrap_err();
    assert!(refused.message().contains("circuit breaker"), "{refused}");
    assert_eq!(channel.retry_stats().retries, 0);
    assert_ne!(channel.run().await.verdict, Verdict::Passing);
}

#[tokio::test]
async fn a_long_call_as_the_probe_does_not_keep_the_breaker_half_open() {
    let backend = Backend::start(layer()).await;
    let channel = channel(Channel::builder().response_timeout(Duration::MAX), &[&backend]);
    channel.balancer().ready().await.unwrap();
    join_all((0..20).map(|_| call(&channel, "Fail"))).await;
    let is_probed = async || {
        // A refused call returns at once, and the probe never.
        let (channel, (sent, mut refused)) = (channel.clone(), tokio::sync::oneshot::channel());
        tokio::spawn(async move { sent.send(call(&channel, "Hang").await) });
        timeout(Duration::from_millis(200), &mut refused).await.is_err()
    };
    eventually("a probe", is_probed).await;
    let mut refusals = 0;
    let mut ticks = interval(Duration::from_millis(100));
    while call(&channel, "Join").await.is_err() {
        refusals += 1;
        ticks.tick().await;
    }
    assert!(refusals < 50, "the breaker waited for its first probe");
}

#[tokio::test]
async fn the_response_timeout_ejects_a_hanging_endpoint() {
    let backends = [Backend::start(layer()).await, Backend::start(layer()).await];
    backends[0].hangs.store(true, Relaxed);
    let builder = Channel::builder().response_timeout(Duration::from_millis(500));
    let channel = channel(builder, &[&backends[0], &backends[1]]);
    eventually("the ejection", async || {
        join_all((0..10).map(|_| call(&channel, "Join"))).await;
        channel.balancer().view().endpoints.iter().any(|endpoint| endpoint.ejected)
    })
    .await;
}

#[tokio::test]
async fn a_caller_with_a_short_deadline_does_not_shut_out_the_others() {
    let backend = Backend::start(layer()).await;
    let channel = channel(Channel::builder(), &[&backend]);
    call(&channel, "Slow").await.unwrap();
    for _ in 0..5 {
        let call_briefly = async || {
            let due = tokio::time::Instant::now() + Duration::from_millis(15);
            crate::resilience::layers::Due::at(due).scope(call(&channel, "Slow")).await
        };
        assert!(join_all((0..20).map(|_| call_briefly())).await.iter().all(Result::is_err));
        call(&channel, "Slow").await.unwrap();
    }
    assert_eq!(channel.circuit_breaker().stats().opened, 0);
    assert_eq!(backend.server.layer().concurrency_limit().stats().limit, 1_000);
}

#[tokio::test]
async fn a_channel_whose_resolver_has_panicked_fails_its_check() {
    #[derive(Debug)]
    struct Panics(Option<Endpoint>);
    impl Resolver for Panics {
        async fn next(&mut self) -> Result<Vec<Endpoint>, balance::Error> {
            Ok(vec![self.0.take().expect("on purpose")])
        }
    }
    let backend = Backend::start(layer()).await;
    let channel = Channel::over(Panics(Endpoint::new(backend.server.address().to_string()).ok()));
    call(&channel, "Join").await.unwrap();
    eventually("the check fails", async || channel.run().await.verdict == Verdict::Failing).await;
}

#[tokio::test]
async fn the_streams_of_a_lost_endpoint_do_not_open_the_breaker() {
    let backend = Backend::start(layer()).await;
    let channel = channel(Channel::builder(), &[&backend]);
    let mut streams = Vec::new();
    for _ in 0..30 {
        let (messages, echo) = open(&channel, "Echo");
        let mut echo = echo.await.unwrap().unwrap();
        messages.send("x".into()).unwrap();
        echo.message().await.unwrap();
        streams.push((messages, echo));
    }
    let Backend { server, health, .. } = backend;
    drop(server);
    for (_, echo) in &mut streams {
        timeout(LIMIT, echo.message()).await.expect("a dropped server disconnects").unwrap_err();
    }
    assert_eq!(channel.circuit_breaker().stats().failures, 0);
    assert!(!health.report(Probe::Readiness).ok, "a stopped server does not look healthy");
    eventually("the check fails", async || channel.run().await.verdict == Verdict::Failing).await;
}

#[tokio::test]
async fn a_drain_fails_no_call_and_does_not_wait_for_health_watches() {
    let without_drain_timeout = || layer().drain_timeout(Duration::MAX);
    let [leaving, staying] = [
        Backend::start(without_drain_timeout()).await,
        Backend::start(without_drain_timeout()).await,
    ];
    let channel = channel(Channel::builder(), &[&leaving, &staying]);
    let callers = join_all((0..8).map(async |_| {
        loop {
            call(&channel, "Slow").await.unwrap();
        }
    }));
    let drain = async {
        eventually("calls arrive", async || leaving.calls.load(Relaxed) > 0).await;
        let drained = timeout(LIMIT, leaving.server.drain()).await.unwrap().unwrap();
        assert_eq!(leaving.server.drain().await.unwrap(), drained);
        let before = staying.calls.load(Relaxed);
        eventually("calls continue", async || staying.calls.load(Relaxed) > before + 8).await;
        drained
    };
    tokio::select! {
        _ = callers => unreachable!("they call indefinitely"),
        drained = drain => assert_eq!(drained.ended, 0),
    }
    assert!(leaving.health.report(Probe::Readiness).draining);
    tokio::net::TcpStream::connect(leaving.server.address()).await.unwrap_err();
}

#[tokio::test]
async fn a_drain_ends_what_is_left_at_its_timeout_also_for_a_reader_that_stalls() {
    let backend =
        Backend::start(layer().drain_delay(Duration::ZERO).drain_timeout(Duration::ZERO)).await;
    let channel = channel(Channel::builder().response_timeout(Duration::MAX), &[&backend]);
    let (_messages, echo) = open(&channel, "Echo");
    let mut echo = echo.await.unwrap().unwrap();
    let (_parts, hanging) = open(&channel, "Hang");
    let other = self::channel(Channel::builder(), &[&backend]);
    let _unread = open(&other, "Flood").1.await.unwrap().unwrap();
    eventually("the calls begin", async || backend.calls.load(Relaxed) == 3).await;
    assert_eq!(timeout(LIMIT, backend.server.drain()).await.unwrap().unwrap().ended, 3);
    for status in [echo.message().await.unwrap_err(), hanging.await.unwrap().unwrap_err()] {
        assert!(status.code() == Code::Unavailable && status.message().contains("shutting down"));
    }
    eventually("the handlers are dropped", async || backend.running() == 0).await;
}

#[tokio::test]
async fn a_panic_is_a_status_degrades_the_health_and_frees_its_permit() {
    let class = |request: &http::Request<_>| {
        assert!(!request.uri().path().ends_with("/Class"), "on purpose");
        0
    };
    let backend =
        Backend::start(layer().concurrency_limit(permits(1, LIMIT)).by_class(class)).await;
    let channel = channel(Channel::builder(), &[&backend]);
    for method in ["Panic", "PanicLater", "Class"] {
        let status = call(&channel, method).await.unwrap_err();
        assert!(
            status.code() == Code::Internal && status.message().contains("panicked"),
            "{status}"
        );
    }
    call(&channel, "Join").await.unwrap();
    let check = &backend.health.report(Probe::Readiness).checks["grpc_server"];
    assert_eq!((check.state, &*check.detail), (State::Degraded, "calls that panicked: 3"));
}

#[tokio::test(start_paused = true)]
async fn an_endless_delay_drains_the_health_but_never_closes() {
    let health = crate::health::Health::new();
    let layers = [(); 2].map(|()| layer().drain_delay(Duration::MAX).build(&health));
    timeout(LIMIT, layers[1].drain()).await.unwrap_err();
    timeout(LIMIT, layers[1].closing()).await.unwrap_err();
    let report = health.report(Probe::Readiness);
    assert!(report.draining && report.checks.contains_key("grpc_server_2"));
}
