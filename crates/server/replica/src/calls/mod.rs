//! A call from its arrival until its outcome: proposals, reads, renewals and grants.

pub(crate) mod capacity;
pub(crate) mod confirm;
pub mod forwards;
pub mod grant;
pub(crate) mod pending;
pub mod stamps;
mod table;

pub use table::{Call, CallKind, Cancellation, Reply, first_sequence};
pub(crate) use table::{CallStage, CallTimeouts, Calls, is_internal};
