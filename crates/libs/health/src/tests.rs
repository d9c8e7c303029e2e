//! The registry and what it serves, on tokio's paused clock.

use std::{future::pending, time::Duration};

use axum::body::{Body, to_bytes};
use futures_util::FutureExt as _;
use serde_json::Value;
use tokio::time::{Instant, advance, timeout};
use tower::ServiceExt as _;

use crate::{
    checks::{EventLoopLag, Limits},
    pb::{health_check_response::ServingStatus, health_client::HealthClient},
    *,
};

const SECOND: Duration = Duration::from_secs(1);

fn at_once() -> Options {
    Options { thresholds: Thresholds { failures: 1, successes: 1 }, ..Options::default() }
}

async fn page(health: &Health, path: &str) -> (u16, String) {
    let request = http::Request::get(path).body(Body::empty()).unwrap();
    let response = health.router().merge(health.metrics_router()).oneshot(request).await.unwrap();
    let code = response.status().as_u16();
    let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
    (code, String::from_utf8(body.into()).unwrap())
}

/// The codes of liveness, readiness and startup.
async fn codes(health: &Health) -> [u16; 3] {
    let code = async |path| page(health, path).await.0;
    [code("/livez").await, code("/readyz").await, code("/startupz").await]
}

#[tokio::test]
async fn a_failing_dependency_fails_readiness_and_never_liveness() {
    let health = Health::new();
    let mut database = health.reporter("database", at_once()).unwrap();
    assert_eq!(codes(&health).await, [200, 503, 503]);
    database.report(Outcome::degraded("slow"));
    assert_eq!(codes(&health).await, [200, 200, 200]);
    database.report(Err("refused"));
    assert_eq!(codes(&health).await, [200, 503, 200]);
    let json: Value = serde_json::from_str(&page(&health, "/readyz").await.1).unwrap();
    assert_eq!(json["state"], "failing");
    assert_eq!(json["checks"]["database"]["detail"], "refused");
    database.report(Outcome::passing());
    health.drain();
    assert_eq!(codes(&health).await, [200, 503, 200]);
}

#[tokio::test]
async fn an_optional_check_only_degrades() {
    let health = Health::new();
    health.reporter("cache", at_once().optional()).unwrap().report(Err("refused"));
    assert_eq!(codes(&health).await, [200, 200, 200]);
    assert_eq!(health.report(Probe::Readiness).state, State::Degraded);
    health.reporter("late", Options { startup: false, ..at_once() }).unwrap();
    assert_eq!(codes(&health).await, [200, 503, 200]);
}

#[tokio::test]
async fn a_check_fails_when_its_reporting_task_dies_unless_that_has_finished() {
    let health = Health::new();
    let [mut migration, mut consumer] =
        ["migration", "consumer"].map(|name| health.reporter(name, Options::default()).unwrap());
    migration.report(Outcome::passing());
    migration.finish();
    consumer.report(Outcome::passing());
    assert!(health.report(Probe::Readiness).ok);
    let task = tokio::spawn(async move {
        let _reporter = consumer;
        panic!("on purpose")
    });
    task.await.unwrap_err();
    let states = health.report(Probe::Readiness).checks.into_values().map(|check| check.state);
    assert_eq!(Vec::from_iter(states), [State::Failing, State::Passing]);
}

#[tokio::test(start_paused = true)]
async fn a_check_that_panics_when_its_run_is_dropped_fails_and_runs_again() {
    struct Panics;
    impl Drop for Panics {
        fn drop(&mut self) {
            panic!("on purpose");
        }
    }
    let health = Health::new();
    let (mut changes, start) = (health.changes(), Instant::now());
    let check = move || async move {
        if start.elapsed().as_secs() == 5 {
            let _panics = Panics;
            pending::<()>().await;
        }
        Outcome::passing()
    };
    health.add("check", check, at_once()).unwrap();
    for state in [State::Passing, State::Failing, State::Passing] {
        assert_eq!(timeout(60 * SECOND, changes.recv()).await.unwrap().unwrap().to, state);
    }
}

#[test]
fn the_checks_of_a_runtime_that_has_ended_fail() {
    let health = Health::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async {
        health.add("check", || async { Outcome::passing() }, Options::default()).unwrap();
        health.watch().wait_for(|now| now.report(Probe::Readiness).ok).await.unwrap();
    });
    drop(runtime);
    assert!(!health.report(Probe::Readiness).ok);
}

#[tokio::test(start_paused = true)]
async fn options_of_zero_are_refused_and_the_largest_ones_mean_never() {
    let health = Health::new();
    let thresholds = |failures, successes| Options {
        thresholds: Thresholds { failures, successes },
        ..at_once()
    };
    let timeout = |timeout| Options { timeout, ..at_once() };
    for zero in [timeout(Duration::ZERO), thresholds(0, 1), thresholds(1, 0)] {
        health.reporter("zero", zero).unwrap_err();
    }
    let (passes, fails) = (|| async { Outcome::passing() }, || async { Outcome::failing("") });
    health.add("a", passes, Options::every(Duration::MAX)).unwrap();
    health.add("b", pending::<Outcome>, timeout(Duration::MAX)).unwrap();
    health.add("c", fails, thresholds(u32::MAX, 1)).unwrap();
    health.add("d", passes, thresholds(1, u32::MAX)).unwrap();
    let lag = EventLoopLag::new(Limits { degraded: Duration::MAX, failing: Duration::MAX });
    health.add("e", lag, Options::every(Duration::MAX)).unwrap();
    tokio::time::sleep_until(Instant::now() + 12 * SECOND).await;
    let checks = health.report(Probe::Readiness).checks.into_values();
    let found = Vec::from_iter(checks.map(|check| (check.state.is_up(), check.runs)));
    assert_eq!(found, [(true, 1), (false, 0), (false, 3), (false, 3), (true, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_local_check_fails_liveness_but_not_while_it_starts() {
    let health = Health::new();
    let lag = EventLoopLag::new(Limits { degraded: SECOND, failing: SECOND });
    health.add_liveness("event_loop", lag, at_once()).unwrap();
    assert!(health.report(Probe::Liveness).ok);
    let mut changes = health.changes();
    advance(10 * SECOND).await;
    timeout(SECOND, changes.recv()).await.unwrap().unwrap();
    assert_eq!(codes(&health).await, [503, 503, 503]);
}

#[tokio::test(start_paused = true)]
async fn observers_see_timeouts_and_panics_on_schedule_until_the_registry_is_dropped() {
    async fn panics() -> Outcome {
        panic!("on purpose")
    }
    let health = Health::new();
    let mut changes = health.changes();
    let start = Instant::now();
    health.add("hangs", pending::<Outcome>, Options::default()).unwrap();
    health.add("panics", panics, Options::default()).unwrap();
    health.add("works", || async { Outcome::passing() }, Options::default()).unwrap();
    for (second, check, to, detail) in [
        (0, "works", State::Passing, ""),
        (10, "panics", State::Failing, "the check panicked: on purpose"),
        (16, "hangs", State::Failing, "no answer within 2s"),
    ] {
        let change =
            Change { check: check.into(), from: State::Starting, to, detail: detail.into() };
        assert_eq!(timeout(60 * SECOND, changes.recv()).await.unwrap(), Ok(change));
        assert_eq!(start.elapsed().as_secs(), second);
    }
    drop(health);
    timeout(SECOND, changes.recv()).await.expect("the tasks end").unwrap_err();
}

#[test]
fn a_bad_argument_is_refused_with_its_field_and_changes_nothing() {
    let health = Health::new();
    health.reporter("taken", at_once()).unwrap();
    (0..99).for_each(|n| health.service(&n.to_string(), &[]).unwrap());
    let before = format!("{:?}", *health.watch().borrow());
    for name in ["taken", "", "a\"b", &"a".repeat(65)] {
        assert_eq!(health.reporter(name, at_once().optional()).unwrap_err().field, "name");
    }
    let error = health.reporter("a", Options::every(Duration::ZERO)).unwrap_err();
    assert_eq!(error.to_string(), "interval: must be above zero");
    assert_eq!(health.service("0", &["a"]).unwrap_err().field, "needs");
    assert_eq!(health.service("99", &[]).unwrap_err().field, "name");
    assert_eq!(format!("{:?}", *health.watch().borrow()), before);
}

#[tokio::test]
async fn grpc_checks_lists_and_watches_services() {
    use ServingStatus::{NotServing, ServiceUnknown, Serving};
    let health = Health::new();
    let mut database = health.reporter("database", at_once()).unwrap();
    let mut client = HealthClient::new(health.grpc());
    let orders = || pb::HealthCheckRequest { service: "orders".to_owned() };
    assert_eq!(client.check(orders()).await.unwrap_err().code(), tonic::Code::NotFound);
    let mut watch = client.watch(orders()).await.unwrap().into_inner();
    let mut next = || watch.message().now_or_never().map(|next| next.unwrap().unwrap().status());
    assert_eq!(next(), Some(ServiceUnknown));

    health.service("orders", &["database"]).unwrap();
    health.service("static", &[]).unwrap();
    assert_eq!(next(), Some(NotServing));
    let list = client.list(pb::HealthListRequest {}).await.unwrap().into_inner().statuses;
    let list: Vec<_> = list.iter().map(|(name, answer)| (&**name, answer.status())).collect();
    assert_eq!(list, [("", NotServing), ("orders", NotServing), ("static", Serving)]);

    database.report(Outcome::passing());
    assert_eq!(next(), Some(Serving));
    assert_eq!(client.check(orders()).await.unwrap().get_ref().status(), Serving);
    database.report(Outcome::degraded("slow"));
    assert_eq!(next(), None, "an equal status is not repeated");
    health.drain();
    assert_eq!(next(), Some(NotServing));
}

#[tokio::test]
async fn metrics_show_states_and_counts() {
    let health = Health::new();
    let mut database = health.reporter("db", Options::default()).unwrap();
    for result in [Ok(()), Err("a"), Err("b"), Err("c")] {
        database.report(result);
    }
    let (_, text) = page(&health, "/metrics").await;
    for line in [
        r#"quorate_health_probe_ok{probe="liveness"} 1"#,
        r#"quorate_health_probe_ok{probe="readiness"} 0"#,
        r#"quorate_health_check_state{check="db",state="failing"} 1"#,
        r#"quorate_health_check_state{check="db",state="passing"} 0"#,
        r#"quorate_health_check_runs_total{check="db"} 4"#,
        r#"quorate_health_check_failures_total{check="db"} 3"#,
        r#"quorate_health_check_changes_total{check="db"} 2"#,
        "# EOF",
    ] {
        assert!(text.lines().any(|found| found == line), "no {line} in\n{text}");
    }
}
