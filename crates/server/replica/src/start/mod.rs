//! Opens the state of a node, restores or replaces it, and starts and stops the threads.

pub(crate) mod install;
mod node;
pub(crate) mod restore;
pub(crate) mod tuning;

pub use node::{NodeOptions, Running, restore, start};
