//! Clusters for tests, also those of other projects.
//!
//! [`Cluster::start`] runs the nodes inside the test's process, over real TCP and real disks;
//! [`Cluster::processes`] runs a built binary, which a test can also pause and kill. Both use
//! unique addresses and clean up after themselves. If the test fails, directories and logs are
//! kept, and their path is printed.
//!
//! Errors panic, because that is how a test reports them.
//!
//! ```no_run
//! # async fn example() {
//! use quorate::testing::Cluster;
//!
//! let mut cluster = Cluster::start(3).await;
//! let client = cluster.client();
//! client.kv().set("greeting", "hello").await.expect("a majority is there");
//!
//! let leader = cluster.wait_for_leader().await;
//! cluster.kill(leader).await;
//! assert_ne!(cluster.wait_for_leader().await, leader);
//! # }
//! ```

#[cfg(test)]
#[cfg(feature = "simulated")]
mod simulated;

pub use quorate_harness::{Cluster, ClusterBuilder};
