//! Atomic writes of keys and events, and the decisions of two-phase commits (rules T1 to T4, T6).
//!
//! A transaction belongs to a session and has no row until it is decided (`decide.rs`). The branches
//! of a commit wait for their end in each resource (`resources.rs`). A finished decision is dropped
//! later, but its number stays (`retention.rs`), so that nothing that may have committed counts as
//! aborted. `id_state.rs` alone derives the state of an id from all this, and `access.rs` what other
//! users may do with it.

mod access;
mod decide;
mod id_state;
mod read;
mod resources;
mod retention;
pub(crate) mod rows;
mod write;

pub(crate) use decide::rename_stream_in_reason;
pub use read::TransactionCounts;
pub(crate) use resources::recount;
pub(crate) use retention::{drop_excess, expire_decisions, expire_history, overdue_decisions};

#[cfg(test)]
mod tests;
