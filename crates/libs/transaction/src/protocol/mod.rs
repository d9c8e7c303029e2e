//! The two state machines of two-phase commit: a client's [`commit`], and the [`resolve`] loop.
//!
//! Each takes the result of its last action and returns the next one. They have no I/O, no clock and no
//! hash order, so the simulator runs the same code as applications do.

pub mod commit;
pub mod resolve;
#[cfg(test)]
mod tests;
