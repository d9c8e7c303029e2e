//! The circuit breaker beside failsafe (failures in a row and growing pauses, in virtual time) and
//! tower-resilience (the half-open state and cancelled probes).

use failsafe::{StateMachine, backoff as failsafe_backoff, clock, failure_policy};
use quorate_resilience::{
    backoff,
    breaker::{Breaker, Config, State, Verdict},
};
use quorate_types::Duration;
use tokio::time::advance;
use tower::{Service, ServiceExt, service_fn};
use tower_resilience_circuitbreaker::{CircuitBreakerLayer, CircuitState};

use crate::{chance, millis, paused, pick, traces};

/// Nothing opens it.
pub(crate) fn quiet() -> Config {
    Config {
        consecutive_failures: None,
        failure_rate: None,
        probe_successes: 1,
        ..Config::default()
    }
}

pub(crate) fn open_for(base: Duration, factor: f64, max: Duration) -> backoff::Config {
    backoff::Config { base, factor, max, jitter: 0.0 }
}

pub(crate) fn breaker(config: Config) -> Breaker {
    Breaker::new("backend", config).expect("it works")
}

pub(crate) fn verdict(success: bool) -> Verdict {
    if success { Verdict::Success } else { Verdict::Failure }
}

/// Calls, if it may; whether it could.
pub(crate) fn call(breaker: &Breaker, success: bool) -> bool {
    breaker.try_acquire().map(|permit| permit.record(verdict(success))).is_ok()
}

pub(crate) const SECOND: Duration = Duration::from_secs(1);

type Failsafe =
    StateMachine<failure_policy::ConsecutiveFailures<failsafe_backoff::Exponential>, ()>;

/// Both with so many failures in a row, open for 1 s, doubled up to 20 s.
fn with_failsafe(failures: u32) -> (Breaker, Failsafe) {
    let ours = breaker(Config {
        consecutive_failures: Some(failures),
        open: open_for(SECOND, 2.0, SECOND * 20),
        ..quiet()
    });
    let times = failsafe_backoff::exponential(SECOND, SECOND * 20);
    (ours, StateMachine::new(failure_policy::consecutive_failures(failures, times), ()))
}

fn call_failsafe(failsafe: &Failsafe, success: bool) -> bool {
    let admitted = failsafe.is_call_permitted();
    match (admitted, success) {
        (false, _) => {}
        (true, true) => failsafe.on_success(),
        (true, false) => failsafe.on_error(),
    }
    admitted
}

#[test]
fn failures_in_a_row_and_growing_times_are_failsafes() {
    let mut opened = 0;
    traces(2_000, |_, rng| {
        let runtime = paused();
        let _clock = runtime.enter();
        let (ours, failsafe) = with_failsafe(pick(rng, 1, 5) as u32);
        let failing = pick(rng, 10, 90);
        clock::freeze(|time| {
            for step in 0..300 {
                if chance(rng, 40) {
                    // A nanosecond more, so that no call comes at the very end of the open state:
                    // there they differ.
                    let later = millis(pick(rng, 0, 4_000)) + Duration::from_nanos(1);
                    time.advance(later);
                    runtime.block_on(advance(later));
                }
                let success = !chance(rng, failing);
                let admitted = call(&ours, success);
                assert_eq!(admitted, call_failsafe(&failsafe, success), "step {step}");
            }
        });
        opened += ours.stats().opened;
    });
    assert!(opened > 10_000, "the traces opened only {opened}");
}

#[test]
fn failsafe_refuses_the_call_at_the_very_end_of_the_open_state() {
    let runtime = paused();
    let _clock = runtime.enter();
    let (ours, failsafe) = with_failsafe(1);
    clock::freeze(|time| {
        assert!(call(&ours, false) && call_failsafe(&failsafe, false));
        time.advance(SECOND);
        runtime.block_on(advance(SECOND));
        assert!(!failsafe.is_call_permitted(), "it is open up to and with the end");
        assert!(ours.try_acquire().is_ok(), "ours up to the end: that is what it told");
    });
}

#[test]
fn failsafe_does_not_limit_probes() {
    let runtime = paused();
    let _clock = runtime.enter();
    let (ours, failsafe) = with_failsafe(1);
    clock::freeze(|time| {
        assert!(call(&ours, false) && call_failsafe(&failsafe, false));
        time.advance(SECOND * 2);
        runtime.block_on(advance(SECOND * 2));
        let probe = ours.try_acquire().expect("the first one");
        assert!((0..100).all(|_| failsafe.is_call_permitted()), "the whole load comes at once");
        assert!((0..100).all(|_| ours.try_acquire().is_err()));
        probe.record(Verdict::Success);
    });
}

#[test]
fn failsafe_counts_results_from_before_it_opened() {
    let runtime = paused();
    let _clock = runtime.enter();
    let (ours, failsafe) = with_failsafe(1);
    clock::freeze(|time| {
        let [first, late] = [(); 2].map(|()| ours.try_acquire().expect("it is closed"));
        assert!(failsafe.is_call_permitted() && failsafe.is_call_permitted());
        first.record(Verdict::Failure);
        failsafe.on_error();
        time.advance(SECOND * 2);
        runtime.block_on(advance(SECOND * 2));
        let probe = ours.try_acquire().expect("a probe");
        assert!(failsafe.is_call_permitted());
        // The second of the two calls, sent before all this, ends well.
        late.record(Verdict::Success);
        failsafe.on_success();
        assert_eq!(format!("{failsafe:?}"), "StateMachine { state: \"closed\" }");
        assert_eq!(ours.state(), State::HalfOpen, "ours waits for the probe");
        probe.record(Verdict::Failure);
        assert!(ours.state() == State::Open);
    });
}

/// What a trace does to a breaker and to tower-resilience's.
#[derive(Clone, Copy, Debug)]
enum Step {
    Call { success: bool },
    Cancel,
}

#[derive(Clone, Copy, Debug)]
struct Shape {
    failures: usize,
    probes: usize,
    /// Whether an open one is half-open at the next call, or never: its clock is the system's.
    recovers: bool,
}

/// Runs a trace on both and compares admission and state after each step.
async fn beside_tower_resilience(shape: Shape, steps: &[Step]) {
    let hour = Duration::from_secs(3_600);
    let ours = breaker(Config {
        consecutive_failures: Some(shape.failures as u32),
        probe_successes: shape.probes as u32,
        probe_timeout: hour,
        open: if shape.recovers {
            open_for(Duration::from_nanos(1), 1.0, Duration::from_nanos(1))
        } else {
            open_for(hour, 1.0, hour)
        },
        ..quiet()
    });
    let layer = CircuitBreakerLayer::builder()
        .consecutive_failures(shape.failures)
        .permitted_calls_in_half_open(shape.probes)
        .wait_duration_in_open(if shape.recovers { Duration::ZERO } else { hour })
        .build()
        .expect("it works");
    let mut theirs = layer.layer_fn(service_fn(|step: Step| async move {
        match step {
            Step::Call { success } => {
                if success {
                    Ok(())
                } else {
                    Err(())
                }
            }
            Step::Cancel => std::future::pending().await,
        }
    }));
    for (number, step) in steps.iter().enumerate() {
        advance(millis(1)).await;
        let permit = ours.try_acquire();
        let admitted = permit.is_ok();
        let theirs_ready = theirs.ready().await.expect("it is always ready");
        let mut future = theirs_ready.call(*step);
        let refused = "circuit is open";
        match step {
            Step::Call { success } => {
                let _ = permit.map(|permit| permit.record(verdict(*success)));
                let answer = future.await;
                let open = matches!(
                    answer,
                    Err(tower_resilience_circuitbreaker::CircuitBreakerError::OpenCircuit)
                );
                assert_eq!(admitted, !open, "{refused} at step {number}");
            }
            Step::Cancel => {
                // Polled once, so that it has its place, and dropped.
                tokio::select! {
                    biased;
                    _ = &mut future => assert!(!admitted, "{refused} at step {number}"),
                    () = std::future::ready(()) => assert!(admitted, "step {number}"),
                }
                drop(future);
                let _ = permit.map(|permit| permit.record(Verdict::Neutral));
            }
        }
        let same = matches!(
            (ours.state(), theirs.state_sync()),
            (State::Closed, CircuitState::Closed)
                | (State::Open, CircuitState::Open)
                | (State::HalfOpen, CircuitState::HalfOpen)
        );
        assert!(same, "{:?} and {:?} after step {number}", ours.state(), theirs.state_sync());
    }
}

#[test]
fn states_and_probes_are_those_of_tower_resilience() {
    let runtime = paused();
    traces(1_000, |seed, rng| {
        let shape = Shape {
            failures: pick(rng, 1, 4) as usize,
            probes: pick(rng, 1, 4) as usize,
            recovers: seed % 4 != 0,
        };
        let (failing, cancelled) = (pick(rng, 10, 90), pick(rng, 0, 40));
        let steps: Vec<_> = (0..200)
            .map(|_| {
                if chance(rng, cancelled) {
                    Step::Cancel
                } else {
                    Step::Call { success: !chance(rng, failing) }
                }
            })
            .collect();
        runtime.block_on(beside_tower_resilience(shape, &steps));
    });
}

#[test]
fn tower_resilience_counts_results_from_before_it_opened() {
    paused().block_on(async {
        let ours = breaker(Config {
            consecutive_failures: Some(1),
            open: open_for(Duration::from_nanos(1), 1.0, Duration::from_nanos(1)),
            ..quiet()
        });
        let layer = CircuitBreakerLayer::builder()
            .consecutive_failures(1)
            .permitted_calls_in_half_open(1)
            .wait_duration_in_open(Duration::ZERO)
            .build()
            .expect("it works");
        type Ends = tokio::sync::oneshot::Receiver<Result<(), ()>>;
        let mut theirs =
            layer.layer_fn(service_fn(|ends: Ends| async { ends.await.expect("it ends") }));
        let mut start = async || {
            let (end, ends) = tokio::sync::oneshot::channel();
            let call = theirs.ready().await.expect("it is ready").call(ends);
            let call = tokio::spawn(call);
            tokio::task::yield_now().await;
            (end, call, theirs.state_sync())
        };
        let early = ours.try_acquire().expect("it is closed");
        let (early_end, early_call, _) = start().await;
        let fails = ours.try_acquire().expect("it is closed");
        let (fails_end, fails_call, _) = start().await;
        fails.record(Verdict::Failure);
        fails_end.send(Err(())).expect("it waits");
        assert!(fails_call.await.expect("it runs").is_err());
        advance(millis(1)).await;
        let probe = ours.try_acquire().expect("a probe");
        let (_probe_end, _probe_call, state) = start().await;
        assert_eq!((ours.state(), state), (State::HalfOpen, CircuitState::HalfOpen));

        early.record(Verdict::Success);
        early_end.send(Ok(())).expect("it waits");
        assert!(early_call.await.expect("it runs").is_ok());
        let (_end, _call, state) = start().await;
        assert_eq!(state, CircuitState::Closed, "closed by a call of before, the probe is out");
        assert_eq!(ours.state(), State::HalfOpen);
        probe.record(Verdict::Success);
        assert_eq!(ours.state(), State::Closed);
    });
}
