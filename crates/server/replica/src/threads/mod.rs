//! The task that runs the replica, the threads that execute its jobs, and what they share.

pub(crate) mod applier;
pub(crate) mod clock_monitor;
pub mod complete;
pub(crate) mod disk_guard;
pub(crate) mod driver;
mod index_limit;
pub(crate) mod inputs;
pub(crate) mod log_reader;
pub(crate) mod parts;
pub(crate) mod repairer;
pub(crate) mod scrub_state;
pub(crate) mod shared;
#[cfg(feature = "simulated")]
pub(crate) mod stepped;
mod storage_monitor;
pub mod wal_writer;
