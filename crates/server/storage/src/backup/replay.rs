//! Applies entries to a state outside a node: those of a stopped member, or those of an archive.

use std::path::Path;

use crate::backup::{BackupError, Partial};
use quorate_raft::Entry;
use quorate_state_machine::{Applied, ApplyError, Machine};
use quorate_store::{Engine, StoreError};
use quorate_types::LogIndex;

/// Why a replay has stopped.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// An entry cannot be applied. The entries before it can.
    #[error("{why}")]
    Entry {
        /// The entry.
        index: LogIndex,
        /// What happened, with the index.
        why: String,
    },
    /// The state is damaged, or cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Applies the first of these entries or more, as [`Machine::apply`] does. After an entry's error, the
/// state is the one before that entry.
///
/// # Errors
/// If the first entry is unknown or cannot be applied, or if the store fails.
pub fn replay_run(machine: &mut Machine, entries: &[Entry]) -> Result<Applied, ReplayError> {
    match machine.apply(entries) {
        Ok(applied) => Ok(applied),
        Err(ApplyError::Store(error)) => Err(error.into()),
        Err(ApplyError::Failed(failure)) => {
            Err(ReplayError::Entry { index: failure.index, why: failure.to_string() })
        }
        Err(ApplyError::Unknown { index, .. }) if index > machine.head().index.next() => {
            replay_run(machine, &entries[..entries.partition_point(|entry| entry.index < index)])
        }
        Err(ApplyError::Unknown { index, part }) => {
            let why = format!("entry {index} has {part}, which this program does not know");
            Err(ReplayError::Entry { index, why })
        }
    }
}

/// An empty store in a file without a name, which disappears however this process ends. It is next to
/// the file `beside`, or in the temporary directory if that is not possible.
///
/// # Errors
/// If the disk fails.
pub fn scratch_store(beside: &Path) -> Result<Engine, BackupError> {
    let (_, name) = Partial::scratch(beside)?;
    Ok(Engine::open_path(&name.0)?)
}
