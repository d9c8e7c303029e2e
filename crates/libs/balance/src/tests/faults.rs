//! Connections that close, instances that restart, callbacks that panic, and extreme settings.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
};

use http::{Request, Response};
use tokio::{
    net::TcpListener,
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};
use tonic::{Code, body::Body};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tower::ServiceExt as _;

use super::{
    MS,
    fleet::{Fleet, List, Says},
    round_robin,
};
use crate::{
    Balancer, BoxError, BoxFuture, Connect, Connection, Connectivity, Endpoint, Error,
    Http2Connector, Policy, Resolver, RingHash, SlowStart, Static, WaitForReady, Weighted, backoff,
    policy::{Candidates, Picker},
};
use quorate_types::Duration;

const LIMIT: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn a_young_connection_that_worked_is_opened_again_at_once() {
    let fleet = Fleet::of(1);
    let balance = round_robin(&fleet);
    for _ in 0..5 {
        fleet.call(&balance).await.expect("it waits for the connection");
        fleet.kill(0);
        fleet.revive(0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backend_is_called_soon_after_a_long_outage() {
    let fleet = Fleet::of(1);
    let balance = round_robin(&fleet);
    for minutes in 5..10 {
        fleet.kill(0);
        sleep_until(Instant::now() + Duration::from_mins(minutes)).await;
        fleet.revive(0);
        sleep_until(Instant::now() + Duration::from_secs(7)).await;
        fleet.call(&balance).await.expect("it has reconnected");
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_registers_again_does_not_wait_for_its_back_off_or_ejection() {
    let fleet = Fleet::of(2);
    let balance = round_robin(&fleet);
    let is_called_at_once = async |generation| {
        let (began, before) = (Instant::now(), fleet.served()[1]);
        fleet.publish(|all| all[1] = all[1].clone().with_generation(generation));
        fleet.until("it is called", &balance, |served| served[1] > before).await;
        began.elapsed() < 100 * MS
    };
    fleet.kill(1);
    sleep_until(Instant::now() + 33_000 * MS).await;
    fleet.revive(1);
    assert!(is_called_at_once(1).await);
    fleet.change(1, |nature| nature.code = Code::Internal);
    fleet.until_view_calling(&balance, |view| view.endpoints[1].ejected).await;
    fleet.change(1, |nature| nature.code = Code::Ok);
    assert!(is_called_at_once(2).await);
}

#[tokio::test(start_paused = true)]
async fn calls_do_not_wait_indefinitely_for_a_report_of_health() {
    let fleet = Fleet::of(1);
    fleet.change(0, |nature| nature.health = Says::Nothing);
    let balance = Balancer::builder().connect(fleet.clone()).health_check("").resolve(fleet.list());
    timeout(LIMIT, fleet.call(&balance)).await.expect("it is sent").expect("it is answered");
    assert!(!balance.view().endpoints[0].healthy);
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_resolver_ends_with_its_next_list_even_if_that_is_the_same() {
    let fleet = Fleet::of(1);
    let balance = round_robin(&fleet);
    balance.ready().await.expect("it comes up");
    fleet.lose_resolver();
    fleet.until_view(&balance, |view| view.resolver_error.is_some()).await;
    fleet.publish(|_| {});
    fleet.until_view(&balance, |view| view.resolver_error.is_none()).await;
}

/// Panics after this many lists.
#[derive(Debug)]
struct Fragile(List, u32);

impl Resolver for Fragile {
    async fn next(&mut self) -> Result<Vec<Endpoint>, Error> {
        let list = self.0.next().await;
        self.1 = self.1.checked_sub(1).expect("no more lists");
        list
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_of_the_resolver_is_reported_and_the_last_endpoints_stay() {
    let fleet = Fleet::of(1);
    let builder = Balancer::builder().connect(fleet.clone());
    let balance = builder.clone().resolve(Fragile(fleet.list(), 1));
    balance.ready().await.expect("it comes up");
    fleet.publish(|_| {});
    fleet.until_view(&balance, |view| view.resolver_error.is_some()).await;
    assert_eq!(balance.error(), Some("the resolver panicked: no more lists"));
    assert_eq!(balance.connectivity(), Connectivity::TransientFailure);
    balance.ready().await.expect_err("it is not healthy");
    fleet.call(&balance).await.expect("the endpoint still answers");

    let empty = builder.resolve(Fragile(fleet.list(), 0));
    let waits = fleet.call_with(&empty, |hints| _ = hints.insert(WaitForReady(true)));
    let error = timeout(LIMIT, waits).await.expect("it ends").expect_err("none will come");
    assert!(error.message().contains("no more lists"), "{error}");
}

#[derive(Debug)]
struct Panicking;

impl Policy for Panicking {
    fn name(&self) -> &'static str {
        "panicking"
    }

    fn picker(&self, _: &Candidates<'_>) -> Box<dyn Picker> {
        panic!("no picker")
    }
}

impl Connect for Panicking {
    fn connect(&self, _: &Endpoint) -> BoxFuture<Result<Arc<dyn Connection>, BoxError>> {
        panic!("no connection")
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_of_a_policy_a_connector_or_an_interceptor_fails_the_calls_with_its_message() {
    let fleet = Fleet::of(1);
    let builder = Balancer::builder().connect(fleet.clone());
    let fails = async |balance: &Balancer, message| {
        let error = timeout(LIMIT, fleet.call(balance)).await.expect("it ends").expect_err(message);
        assert!(error.message().contains(message), "{error}");
    };
    let balance = builder.clone().policy(Panicking).resolve(fleet.list());
    fails(&balance, "no picker").await;
    assert!(balance.error().is_some() && balance.view().error.is_some());
    fleet.until_disconnected(0).await;
    fails(&builder.clone().connect(Panicking).resolve(fleet.list()), "no connection").await;

    let once = Arc::new(AtomicBool::new(true));
    let balance = builder.health_check("").interceptor(move |request| {
        assert!(!once.swap(false, Relaxed), "no token");
        Ok(request)
    });
    let balance = balance.resolve(fleet.list());
    fails(&balance, "no token").await;
    fleet.until("the next connection works", &balance, |served| served[0] > 0).await;
}

#[tokio::test(start_paused = true)]
async fn the_least_and_the_largest_settings_serve_calls() {
    let fleet = Fleet::of(4);
    fleet.publish(|all| {
        all[0] = all[0].clone().with_weight(u32::MAX);
        all[1] = all[1].clone().with_weight(0);
    });
    fleet.kill(3);
    let base = Balancer::builder().connect(fleet.clone());
    let endless = backoff::Config { base: Duration::MAX, max: Duration::MAX, ..Default::default() };
    let mut builders = vec![base.clone().policy(Weighted::new())];
    builders.push(base.clone().backoff(endless).expect("it is valid"));
    for number in [0.0, f64::NEG_INFINITY, f64::INFINITY, f64::NAN] {
        builders.extend([
            base.clone().panic_threshold(number),
            base.clone().policy(RingHash::new().with_points(0).with_load_factor(number)),
        ]);
        for window in [Duration::ZERO, Duration::MAX] {
            let slow = SlowStart { window, share_min: number };
            assert!((0.0..=1.0).contains(&slow.share(MS)));
            builders.push(base.clone().slow_start(slow));
        }
    }
    builders.push(base.policy(RingHash::new().with_points(u32::MAX)));
    for builder in builders {
        let balance = builder.resolve(fleet.list());
        let answer = timeout(LIMIT, fleet.call(&balance)).await;
        assert!(matches!(answer, Ok(Ok(()))), "{answer:?} {:?}", balance.view());
    }
}

/// A server that answers `/ok` at once, a watch with a proxy's error page, and nothing else. It drops each
/// connection at its 30th other call. Returns its address and counts its connections.
async fn defensive(tasks: &mut JoinSet<()>, connections: Arc<AtomicU32>) -> Static {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has ports");
    let address = listener.local_addr().expect("it is bound").to_string();
    tasks.spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            connections.fetch_add(1, Relaxed);
            let Ok(mut connection) = h2::server::handshake(socket).await else { continue };
            let mut held = Vec::new();
            while let Some(Ok((request, mut respond))) = connection.accept().await {
                if request.uri().path() == "/ok" {
                    let ok = Response::builder().header("grpc-status", "0").body(());
                    let _ = respond.send_response(ok.expect("a response"), true);
                    continue;
                }
                if request.uri().path() == "/grpc.health.v1.Health/Watch" {
                    let head = Response::builder().status(504).body(()).expect("a response");
                    let mut body = respond.send_response(head, false).expect("it is open");
                    body.send_data("<html>Gateway Time-out</html>".into(), true).expect("sent");
                    continue;
                }
                held.push(respond);
                if held.len() == 30 {
                    break;
                }
            }
        }
    });
    Static::parse([address]).expect("it is an address")
}

fn to(path: &str) -> Request<Body> {
    Request::post(path).body(Body::empty()).expect("a path")
}

#[tokio::test]
async fn the_error_page_of_a_proxy_fails_a_stream_before_it_opens_with_the_code_of_its_status() {
    let mut tasks = JoinSet::new();
    let server = defensive(&mut tasks, Arc::default()).await;
    let mut client = HealthClient::new(Balancer::builder().resolve(server));
    let status = client.watch(HealthCheckRequest::default()).await.expect_err("it is no stream");
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    assert!(status.message().contains("504 Gateway Timeout"), "{status}");
}

#[tokio::test]
async fn zero_and_the_largest_duration_turn_pings_and_the_limit_for_connecting_off() {
    for span in [Duration::ZERO, Duration::MAX] {
        let (mut tasks, connections) = (JoinSet::new(), Arc::<AtomicU32>::default());
        let connect = Http2Connector::new().keep_alive(span).connect_timeout(span);
        let server = defensive(&mut tasks, Arc::clone(&connections)).await;
        let balance = Balancer::builder().connect(connect).resolve(server);
        for _ in 0..10 {
            let _ = timeout(5 * MS, balance.clone().oneshot(to("/wait"))).await;
            let answer = timeout(LIMIT, balance.clone().oneshot(to("/ok"))).await;
            answer.expect("it ends").expect("it is answered");
        }
        assert_eq!(connections.load(Relaxed), 1);
    }
}
