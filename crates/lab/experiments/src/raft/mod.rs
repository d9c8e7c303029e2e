//! Runs a script on a cluster of the shipped Raft core and write-ahead log, with one register `x`.
//!
//! Unlike the simulator, it checks no internal invariant, so a run continues until a client sees
//! the damage. A step chooses its text by what happened, never by the variant.

mod clients;
mod member;
mod run;
mod script;
mod steps;

pub(crate) use script::Script;
pub(crate) use steps::run;
