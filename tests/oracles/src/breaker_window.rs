//! The breaker's window of time and its slow calls beside resilience4j, and the share in a window of
//! time beside tower-resilience.
//!
//! resilience4j is Java. What it did with a hundred traces stands in `resilience4j/traces.txt`, which
//! `resilience4j/` makes; ours must do the same. Its rule is transcribed here too, from its
//! documentation and the comments of its sources (2.x, `SlidingTimeWindowMetrics`,
//! `CircuitBreakerMetrics`), as a list of calls that is added up anew for each question: held against
//! the same traces, it stands for resilience4j in thousands of others.

use quorate_resilience::circuit_breaker::{
    Breaker, Config, Permit, Reason, SlowRate, State, Verdict, Window,
};
use quorate_types::{Duration, Instant};
use tower::{Service, ServiceExt, service_fn};
use tower_resilience_circuitbreaker::{CircuitBreakerLayer, CircuitState, SlidingWindowType};

use crate::{
    breaker::{SECOND, breaker, current, open_for, quiet, verdict},
    chance, millis, pick, traces,
};

/// A call that ended.
#[derive(Clone, Copy)]
struct Ended {
    second: u64,
    failed: bool,
    slow: bool,
}

/// resilience4j's breaker with a window of time.
struct Reference {
    window_seconds: u64,
    minimum: usize,
    failure_percent: f32,
    slow_after: Duration,
    slow_percent: f32,
    open_for: Duration,
    probes: usize,
    phase: Phase,
}

enum Phase {
    Closed(Vec<Ended>),
    Open { until: Instant },
    HalfOpen { begun: usize, ended: Vec<Ended> },
}

impl Reference {
    /// Open for so long, half-open from the first call after that.
    fn permits(&mut self, now: Instant) -> bool {
        if let Phase::Open { until } = self.phase
            && now > until
        {
            self.phase = Phase::HalfOpen { begun: 0, ended: Vec::new() };
        }
        match &mut self.phase {
            Phase::Closed(_) => true,
            Phase::Open { .. } => false,
            Phase::HalfOpen { begun, .. } => {
                *begun += 1;
                *begun <= self.probes
            }
        }
    }

    fn ended(&mut self, failed: bool, took: Duration, now: Instant) {
        // "Slow when the call duration is greater than slowCallDurationThreshold."
        let slow = took > self.slow_after;
        let call = Ended { second: now.as_nanos() / 1_000_000_000, failed, slow };
        match &mut self.phase {
            Phase::Closed(calls) => calls.push(call),
            Phase::HalfOpen { ended, .. } => ended.push(call),
            Phase::Open { .. } => return,
        }
        let (calls, minimum, is_closed) = match &self.phase {
            Phase::Closed(_) => (self.window(now), self.minimum, true),
            Phase::HalfOpen { ended, .. } => (ended.clone(), self.minimum.min(self.probes), false),
            Phase::Open { .. } => return,
        };
        if calls.len() < minimum {
            return;
        }
        let percent = |count: usize| count as f32 * 100.0 / calls.len() as f32;
        // "Equal or greater than the threshold."
        let fails = percent(calls.iter().filter(|call| call.failed).count());
        let slows = percent(calls.iter().filter(|call| call.slow).count());
        if fails >= self.failure_percent || slows >= self.slow_percent {
            self.phase = Phase::Open { until: now.after(self.open_for) };
        } else if !is_closed {
            self.phase = Phase::Closed(Vec::new());
        }
    }

    /// The calls of the current second and of those before it, as many as the window has.
    fn window(&self, now: Instant) -> Vec<Ended> {
        let second = now.as_nanos() / 1_000_000_000;
        let Phase::Closed(calls) = &self.phase else { return Vec::new() };
        calls.iter().copied().filter(|call| call.second + self.window_seconds > second).collect()
    }
}

#[derive(Clone, Copy)]
struct Shape {
    window_seconds: u32,
    minimum: u32,
    failure_percent: u32,
    slow_after: Duration,
    slow_percent: u32,
    open_for: Duration,
    probes: u32,
}

fn both(shape: Shape) -> (Breaker, Reference) {
    let ours = breaker(Config {
        failure_rate: Some(shape.failure_percent),
        slow_rate: Some(SlowRate { threshold: shape.slow_after, percent: shape.slow_percent }),
        window: Window::Time { span: SECOND * shape.window_seconds, buckets: shape.window_seconds },
        minimum_calls: shape.minimum,
        open: open_for(shape.open_for, 1.0, shape.open_for),
        probes: shape.probes,
        probe_successes: shape.probes,
        ..quiet()
    });
    let theirs = Reference {
        window_seconds: u64::from(shape.window_seconds),
        minimum: shape.minimum as usize,
        failure_percent: shape.failure_percent as f32,
        slow_after: shape.slow_after,
        slow_percent: shape.slow_percent as f32,
        open_for: shape.open_for,
        probes: shape.probes as usize,
        phase: Phase::Closed(Vec::new()),
    };
    (ours, theirs)
}

/// The state and what the window holds.
fn stands(ours: &Breaker, now: Instant) -> (&'static str, usize, usize, usize) {
    let state = match ours.state() {
        State::Closed => "closed",
        State::Open { .. } => "open",
        _ => "half-open",
    };
    let tally = ours.window(now);
    let is_closed = state == "closed";
    let count = |count: u32| if is_closed { count as usize } else { 0 };
    (state, count(tally.calls), count(tally.failures), count(tally.slow))
}

fn their_state(theirs: &Reference, now: Instant) -> (&'static str, usize, usize, usize) {
    let state = match theirs.phase {
        Phase::Closed(_) => "closed",
        Phase::Open { .. } => "open",
        Phase::HalfOpen { .. } => "half-open",
    };
    let calls = theirs.window(now);
    let count = |is: fn(&Ended) -> bool| calls.iter().filter(|call| is(call)).count();
    (state, calls.len(), count(|call| call.failed), count(|call| call.slow))
}

/// A nanosecond more, so that nothing takes just as long as a threshold: there they differ.
fn uneven(time: u64) -> Duration {
    millis(time) + Duration::from_nanos(1)
}

#[test]
fn ours_does_what_resilience4j_did() {
    let (mut both_of, mut now) = (None, Instant::ZERO);
    let mut seen = [0; 3];
    for (line, text) in include_str!("../resilience4j/traces.txt").lines().enumerate() {
        let words: Vec<&str> = text.split(' ').collect();
        let number = |at: usize| words[at].parse::<u64>().expect("a number");
        if words[0] == "breaker" {
            now = Instant::ZERO;
            both_of = Some(both(Shape {
                window_seconds: number(1) as u32,
                minimum: number(2) as u32,
                failure_percent: number(3) as u32,
                slow_after: millis(number(4)),
                slow_percent: number(5) as u32,
                open_for: millis(number(6)),
                probes: 1,
            }));
            continue;
        }
        let (ours, theirs) = both_of.as_mut().expect("a trace begins with a breaker");
        let (pause, took, ended, state) = (number(0), number(1), words[2], words[3]);
        now = now.after(uneven(pause));
        let permit = ours.try_acquire(now);
        let is_sent = ended != "refused";
        assert_eq!((permit.is_ok(), theirs.permits(now)), (is_sent, is_sent), "line {}", line + 1);
        if let Ok(permit) = permit {
            now = now.after(uneven(took));
            ours.record(permit, verdict(ended == "ok"), now);
            theirs.ended(ended == "error", uneven(took), now);
        }
        let count = |at: usize| if state == "closed" { number(at) as usize } else { 0 };
        let expected = (state, count(4), count(5), count(6));
        assert_eq!(stands(ours, now), expected, "ours, line {}", line + 1);
        assert_eq!(their_state(theirs, now), expected, "the transcription, line {}", line + 1);
        seen[usize::from(state == "open") + usize::from(!is_sent)] += 1;
    }
    assert!(seen.iter().all(|count| *count > 300), "closed, opened, refused: {seen:?}");
}

#[test]
fn windows_of_time_and_slow_calls_are_resilience4js() {
    let (mut for_failures, mut for_slow, mut closed) = (0, 0, 0);
    traces(3_000, |_, rng| {
        let (ours, mut theirs) = both(Shape {
            window_seconds: pick(rng, 1, 10) as u32,
            minimum: pick(rng, 1, 20) as u32,
            failure_percent: pick(rng, 5, 100) as u32,
            slow_after: millis(pick(rng, 1, 300)),
            slow_percent: pick(rng, 5, 100) as u32,
            open_for: millis(pick(rng, 1, 5_000)),
            // With several the two decide differently; see below.
            probes: 1,
        });
        let (failing, pauses) = (pick(rng, 0, 60), pick(rng, 5, 60));
        let mut now = Instant::ZERO;
        for step in 0..300 {
            if chance(rng, pauses) {
                now = now.after(uneven(pick(rng, 0, 2_500)));
            }
            let permit = ours.try_acquire(now);
            assert_eq!(permit.is_ok(), theirs.permits(now), "step {step}");
            if let Ok(permit) = permit {
                let took = uneven(pick(rng, 0, 400));
                let failed = chance(rng, failing);
                now = now.after(took);
                ours.record(permit, verdict(!failed), now);
                theirs.ended(failed, took, now);
                match ours.last_transition().filter(|last| last.at == now) {
                    Some(last) if matches!(last.reason, Reason::FailureRate(_)) => {
                        for_failures += 1
                    }
                    Some(last) if matches!(last.reason, Reason::SlowRate(_)) => for_slow += 1,
                    Some(last) if last.to == State::Closed => closed += 1,
                    _ => {}
                }
            }
            assert_eq!(stands(&ours, now), their_state(&theirs, now), "step {step}");
        }
    });
    let all = (for_failures, for_slow, closed);
    assert!(all.0 > 3_000 && all.1 > 3_000 && all.2 > 3_000, "the traces came to {all:?} only");
}

const PLAIN: Shape = Shape {
    window_seconds: 10,
    minimum: 1,
    failure_percent: 50,
    slow_after: SECOND,
    slow_percent: 100,
    open_for: SECOND,
    probes: 3,
};

#[test]
fn resilience4j_takes_what_lasts_just_as_long_as_the_threshold_for_fast() {
    let (ours, mut theirs) = both(PLAIN);
    let end = Instant::ZERO.after(SECOND);
    let permit = ours.try_acquire(Instant::ZERO).expect("it is closed");
    assert!(theirs.permits(Instant::ZERO));
    ours.record(permit, Verdict::Success, end);
    theirs.ended(false, SECOND, end);
    assert!(matches!(ours.state(), State::Open { .. }), "ours from the threshold on");
    assert_eq!(their_state(&theirs, end), ("closed", 1, 0, 0), "it is greater or it is fast");
}

#[test]
fn resilience4j_evaluates_several_probes_by_their_share_and_waits_for_all() {
    let (ours, mut theirs) = both(Shape { minimum: 10, ..PLAIN });
    let mut permits: Vec<Permit> = Vec::new();
    for _ in 0..10 {
        permits.push(ours.try_acquire(Instant::ZERO).expect("it is closed"));
        assert!(theirs.permits(Instant::ZERO));
    }
    for permit in permits {
        ours.record(permit, Verdict::Failure, Instant::ZERO);
        theirs.ended(true, Duration::ZERO, Instant::ZERO);
    }
    assert!(matches!(ours.state(), State::Open { .. }));
    let now = Instant::ZERO.after(SECOND * 2);
    let probe = ours.try_acquire(now).expect("the first probe");
    assert!((0..3).all(|_| theirs.permits(now)) && !theirs.permits(now), "three, and no more");
    ours.record(probe, Verdict::Failure, now);
    theirs.ended(true, Duration::ZERO, now);
    assert!(matches!(ours.state(), State::Open { .. }), "ours opens with the first that fails");
    assert_eq!(their_state(&theirs, now).0, "half-open", "it waits for the others");
    theirs.ended(false, Duration::ZERO, now);
    theirs.ended(false, Duration::ZERO, now);
    assert_eq!(their_state(&theirs, now).0, "closed", "a third is less than a half");
}

#[test]
fn the_share_in_a_window_of_time_is_tower_resiliences() {
    // Its clock is the system's, so nothing leaves the window here, nor does the breaker close.
    let hour = Duration::from_secs(3_600);
    let (runtime, mut opened) = (current(), 0);
    traces(1_000, |_, rng| {
        let (minimum, percent) = (pick(rng, 1, 40), pick(rng, 1, 100));
        let ours = breaker(Config {
            failure_rate: Some(percent as u32),
            window: Window::Time { span: hour, buckets: 10 },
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
            let permit = ours.try_acquire(Instant::ZERO).expect("it is closed");
            ours.record(permit, verdict(success), Instant::ZERO);
            let answered = runtime.block_on(async {
                theirs.ready().await.expect("it is always ready").call(success).await
            });
            assert_eq!(answered.is_ok(), success, "step {step}");
            let is_open = matches!(ours.state(), State::Open { .. });
            assert_eq!(is_open, theirs.state_sync() == CircuitState::Open, "step {step}");
            if is_open {
                opened += 1;
                break;
            }
        }
    });
    assert!(opened > 300 && opened < 1_000, "{opened} of 1000 opened");
}
