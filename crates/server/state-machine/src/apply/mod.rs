//! How an entry is applied, whatever its command: validation, budgets, retries, timers and effects.

pub(crate) mod applied;
pub(crate) mod budget;
mod caller;
pub(crate) mod command;
pub(crate) mod dedup;
pub(crate) mod effect;
mod failure;
#[cfg(test)]
mod handle_tests;
pub(crate) mod level;
#[cfg(test)]
mod load_tests;
mod machine;
pub(crate) mod outcome;
pub(crate) mod request_id;
pub(crate) mod settings;
pub(crate) mod timers;

pub use failure::ApplyFailure;
pub use machine::{ApplyError, Machine};
