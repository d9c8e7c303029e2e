//! Why a node cannot start, or had to stop.

use std::path::PathBuf;

use crate::MembersError;
use quorate_storage::{self as storage, LOST_MEMBER, backup::BackupError};
use quorate_store::StoreError;
use quorate_types::LogIndex;

/// Why a node cannot start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An error of the data directory.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// An error of the state store.
    #[error(transparent)]
    Store(StoreError),
    /// The state and the log do not match.
    #[error("{}; {}", describe_gap(*.state, *.log), LOST_MEMBER)]
    Gap {
        /// The state's last entry.
        state: LogIndex,
        /// The last entry that the log no longer holds.
        log: LogIndex,
    },
    /// The members on the command line differ from those in the log.
    #[error(transparent)]
    Members(#[from] MembersError),
    /// A backup could not be restored.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
    /// The node needs a snapshot that fits only in place of its state. Its owner must stop it, call
    /// [`storage::DataDir::give_up_state`], and start it again.
    #[error("the disk has no space for a snapshot beside this node's state")]
    GivesUpState,
    /// A fatal error while the node was running.
    #[error("{0}")]
    Fatal(String),
}

impl Error {
    /// Whether a start has failed because the state is lost. If the log is intact, the member keeps its
    /// id and its vote: any state that reaches the start of the log will do, because all states are
    /// committed (decision 60).
    #[must_use]
    pub const fn is_lost_state(&self) -> bool {
        match self {
            Self::Gap { .. } | Self::Storage(storage::Error::DamagedState(_)) => true,
            Self::Store(error) | Self::Storage(storage::Error::Store(error)) => {
                error.is_corruption()
            }
            _ => false,
        }
    }

    /// The text without the advice to replace the member, for damage that the node repairs.
    #[must_use]
    pub fn without_advice(&self) -> String {
        match self {
            Self::Storage(error) => error.without_advice(),
            Self::Gap { state, log } => describe_gap(*state, *log),
            _ => self.to_string(),
        }
    }
}

fn describe_gap(state: LogIndex, log: LogIndex) -> String {
    format!(
        "the state ends at entry {state}, but the log begins after entry {log}: part of the state \
         was lost"
    )
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        if error.is_corruption() {
            Self::Storage(storage::Error::DamagedState(error))
        } else {
            Self::Store(error)
        }
    }
}

/// Why a backup is not restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup cannot be read.
    #[error("--restore: {0}")]
    Backup(#[from] BackupError),
    /// The directory contains a state that was not restored from a backup.
    #[error(
        "--restore: the data directory {} was used before and not restored from a backup: give \
         the node an empty one, or remove --restore to continue with the existing data",
        path.display()
    )]
    Used {
        /// The directory.
        path: PathBuf,
    },
    /// The directory was restored from another backup.
    #[error(
        "--restore: the data directory {} was restored from backup {known}, {} is backup {given}: \
         give the node an empty directory, or remove --restore to continue with the existing data",
        path.display(), file.display()
    )]
    OtherBackup {
        /// The directory.
        path: PathBuf,
        /// The digest of the backup that it was restored from.
        known: String,
        /// The given file.
        file: PathBuf,
        /// The digest of that file.
        given: String,
    },
}
