//! A call from its arrival until its outcome: proposals, reads, renewals and grants.

pub(crate) mod capacity;
pub(crate) mod confirm;
pub(crate) mod confirm_grant;
pub mod forwards;
pub mod grant;
pub(crate) mod pending;
pub(crate) mod proposal;
pub mod stamps;
mod table;

pub use table::{Call, CallKind, Cancellation, Reply, first_sequence};
pub(crate) use table::{Calls, Patience, Stage, is_internal};
