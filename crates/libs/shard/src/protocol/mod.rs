//! Which shard a key has, who owns it, and what a member does next, without I/O or clocks.
//!
//! The simulator runs this code against the replicated state machine.

mod assignment;
mod machine;
#[cfg(test)]
mod tests;

pub use assignment::{Assignment, NOT_OWNER, lock_name, shard_of};
pub use machine::{Admission, Callback, Machine, Report};
