//! Runs a plan incrementally, one event at a time.
//!
//! `graph` builds the operators and `run` moves rows and watermarks through them. Most other files have
//! one family of operators. Results depend on the order of the events alone.

mod analytic;
mod calls;
mod exact;
mod failures;
mod graph;
mod group;
mod interface;
mod join;
mod key;
mod matcher;
mod moments;
mod over;
mod pairing;
mod partitions;
mod pattern;
mod rows;
mod run;
mod scan;
mod semijoin;
mod slide;
mod stage;
#[cfg(test)]
pub(crate) mod tests;
mod top;

pub use interface::{Counts, KeyedChange, Limits, Pushed, RunError, ViewRows};
pub use key::encode_key;
pub(crate) use key::encode_values;
pub use run::Engine;
