//! Runs the CMD of each command that takes `-- CMD` (decision 34).
//!
//! `quorate` starts a watchdog process, and the watchdog starts CMD. Each of the two stops CMD's
//! processes if the other dies. `handle` is the side of `quorate`, `watchdog` the other side, and
//! `messages` what they exchange. `tree` finds and signals CMD's processes, on macOS through
//! `lineage`. A command directs its CMD through `orders`.

mod handle;
mod lineage;
mod messages;
mod orders;
mod signals;
mod spawn;
mod tree;
pub(crate) mod watchdog;

pub(crate) use handle::{Ending, Job, Setup, Watchdog, grace};
pub(crate) use messages::Status;
pub(crate) use orders::Orders;
pub(crate) use signals::Signals;
pub(crate) use spawn::{NOT_FOUND, NOT_RUN, check_program};
