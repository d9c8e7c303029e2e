//! Checks what the etcd front end relies on: leases, nested transactions, whole ranges, and the
//! retention of history (decision 38).
//!
//! A shadow machine applies each committed entry alone. A naive model predicts its responses and its
//! changes, and shares no code with the state machine.

mod model;
mod retention;
mod shadow;

pub(crate) use model::PREFIX;
pub(crate) use shadow::{Leases, OWNER};
