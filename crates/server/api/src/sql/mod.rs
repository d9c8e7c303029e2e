//! SQL on a node: statements, the input of queries, their threads and their limits.
//!
//! The node's persistent queries share the threads and read the same input.

mod execute;
mod grants;
mod input;
mod interactive;
mod lookup;
mod notes;
mod passes;
mod plan;
mod query_state;
mod resume;
mod show;
mod streams;
mod temporaries;
mod views;

pub use crate::sql_pool::{Lease, Pool, SqlLimits};
pub use input::Input;
