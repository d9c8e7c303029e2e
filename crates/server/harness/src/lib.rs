//! Starts clusters on one machine and puts load on them: for `quorate up`, `quorate bench`, tests,
//! examples and benchmarks.
//!
//! [`Cluster`] runs a built program, so that its users need not build the server. With the feature
//! `server`, it also runs nodes inside the caller's process. The crate `quorate` exports it as `testing`.

pub mod addresses;
mod cluster;
pub mod http;
#[cfg(feature = "server")]
mod in_process;
pub mod load;
pub mod node;
pub mod rounds;

pub use cluster::{Cluster, ClusterBuilder};
