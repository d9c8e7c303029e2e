//! The breaker's rate of failures beside resilience4j and tower-resilience.
//!
//! resilience4j is Java. `resilience4j/` records what it does with 150 traces in
//! `resilience4j/traces.txt`, and ours must do the same.

use quorate_resilience::breaker::{Config, State};
use quorate_types::Duration;
use tokio::time::advance;
use tower::{Service, ServiceExt, service_fn};
use tower_resilience_circuitbreaker::{CircuitBreakerLayer, CircuitState, SlidingWindowType};

use crate::{
    breaker::{breaker, call, open_for, quiet, verdict},
    chance, millis, paused, pick, traces,
};

/// A nanosecond more, so that no call arrives at the very end of a pause: there they differ.
fn uneven(time: u64) -> Duration {
    millis(time) + Duration::from_nanos(1)
}

#[tokio::test(start_paused = true)]
async fn ours_does_what_resilience4j_did() {
    let mut ours = None;
    let mut seen = [0; 3];
    for (line, text) in (1..).zip(include_str!("../resilience4j/traces.txt").lines()) {
        let words: Vec<&str> = text.split(' ').collect();
        let number = |at: usize| words[at].parse::<u64>().expect("a number");
        if words[0] == "breaker" {
            ours = Some(breaker(Config {
                window_seconds: number(1) as u32,
                minimum_calls: number(2) as u32,
                failure_rate: Some(number(3) as u32),
                open: open_for(millis(number(4)), 1.0, millis(number(4))),
                ..quiet()
            }));
            continue;
        }
        let ours = ours.as_ref().expect("a trace begins with a breaker");
        let (pause, took, ended, state) = (number(0), number(1), words[2], words[3]);
        advance(uneven(pause)).await;
        let permit = ours.try_acquire();
        let is_sent = ended != "refused";
        assert_eq!(permit.is_ok(), is_sent, "line {line}");
        if let Ok(permit) = permit {
            advance(uneven(took)).await;
            permit.record(verdict(ended == "ok"));
        }
        assert_eq!(ours.state().name(), state, "line {line}");
        seen[usize::from(state == "open") + usize::from(!is_sent)] += 1;
    }
    assert!(seen.iter().all(|count| *count > 300), "closed, opened, refused: {seen:?}");
}

#[test]
fn the_share_in_a_window_of_time_is_tower_resiliences() {
    // Its clock is the system's, so nothing leaves the window here, nor does the breaker close.
    let hour = Duration::from_secs(3_600);
    let (runtime, mut opened) = (paused(), 0);
    traces(1_000, |_, rng| {
        let (minimum, percent) = (pick(rng, 1, 40), pick(rng, 1, 100));
        let ours = breaker(Config {
            failure_rate: Some(percent as u32),
            window_seconds: 3_600,
            minimum_calls: minimum as u32,
            open: open_for(hour, 1.0, hour),
            ..quiet()
        });
        let layer = CircuitBreakerLayer::builder()
            .sliding_window_type(SlidingWindowType::TimeBased)
            .sliding_window_duration(hour)
            .minimum_number_of_calls(minimum as usize)
            .failure_rate_threshold(percent as f64 / 100.0)
            .wait_duration_in_open(hour)
            .build()
            .expect("it works");
        let mut theirs = layer.layer_fn(service_fn(|success: bool| async move {
            if success { Ok(()) } else { Err(()) }
        }));
        let failing = pick(rng, 1, percent + 10);
        for step in 0..300 {
            let success = !chance(rng, failing);
            assert!(call(&ours, success), "it is closed");
            let answered = runtime.block_on(async {
                theirs.ready().await.expect("it is always ready").call(success).await
            });
            assert_eq!(answered.is_ok(), success, "step {step}");
            let is_open = ours.state() == State::Open;
            assert_eq!(is_open, theirs.state_sync() == CircuitState::Open, "step {step}");
            if is_open {
                opened += 1;
                break;
            }
        }
    });
    assert!(opened > 300 && opened < 1_000, "{opened} of 1000 opened");
}
