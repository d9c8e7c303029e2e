//! Tests real processes with kills, pauses and broken links, and the simulator's checkers.
//!
//! The workloads and both checkers are those of `quorate sim`, but with real fsync, TCP, threads
//! and the real client library. When the faults end, the cluster must recover, serve at every
//! node, have one state and have lost nothing. Faults are random, so a failed run saves its
//! history, and prints the file and the command that checks it again. `QUORATE_CHAOS_SECONDS` and
//! `QUORATE_CHAOS_SEED` set the duration and the seed.

mod check;
mod driver;
mod load;
mod record;
mod scenario;
mod snapshots;
mod stale_responses;

use std::time::Duration;

use tokio::time::{Instant, interval};

use self::{
    driver::Fault::{
        Cut, Delay, Drop, Duplicate, Kill, KillAll, OneWay, Partition, Pause, Reorder, Transfer,
    },
    scenario::Scenario,
};
use crate::PROGRAM;

/// The time limit for all conditions; far more than a slow machine needs.
const LIMIT: Duration = Duration::from_secs(90);

/// Waits until `done` returns a value.
async fn eventually<T>(what: &str, mut done: impl AsyncFnMut() -> Option<T>) -> T {
    let give_up = Instant::now() + LIMIT;
    let mut ticks = interval(Duration::from_millis(50));
    loop {
        ticks.tick().await;
        if let Some(value) = done().await {
            return value;
        }
        assert!(Instant::now() < give_up, "waited {LIMIT:?} for {what}");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn kills() {
    Scenario { name: "kills", faults: &[Kill, KillAll, Transfer] }.run().await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn pauses() {
    Scenario { name: "pauses", faults: &[Pause, Transfer] }.run().await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn partitions() {
    Scenario { name: "partitions", faults: &[OneWay, Partition, Cut] }.run().await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn messages_lost_late_doubled_and_overtaken() {
    Scenario { name: "messages", faults: &[Drop, Delay, Duplicate, Reorder] }.run().await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn everything_at_once() {
    let faults =
        &[Kill, KillAll, Pause, OneWay, Partition, Cut, Drop, Delay, Duplicate, Reorder, Transfer];
    Scenario { name: "everything", faults }.run().await;
}
