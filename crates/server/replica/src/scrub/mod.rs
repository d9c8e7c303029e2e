//! Finds damaged data, and raises the alarm.

mod compare;
pub(crate) mod damage;
mod run;
pub(crate) mod state;

pub use run::ScrubPeers;
