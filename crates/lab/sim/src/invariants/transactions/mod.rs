//! Checks transactions over databases (rules T1 to T6) and sagas (rules G1 and G2).
//!
//! A shadow machine applies each committed entry alone. A naive model predicts its outcome, and never
//! drops a decision. The simulated databases and participants report all that they do.

mod ledger;
mod model;
mod sagas;

pub(crate) use ledger::Ledger;
pub(crate) use model::{MODELLED, Stage, Xid, resource_of};
