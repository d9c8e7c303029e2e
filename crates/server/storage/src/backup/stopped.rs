//! The state of a stopped member at an index of its log, for a backup.
//!
//! The directory is only read, so it may be on a read-only disk. The state is copied into a file
//! without a name, which disappears however this process ends. The log is read in place, a few
//! entries at a time, and applied to that copy.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    DataDir, Error,
    backup::{BackupError, Partial, ReplayError, replay_run},
    data_dir::{LOCK_FILE, STATE_DIRECTORY, STATE_FILE, WAL_DIRECTORY},
    wal::ReadOnlyLog,
};
use quorate_proto::cluster::v1::SnapshotHeader;
use quorate_state_machine::{Machine, MachineConfig, SnapshotWriter, View};
use quorate_store::{Engine, EngineOptions, StoreError, files::DiskFiles};
use quorate_types::{LogIndex, Term};

/// How many bytes of entries are read and applied at once.
pub(super) const RUN_BYTES: usize = 1 << 20;

/// Why a stopped member yields no state.
#[derive(Debug, thiserror::Error)]
pub enum StoppedError {
    /// The directory was never used by a member.
    #[error("{} has no data of a member", .0.display())]
    NoData(PathBuf),
    /// A node runs in the directory.
    #[error("the data directory {} is in use", .0.display())]
    InUse(PathBuf),
    /// The caller must decide how many of the last entries to take.
    #[error("{} not known to be committed", entries(.committed.next(), *.last))]
    Uncommitted {
        /// The last entry that is known to be committed.
        committed: LogIndex,
        /// The last entry of the log.
        last: LogIndex,
    },
    /// The stored state is later than the index, or the log ends before it.
    #[error("this member has the states from index {first} to {last}, but not that at {until}")]
    OutOfRange {
        /// The requested index.
        until: LogIndex,
        /// The index of the stored state.
        first: LogIndex,
        /// The last entry of the log.
        last: LogIndex,
    },
    /// An entry cannot be applied. The entries before it can.
    #[error("{why}")]
    Entry {
        /// The entry.
        index: LogIndex,
        /// What happened, with the index.
        why: String,
    },
    /// The directory is damaged, has another format, or cannot be read.
    #[error(transparent)]
    Directory(#[from] Error),
    /// The copy cannot be made.
    #[error(transparent)]
    Copy(#[from] BackupError),
    /// The state is damaged or too new, or the copy cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl StoppedError {
    /// The text without the advice to replace the member, as [`Error::without_advice`].
    #[must_use]
    pub fn without_advice(&self) -> String {
        match self {
            Self::Directory(error) => error.without_advice(),
            _ => self.to_string(),
        }
    }
}

fn entries(first: LogIndex, last: LogIndex) -> String {
    if first == last {
        format!("entry {last} is")
    } else {
        format!("entries {first} to {last} are")
    }
}

/// A copy of a stopped member's state, and its log. No node can start in the directory meanwhile.
#[derive(Debug)]
pub struct StoppedMember {
    path: PathBuf,
    machine: Machine,
    log: ReadOnlyLog,
    last: (Term, LogIndex),
    committed: LogIndex,
    _lock: Option<File>,
}

impl StoppedMember {
    /// Verifies the log of a data directory, and copies its state: next to the file `beside`, or into
    /// the temporary directory if that is not possible.
    ///
    /// # Errors
    /// If the directory is in use, empty, damaged or of another format, or if a disk fails.
    pub fn open(path: &Path, beside: &Path, config: MachineConfig) -> Result<Self, StoppedError> {
        let _lock = lock_shared(path)?;
        if !DataDir::inspect(path)?.is_some_and(|identity| identity.log_begun) {
            return Err(StoppedError::NoData(path.into()));
        }
        let log = ReadOnlyLog::open(DiskFiles::read_only(&path.join(WAL_DIRECTORY)))?;
        let store = copy_state(&path.join(STATE_DIRECTORY), beside)?;
        let machine = Machine::open(Arc::new(store), config)?;
        let term = machine.head().term;
        let index = machine.head().index;
        if index < log.start.index {
            let path = path.display();
            let start = log.start.index;
            let what = format!("the state in {path} from index {} to {start}", index.next());
            return Err(Error::Missing { what }.into());
        }
        // As at a start: a state that is not part of the log is a snapshot that has replaced it.
        let (last, committed) = if index <= log.last && log.term(index)? == term {
            ((log.term(log.last)?, log.last), log.commit.clamp(index, log.last))
        } else {
            ((term, index), index)
        };
        Ok(Self { path: path.into(), machine, log, last, committed, _lock })
    }

    /// The term and the index of the member's last entry. Among a majority of the members, the one
    /// with the highest pair has every committed entry (Raft §5.4.1).
    #[must_use]
    pub const fn last(&self) -> (Term, LogIndex) {
        self.last
    }

    /// Whether a damaged write follows that entry. A crash leaves one that was never acknowledged, but
    /// later damage looks the same.
    #[must_use]
    pub const fn has_torn_tail(&self) -> bool {
        self.log.is_torn
    }

    /// Applies the entries through `until`, or all if they are known to be committed. Returns the
    /// header and the chunks of a backup.
    ///
    /// # Errors
    /// If `until` is needed or out of range, an entry cannot be applied, or a disk fails.
    pub fn replay(
        mut self,
        until: Option<LogIndex>,
    ) -> Result<(SnapshotHeader, SnapshotWriter), StoppedError> {
        let first = self.machine.head().index;
        let committed = self.committed;
        let (_, last) = self.last;
        let until = match until {
            None if committed < last => return Err(StoppedError::Uncommitted { committed, last }),
            None => last,
            Some(until) if (first..=last).contains(&until) => until,
            Some(until) => return Err(StoppedError::OutOfRange { until, first, last }),
        };
        while self.machine.head().index < until {
            let entries =
                self.log.reader.read(self.machine.head().index.next()..=until, RUN_BYTES)?;
            replay_run(&mut self.machine, &entries).map_err(|error| match error {
                ReplayError::Store(error) => StoppedError::Store(error),
                ReplayError::Entry { index, why } => StoppedError::Entry { index, why },
            })?;
        }
        let view = View::new(self.machine.store().snapshot());
        let header = view.backup_header()?.ok_or(StoppedError::NoData(self.path))?;
        Ok((header, SnapshotWriter::new(Arc::clone(view.reader()))))
    }
}

/// Keeps nodes out of the directory, without writing to it. `None` if it has no lock file, and so
/// no node.
pub(super) fn lock_shared(path: &Path) -> Result<Option<File>, StoppedError> {
    let file = path.join(LOCK_FILE);
    let failed = |error| Error::io("lock", file.display().to_string(), error).into();
    let lock = match File::open(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed)?,
    };
    match lock.try_lock_shared() {
        Ok(()) => Ok(Some(lock)),
        Err(std::fs::TryLockError::WouldBlock) => Err(StoppedError::InUse(path.into())),
        Err(std::fs::TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// A copy of the state in `directory`.
fn copy_state(directory: &Path, beside: &Path) -> Result<Engine, StoppedError> {
    let rows = directory.join(STATE_FILE);
    let failed = |error| Error::io("copy", rows.display().to_string(), error);
    let (mut copy, name) = Partial::scratch(beside)?;
    let open = || DiskFiles::open_file(&name.0).map_err(failed);
    let handles = [open()?, open()?];
    drop(name);
    match File::open(&rows) {
        // The log may still have all entries.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        opened => drop(opened.and_then(|mut file| io::copy(&mut file, &mut copy)).map_err(failed)?),
    }
    let shown = format!("the copy of {}", rows.display());
    Ok(Engine::with_handles(shown, handles, EngineOptions::default())?)
}
