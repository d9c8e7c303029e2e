//! No remote caller makes a healthy endpoint look sick, and one that hangs is still found.

use http::Request;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};
use tonic::{Code, Status, body::Body};
use tower::{ServiceBuilder, ServiceExt as _, util::BoxCloneSyncService};

use super::{
    MS,
    fleet::{Fleet, SLOW, answered},
};
use crate::{Balancer, BalancerBuilder, PeakEwma, RoundRobin};
use quorate_resilience::{
    circuit_breaker::{self, State},
    concurrency_limit, deadline,
    layers::{
        CircuitBreakerHandle, GrpcCircuitBreakerLayer, GrpcConcurrencyLimitLayer, GrpcDeadlineLayer,
    },
};
use quorate_types::Duration;

const FAST: &str = "/test.Service/Call";
const HOUR: Duration = Duration::from_hours(1);

type Stack = BoxCloneSyncService<Request<Body>, http::Response<Body>, Status>;

/// How long a caller waits, in milliseconds.
#[derive(Clone, Copy, Debug)]
enum Waits {
    Deadline(u32),
    Cancels(u32),
    Indefinitely,
}

/// Calls every `every` ms for `seconds`, and returns the number of failed calls.
async fn calls(stack: &Stack, path: &'static str, waits: Waits, every: u32, seconds: u32) -> usize {
    let mut calls = JoinSet::new();
    for _ in 0..seconds * 1_000 / every {
        let mut request = Request::post(path).body(Body::empty()).expect("a path");
        let mut limit = HOUR;
        match waits {
            Waits::Deadline(millis) => {
                let text = format!("{millis}m").parse().expect("ASCII");
                request.headers_mut().insert("grpc-timeout", text);
            }
            Waits::Cancels(millis) => limit = millis * MS,
            Waits::Indefinitely => {}
        }
        let call = stack.clone().oneshot(request);
        calls.spawn(async move {
            let began = Instant::now();
            let answer = timeout(limit, async { answered(call.await?).await }).await;
            assert!(!matches!(waits, Waits::Deadline(ms) if began.elapsed() > (ms + 1) * MS));
            matches!(answer, Ok(Ok(())))
        });
        sleep_until(Instant::now() + every * MS).await;
    }
    calls.join_all().await.into_iter().filter(|ok| !ok).count()
}

fn builders() -> [BalancerBuilder; 3] {
    let builder = Balancer::builder().seed(1);
    [builder.clone(), builder.clone().policy(PeakEwma), builder.policy(RoundRobin::new())]
}

/// Three backends that answer in 50 ms, behind a balancer alone or with the layers of a client.
async fn gateway(
    builder: BalancerBuilder,
    layers: bool,
) -> (Fleet, Balancer, Stack, CircuitBreakerHandle) {
    let fleet = Fleet::of(3);
    fleet.each(|nature| nature.answers_in = 50 * MS);
    let balance = builder.connect(fleet.clone()).resolve(fleet.list());
    fleet
        .until_view(&balance, |view| {
            view.endpoints.iter().filter(|endpoint| endpoint.state == "READY").count() == 3
        })
        .await;
    let rate = circuit_breaker::Config { consecutive_failures: None, ..Default::default() };
    let breaker = GrpcCircuitBreakerLayer::new(rate.validate().expect("it works")).seed(1);
    let second = deadline::Config { default: Some(1_000 * MS), ..Default::default() };
    let limit = concurrency_limit::Config { initial: 200, ..Default::default() };
    let layered = ServiceBuilder::new()
        .layer(GrpcDeadlineLayer::new(second.validate().expect("it works")))
        .layer(breaker.clone())
        .layer(GrpcConcurrencyLimitLayer::new(limit.validate().expect("it works")))
        .service(balance.clone());
    let stack = if layers { Stack::new(layered) } else { Stack::new(balance.clone()) };
    (fleet, balance, stack, breaker.handle())
}

fn cases() -> impl Iterator<Item = (BalancerBuilder, bool)> {
    builders().into_iter().flat_map(|builder| [(builder.clone(), false), (builder, true)])
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: .ci/slow runs it"]
async fn a_caller_with_a_short_deadline_costs_the_others_nothing() {
    use Waits::{Cancels, Deadline};
    let callers =
        [(FAST, Deadline(15)), (FAST, Deadline(0)), (FAST, Cancels(15)), (SLOW, Deadline(15))];
    for (path, waits) in callers {
        for (builder, layers) in cases() {
            for others in [0, 10] {
                let (_fleet, balance, stack, breaker) = gateway(builder.clone(), layers).await;
                calls(&stack, FAST, Waits::Indefinitely, 10, 1).await;
                let (_, failed) = tokio::join!(
                    calls(&stack, path, waits, 10, 10),
                    calls(&stack, FAST, Waits::Indefinitely, 100, others)
                );
                let view = balance.view();
                let case = format!("{path} {waits:?} {layers} {others} {view:#?}");
                assert_eq!((failed, breaker.stats().failures), (0, 0), "{case}");
                let latency_max = if (path, others) == (SLOW, 0) { 2_100.0 } else { 60.0 };
                for endpoint in &view.endpoints {
                    assert!(
                        endpoint.failures + endpoint.ejections == 0
                            && endpoint.latency_ms < latency_max,
                        "{case}"
                    );
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_method_does_not_make_its_endpoint_look_slow() {
    let (_fleet, balance, stack, _) =
        gateway(Balancer::builder().policy(RoundRobin::new()), false).await;
    tokio::join!(
        calls(&stack, SLOW, Waits::Indefinitely, 1_000, 1),
        calls(&stack, FAST, Waits::Indefinitely, 100, 3)
    );
    assert!(
        balance.view().endpoints.iter().all(|endpoint| endpoint.latency_ms < 60.0),
        "{:?}",
        balance.view()
    );
}

#[tokio::test(start_paused = true)]
async fn a_method_that_no_endpoint_has_ejects_none() {
    let (fleet, balance, stack, _) = gateway(Balancer::builder(), false).await;
    fleet.each(|nature| nature.code = Code::Unimplemented);
    calls(&stack, FAST, Waits::Indefinitely, 10, 1).await;
    assert!(
        balance.view().endpoints.iter().all(|endpoint| endpoint.ejections + endpoint.failures == 0)
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: .ci/slow runs it"]
async fn one_that_hangs_is_ejected_and_returns_although_no_caller_waits() {
    for waits in [Waits::Deadline(15), Waits::Cancels(15)] {
        for (builder, layers) in cases() {
            for has_answered in [0, 2] {
                let (fleet, balance, stack, breaker) = gateway(builder.clone(), layers).await;
                let ejections = || {
                    balance
                        .view()
                        .endpoints
                        .iter()
                        .map(|endpoint| endpoint.ejections)
                        .collect::<Vec<_>>()
                };
                let case = || format!("{waits:?} {layers} {has_answered} {:#?}", balance.view());
                calls(&stack, FAST, waits, 10, has_answered).await;
                fleet.change(0, |nature| nature.answers_in = HOUR);
                calls(&stack, FAST, waits, 10, 15).await;
                assert_eq!(ejections(), [1, 0, 0], "{}", case());
                assert_eq!(fleet.in_flight(0), 0, "{}", case());
                fleet.change(0, |nature| nature.answers_in = 50 * MS);
                calls(&stack, FAST, waits, 100, 30).await;
                calls(&stack, FAST, waits, 10, 15).await;
                assert_eq!(ejections(), [1, 0, 0], "{}", case());
                assert!(!balance.view().endpoints[0].ejected, "{}", case());
                assert_eq!(breaker.stats().opened, 0, "the others work: {}", case());
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn if_all_hang_the_breaker_opens_and_closes_again_although_no_caller_waits() {
    for builder in builders() {
        let (fleet, _balance, stack, breaker) = gateway(builder, true).await;
        fleet.each(|nature| nature.answers_in = HOUR);
        calls(&stack, FAST, Waits::Deadline(15), 10, 3).await;
        assert!(breaker.stats().opened > 0);
        fleet.each(|nature| nature.answers_in = 50 * MS);
        calls(&stack, FAST, Waits::Deadline(15), 10, 10).await;
        assert_eq!(breaker.state(), State::Closed);
    }
}
