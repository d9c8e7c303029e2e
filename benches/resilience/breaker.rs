//! A backend that accepts calls but does not respond for ten seconds. Without a breaker, every
//! caller waits for its deadline; with one, calls fail immediately, and it closes when a probe
//! succeeds.

use std::time::Duration;

use http::Request;
use quorate::{
    layers::{GrpcCircuitBreakerLayer, GrpcDeadlineLayer},
    resilience::{backoff, circuit_breaker, deadline},
};
use tokio::time::sleep;
use tonic::body::Body;
use tower::Layer as _;

use crate::{
    plot::{BLUE, GREEN, Panel, Plot, RED},
    rounds::median,
    world::{SAMPLE, Seen, Server, open_loop, sampled, virtually},
};

const SECONDS: f64 = 25.0;
const HANGS_AT: f64 = 5.0;
const BACK_AT: f64 = 15.0;
const LOAD: f64 = 200.0;

/// How often chance is tried: when the last probe goes that is not answered is up to it.
const SEEDS: u64 = 100;

pub(crate) fn run() -> String {
    let samples = (SECONDS / SAMPLE.as_secs_f64()) as usize;
    println!("\nA backend that hangs for 10 s, {LOAD} calls/s with a deadline of 1 s\n");
    println!("| breaker | calls waiting while it hangs | answered | failed | back after |");
    println!("|---|--:|--:|--:|--:|");
    let mut panels = Vec::new();
    for (name, breaks) in [("without a breaker", false), ("with a breaker", true)] {
        let (seen, waiting) = virtually(|| once(breaks, 1));
        let (good, failed) = (seen.good(samples), seen.failed(samples));
        // From when the first deadlines passed.
        let at = |second: f64| (second / SAMPLE.as_secs_f64()) as usize;
        let hanging = &waiting[at(HANGS_AT + 1.0)..at(BACK_AT)];
        let waits = hanging.iter().sum::<f64>() / hanging.len() as f64;
        let sum = |rates: &[f64]| rates.iter().sum::<f64>() * SAMPLE.as_secs_f64();
        let again = back_after(&good).map_or("never".to_owned(), |after| format!("{after:.1} s"));
        println!("| {name} | {waits:.0} | {:.0} | {:.0} | {again} |", sum(&good), sum(&failed));
        panels.push(Panel {
            title: format!("{name}: {waits:.0} calls wait"),
            lines: vec![good, failed, waiting],
        });
    }
    let backs = (1..=SEEDS).map(|seed| {
        let (seen, _) = virtually(|| once(true, seed));
        back_after(&seen.good(samples)).unwrap_or(f64::INFINITY)
    });
    let backs: Vec<_> = backs.collect();
    let (least, most) = backs.iter().fold((f64::MAX, 0.0), |(least, most): (f64, f64), back| {
        (least.min(*back), most.max(*back))
    });
    let middle = median(backs);
    println!(
        "\nWith a breaker, {SEEDS} seeds: back after {least:.1} to {most:.1} s, median {middle:.1} s"
    );
    Plot {
        title: "A backend that takes calls and never answers",
        unit: "calls per second; calls",
        lines: &[("answered/s", BLUE), ("failed/s", RED), ("waiting", GREEN)],
        marks: &[(HANGS_AT, "hangs"), (BACK_AT, "back")],
        seconds: SECONDS,
    }
    .draw(&panels)
}

/// How long after the backend is back nearly all calls are answered again, in seconds.
fn back_after(good: &[f64]) -> Option<f64> {
    let back = (BACK_AT / SAMPLE.as_secs_f64()) as usize;
    let again = good[back..].iter().position(|rate| *rate >= 0.9 * LOAD)?;
    Some((again + 1) as f64 * SAMPLE.as_secs_f64())
}

async fn once(breaks: bool, seed: u64) -> (Seen, Vec<f64>) {
    let server = Server::new(50, Duration::from_millis(20));
    let deadline =
        deadline::Config { default: Some(Duration::from_secs(1)), ..deadline::Config::default() };
    let deadline = GrpcDeadlineLayer::new(deadline.validate().expect("the settings are valid"));
    // Open for 2 s at most, so that it is soon back: a probe each 2 s costs nothing.
    let open =
        backoff::Config { max: Duration::from_secs(2), ..circuit_breaker::Config::default().open };
    let config = circuit_breaker::Config { open, ..circuit_breaker::Config::default() };
    let breaker =
        GrpcCircuitBreakerLayer::new(config.validate().expect("the settings are valid")).seed(seed);
    let seen = Seen::new();
    let request = || Request::new(Body::empty());
    let plays = server.clone();
    let play = async move {
        sleep(Duration::from_secs_f64(HANGS_AT)).await;
        plays.hangs(true);
        sleep(Duration::from_secs_f64(BACK_AT - HANGS_AT)).await;
        plays.hangs(false);
    };
    let load = async {
        // The breaker within the deadline, as in README.md: it counts the calls that the deadline
        // ends.
        if breaks {
            let inner = deadline.layer(breaker.layer(server));
            open_loop(inner, &seen, SECONDS, |_| LOAD, request).await;
        } else {
            open_loop(deadline.layer(server), &seen, SECONDS, |_| LOAD, request).await;
        }
    };
    let both = async { tokio::join!(load, play) };
    let waiting = sampled(both, || seen.in_flight() as f64).await;
    (seen, waiting)
}
