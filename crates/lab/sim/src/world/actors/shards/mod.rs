//! The members of a shard set, and an operator who troubles them.
//!
//! Each member runs the state machine that the library ships. It may crash, freeze or hang in a
//! callback, its watch may lag or start again at a node that is behind, and its requests and their
//! responses may be late, repeated or lost.

pub(in crate::world) mod environment;
pub(in crate::world) mod fleet;
pub(crate) mod member;
