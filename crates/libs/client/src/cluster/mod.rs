//! Administration of the cluster, backups and archives.

pub(crate) mod archive;
pub(crate) mod backup;
mod service;

pub use service::ClusterAdmin;
