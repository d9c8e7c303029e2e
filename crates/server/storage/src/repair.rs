//! Repairs of a data directory whose identity is intact (decision 60).
//!
//! The directory is often a mount point, so a predecessor's files move to a folder inside it. Each
//! step can be repeated after a crash, and the directory has an identity at all times.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use crate::{
    DataDir, Disks, Error, Identity, KnownMembers, PendingState, Step, Succession,
    data_dir::{STATE_DIRECTORY, WAL_DIRECTORY, lock},
    disks::DISKS_FILE,
    joined,
    known_members::MEMBERS_FILE,
    reached,
    succession::SUCCESSION_FILE,
    wal::ReadOnlyLog,
};
use quorate_runtime::private;
use quorate_store::files::{DiskFiles, sync_directory};
use quorate_types::{Incarnation, LogIndex, LogTime, NodeId};

const DAMAGED_DIRECTORY: &str = "damaged";

impl DataDir {
    /// Prepares a directory for [`DataDir::open`]: discards the damaged small files that a node can do
    /// without, and completes an [accepted](DataDir::accept_successor) succession. Returns the damage.
    ///
    /// # Errors
    /// If the directory is in use, or the disk fails. If its identity is damaged or has another
    /// format; it is then unchanged.
    pub fn mend(path: &Path) -> Result<Vec<Error>, Error> {
        if Identity::read(path)?.is_none() {
            return Ok(Vec::new());
        }
        let _lock = lock(path)?;
        let mut found = Vec::new();
        for (name, error) in [
            (DISKS_FILE, Disks::read(path).err()),
            (MEMBERS_FILE, KnownMembers::read(path).err()),
            (SUCCESSION_FILE, Succession::read(path).err()),
        ] {
            let Some(damage) = error.filter(Error::is_damage) else { continue };
            let file = path.join(name);
            fs::remove_file(&file).map_err(|error| failed("remove", &file, error))?;
            found.push(damage);
        }
        if let Some(damage) = joined::read(path).err().filter(Error::is_damage) {
            // The file must exist, so that this node founds no cluster.
            joined::write(path, &BTreeMap::new())?;
            found.push(damage);
        }
        if let (Some(old), Some(succession)) = (Identity::read(path)?, Succession::read(path)?)
            && !succession.node_id.is_zero()
            && succession.former_ids.last() == Some(&old.node_id)
        {
            succeed(path, old, succession)?;
        }
        Ok(found)
    }

    /// The ids of the predecessors of a directory's node. Two files have them, so one may be lost.
    #[must_use]
    pub fn former_ids(path: &Path) -> BTreeSet<NodeId> {
        let given_up = Succession::read(path).ok().flatten().map(|last| last.former_ids);
        let mut ids = KnownMembers::read(path).unwrap_or_default().former_ids;
        ids.extend(given_up.unwrap_or_default());
        ids
    }

    /// Verifies the log without a change, and returns the last entry that it has removed.
    ///
    /// # Errors
    /// If the log is damaged, or the disk fails.
    pub fn log_start(&self) -> Result<LogIndex, Error> {
        let files = DiskFiles::read_only(&self.path().join(WAL_DIRECTORY));
        Ok(ReadOnlyLog::open(files)?.start.index)
    }

    /// Like [`DataDir::switch_state`], for a state that could not be opened.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn replace_lost_state(&self, pending: PendingState) -> Result<(), Error> {
        self.remove_delta()?;
        self.switch_state(pending)
    }

    /// Records durably the disk with which this node asks to become its own successor. It is the same
    /// until the cluster has accepted it.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn request_successor(&self) -> Result<Succession, Error> {
        let (former_ids, time) = match Succession::read(self.path())? {
            Some(open) if open.node_id.is_zero() && open.disk != self.identity().incarnation => {
                return Ok(open);
            }
            Some(last) => (last.former_ids, last.time),
            None => (Vec::new(), LogTime::ZERO),
        };
        let disk = Incarnation::new(quorate_runtime::random());
        let node_id = NodeId::ZERO;
        let request = Succession { disk, node_id, former_ids, time, is_set_aside: false };
        request.write(self.path()).map(|()| request)
    }

    /// Records durably that the cluster has bound the requested disk to `node_id`, with the members'
    /// peer addresses. The next [`DataDir::mend`] gives the directory to that successor.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn accept_successor(
        &self,
        node_id: NodeId,
        peers: &BTreeMap<NodeId, String>,
        time: LogTime,
    ) -> Result<(), Error> {
        let mut succession = Succession { node_id, time, ..self.request_successor()? };
        succession.former_ids.push(self.identity().node_id);
        joined::write(self.path(), peers)?;
        succession.write(self.path())?;
        reached(Step::Granted);
        Ok(())
    }

    /// Whether files of a predecessor are left, which a purge must wait for. If not, they are durably
    /// gone.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn has_predecessor(&self) -> Result<bool, Error> {
        for folder in predecessor_folders(self.path()) {
            if folder.try_exists().map_err(|error| failed("find", &folder, error))? {
                return Ok(true);
            }
            sync(folder.parent().expect("it is inside the directory"))?;
        }
        Ok(false)
    }

    /// The existing folders with files of predecessors in the directory at `path`.
    #[must_use]
    pub fn predecessor_folders(path: &Path) -> Vec<PathBuf> {
        predecessor_folders(path).into_iter().filter(|folder| folder.exists()).collect()
    }
}

fn predecessor_folders(path: &Path) -> [PathBuf; 3] {
    [WAL_DIRECTORY, STATE_DIRECTORY, ""].map(|part| path.join(part).join(DAMAGED_DIRECTORY))
}

fn sync(directory: &Path) -> Result<(), Error> {
    sync_directory(directory).map_err(|error| failed("sync", directory, error))
}

/// Moves a folder. One that is a mount point or a link stays, and its files move to `inner` in it.
fn set_aside(from: &Path, to: &Path, inner: &Path) -> io::Result<()> {
    if !from.is_symlink() {
        match fs::rename(from, to) {
            Err(error)
                if matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::CrossesDevices) => {}
            moved => return moved,
        }
    }
    let inner = from.join(inner);
    private::create_dir_all(&inner)?;
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        if entry.file_type()?.is_file() {
            fs::rename(entry.path(), inner.join(entry.file_name()))?;
        }
    }
    // Sync `from/damaged/ID`, `from/damaged` and `from`.
    inner.ancestors().take(3).try_for_each(sync_directory)
}

fn failed(doing: &'static str, path: &Path, error: io::Error) -> Error {
    Error::io(doing, path.display().to_string(), error)
}

/// Sets the files of the member `old` aside, and gives the directory the identity of its successor.
fn succeed(path: &Path, old: Identity, mut succession: Succession) -> Result<(), Error> {
    // After that, the files are the successor's, even if an older copy of the identity returns.
    if !succession.is_set_aside {
        let inner = Path::new(DAMAGED_DIRECTORY).join(old.node_id.to_string());
        let damaged = path.join(DAMAGED_DIRECTORY);
        let folder = path.join(&inner);
        private::create_dir_all(&folder).map_err(|error| failed("create", &folder, error))?;
        // With its identity, the folder can be read like the directory of a stopped member.
        old.write(&folder)?;
        sync(&damaged).and_then(|()| sync(path))?;
        for (part, step) in
            [(WAL_DIRECTORY, Step::LogSetAside), (STATE_DIRECTORY, Step::StateSetAside)]
        {
            let from = path.join(part);
            let to = folder.join(part);
            if from.exists() {
                set_aside(&from, &to, &inner).map_err(|error| failed("move", &from, error))?;
            }
            reached(step);
        }
        sync(&folder).and_then(|()| sync(path))?;
        succession.is_set_aside = true;
        succession.write(path)?;
    }
    reached(Step::SetAside);
    let node_id = succession.node_id;
    let incarnation = succession.disk;
    Identity { node_id, incarnation, log_begun: false, ..old }.write(path)
}

#[cfg(test)]
mod tests;
