//! Many calls on one stream: what a node guarantees, and how the Rust client uses it.

mod client;
mod node;

use quorate::testing::{Cluster, ClusterBuilder};

use crate::{PROGRAM, tls::metrics};

fn nodes(count: u8) -> ClusterBuilder {
    Cluster::builder(count).program(PROGRAM)
}

/// The sum of the first node's series with this name and this text in their labels.
async fn sum(cluster: &Cluster, name: &str, labels: &str) -> u64 {
    let page = metrics(cluster.admin_address(1)).await;
    let rows = page.lines().filter(|line| line.starts_with(name) && line.contains(labels));
    rows.map(|row| row.rsplit(' ').next().and_then(|text| text.parse::<u64>().ok()).expect(row))
        .sum()
}

/// The calls with these labels that the first node has completed.
async fn completed(cluster: &Cluster, labels: &str) -> u64 {
    sum(cluster, "quorate_grpc_requests_total{", labels).await
}

/// The calls that the first node has received in batches.
async fn batched(cluster: &Cluster) -> u64 {
    sum(cluster, "quorate_grpc_batched_calls_total ", "").await
}

/// The streams of batches that the first node has served or still serves.
async fn streams(cluster: &Cluster) -> u64 {
    let labels = r#"method="Exchange""#;
    sum(cluster, "quorate_grpc_open_requests{", labels).await + completed(cluster, labels).await
}
