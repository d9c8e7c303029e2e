//! Callers that leave after 100 ms, a service in front, and one behind it that has more to do than
//! it can. Told nothing, the one behind works for callers who left; told the deadline, for those
//! who wait.

use std::time::Duration;

use http::{Request, Response};
use quorate::{
    health::Health,
    resilience::{Deadline, grpc::set_timeout},
    service::ServerLayer,
};
use tokio::time::sleep;
use tonic::{Status, body::Body};
use tower::{Layer as _, Service, ServiceExt as _, service_fn};

use crate::{
    plot::{BLUE, Panel, Plot, RED},
    world::{SAMPLE, Seen, Server, open_loop, virtually},
};

const SECONDS: f64 = 20.0;
/// 4 workers, 20 ms a request: 200/s.
const CAPACITY: f64 = 200.0;
const LOAD: f64 = 300.0;

pub(crate) fn run() -> String {
    let samples = (SECONDS / SAMPLE.as_secs_f64()) as usize;
    println!(
        "\nCallers leave after 100 ms, {LOAD} calls/s through a service to one that does {CAPACITY}/s\n"
    );
    println!("| deadlines | good/s | worked on in vain |");
    println!("|---|--:|--:|");
    let mut panels = Vec::new();
    for (name, propagated) in [("not passed on", false), ("passed on", true)] {
        let (good, useful, wasted) = virtually(|| once(propagated, samples));
        let rate = good.iter().sum::<f64>() / samples as f64;
        let sum = |counts: &[f64]| counts.iter().fold(0.0, |sum, count| sum + count);
        let share = 100.0 * sum(&wasted) / (sum(&useful) + sum(&wasted));
        println!("| {name} | {rate:.0} | {share:.0} % |");
        let a_second = |counts: Vec<f64>| -> Vec<f64> {
            let rate = |at| counts.get(at).copied().unwrap_or_default() / SAMPLE.as_secs_f64();
            (0..samples).map(rate).collect()
        };
        let title = format!("{name}: {share:.0} % of the work wasted");
        panels.push(Panel { title, lines: vec![a_second(useful), a_second(wasted)] });
    }
    Plot {
        title: "Callers leave after 100 ms: what the service behind works on",
        unit: "requests per second",
        lines: &[("for a caller who waits", BLUE), ("for one who left", RED)],
        marks: &[],
        seconds: SECONDS,
    }
    .draw(&panels)
}

async fn once(propagated: bool, samples: usize) -> (Vec<f64>, Vec<f64>, Vec<f64>) {
    let server = Server::heeding_deadlines(4, Duration::from_millis(20));
    let back = ServerLayer::new("back", &Health::new()).layer(server.clone());
    let front = service_fn(move |_: Request<Body>| {
        let back = back.clone();
        async move {
            sleep(Duration::from_millis(5)).await;
            let deadline = Deadline::current().filter(|_| propagated).map(Deadline::with_margin);
            send(back, deadline).await
        }
    });
    let front = ServerLayer::new("front", &Health::new()).layer(front);
    let caller = service_fn(move |_: Request<Body>| {
        send(front.clone(), Some(Deadline::after(Duration::from_millis(100))))
    });
    let seen = Seen::new();
    open_loop(caller, &seen, SECONDS, |_| LOAD).await;
    let (useful, wasted) = server.work();
    (seen.good(samples), useful, wasted)
}

/// Sends a request with this deadline in its header, as a channel does.
fn send<S>(service: S, deadline: Option<Deadline>) -> tower::util::Oneshot<S, Request<Body>>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Status>,
{
    let mut request = Request::default();
    if let Some(deadline) = deadline {
        set_timeout(request.headers_mut(), deadline.left());
    }
    service.oneshot(request)
}
