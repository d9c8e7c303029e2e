//! Tests of the API from outside: statuses, grpcurl and the command line.
//!
//! All tests use real processes. They wait for conditions, with a time limit of ten times the
//! expected duration, so that they also pass on a slow machine.

#[macro_use]
#[path = "../cluster/cases.rs"]
mod cases;

mod batch;
mod child;
mod cli;
mod clients;
mod command_line;
mod config;
mod deletions;
mod discovery;
mod dns;
mod dropped;
mod errors;
mod etcd_gateway;
mod filters;
mod groups;
mod grpcurl;
mod kafka;
mod lab;
mod limits;
mod observability;
mod outages;
#[path = "../cluster/ports.rs"]
mod ports;
mod raw_grpc;
mod reload;
mod restored;
mod retention;
mod sagas;
mod search;
mod shards;
mod shell;
#[path = "../cluster/skip.rs"]
mod skip;
mod spring;
mod sql;
mod standards;
mod tls;
mod transactions;
mod wrong_port;

use std::time::Duration;

use quorate::{
    pb::{cluster::v1::StatusRequest, discovery::v1::ResolveRequest},
    testing::Cluster,
};
use tokio::time::{Instant, interval};

/// The program under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate");

/// The time limit for all conditions.
const LIMIT: Duration = Duration::from_secs(30);

/// Three processes that have finished their start.
async fn settled() -> Cluster {
    settle(Cluster::processes(PROGRAM, 3).await).await
}

/// Waits until every node has registered its disk and itself, and all have applied this: from then
/// on only requests change the state.
async fn settle(cluster: Cluster) -> Cluster {
    let client = cluster.client();
    eventually("the nodes to register themselves", async || {
        let request = ResolveRequest { service: "quorate".to_owned(), ..Default::default() };
        let found = client.discovery().resolve(request).await.ok()?;
        // The founding, each other member's disk and each node's instance need one revision each.
        let last = 2 * u64::try_from(cluster.ids().len()).expect("a few");
        let status = client.cluster().status(StatusRequest::default()).await.ok()?;
        let behind = status.nodes.iter().any(|node| node.coordination_revision < last);
        (found.instances.len() == cluster.ids().len() && !behind).then_some(())
    })
    .await;
    cluster
}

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
