//! Tests of complete clusters: in this process over real TCP, and as real processes.
//!
//! All tests wait for conditions, with a time limit of ten times the expected duration, so that
//! they also pass on a slow machine.

#[macro_use]
mod cases;

mod basics;
mod browser;
mod chaos;
mod commands;
mod disk;
mod etcd;
mod failover;
mod failures;
mod import;
mod judge;
mod leader_hint;
mod live;
mod load;
mod operations;
mod permissions;
mod ports;
mod problems;
mod security;
mod services;
mod skip;
mod web;

use std::{net::SocketAddr, time::Duration};

use quorate_harness::http::Request;
use tokio::time::{Instant, interval};

/// The program under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate");

/// The time limit for all conditions.
const LIMIT: Duration = Duration::from_secs(30);

/// Settings with which a machine that stalls for a moment causes no election.
const CALM: &str = "election_timeout_min = \"2s\"\nelection_timeout_max = \"4s\"\n";

/// Waits until `done` returns a value.
async fn eventually<T>(what: &str, mut done: impl AsyncFnMut() -> Option<T>) -> T {
    let give_up = Instant::now() + LIMIT;
    let mut ticks = interval(Duration::from_millis(20));
    loop {
        ticks.tick().await;
        let began = Instant::now();
        if let Some(value) = done().await {
            return value;
        }
        // An attempt that starts a process outlasts the period, and must not occupy a core.
        ticks.reset_after(began.elapsed().clamp(ticks.period(), 5 * ticks.period()));
        assert!(Instant::now() < give_up, "waited {LIMIT:?} for {what}");
    }
}

/// The status code and the body of a page of the admin listener.
fn page(address: SocketAddr, path: &str) -> Option<(u16, String)> {
    let response = Request::new(&format!("GET {path}")).fetch_blocking(address).ok()?;
    Some((response.status, response.body))
}

/// A duration in a request.
fn proto(span: Duration) -> prost_types::Duration {
    prost_types::Duration::try_from(span).expect("a short span")
}
