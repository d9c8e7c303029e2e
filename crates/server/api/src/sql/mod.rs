//! SQL on a node: statements, the input of queries, their threads and their limits.
//!
//! The node's persistent queries share the threads and read the same input.

mod execute;
mod grants;
mod input;
mod interactive;
mod plan;
pub(crate) mod pool;
mod resume;
mod show;
mod streams;
mod temporaries;

pub use input::Input;
pub use pool::{Lease, Pool, SqlLimits};
