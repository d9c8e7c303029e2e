//! A retry storm: five seconds of overload, after which the server could handle the load again.
//! Without a budget, retries of timed-out calls keep it busy indefinitely with work whose callers
//! have given up; with a budget, it recovers.

use std::time::Duration;

use http::Request;
use quorate::resilience::{Retry, retry, retry_budget};
use tokio::time::timeout;
use tonic::{Status, body::Body};
use tower::{ServiceExt as _, service_fn};

use crate::{
    plot::{BLUE, Panel, Plot, RED},
    world::{SAMPLE, Seen, Server, open_loop, virtually},
};

const SECONDS: f64 = 60.0;
/// What the server can do in a second: 20 workers, 20 ms a request.
const CAPACITY: f64 = 1_000.0;
const LOAD: f64 = 600.0;
const OVERLOAD: f64 = 2_500.0;
const OVERLOAD_AT: f64 = 5.0;
const OVERLOAD_ENDS: f64 = 10.0;
/// When callers give up an attempt.
const ATTEMPT: Duration = Duration::from_millis(500);

pub(crate) fn run() -> String {
    let samples = (SECONDS / SAMPLE.as_secs_f64()) as usize;
    println!(
        "\n5 s at {OVERLOAD}/s, before and after {LOAD}/s, of {CAPACITY}/s; 4 attempts of 500 ms\n"
    );
    println!(
        "| retries | good/s before | good/s in the last 10 s | attempts a call | wasted work |"
    );
    println!("|---|--:|--:|--:|--:|");
    let mut panels = Vec::new();
    for (name, budget) in [("without a budget", false), ("with a budget", true)] {
        let (good, failed, useful, wasted, attempts) = virtually(|| once(budget, samples));
        let before = good[2..10].iter().sum::<f64>() / 8.0;
        let last = good[samples - 20..].iter().sum::<f64>() / 20.0;
        let share = 100.0 * wasted / (useful + wasted);
        println!("| {name} | {before:.0} | {last:.0} | {attempts:.2} | {share:.0} % |");
        panels.push(Panel {
            title: format!("{name}: {last:.0}/s at the end"),
            lines: vec![good, failed],
        });
    }
    Plot {
        title: "A retry storm: 5 s of overload, then 60 % of what the server can do",
        unit: "calls per second",
        lines: &[("answered in time", BLUE), ("failed", RED)],
        marks: &[(OVERLOAD_AT, "overload"), (OVERLOAD_ENDS, "over")],
        seconds: SECONDS,
    }
    .draw(&panels)
}

/// Good and failed calls over time, useful and wasted work in all, attempts a call.
async fn once(budget: bool, samples: usize) -> (Vec<f64>, Vec<f64>, f64, f64, f64) {
    let server = Server::new(20, Duration::from_millis(20));
    let budget = budget.then(retry_budget::Config::default);
    let retry = Retry::new(retry::Config::default(), budget).expect("the defaults are valid");
    let stack = service_fn({
        let parts = (retry.clone(), server.clone());
        move |_: Request<Body>| {
            let (retry, server) = parts.clone();
            async move {
                let attempt = || timeout(ATTEMPT, server.clone().oneshot(Request::default()));
                let answer = retry.call(Result::is_err, attempt).await;
                answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
            }
        }
    });
    let seen = Seen::new();
    let rate = |at: f64| {
        if (OVERLOAD_AT..OVERLOAD_ENDS).contains(&at) { OVERLOAD } else { LOAD }
    };
    open_loop(stack, &seen, SECONDS, rate).await;
    let (useful, wasted) = server.work();
    let calls = LOAD * SECONDS + (OVERLOAD - LOAD) * (OVERLOAD_ENDS - OVERLOAD_AT);
    let attempts = 1.0 + retry.retries() as f64 / calls;
    let sum = |counts: Vec<f64>| counts.into_iter().sum::<f64>();
    (seen.good(samples), seen.failed(samples), sum(useful), sum(wasted), attempts)
}
