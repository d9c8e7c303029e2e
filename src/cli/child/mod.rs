//! Runs the CMD of `lock acquire`, `elect` and `service register` (decision 34).
//!
//! `quorate` starts a watchdog process, and the watchdog starts CMD. Each of the two stops CMD's
//! processes if the other dies. `handle` is the side of `quorate`, `watchdog` the other side, and
//! `messages` what they exchange. `tree` finds and signals CMD's processes.

mod handle;
mod messages;
mod signals;
mod spawn;
mod tree;
pub(crate) mod watchdog;

pub(crate) use handle::{Ending, Job, Watchdog};
#[cfg(feature = "lab")]
pub(crate) use signals::Signals;
