//! The data directory of a node, held by one process at a time.
//!
//! ```text
//! lock        held while a process works here; says which
//! identity    node, disk incarnation, cluster
//! disks       the disks of other members that this node has met
//! draft       the draft of the feature level
//! joined      the members when this node joined; founders do not have it
//! members     the peer addresses of the other members, for a repair at a start
//! reserve     empty, but holds the disk space for one more segment of the log
//! wal/        the log
//! state/      the state store: rows, and incoming during an installation
//! ```

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use crate::{
    Disks, Error, Identity, LOST_MEMBER, Loaded, RecoveredLog, Step, Wal, WalOptions,
    joined::{self, JOINED_FILE},
    known_members::MEMBERS_FILE,
    reached,
};
use quorate_raft::LogStart;
use quorate_runtime::{
    os::{FlockOperation, flock},
    private,
};
use quorate_store::{
    Engine,
    files::{DiskFiles, blocks, sync_directory},
};
use quorate_store::{Store, StoreError};
use quorate_types::{ClusterId, Incarnation, NodeId};

pub(crate) const LOCK_FILE: &str = "lock";
const RESERVE_FILE: &str = "reserve";
pub(crate) const WAL_DIRECTORY: &str = "wal";
pub(crate) const STATE_DIRECTORY: &str = "state";
pub(crate) const STATE_FILE: &str = "rows";
const INCOMING_FILE: &str = "incoming";

/// Whether an empty directory may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// No: an empty directory is rejected.
    No,
    /// Yes: the operator states that this node belongs to a cluster that is being founded.
    Yes,
    /// Yes, for a node that joins a cluster. Its id is 0 until [`DataDir::join`].
    Join,
}

/// A data directory that this process has locked. Clones refer to the same directory and can be
/// used from any thread; dropping the last one unlocks it.
#[derive(Clone, Debug)]
pub struct DataDir {
    inner: Arc<Inner>,
}

/// A reference to a [`DataDir`] that does not keep it locked.
#[derive(Clone, Debug, Default)]
pub struct WeakDataDir(Weak<Inner>);

impl WeakDataDir {
    /// The directory, if this process still has it locked.
    #[must_use]
    pub fn upgrade(&self) -> Option<DataDir> {
        self.0.upgrade().map(|inner| DataDir { inner })
    }
}

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    identity: Mutex<Identity>,
    disks: Mutex<Disks>,
    _lock: Lock,
}

/// A lock on the directory, released when it is dropped. Closing the file is not enough: a forked
/// child that has not executed its program yet holds a copy of it.
#[derive(Debug)]
pub(crate) struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // If this fails, the end of the process releases it.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// A store that is being filled and is not the node's state yet. If it is dropped without
/// [`DataDir::switch_state`], its file is deleted; after a crash, the next start deletes it.
#[derive(Debug)]
pub struct PendingState {
    store: Arc<dyn Store>,
    /// The store's file; `None` once it is the node's state.
    file: Option<PathBuf>,
}

impl Drop for PendingState {
    fn drop(&mut self) {
        let Some(file) = self.file.take() else { return };
        if let Err(error) = remove(&file) {
            tracing::warn!(file = %file.display(), %error, "could not delete an unused state");
        }
    }
}

impl DataDir {
    /// Locks and opens a node's directory. An empty one is initialised if `bootstrap` permits it.
    /// The `node_id` 0 stands for the node to which the directory belongs.
    ///
    /// # Errors
    /// If another process has locked the directory, it belongs to another node, it is empty without
    /// a bootstrap, or the disk fails. If [`DataDir::inspect`] refuses it; it is then unchanged.
    pub fn open(path: &Path, node_id: NodeId, bootstrap: Bootstrap) -> Result<Self, Error> {
        let shown = || path.display().to_string();
        // Even the lock writes a file, and a directory that is refused must stay as it is.
        if Self::inspect(path)?.is_none() && bootstrap == Bootstrap::No {
            return Err(Error::Empty { path: path.into() });
        }
        private::create_dir_all(path).map_err(|error| Error::io("create", shown(), error))?;
        let lock = lock(path)?;
        let known = Identity::read(path)?;
        let identity = match known {
            // The cluster may have bound this disk already, so a repeated join keeps it.
            Some(identity) if identity.node_id.is_zero() => match bootstrap {
                Bootstrap::Join => identity,
                Bootstrap::No | Bootstrap::Yes => begin(path, node_id, bootstrap)?,
            },
            Some(identity) if identity.node_id == node_id || node_id.is_zero() => identity,
            Some(Identity { node_id: found, .. }) => {
                return Err(Error::OtherNode { path: path.into(), found, wanted: node_id });
            }
            None => begin(path, node_id, bootstrap)?,
        };
        private::create_dir_all(&path.join(STATE_DIRECTORY))
            .map_err(|error| Error::io("create", shown(), error))?;
        let disks = Disks::read(path)?.into();
        let opened = Inner { path: path.into(), identity: identity.into(), disks, _lock: lock };
        opened.remove_leftovers().map_err(|error| Error::io("clean", shown(), error))?;
        Ok(Self { inner: Arc::new(opened) })
    }

    /// Empties the directory of a founder that its cluster has refused, so that it can join. The
    /// caller must know that the cluster has another disk under this id: no quorum has then
    /// counted this one. After a crash, the call can be repeated.
    ///
    /// # Errors
    /// If another process has locked the directory, or the disk fails.
    ///
    /// # Panics
    /// If the directory belongs to a cluster.
    pub fn discard_founding(path: &Path) -> Result<(), Error> {
        let _lock = lock(path)?;
        let Some(identity) = Identity::read(path)? else { return Ok(()) };
        assert!(identity.cluster_id.is_none(), "only a disk outside any cluster is discarded");
        // Otherwise a start after a crash would wait for the log to come back.
        Identity { log_begun: false, ..identity }.write(path)?;
        let failed = |error| Error::io("empty", path.display().to_string(), error);
        for part in [WAL_DIRECTORY, STATE_DIRECTORY].map(|part| path.join(part)) {
            if part.exists() {
                fs::remove_dir_all(part).map_err(failed)?;
            }
        }
        sync_directory(path).map_err(failed)?;
        begin(path, NodeId::ZERO, Bootstrap::Join).map(drop)
    }

    /// The node, disk and cluster that the directory belongs to, as far as known.
    #[must_use]
    pub fn identity(&self) -> Identity {
        *self.inner.identity()
    }

    /// A reference that does not keep the directory locked.
    #[must_use]
    pub fn downgrade(&self) -> WeakDataDir {
        WeakDataDir(Arc::downgrade(&self.inner))
    }

    /// The disks of other members that this node has met.
    #[must_use]
    pub fn disks(&self) -> Disks {
        self.inner.disks().clone()
    }

    /// Records durably the disks that this node has met. `now` returns them, and is called under
    /// the lock that serializes these writes.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn record_disks(&self, now: impl FnOnce() -> Disks) -> Result<(), Error> {
        let mut disks = self.inner.disks();
        let now = now();
        if *disks != now {
            now.write(&self.inner.path)?;
            *disks = now;
        }
        Ok(())
    }

    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.inner.path
    }

    /// Records durably to which cluster the directory belongs.
    ///
    /// # Errors
    /// If the directory belongs to another cluster, or the disk fails.
    pub fn set_cluster_id(&self, cluster_id: ClusterId) -> Result<(), Error> {
        let path = &self.inner.path;
        self.inner.change_identity(|identity| match identity.cluster_id {
            Some(found) if found != cluster_id => {
                Err(Error::OtherCluster { path: path.clone(), found, wanted: cluster_id })
            }
            _ => {
                identity.cluster_id = Some(cluster_id);
                Ok(())
            }
        })
    }

    /// Records durably what the cluster responded to a join: the ids, and the members' peer
    /// addresses.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn join(
        &self,
        node_id: NodeId,
        cluster_id: ClusterId,
        peers: &BTreeMap<NodeId, String>,
    ) -> Result<(), Error> {
        // The identity comes last: after a crash before it, the node joins again.
        joined::write(&self.inner.path, peers)?;
        self.inner.change_identity(|identity| {
            identity.node_id = node_id;
            identity.cluster_id = Some(cluster_id);
            Ok(())
        })
    }

    /// The addresses that [`DataDir::join`] recorded; `None` for a founding member.
    ///
    /// # Errors
    /// If the addresses cannot be read or are damaged.
    pub fn joined(&self) -> Result<Option<BTreeMap<NodeId, String>>, Error> {
        joined::read(&self.inner.path)
    }

    /// Whether the directory at `path` got its id by joining a cluster.
    #[must_use]
    pub fn has_joined(path: &Path) -> bool {
        path.join(JOINED_FILE).exists()
    }

    /// Whether a process holds the directory at `path`.
    #[must_use]
    pub fn is_in_use(path: &Path) -> bool {
        matches!(lock(path), Err(Error::InUse { .. }))
    }

    /// Opens the log.
    ///
    /// # Errors
    /// If the log is missing, corrupt or of an unknown version, or if the disk fails.
    pub fn open_wal(&self, options: WalOptions) -> Result<(Wal, RecoveredLog), Error> {
        let opened = self.open_wal_repairing(options, Loaded::default(), LogStart::default());
        opened.map(|(wal, log, _)| (wal, log))
    }

    /// Like [`DataDir::open_wal`], by [`Wal::open_repairing`].
    ///
    /// # Errors
    /// As [`DataDir::open_wal`].
    pub fn open_wal_repairing(
        &self,
        options: WalOptions,
        loaded: Loaded,
        state: LogStart,
    ) -> Result<(Wal, RecoveredLog, Option<Error>), Error> {
        let path = self.inner.path.join(WAL_DIRECTORY);
        let files = DiskFiles::open(&path)
            .map_err(|error| Error::io("open", path.display().to_string(), error))?;
        let files = files.with_reserve(self.inner.path.join(RESERVE_FILE));
        let Identity { log_begun: begun, incarnation: owner, .. } = self.identity();
        let options = WalOptions { salt: salt(), begun, owner, ..options };
        let opened = Wal::open_repairing(files, options, loaded, state)?;
        self.inner.change_identity(|identity| {
            identity.log_begun = true;
            Ok(())
        })?;
        Ok(opened)
    }

    /// Keeps `bytes` of disk space, which the log uses for a segment if nothing else is free.
    ///
    /// # Errors
    /// If there is no such space, or the file system cannot reserve it.
    pub fn reserve_for_log(&self, bytes: u64) -> io::Result<()> {
        let file =
            private::options().append(true).create(true).open(self.path().join(RESERVE_FILE))?;
        if blocks::allocated(&file)? < bytes { blocks::reserve(&file, 0, bytes) } else { Ok(()) }
    }

    /// Opens the state store. It holds all batches up to some point that is not before the last
    /// persist. A missing store is created empty, so compare its head with the start of the log.
    ///
    /// # Errors
    /// If the store is corrupt or of an unknown version, or if the disk fails.
    pub fn open_state(&self) -> Result<Arc<dyn Store>, Error> {
        let store = Engine::open_owned(&self.inner.state(STATE_FILE), self.identity().incarnation)
            .map_err(Error::of_state)?;
        // The log is cut behind the state in this file, so the file's name must survive a power
        // loss too.
        self.sync_state_directory()?;
        Ok(Arc::new(store))
    }

    /// Makes the names of the state's files durable, and the removal of unused ones.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn sync_state_directory(&self) -> Result<(), Error> {
        let directory = self.inner.path.join(STATE_DIRECTORY);
        sync_directory(&directory)
            .map_err(|error| Error::io("sync", directory.display().to_string(), error))
    }

    /// Whether a state store exists, empty or not.
    #[must_use]
    pub fn has_state(&self) -> bool {
        self.inner.state(STATE_FILE).exists()
    }

    /// Creates an empty store for a snapshot that is being installed. There is only one at a time.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn begin_state(&self) -> Result<(Arc<dyn Store>, PendingState), Error> {
        let path = self.inner.state(INCOMING_FILE);
        remove(&path).map_err(|error| Error::io("remove", path.display().to_string(), error))?;
        let store: Arc<dyn Store> =
            Arc::new(Engine::open_owned(&path, self.identity().incarnation)?);
        Ok((Arc::clone(&store), PendingState { store, file: Some(path) }))
    }

    /// Persists a filled store and makes it the node's state. A crash leaves either the complete
    /// old state or the complete new one. The store that [`DataDir::begin_state`] returned stays
    /// open and is now the state. Views of the old state can be read until they are dropped.
    ///
    /// # Errors
    /// If the disk fails. Either state may be in force then, and the node must stop.
    pub fn switch_state(&self, mut pending: PendingState) -> Result<(), Error> {
        pending.store.persist()?;
        // If something fails from here on, the next start cleans up.
        pending.file = None;
        let from = self.inner.state(INCOMING_FILE);
        let to = self.inner.state(STATE_FILE);
        let switched = fs::rename(&from, &to).and_then(|()| {
            reached(Step::Renamed);
            sync_directory(&self.inner.path.join(STATE_DIRECTORY))
        });
        switched.map_err(|error| Error::io("switch to", from.display().to_string(), error))?;
        reached(Step::Switched);
        Ok(())
    }
}

impl Inner {
    fn identity(&self) -> MutexGuard<'_, Identity> {
        // The identity is only replaced as a whole, so a poisoned lock is harmless.
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn disks(&self) -> MutexGuard<'_, Disks> {
        // The disks are only replaced as a whole, so a poisoned lock is harmless.
        self.disks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change_identity(
        &self,
        change: impl FnOnce(&mut Identity) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut identity = self.identity();
        let mut changed = *identity;
        change(&mut changed)?;
        if changed != *identity {
            changed.write(&self.path)?;
            *identity = changed;
        }
        Ok(())
    }

    fn state(&self, file: &str) -> PathBuf {
        self.path.join(STATE_DIRECTORY).join(file)
    }

    /// Removes the unfinished work of an earlier process.
    fn remove_leftovers(&self) -> io::Result<()> {
        remove(&self.state(INCOMING_FILE))?;
        sync_directory(&self.path)
    }
}

/// A random salt for the log, never 0, which means no salt.
fn salt() -> u32 {
    let seed = quorate_runtime::seed();
    ((seed >> 32) as u32 ^ seed as u32).max(1)
}

fn has_files(path: &Path, part: &str) -> bool {
    fs::read_dir(path.join(part)).is_ok_and(|mut files| files.next().is_some())
}

pub(crate) fn check_empty(path: &Path) -> Result<(), Error> {
    let parts = [(WAL_DIRECTORY, "a log"), (STATE_DIRECTORY, "state")];
    let full = parts.into_iter().find(|(part, _)| has_files(path, part));
    full.map_or(Ok(()), |(_, found)| Err(Error::NoIdentity { path: path.into(), found }))
}

/// Initialises an empty directory for a node.
fn begin(path: &Path, node_id: NodeId, bootstrap: Bootstrap) -> Result<Identity, Error> {
    check_empty(path)?;
    if bootstrap == Bootstrap::No {
        return Err(Error::Empty { path: path.into() });
    }
    for file in [JOINED_FILE, MEMBERS_FILE].map(|name| path.join(name)) {
        remove(&file).map_err(|error| Error::io("remove", file.display().to_string(), error))?;
    }
    let node_id = if bootstrap == Bootstrap::Join { NodeId::ZERO } else { node_id };
    let incarnation = Incarnation::new(quorate_runtime::random());
    let identity = Identity { node_id, incarnation, cluster_id: None, log_begun: false };
    Disks::new().write(path)?;
    identity.write(path)?;
    if let Some(parent) = path.parent() {
        sync_directory(parent)
            .map_err(|error| Error::io("sync", parent.display().to_string(), error))?;
    }
    Ok(identity)
}

/// Locks a directory against other processes.
pub(crate) fn lock(path: &Path) -> Result<Lock, Error> {
    let file = path.join(LOCK_FILE);
    let io = |error| Error::io("lock", file.display().to_string(), error);
    let open = private::options().read(true).write(true).create(true).truncate(false).open(&file);
    let mut lock = open.map_err(io)?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut holder = String::new();
            let holder = match lock.read_to_string(&mut holder) {
                Ok(_) if !holder.trim().is_empty() => format!(" (pid {})", holder.trim()),
                _ => String::new(),
            };
            return Err(Error::InUse { path: path.into(), holder });
        }
        Err(error) => return Err(io(error.into())),
    }
    let mut lock = Lock(lock);
    // The pid is for people only; the lock does not depend on it, and the disk may be full.
    let pid = format!("{}\n", std::process::id());
    let written = lock.0.write_all(pid.as_bytes()).and_then(|()| lock.0.set_len(pid.len() as u64));
    if let Err(error) = written {
        tracing::warn!(file = %file.display(), %error, "cannot record the id of this process");
    }
    Ok(lock)
}

/// Adds the operator's next step to an error that reports a damaged state.
#[must_use]
pub fn with_advice(error: StoreError) -> StoreError {
    if error.is_corruption() { error.with_advice(LOST_MEMBER) } else { error }
}

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
