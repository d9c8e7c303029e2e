//! Tests of each change of state, and of the invariants for any order of calls, results and times.

use proptest::prelude::*;

use super::{
    Verdict::{Failure, Neutral, Success},
    *,
};
use crate::backoff;
use quorate_types::{Duration, Instant, Rng};

const MS: Duration = Duration::from_millis(1);

fn at(millis: u32) -> Instant {
    Instant::ZERO.after(millis * MS)
}

/// A breaker that never opens by itself; open for 100 ms, doubled up to 350 ms, without jitter.
fn quiet() -> Config {
    Config {
        consecutive_failures: None,
        failure_rate: None,
        open: backoff::Config { base: 100 * MS, factor: 2.0, jitter: 0.0, max: 350 * MS },
        probe_successes: 1,
        ..Config::default()
    }
}

fn in_a_row(failures: u32) -> Config {
    Config { consecutive_failures: Some(failures), ..quiet() }
}

fn circuit(config: Config) -> Circuit {
    Circuit::new(config, Rng::new(1)).expect("the settings are valid")
}

fn call(circuit: &mut Circuit, verdict: Verdict, now: Instant) -> Option<Opened> {
    let ticket = circuit.try_acquire(now).expect("it admits the call");
    circuit.record(ticket, verdict, now)
}

#[test]
fn failures_in_a_row_open_it_and_a_success_between_does_not() {
    let mut circuit = circuit(in_a_row(3));
    for verdict in [Failure, Failure, Success, Failure, Neutral, Failure] {
        assert_eq!(call(&mut circuit, verdict, at(1)), None);
    }
    let opened = call(&mut circuit, Failure, at(2)).expect("a neutral call ends no row");
    assert_eq!((&*opened.reason, opened.pause), ("3 calls in a row failed", 100 * MS));
    assert_eq!(circuit.try_acquire(at(101)).unwrap_err(), MS);
    let Stats { successes, failures, neutral, refused, opened } = circuit.stats();
    assert_eq!((successes, failures, neutral, refused, opened), (1, 5, 1, 1, 1));
}

#[test]
fn calls_that_fail_together_count_once_in_a_row() {
    let mut circuit = circuit(in_a_row(3));
    for expected in [State::Closed, State::Closed, State::Open] {
        let burst: Vec<_> = (0..4).map(|_| circuit.try_acquire(at(0)).unwrap()).collect();
        for ticket in burst {
            circuit.record(ticket, Failure, at(0));
        }
        assert_eq!(circuit.state(), expected);
    }
}

#[test]
fn overlapping_calls_that_time_out_one_after_another_each_count() {
    let mut circuit = circuit(in_a_row(5));
    let calls: Vec<_> = (0..10).map(|second| circuit.try_acquire(at(second * 1_000))).collect();
    let opening = (10..).zip(calls).find_map(|(second, ticket)| {
        circuit.record(ticket.unwrap(), Failure, at(second * 1_000)).map(|_| second)
    });
    assert_eq!(opening, Some(14));
}

#[test]
fn a_rate_of_failures_in_the_window_opens_it() {
    let config = Config { failure_rate: Some(50), minimum_calls: 4, ..quiet() };
    let mut circuit = circuit(config);
    for _ in 0..3 {
        assert_eq!(call(&mut circuit, Failure, at(999)), None, "too few calls");
    }
    for verdict in [Failure, Success, Neutral, Success] {
        assert_eq!(call(&mut circuit, verdict, at(10_000)), None, "the first three have expired");
    }
    assert_eq!(call(&mut circuit, Failure, at(19_999)).unwrap().reason, "2 of 4 calls failed");
}

#[test]
fn the_pause_grows_up_to_its_maximum_and_closing_resets_it() {
    let mut circuit = circuit(in_a_row(1));
    let mut now = at(0);
    for millis in [100, 200, 350, 350] {
        assert_eq!(call(&mut circuit, Failure, now).unwrap().pause, millis * MS);
        now = now.after(millis * MS);
    }
    call(&mut circuit, Success, now);
    assert_eq!(call(&mut circuit, Failure, now).unwrap().pause, 100 * MS);
}

#[test]
fn probes_run_one_at_a_time_and_enough_successes_close_it() {
    let mut circuit = circuit(Config { probe_successes: 2, ..in_a_row(1) });
    call(&mut circuit, Failure, at(0));
    assert!(circuit.refuses_for(at(99)).is_some() && circuit.refuses_for(at(100)).is_none());
    assert_eq!(circuit.state(), State::Open, "asking changes nothing");
    let probe = circuit.try_acquire(at(100)).unwrap();
    assert!(circuit.try_acquire(at(101)).is_err());
    circuit.record(probe, Success, at(102));
    call(&mut circuit, Neutral, at(102));
    assert_eq!(circuit.state(), State::HalfOpen);
    call(&mut circuit, Success, at(102));
    assert_eq!(circuit.state(), State::Closed);
}

#[test]
fn a_probe_that_hangs_or_streams_admits_the_next_one_and_still_counts() {
    let mut circuit = circuit(in_a_row(1));
    call(&mut circuit, Failure, at(0));
    let hangs = circuit.try_acquire(at(100)).unwrap();
    assert!(circuit.try_acquire(at(1_099)).is_err());
    let streams = circuit.try_acquire(at(1_100)).unwrap();
    circuit.release_probe(&hangs);
    assert!(circuit.try_acquire(at(1_100)).is_err(), "it waits for the latest probe");
    circuit.release_probe(&streams);
    let third = circuit.try_acquire(at(1_100)).unwrap();
    assert_eq!(circuit.record(hangs, Failure, at(1_101)).unwrap().reason, "a probe failed");
    circuit.record(third, Success, at(1_102));
    assert_eq!(circuit.state(), State::Open, "it began before the breaker opened again");
}

#[test]
fn a_forced_breaker_stays_open_until_it_is_reset() {
    let mut circuit = circuit(in_a_row(2));
    call(&mut circuit, Failure, at(0));
    circuit.force_open();
    assert!(circuit.try_acquire(at(1_000_000)).is_err());
    circuit.close();
    assert_eq!(call(&mut circuit, Failure, at(1_000_000)), None, "a reset forgets failures");
}

#[test]
fn invalid_settings_are_refused() {
    let default = Config::default();
    for (config, field) in [
        (Config { consecutive_failures: Some(0), ..default }, "consecutive_failures"),
        (Config { failure_rate: Some(0), ..default }, "failure_rate"),
        (Config { failure_rate: Some(101), ..default }, "failure_rate"),
        (Config { window_seconds: 0, ..default }, "window_seconds"),
        (Config { minimum_calls: 0, ..default }, "minimum_calls"),
        (Config { probe_successes: 0, ..default }, "probe_successes"),
        (Config { probe_timeout: Duration::ZERO, ..default }, "probe_timeout"),
        (Config { open: backoff::Config { factor: 0.5, ..default.open }, ..default }, "factor"),
    ] {
        assert_eq!(Breaker::new("stock", config).expect_err(field).field, field);
    }
}

#[test]
fn the_longest_times_work() {
    let open = backoff::Config { base: Duration::MAX, max: Duration::MAX, ..quiet().open };
    let mut circuit = circuit(Config { open, probe_timeout: Duration::MAX, ..in_a_row(1) });
    call(&mut circuit, Failure, at(1));
    assert!(circuit.try_acquire(at(u32::MAX)).is_err());
}

#[tokio::test(start_paused = true)]
async fn an_open_breaker_polls_no_future_and_a_dropped_probe_blocks_no_call() {
    let breaker = Breaker::new("stock", in_a_row(1)).unwrap();
    assert_eq!(breaker.call(|status| *status >= 500, async { 404 }).await, Ok(404));
    assert_eq!(breaker.call(|status| *status >= 500, async { 500 }).await, Ok(500));
    let refused = breaker.call(|()| false, async { panic!("it is polled") }).await;
    assert_eq!(refused, Err(Error::Open { service: "stock".into(), retry_after: 100 * MS }));
    tokio::time::advance(100 * MS).await;
    drop(breaker.try_acquire().unwrap());
    assert_eq!(breaker.call(|()| false, async {}).await, Ok(()));
    assert_eq!(breaker.state(), State::Closed);
}

#[derive(Clone, Debug)]
enum Step {
    Call,
    End(usize, Verdict),
    Wait(u32),
    ForceOpen,
    Reset,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let verdict = prop_oneof![3 => Just(Success), 4 => Just(Failure), 1 => Just(Neutral)];
    let step = prop_oneof![
        30 => Just(Step::Call),
        30 => (any::<usize>(), verdict).prop_map(|(which, verdict)| Step::End(which, verdict)),
        20 => (0_u32..200).prop_map(Step::Wait),
        1 => Just(Step::ForceOpen),
        3 => Just(Step::Reset),
    ];
    prop::collection::vec(step, 1..300)
}

/// A call in flight.
struct Running {
    ticket: Ticket,
    began: u32,
    /// The number of changes of state before it.
    epoch: u32,
}

proptest! {
    #[test]
    fn it_follows_its_table_whatever_happens(
        steps in steps(),
        probe_successes in 1_u32..4,
        consecutive_failures in prop::option::of(1_u32..5),
        failure_rate in prop::option::of(1_u32..=100),
    ) {
        let mut circuit = circuit(Config {
            probe_successes,
            consecutive_failures,
            failure_rate,
            window_seconds: 1,
            minimum_calls: 3,
            probe_timeout: 80 * MS,
            ..quiet()
        });
        let mut running: Vec<Running> = Vec::new();
        let mut now = 0;
        let mut epoch = 0;
        let mut open_until = at(0);
        for step in steps {
            let before = circuit.state();
            match step {
                Step::Wait(millis) => now += millis,
                Step::ForceOpen => circuit.force_open(),
                Step::Reset => {
                    circuit.close();
                    epoch += 1;
                }
                Step::Call => {
                    let waits_for_probe =
                        running.iter().any(|call| call.epoch == epoch && now < call.began + 80);
                    let is_admitted = match before {
                        State::Closed => true,
                        State::Open => at(now) >= open_until,
                        State::HalfOpen => !waits_for_probe,
                        State::ForcedOpen => false,
                    };
                    let ticket = circuit.try_acquire(at(now)).ok();
                    prop_assert_eq!(ticket.is_some(), is_admitted, "{:?}", before);
                    let epoch = epoch + u32::from(circuit.state() != before);
                    running.extend(ticket.map(|ticket| Running { ticket, began: now, epoch }));
                }
                Step::End(_, _) if running.is_empty() => {}
                Step::End(which, verdict) => {
                    let call = running.swap_remove(which % running.len());
                    if let Some(opened) = circuit.record(call.ticket, verdict, at(now)) {
                        open_until = at(now).after(opened.pause);
                    }
                    let after = circuit.state();
                    let is_allowed = match (before, verdict) {
                        _ if call.epoch != epoch => after == before,
                        (_, Neutral) => after == before,
                        (State::Closed, _) => matches!(after, State::Closed | State::Open),
                        (_, Success) => matches!(after, State::HalfOpen | State::Closed),
                        (_, Failure) => after == State::Open,
                    };
                    prop_assert!(is_allowed, "{:?} {:?} {:?}", before, verdict, after);
                }
            }
            epoch += u32::from(circuit.state() != before);
        }
    }
}
