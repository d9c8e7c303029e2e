//! Backups: a snapshot of the state in a file outside any data directory.
//!
//! [`BackupFile`] writes one, complete or not at all. [`verify`] reads one from start to end and
//! proves that a cluster can be founded from it. [`load`] fills a store from one.
//! [`StoppedMember`] reads the state for one from a data directory, and [`DamagedMember`] what is left of
//! it. Nothing here changes a data directory.

mod damaged;
mod error;
mod file;
mod format;
#[cfg(test)]
mod fuzz;
mod stopped;
#[cfg(test)]
mod tests;

pub use damaged::DamagedMember;
pub use error::BackupError;
pub use file::{BackupFile, Loaded, Partial, digest_of, load, verify};
pub use format::{BackupEncoder, Digest};
pub use stopped::{StoppedError, StoppedMember};
