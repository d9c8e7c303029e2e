//! Finds damaged data, and raises the alarm.

mod compare;
pub(crate) mod damage;
mod run;

pub use run::ScrubPeers;
