//! Why a replay stops, and the messages for people beside a command's data.

use std::{fmt::Display, io::Write as _};

use crate::{archive, failure::Failure};
use quorate_storage::backup::{BackupError, ReplayError, StandbyError};
use quorate_store::StoreError;

/// Why a replay stops. The state is that after the last entry that it has applied.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error(transparent)]
    Archive(#[from] archive::Error),
    /// The next entry is unknown, or cannot be applied.
    #[error("{0}")]
    Entry(String),
    /// The log ends before an index that it should have.
    #[error("the archive lacks entry {0}")]
    Ended(u64),
    /// This machine's files or this program are at fault, not the archive.
    #[error("{0}")]
    Local(String),
}

impl Fault {
    /// Whether an object is missing, damaged, reordered or foreign.
    pub(super) const fn is_damage(&self) -> bool {
        match self {
            Self::Archive(error) => error.is_fault(),
            other => matches!(other, Self::Ended(_)),
        }
    }

    /// Whether the archiver has missed the next entries, or the retention has deleted them.
    pub(super) const fn is_gap(&self) -> bool {
        matches!(self, Self::Archive(archive::Error::Gap { .. } | archive::Error::Purged { .. }))
    }

    /// Whether only the next entries are unusable, so that a later base may help.
    pub(super) const fn ends_log(&self) -> bool {
        self.is_damage() || self.is_gap() || matches!(self, Self::Entry(_))
    }

    /// The failure of a command, with its next step.
    pub(super) fn with_hint(&self, hint: impl Display) -> Failure {
        Failure::failed(format!("{self}\n{hint}"))
    }
}

impl From<ReplayError> for Fault {
    fn from(error: ReplayError) -> Self {
        match error {
            ReplayError::Entry { why, .. } => Self::Entry(why),
            ReplayError::Store(error) => error.into(),
        }
    }
}

impl From<StoreError> for Fault {
    fn from(error: StoreError) -> Self {
        Self::Local(error.to_string())
    }
}

impl From<BackupError> for Fault {
    fn from(error: BackupError) -> Self {
        Self::Local(error.to_string())
    }
}

impl From<StandbyError> for Fault {
    fn from(error: StandbyError) -> Self {
        Self::Local(error.to_string())
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Archive(error) => error.into(),
            fault => Self::failed(fault),
        }
    }
}

/// Writes a line to standard error.
pub(super) fn say(text: impl Display) {
    // A closed standard error must not end a restore.
    let _ = writeln!(std::io::stderr(), "{text}");
}
