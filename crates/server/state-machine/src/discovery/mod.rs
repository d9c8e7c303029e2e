//! Service discovery: instances, their probes, and the maintenance of their ids.

mod health;
mod instances;
#[cfg(test)]
mod lifetime_tests;
mod maintenance;
mod probe;
mod read;

pub use instances::{check_registration, decode_instance};
pub(crate) use instances::{remove_nodes, row_key as instance_key};
pub use read::validate_resolve;
