//! Starts clusters on one machine: for `quorate up`, tests, examples and benchmarks.

pub mod addresses;
mod builder;
mod cluster;
mod in_process;
pub mod node;

pub use builder::ClusterBuilder;
pub use cluster::Cluster;
