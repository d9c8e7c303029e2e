//! The same outages for our breaker and for tower-resilience's, both with their defaults.
//! `docs/reference/resilience.md` explains each difference.

use std::future::pending;

use quorate_resilience::{Breaker, timeout};
use quorate_types::Duration;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};
use tower::{Layer as _, ServiceExt as _, service_fn};
use tower_resilience_circuitbreaker::{CircuitBreakerError, CircuitBreakerLayer};

use crate::{millis, paused};

const LIMIT: Duration = Duration::from_secs(1);

/// What becomes of one call.
#[derive(Clone, Copy)]
enum Outcome {
    Succeeds,
    Fails,
    /// It fails this many milliseconds after the start of the outage.
    BreaksAt(u64),
    /// It hangs, and a timeout inside of the breaker ends it.
    TimesOutInside,
    /// It hangs, and a timeout around the breaker ends it.
    TimesOutOutside,
    /// It hangs, and its caller leaves.
    IsCancelled,
}

use Outcome::*;

struct Outage {
    name: &'static str,
    /// The successful calls before it.
    healthy_calls: u64,
    /// The time between two calls, in milliseconds.
    gap: u64,
    /// The outcome of each of its 300 calls, by number.
    outcome: fn(u64) -> Outcome,
    /// The number of the first call that each breaker refuses.
    ours: Option<u64>,
    theirs: Option<u64>,
}

const PLAIN: Outage = Outage {
    name: "",
    healthy_calls: 0,
    gap: 100,
    outcome: |_| Succeeds,
    ours: None,
    theirs: None,
};

const OUTAGES: [Outage; 9] = [
    Outage { name: "all fail", outcome: |_| Fails, ours: Some(5), theirs: Some(100), ..PLAIN },
    Outage {
        name: "all fail after 1,000 successes",
        healthy_calls: 1_000,
        outcome: |_| Fails,
        ours: Some(5),
        ..PLAIN
    },
    Outage {
        name: "two of three fail",
        outcome: |number| if number % 3 == 0 { Succeeds } else { Fails },
        ours: Some(20),
        theirs: Some(100),
        ..PLAIN
    },
    Outage {
        name: "two of three fail, at one call a second",
        gap: 1_000,
        outcome: |number| if number % 3 == 0 { Succeeds } else { Fails },
        theirs: Some(100),
        ..PLAIN
    },
    Outage {
        name: "one of ten fails",
        outcome: |number| if number % 10 == 0 { Fails } else { Succeeds },
        ..PLAIN
    },
    Outage {
        name: "a restart breaks ten calls at once",
        outcome: |number| if number < 10 { BreaksAt(950) } else { Succeeds },
        healthy_calls: 100,
        ..PLAIN
    },
    Outage {
        name: "nine of ten time out inside of the breaker",
        gap: 70,
        outcome: |number| if number % 10 == 0 { Succeeds } else { TimesOutInside },
        ours: Some(32),
        theirs: Some(112),
        ..PLAIN
    },
    Outage {
        name: "nine of ten time out around the breaker",
        gap: 70,
        outcome: |number| if number % 10 == 0 { Succeeds } else { TimesOutOutside },
        ours: Some(32),
        ..PLAIN
    },
    Outage { name: "all callers leave", outcome: |_| IsCancelled, ..PLAIN },
];

async fn backend(outcome: Outcome, began: Instant) -> Result<(), ()> {
    match outcome {
        Succeeds => Ok(()),
        Fails => Err(()),
        BreaksAt(at) => {
            sleep_until(began + millis(at)).await;
            Err(())
        }
        TimesOutInside => timeout("backend", LIMIT, pending()).await.map_err(drop),
        TimesOutOutside | IsCancelled => pending().await,
    }
}

/// Returns the number of the first call that is refused. `is_refused` makes a call.
async fn first_refused<F>(
    outage: &Outage,
    is_refused: impl Fn(Outcome, Instant) -> F,
) -> Option<u64>
where
    F: Future<Output = bool> + Send + 'static,
{
    for _ in 0..outage.healthy_calls {
        assert!(!is_refused(Succeeds, Instant::now()).await);
        // The clock is paused: this spaces the calls.
        sleep(millis(outage.gap)).await;
    }
    let began = Instant::now();
    let mut calls = JoinSet::new();
    for number in 0..300 {
        let outcome = (outage.outcome)(number);
        let call = is_refused(outcome, began);
        calls.spawn(async move {
            let was_refused = match outcome {
                TimesOutOutside => timeout("backend", LIMIT, call).await.unwrap_or(false),
                IsCancelled => tokio::time::timeout(LIMIT, call).await.unwrap_or(false),
                _ => call.await,
            };
            was_refused.then_some(number)
        });
        // The clock is paused: this spaces the calls.
        sleep(millis(outage.gap)).await;
    }
    calls.join_all().await.into_iter().flatten().min()
}

#[test]
fn both_breakers_react_to_each_outage_as_the_guide_says() {
    let run = |outage: &Outage| {
        paused().block_on(async {
            let breaker = Breaker::new("backend", Default::default()).expect("valid");
            let ours = first_refused(outage, |outcome, began| {
                let breaker = breaker.clone();
                async move { breaker.call(Result::is_err, backend(outcome, began)).await.is_err() }
            });
            let layer = CircuitBreakerLayer::builder().build().expect("valid");
            let service = layer.layer(service_fn(|(outcome, began)| backend(outcome, began)));
            let theirs = first_refused(outage, |outcome, began| {
                let call = service.clone().oneshot((outcome, began));
                async { matches!(call.await, Err(CircuitBreakerError::OpenCircuit)) }
            });
            (outage.name, ours.await, theirs.await)
        })
    };
    let expected = OUTAGES.each_ref().map(|outage| (outage.name, outage.ours, outage.theirs));
    assert_eq!(OUTAGES.each_ref().map(run), expected);
}
