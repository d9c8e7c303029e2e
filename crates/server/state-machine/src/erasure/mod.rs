//! Redaction of events, and erasure of what a stream no longer retains (decision 45).
//!
//! An erasure first removes rows from the state, in steps of bounded work (`removal.rs`). Then each
//! member purges its files and reports that (`purge.rs`). Objects that users made are never changed,
//! only listed (`remainders.rs`). Each namespace has a share of the erasures and purges (`share.rs`).

mod commands;
mod mentions;
mod purge;
mod remainders;
mod removal;
mod rows;
mod share;

pub(crate) use purge::{finish_erasures, forget_purges, last_id, start_delayed_purge};
pub(crate) use removal::continue_erasure;
pub(crate) use share::recount;

#[cfg(test)]
mod tests;
