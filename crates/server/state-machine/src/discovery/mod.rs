//! Service discovery: instances, their probes, and the maintenance of their ids.

mod health;
mod instances;
#[cfg(test)]
mod lifetime_tests;
mod lost;
mod maintenance;
mod outages;
mod probe;
mod read;

pub use instances::{check_registration, decode_instance};
pub(crate) use instances::{remove_nodes, row_key as instance_key};
pub(crate) use lost::recount;
pub(crate) use lost::{forget_loss, record_loss};
pub use outages::{OutageCause, ServiceOutage};
pub use read::validate_resolve;
