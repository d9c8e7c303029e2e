//! Named points in the installation of a snapshot, at which tests kill the process.
//!
//! Outside of tests these points do nothing: no setting and no variable can kill a node here.

/// The points of an installation, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// The new store exists and is empty.
    Begun,
    /// A part of the snapshot is loaded.
    Loading,
    /// The whole snapshot is loaded and verified, but not durable.
    Loaded,
    /// The new store is durable.
    Durable,
    /// The new store has the name of the state; the directory is not synced.
    Renamed,
    /// The new store is the node's state.
    Switched,
    /// The node uses the new state.
    Opened,
    /// The log was reset to the snapshot; not synced.
    LogWritten,
    /// The log starts after the snapshot.
    LogSynced,
}

/// Marks a point.
#[cfg(not(any(test, feature = "simulated")))]
pub const fn reached(_: Step) {}

#[cfg(any(test, feature = "simulated"))]
pub use dying::{KILL_AT, reached};

#[cfg(any(test, feature = "simulated"))]
mod dying {
    use std::sync::OnceLock;

    use super::Step;

    /// The point at which this process dies; only the child process of a test sets it.
    pub static KILL_AT: OnceLock<Step> = OnceLock::new();

    /// Kills the process if it is to die at this point, without flushing or dropping anything.
    pub fn reached(step: Step) {
        if KILL_AT.get() == Some(&step) {
            std::process::abort();
        }
    }
}
