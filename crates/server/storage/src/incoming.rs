//! A state that arrives from another member: each chunk is loaded straight into a new store (decision 25).
//!
//! The rows arrive in the order of their keys, so the store appends them and merges nothing. It takes no
//! more space than at its sender. The load measures the free space after each chunk, and stops before
//! the log could lack any. A member that has no space for two states gives up its own first.

use std::{fs, io, path::PathBuf, sync::Arc};

use crate::{
    DataDir, Error, PendingState, Step,
    data_dir::{STATE_DIRECTORY, STATE_FILE},
    free_bytes, reached,
};
use quorate_state_machine::{Head, SnapshotError, SnapshotLoader};
use quorate_store::{Store, StoreError, files::blocks};

/// The least space that a load leaves, in bytes. Its last write must fit even without `--min-free-disk`.
const FLOOR_BYTES_MIN: u64 = 4 << 20;

/// The free space that the load of a state leaves for the log, in bytes.
#[must_use]
pub fn space_floor(min_free_disk: u64) -> u64 {
    (min_free_disk / 4).max(FLOOR_BYTES_MIN)
}

/// Why a state is not loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The rest of the state does not fit.
    #[error(
        "the state does not fit on this disk, of which {floor} bytes must stay free: free disk \
         space, or enlarge the disk"
    )]
    NoSpace {
        /// The [`space_floor`].
        floor: u64,
    },
    /// The chunks are not an intact snapshot, or the store has failed.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The disk has failed.
    #[error(transparent)]
    Storage(#[from] Error),
}

impl From<StoreError> for LoadError {
    fn from(error: StoreError) -> Self {
        Self::Snapshot(error.into())
    }
}

/// A state that is being loaded. Dropping it frees its disk space. All its calls wait for the disk.
#[derive(Debug)]
pub struct IncomingState {
    loader: SnapshotLoader<Arc<dyn Store>>,
    store: Arc<dyn Store>,
    pending: PendingState,
    directory: PathBuf,
    floor: u64,
}

/// A verified and durable state, for [`DataDir::switch_state`].
#[derive(Debug)]
pub struct LoadedState {
    /// Its position.
    pub head: Head,
    /// Its rows.
    pub store: Arc<dyn Store>,
    /// Its file.
    pub pending: PendingState,
}

impl IncomingState {
    /// Creates the new store in a data directory. There is only one at a time.
    ///
    /// # Errors
    /// If the disk is full or fails.
    pub fn begin(data: &DataDir, min_free_disk: u64) -> Result<Self, LoadError> {
        let directory = data.path().join(STATE_DIRECTORY);
        let floor = space_floor(min_free_disk);
        if free_bytes(&directory).is_ok_and(|free| free < floor) {
            return Err(LoadError::NoSpace { floor });
        }
        let (store, pending) = data.begin_state()?;
        reached(Step::Begun);
        let loader = SnapshotLoader::holding(Arc::clone(&store));
        Ok(Self { loader, store, pending, directory, floor })
    }

    /// Loads the next chunk.
    ///
    /// # Errors
    /// If the chunk is damaged, or the disk is full or fails.
    pub fn load(&mut self, chunk: &[u8]) -> Result<(), LoadError> {
        self.loader.feed(chunk)?;
        reached(Step::Loading);
        // The space that the store has reserved for its next rows counts as free, as it does for
        // `--min-free-disk`. Measuring it persists the store, so that is done only near the end.
        if self.free() < self.floor {
            let reusable = self.store.reusable_bytes()?;
            if self.free().saturating_add(reusable) < self.floor {
                return Err(LoadError::NoSpace { floor: self.floor });
            }
        }
        Ok(())
    }

    /// Verifies the state, and makes it durable.
    ///
    /// # Errors
    /// If the snapshot is incomplete, or the disk fails.
    pub fn finish(self) -> Result<LoadedState, LoadError> {
        let head = self.loader.finish()?;
        reached(Step::Loaded);
        self.store.persist()?;
        reached(Step::Durable);
        Ok(LoadedState { head, store: self.store, pending: self.pending })
    }

    fn free(&self) -> u64 {
        // If the file system does not report it, a write fails when it has no space.
        free_bytes(&self.directory).unwrap_or(u64::MAX)
    }
}

impl DataDir {
    /// The free space for an [`IncomingState`] beside the node's state, in bytes.
    ///
    /// # Errors
    /// If the file system does not report it.
    pub fn space_beside_state(&self) -> io::Result<u64> {
        free_bytes(&self.path().join(STATE_DIRECTORY))
    }

    /// The free space for an [`IncomingState`] after [`DataDir::give_up_state`], in bytes.
    ///
    /// # Errors
    /// If the file system does not report it.
    pub fn space_without_state(&self) -> io::Result<u64> {
        let own = blocks::allocated(&fs::File::open(self.state_file())?)?;
        Ok(self.space_beside_state()? + own)
    }

    /// Deletes the state of a stopped node, and no other file. That needs no free space. The next start
    /// finds the state lost, and copies that of another member.
    ///
    /// # Errors
    /// If the disk fails. If the log is damaged; the state is then kept, because it may repair the log.
    pub fn give_up_state(&self) -> Result<(), Error> {
        self.log_start()?;
        let file = self.state_file();
        fs::remove_file(&file)
            .map_err(|error| Error::io("remove", file.display().to_string(), error))?;
        self.sync_state_directory()
    }

    fn state_file(&self) -> PathBuf {
        self.path().join(STATE_DIRECTORY).join(STATE_FILE)
    }
}
