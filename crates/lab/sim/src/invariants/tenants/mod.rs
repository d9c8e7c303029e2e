//! Checks permissions, quotas and the audit log (decision 37).
//!
//! A shadow machine applies each committed entry alone. A naive model follows its outcomes, and shares
//! no code with the rights, the policy or the counters of the state machine.

mod audit;
mod model;
mod policy;
mod reserve;
mod rows;
mod shadow;

pub(crate) use model::Token;
pub(crate) use shadow::Tenants;
