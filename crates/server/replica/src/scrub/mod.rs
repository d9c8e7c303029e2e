//! Finds damage in the files and differences between the members, and starts their repair.

mod compare;
pub(crate) mod damage;
mod files;
mod log;
mod majority;
mod outvoted;
mod run;
mod schedule;

pub use run::ScrubPeers;
