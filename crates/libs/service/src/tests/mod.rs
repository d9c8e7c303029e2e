//! The channel and the server over real connections. `tests/cluster/services/stack.rs` in the root
//! package has the tests with a registry.

mod backend;
mod breaker;
mod deadlines;
mod http_requests;
mod retries;

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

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
    resilience::limiter,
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
    builder.over("prices", Static::parse(addresses).unwrap()).unwrap()
}

fn layer() -> ServerLayerBuilder {
    ServerLayer::builder()
}

const fn permits(count: usize, queue_timeout: Duration) -> limiter::Config {
    limiter::Config { queue_timeout, ..limiter::Config::new(count) }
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
async fn responses_that_have_begun_and_exempt_methods_hold_no_permit_and_do_not_time_out() {
    let is_upload = |path: &str| path.ends_with("/Upload");
    let backend =
        Backend::start(layer().concurrency_limit(permits(2, LIMIT)).exempt(is_upload)).await;
    let builder = Channel::builder().concurrency_limit(permits(2, LIMIT)).exempt(is_upload);
    let channel = channel(builder.response_timeout(Duration::from_secs(2)), &[&backend]);
    let mut streams = Vec::new();
    for _ in 0..20 {
        let ((messages, echo), (parts, sum)) = (open(&channel, "Echo"), open(&channel, "Upload"));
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
async fn a_limit_of_five_runs_five_however_late_their_requests_arrive() {
    let backend = Backend::start(layer().concurrency_limit(permits(5, LIMIT))).await;
    let channel = channel(Channel::builder().response_timeout(LIMIT), &[&backend]);
    let uploads: Vec<_> = (0..20).map(|_| open(&channel, "Join")).collect();
    let limit = backend.server.layer().concurrency_limit();
    eventually("all calls arrive", async || limit.stats().queued == 15).await;
    // Several messages with pauses between them.
    let mut ticks = interval(Duration::from_millis(50));
    for _ in 0..3 {
        uploads.iter().for_each(|(parts, _)| parts.send("x".into()).unwrap());
        ticks.tick().await;
    }
    assert_eq!(backend.calls.load(Relaxed), 5);
    let sums: Vec<_> = uploads.into_iter().map(|(_, sum)| sum).collect();
    for sum in sums {
        assert_eq!(sum.await.unwrap().unwrap().message().await.unwrap().unwrap(), "xxx");
    }
}

#[tokio::test]
async fn a_connection_outlives_many_calls_that_are_cancelled_at_once() {
    // The types of frames, from RFC 9113.
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        let length = u8::try_from(payload.len()).unwrap();
        [&[0, 0, length, kind, flags][..], &stream.to_be_bytes(), payload].concat()
    };
    let mut sent = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[])].concat();
    for stream in (1..200).step_by(2) {
        // POST http://a/, and CANCEL.
        sent.extend(frame(HEADERS, 4, stream, b"\x83\x86\x84\x01\x01a"));
        sent.extend(frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes()));
    }
    sent.extend(frame(PING, 0, 0, &[0; 8]));

    let backend = Backend::start(layer()).await;
    let mut connection = TcpStream::connect(backend.server.address()).unwrap();
    connection.set_read_timeout(Some(LIMIT)).unwrap();
    connection.write_all(&sent).unwrap();
    let answer = tokio::task::spawn_blocking(move || {
        loop {
            let mut head = [0; 9];
            connection.read_exact(&mut head).unwrap();
            let [_, high, low, kind, ..] = head;
            if [PING, GOAWAY].contains(&kind) {
                return kind;
            }
            connection.read_exact(&mut vec![0; u16::from_be_bytes([high, low]).into()]).unwrap();
        }
    });
    assert_eq!(answer.await.unwrap(), PING);
}

#[tokio::test]
async fn one_collector_describes_each_metric_once_and_names_each_service() {
    let backend = Backend::start(layer()).await;
    let prices = channel(Channel::builder(), &[&backend]);
    let stock = Channel::over("stock", Static::new([]));
    for method in ["Join", "Fail", "Panic"] {
        let _ = call(&prices, method).await;
    }
    let mut registry = prometheus_client::registry::Registry::default();
    registry
        .register_collector(Box::new(backend.server.metrics().channel(&prices).channel(&stock)));
    let mut page = String::new();
    prometheus_client::encoding::text::encode(&mut page, &registry).unwrap();
    for line in [
        r#"quorate_client_breaker_open{service="stock"} 0"#,
        r#"quorate_client_breaker_calls_total{service="prices",result="failure"} 1"#,
        r#"quorate_client_limit_calls_total{service="prices",result="admitted"} 3"#,
        r#"quorate_client_retries_total{service="prices"} 0"#,
        r#"quorate_client_picks_total{target="prices""#,
        r#"quorate_server_limit_permits{service="backend"} 1024"#,
        r#"quorate_server_panics_total{service="backend"} 1"#,
    ] {
        assert!(page.contains(line), "{line} is not in\n{page}");
    }
    let types: Vec<_> = page.lines().filter(|line| line.starts_with("# TYPE")).collect();
    assert_eq!(types.len(), types.iter().collect::<std::collections::BTreeSet<_>>().len());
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
async fn a_channel_whose_resolver_has_panicked_fails_its_check() {
    #[derive(Debug)]
    struct Panics(Option<Endpoint>);
    impl Resolver for Panics {
        async fn next(&mut self) -> Result<Vec<Endpoint>, balance::Error> {
            Ok(vec![self.0.take().expect("on purpose")])
        }
    }
    let backend = Backend::start(layer()).await;
    let channel =
        Channel::over("prices", Panics(Endpoint::new(backend.server.address().to_string()).ok()));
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
    let exempt = |path: &str| {
        assert!(!path.ends_with("/Exempt"), "on purpose");
        false
    };
    let backend = Backend::start(layer().concurrency_limit(permits(1, LIMIT)).exempt(exempt)).await;
    let channel = channel(Channel::builder(), &[&backend]);
    for method in ["Panic", "PanicLater", "Exempt"] {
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
    let layers =
        [(); 2].map(|()| layer().drain_delay(Duration::MAX).build("prices", &health).unwrap());
    timeout(LIMIT, layers[1].drain()).await.unwrap_err();
    timeout(LIMIT, layers[1].closing()).await.unwrap_err();
    let report = health.report(Probe::Readiness);
    assert!(report.draining && report.checks.contains_key("grpc_server_2"));
}
