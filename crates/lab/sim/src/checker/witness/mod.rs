//! The witness: takes the order of the operations from their responses.
//!
//! Responses contain the revision (for events: the position) at which they are correct, so sorting
//! by it gives one order for each counter. The witness reconstructs the history of every key, lock
//! and instance from the writes, compares each response with it, and checks that an operation that
//! returned before a call is not ordered after it. It takes O(n log n). What cannot be decided
//! from a history is not reported as a violation.

mod context;
mod discovery;
mod events;
mod guard;
mod keys;
mod locks;
mod run;
mod sessions;
mod timeline;
mod watches;

pub use run::witness;
