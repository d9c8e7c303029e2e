//! The directory of a standby, which becomes a node's data directory in place.
//!
//! It has a member's `lock` and `state/`, but neither an identity nor a log. The file `standby` keeps
//! nodes out. A promotion adds the identity, and takes effect when it renames that file to `promoted`.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::Deserialize;

use crate::{
    DataDir, Disks, Error, Identity,
    data_dir::{Lock, STATE_DIRECTORY, STATE_FILE, lock},
    identity::STANDBY_FILE,
    sealed,
};
use quorate_runtime::private;
use quorate_store::{Engine, Store, files::sync_directory};
use quorate_types::{Incarnation, NodeId};

const PROMOTED_FILE: &str = "promoted";
/// A base that is being loaded.
const NEXT_FILE: &str = "next";
/// The format of the directory. Release 0.2 has format 1.
const FORMAT_VERSION: u64 = 2;

/// Why a directory cannot be used as that of a standby.
#[derive(Debug, thiserror::Error)]
pub enum StandbyError {
    /// The directory has no standby.
    #[error("{} has no standby: name the --data-dir of `quorate archive follow`", .0.display())]
    Absent(PathBuf),
    /// The standby was promoted.
    #[error(
        "{} was promoted: start `quorate node` on it; a new standby needs an empty directory",
        .0.display()
    )]
    Promoted(PathBuf),
    /// The directory belongs to a node.
    #[error("{} is the data directory of a node: a standby needs an empty one", .0.display())]
    Member(PathBuf),
    /// Another process works there.
    #[error(
        "{} is in use{holder}: stop `quorate archive follow` there first",
        path.display()
    )]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The process, if it is known.
        holder: String,
    },
    /// The directory is damaged, or the disk fails.
    #[error("{}", .0.without_advice())]
    Directory(#[from] Error),
}

/// What a standby remembers besides its state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct StandbyNotes {
    /// The last purge after which its files have nothing that was erased.
    pub purged: u64,
    /// The index at which its state did not have the cluster's hash; 0 if there is none.
    pub diverged: u64,
}

/// The directory of a standby, locked by this process.
#[derive(Debug)]
pub struct StandbyDir {
    path: PathBuf,
    notes: StandbyNotes,
    _lock: Lock,
}

impl StandbyDir {
    /// Opens the directory of a standby, or makes one of an empty or absent directory.
    ///
    /// # Errors
    /// If it is in use, was promoted or belongs to a node, or if the disk fails.
    pub fn create(path: &Path) -> Result<Self, StandbyError> {
        private::create_dir_all(path).map_err(|error| failed("create", path, error))?;
        Self::check(path)?;
        let mut opened = Self::lock(path)?;
        // The file with the notes marks the directory as a standby's.
        opened.record(opened.notes)?;
        let state = path.join(STATE_DIRECTORY);
        private::create_dir_all(&state)
            .and_then(|()| sync_directory(path))
            .and_then(|()| sync_directory(&path.join("..")))
            .map_err(|error| failed("create", &state, error))?;
        Ok(opened)
    }

    /// Opens the directory of a standby.
    ///
    /// # Errors
    /// As [`StandbyDir::create`], or if it has no standby.
    pub fn open(path: &Path) -> Result<Self, StandbyError> {
        Self::check(path)?;
        if !path.join(STANDBY_FILE).exists() {
            return Err(StandbyError::Absent(path.into()));
        }
        Self::lock(path)
    }

    fn check(path: &Path) -> Result<(), StandbyError> {
        if path.join(STANDBY_FILE).exists() {
            // Even the lock writes a file, and a directory of another format must stay as it is.
            Self::read_notes(path)?;
            Ok(())
        } else if Self::is_promoted(path) {
            Err(StandbyError::Promoted(path.into()))
        } else if DataDir::inspect(path).is_ok_and(|identity| identity.is_none()) {
            Ok(())
        } else {
            Err(StandbyError::Member(path.into()))
        }
    }

    fn read_notes(path: &Path) -> Result<StandbyNotes, Error> {
        let open = |text: &str, file: &str| sealed::open(text, file, FORMAT_VERSION);
        Ok(sealed::read(path, STANDBY_FILE, open)?.unwrap_or_default())
    }

    fn lock(path: &Path) -> Result<Self, StandbyError> {
        let _lock = lock(path).map_err(|error| match error {
            Error::InUse { path, holder } => StandbyError::InUse { path, holder },
            error => error.into(),
        })?;
        // The last holder may have promoted it.
        Self::check(path)?;
        let opened = Self { path: path.into(), notes: Self::read_notes(path)?, _lock };
        opened.remove_next()?;
        Ok(opened)
    }

    /// Whether the directory at `path` was a standby's.
    #[must_use]
    pub fn is_promoted(path: &Path) -> bool {
        path.join(PROMOTED_FILE).exists()
    }

    /// The notes that were last recorded.
    #[must_use]
    pub const fn notes(&self) -> StandbyNotes {
        self.notes
    }

    /// Records notes durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn record(&mut self, notes: StandbyNotes) -> Result<(), StandbyError> {
        let StandbyNotes { purged, diverged } = notes;
        let text = format!(
            "# The notes of a standby. Written by quorate; not to be edited.\n\
             format = {FORMAT_VERSION}\npurged = {purged}\ndiverged = {diverged}\n"
        );
        sealed::replace(&self.path, STANDBY_FILE, &sealed::seal(text))?;
        self.notes = notes;
        Ok(())
    }

    /// Opens the state; `None` before the first base is complete.
    ///
    /// # Errors
    /// If the store is damaged, or the disk fails.
    pub fn open_state(&self) -> Result<Option<Arc<dyn Store>>, StandbyError> {
        let file = self.state(STATE_FILE);
        if !file.try_exists().map_err(|error| failed("read", &file, error))? {
            return Ok(None);
        }
        Ok(Some(Arc::new(Engine::open_path(&file).map_err(Error::from)?)))
    }

    /// Creates an empty store for a base.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn begin_state(&self) -> Result<Arc<dyn Store>, StandbyError> {
        self.remove_next()?;
        Ok(Arc::new(Engine::open_path(&self.state(NEXT_FILE)).map_err(Error::from)?))
    }

    /// Makes that store the state. A crash leaves the complete old state or the complete new one.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn switch_state(&self, store: &dyn Store) -> Result<(), StandbyError> {
        store.persist().map_err(Error::from)?;
        let next = self.state(NEXT_FILE);
        fs::rename(&next, self.state(STATE_FILE))
            .and_then(|()| sync_directory(&self.path.join(STATE_DIRECTORY)))
            .map_err(|error| failed("switch to", &next, error))
    }

    /// Makes this the data directory of a founder that has not started yet. Its state must be
    /// restored and durable. After a crash, the call can be repeated.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn promote(self, node_id: NodeId) -> Result<(), StandbyError> {
        self.remove_next()?;
        let path = &self.path;
        let incarnation = Incarnation::new(quorate_runtime::random());
        // Opening the state gives it its owner.
        Engine::open_owned(&self.state(STATE_FILE), incarnation).map_err(Error::from)?;
        Disks::new().write(path)?;
        Identity { node_id, incarnation, cluster_id: None, log_begun: false }.write(path)?;
        fs::rename(path.join(STANDBY_FILE), path.join(PROMOTED_FILE))
            .and_then(|()| sync_directory(path))
            .map_err(|error| failed("promote", path, error))
    }

    fn state(&self, file: &str) -> PathBuf {
        self.path.join(STATE_DIRECTORY).join(file)
    }

    fn remove_next(&self) -> Result<(), StandbyError> {
        let next = self.state(NEXT_FILE);
        match fs::remove_file(&next) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(|error| failed("remove", &next, error)),
        }
    }
}

fn failed(doing: &'static str, path: &Path, error: io::Error) -> StandbyError {
    Error::io(doing, path.display().to_string(), error).into()
}
