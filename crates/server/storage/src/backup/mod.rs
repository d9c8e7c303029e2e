//! Backups: a snapshot of the state in a file outside any data directory.
//!
//! [`BackupFile`] writes one, complete or not at all. [`verify`] reads one from start to end and
//! proves that a cluster can be founded from it. [`load`] fills a store from one.
//! [`StoppedMember`] reads the state for one from a data directory, and [`DamagedMember`] what is left of
//! it. [`StandbyDir`] holds a state that follows an archive. Nothing here changes a member's directory.

mod damaged;
mod error;
mod file;
mod format;
#[cfg(test)]
mod fuzz;
mod replay;
mod standby;
mod stopped;
#[cfg(test)]
mod tests;

pub use damaged::DamagedMember;
pub use error::BackupError;
pub use file::{BackupFile, Encrypt, Loaded, Partial, Unnamed, digest_of, load, verify};
pub use format::{BackupEncoder, Digest};
pub use replay::{ReplayError, replay_run, scratch_store};
pub use standby::{StandbyDir, StandbyError, StandbyNotes};
pub use stopped::{StoppedError, StoppedMember};
