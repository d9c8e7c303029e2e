//! Runs a plan incrementally, one event at a time.
//!
//! `graph` builds the operators and `run` moves rows and watermarks through them. `group`, `join`, `top`
//! and `over` are the operators with state. Results depend on the order of the events alone.

mod calls;
mod graph;
mod group;
mod interface;
mod join;
mod key;
mod matcher;
mod over;
mod pattern;
mod run;
mod scan;
mod stage;
#[cfg(test)]
mod tests;
mod top;

pub use interface::{Counts, Limits, Pushed, RunError};
pub use run::Engine;
