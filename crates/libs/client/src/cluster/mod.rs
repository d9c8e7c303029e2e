//! Administration of the cluster, and backups.

pub(crate) mod backup;
mod service;

pub use service::ClusterAdmin;
