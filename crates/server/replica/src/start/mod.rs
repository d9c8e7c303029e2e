//! Opens or restores the state of a node, and starts and stops the threads.

mod node;
pub(crate) mod restore;

pub use node::{NodeOptions, Running, restore, start};
