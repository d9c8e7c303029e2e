//! Service discovery: instances and their probes.

mod instances;
mod probe;
mod read;

pub(crate) use instances::{check_address, remove_nodes};
pub use instances::{check_registration, decode_instance};
pub use read::validate_resolve;
