//! Only a time limit of this process counts against an endpoint, and no call outlasts its caller.

use http::Request;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};
use tonic::{Code, body::Body};
use tower::ServiceExt as _;

use super::{
    MS,
    fleet::{Fleet, answered},
};
use crate::{Balancer, BalancerBuilder, PeakEwma, RoundRobin};
use quorate_resilience::{Deadline, grpc::set_timeout};
use quorate_types::Duration;

const HOUR: Duration = Duration::from_hours(1);

/// What ends a call after this time.
#[derive(Clone, Copy, Debug)]
enum Limit {
    OwnDeadline(Duration),
    OwnTimeout(Duration),
    Inherited(Duration),
    Cancellation(Duration),
}

async fn call(balance: Balancer, limit: Limit) -> bool {
    let mut request = Request::post("/test.Service/Call").body(Body::empty()).expect("a path");
    if let Limit::OwnDeadline(left) | Limit::Inherited(left) = limit {
        set_timeout(request.headers_mut(), left);
    }
    if let Limit::Inherited(left) = limit {
        request.extensions_mut().insert(Deadline::inherited(Instant::now() + left));
    }
    let call = async { answered(balance.oneshot(request).await?).await };
    match limit {
        Limit::OwnDeadline(_) | Limit::Inherited(_) => call.await.is_ok(),
        Limit::OwnTimeout(left) => {
            matches!(quorate_resilience::timeout("fleet", left, call).await, Ok(Ok(())))
        }
        Limit::Cancellation(left) => matches!(timeout(left, call).await, Ok(Ok(()))),
    }
}

/// Starts a call every 10 ms for a second, and returns the number of failed ones.
async fn calls(balance: &Balancer, limit: Limit) -> usize {
    let mut calls = JoinSet::new();
    for _ in 0..100 {
        calls.spawn(call(balance.clone(), limit));
        sleep_until(Instant::now() + 10 * MS).await;
    }
    calls.join_all().await.into_iter().filter(|ok| !ok).count()
}

/// Three backends that answer in 50 ms.
async fn three(builder: BalancerBuilder) -> (Fleet, Balancer) {
    let fleet = Fleet::of(3);
    fleet.each(|nature| nature.answers_in = 50 * MS);
    let balance = builder.seed(1).connect(fleet.clone()).resolve(fleet.list());
    fleet
        .until_view(&balance, |view| {
            view.endpoints.iter().filter(|endpoint| endpoint.state == "READY").count() == 3
        })
        .await;
    (fleet, balance)
}

fn has_no_failures(balance: &Balancer) -> bool {
    balance.view().endpoints.iter().all(|endpoint| endpoint.ejections + endpoint.failures == 0)
}

#[tokio::test(start_paused = true)]
async fn an_impatient_caller_counts_against_no_endpoint_and_its_calls_end_with_it() {
    for limit in [Limit::Inherited(15 * MS), Limit::Cancellation(15 * MS)] {
        for builder in [Balancer::builder(), Balancer::builder().policy(PeakEwma)] {
            let (fleet, balance) = three(builder).await;
            fleet.each(|nature| nature.answers_in = HOUR);
            assert_eq!(calls(&balance, limit).await, 100);
            assert!(has_no_failures(&balance), "{limit:?} {:#?}", balance.view());
            assert_eq!([0, 1, 2].map(|at| fleet.in_flight(at)), [0; 3], "{limit:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn time_limits_of_this_process_eject_an_endpoint_that_hangs() {
    for limit in [Limit::OwnDeadline(100 * MS), Limit::OwnTimeout(100 * MS)] {
        let (fleet, balance) = three(Balancer::builder().policy(RoundRobin::new())).await;
        fleet.change(0, |nature| nature.answers_in = HOUR);
        assert!(calls(&balance, limit).await < 10, "{limit:?}");
        let ejected: Vec<_> = balance.view().endpoints.iter().map(|one| one.ejected).collect();
        assert_eq!(ejected, [true, false, false], "{limit:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_method_that_no_endpoint_has_ejects_none() {
    let (fleet, balance) = three(Balancer::builder()).await;
    fleet.each(|nature| nature.code = Code::Unimplemented);
    calls(&balance, Limit::Cancellation(HOUR)).await;
    assert!(has_no_failures(&balance));
}
