//! The simulator and the checkers.
//!
//! A discrete-event simulation runs the real replicas with a network, disks and clocks that fail
//! according to a plan. The clients record a [`history`], which the checkers verify. The same
//! workloads and checkers are used with real processes.

pub mod answers;
mod bugs;
pub mod checker;
mod clock;
mod counts;
mod describe;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod group_tests;
pub mod history;
mod invariants;
pub mod plan;
mod run;
mod scene;
pub mod shrink;
mod store;
pub mod workload;
mod world;

pub use bugs::{BUGS, Bug};
pub use counts::Counts;
pub use invariants::Broken;
pub use run::{Report, run, scene};
pub use scene::{member_card, raft_message};
