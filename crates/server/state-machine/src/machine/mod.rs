//! The top layer, which knows all areas: the loop that applies entries, and what spans the areas.

mod apply;
pub(crate) mod authorize;
mod caller;
pub(crate) mod convert;
#[cfg(test)]
mod cost_tests;
mod failure;
#[cfg(test)]
mod handle_tests;
#[cfg(test)]
mod load_tests;
pub(crate) mod read_txn;
pub(crate) mod reports;
pub(crate) mod restore;
mod timers;
pub(crate) mod trace;
mod trial;
mod watched;

pub use apply::{ApplyError, Machine};
pub use failure::ApplyFailure;
