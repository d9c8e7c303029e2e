//! A backend that accepts calls but does not respond for ten seconds. Without a breaker, every
//! caller waits for its deadline; with one, calls fail immediately, and it closes when a probe
//! succeeds.

use std::time::Duration;

use http::Request;
use quorate::resilience::{Breaker, timeout};
use tokio::time::sleep;
use tonic::body::Body;
use tower::{ServiceExt as _, service_fn};

use crate::{
    plot::{BLUE, GREEN, Panel, Plot, RED},
    world::{SAMPLE, Seen, Server, open_loop, sampled, virtually},
};

const SECONDS: f64 = 25.0;
const HANGS_AT: f64 = 5.0;
const BACK_AT: f64 = 15.0;
const LOAD: f64 = 200.0;

/// The time of the last failed probe is random, so the scenario is repeated.
const RUNS: usize = 100;

pub(crate) fn run() -> String {
    let samples = (SECONDS / SAMPLE.as_secs_f64()) as usize;
    println!("\nA backend that hangs for 10 s, {LOAD} calls/s with a deadline of 1 s\n");
    println!("| breaker | calls waiting while it hangs | answered | failed | back after |");
    println!("|---|--:|--:|--:|--:|");
    let mut panels = Vec::new();
    for (name, breaks) in [("without a breaker", false), ("with a breaker", true)] {
        let (seen, waiting) = virtually(|| once(breaks));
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
    let back = |_| back_after(&virtually(|| once(true)).0.good(samples)).unwrap_or(f64::INFINITY);
    let mut backs: Vec<_> = (0..RUNS).map(back).collect();
    backs.sort_by(f64::total_cmp);
    let [least, middle, most] = [0, RUNS / 2, RUNS - 1].map(|at| backs[at]);
    println!(
        "\nWith a breaker, {RUNS} runs: back after {least:.1} to {most:.1} s, median {middle:.1} s"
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

async fn once(breaks: bool) -> (Seen, Vec<f64>) {
    let server = Server::new(50, Duration::from_millis(20));
    let breaker = Breaker::new("backend", Default::default()).expect("the defaults are valid");
    let seen = Seen::new();
    let plays = server.clone();
    let play = async move {
        sleep(Duration::from_secs_f64(HANGS_AT)).await;
        plays.hangs(true);
        sleep(Duration::from_secs_f64(BACK_AT - HANGS_AT)).await;
        plays.hangs(false);
    };
    let stack = service_fn(move |request: Request<Body>| {
        let call = server.clone().oneshot(request);
        let breaker = breaker.clone();
        async move {
            let call = timeout("backend", Duration::from_secs(1), call);
            if breaks { breaker.call(Result::is_err, call).await?? } else { call.await? }
        }
    });
    let load = open_loop(stack, &seen, SECONDS, |_| LOAD);
    let both = async { tokio::join!(load, play) };
    let waiting = sampled(both, || seen.in_flight() as f64).await;
    (seen, waiting)
}
