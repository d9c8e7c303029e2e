//! A running cluster as a stream of scene events, and the faults and the workload of a lab.
//!
//! `collector` samples each node, `picture` turns the samples into events, and `feed` keeps and
//! distributes them. `desired` records which faults should be in force; `collector` and `processes`
//! make the nodes follow it. `workload` runs each `round`, and `verdicts` has the checkers verify
//! it. `docs/laboratory/live.md` explains what is measured.

mod collector;
mod desired;
#[doc(hidden)]
pub mod executor;
mod fault;
mod feed;
mod handle;
mod picture;
mod processes;
mod round;
mod shared;
mod verdicts;
mod workload;

pub use fault::{Error, FaultKind, FaultRequest};
pub use feed::Subscription;
pub use handle::{Lab, Live};
pub use processes::{Action, Processes};
pub use workload::{DEFAULT_RATE, MAX_RATE};
