//! Runs a script on a cluster of the shipped Raft core and write-ahead log, with one register `x`.
//!
//! Unlike the simulator, it checks no internal invariant, so a run continues until a client sees
//! the damage. A step chooses its text by what happened, never by the variant.

mod clients;
mod cluster;
mod member;
mod run;
mod script;

pub(crate) use run::run;
pub(crate) use script::Script;
