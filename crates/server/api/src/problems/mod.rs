//! What needs attention: the problems of the cluster, and the scan for those of applications (decision 71).
//!
//! What was not checked is never reported as healthy: the list names its own gaps. `status`, the page
//! and the metrics only show this list.

mod archives;
mod board;
mod cluster;
mod groups;
mod monitor;
mod sagas;
mod scan;
mod scanner;
mod shards;
mod source;
mod sources;
mod survey;
#[cfg(test)]
mod tests;
mod window;

pub(crate) use archives::archive_problems;
pub(crate) use board::Found;
pub(crate) use cluster::cluster_problems;
pub(crate) use cluster::sort;
pub use monitor::MonitorOptions;
pub(crate) use monitor::{Monitor, Observation};
pub(crate) use scan::Scan;
pub(crate) use survey::{Survey, Surveys};
