//! Errors of backups. Each names the file and the position in it.

use std::{io, path::PathBuf};

use crate::backup::format::VERSION;
use quorate_state_machine::UPGRADE_STEPS;
use quorate_store::StoreError;

/// A failure to write, read or load a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// An error of the operating system.
    #[error("cannot {doing} {}: {source}", path.display())]
    Io {
        /// The failed operation.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// A file exists at the backup's path.
    #[error("{} exists already", path.display())]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// The file is damaged, or is not a backup.
    #[error("{} is not a complete backup: at byte {offset}: {what}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The position, in bytes from the file's start.
        offset: u64,
        /// What is wrong there.
        what: String,
    },
    /// The file is in the format of age.
    #[error("{} is encrypted: pass the file with its private key as --identity", path.display())]
    Encrypted {
        /// The file.
        path: PathBuf,
    },
    /// etcd wrote the file.
    #[error(
        "{} is a snapshot of etcd, not a backup of quorate: restore it with `etcdutl snapshot \
         restore`, start etcd on the result, and run `quorate kv import --from-etcd`",
        path.display()
    )]
    EtcdSnapshot {
        /// The file.
        path: PathBuf,
    },
    /// A newer program wrote the file, or one from before the first release.
    #[error(
        "{} has backup format {version}, this program reads only format {VERSION}: use the \
         program that wrote it",
        path.display()
    )]
    Version {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        version: u32,
    },
    /// The backup is intact, but only release 0.2 can restore it.
    #[error("{} is a backup of feature level 1: restore it into a new directory and {UPGRADE_STEPS}", path.display())]
    Obsolete {
        /// The file.
        path: PathBuf,
    },
    /// The store into which the backup was loaded failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl BackupError {
    /// Whether the file does not exist.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }
}
