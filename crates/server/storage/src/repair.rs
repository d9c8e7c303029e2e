//! Repairs of a data directory whose identity is intact (decision 60).
//!
//! Only a checksum proves that a small file is damaged. A file that cannot be read is never discarded.

use std::{collections::BTreeMap, fs, io, path::Path};

use crate::{
    DataDir, Disks, Error, KnownMembers,
    data_dir::{STATE_DIRECTORY, STATE_FILE, WAL_DIRECTORY, lock},
    disks::DISKS_FILE,
    error::BAD_BYTES_MAX,
    joined,
    known_members::MEMBERS_FILE,
    wal::ReadOnlyLog,
};
use quorate_store::files::{DiskFiles, Files as _};
use quorate_types::LogIndex;

/// The unit in which reads fail, in bytes.
const PAGE_BYTES: usize = 4_096;

impl DataDir {
    /// Prepares a directory for [`DataDir::open`]: discards the damaged small files that a node can do
    /// without. Returns the damage.
    ///
    /// # Errors
    /// If the directory is in use, or the disk fails. If [`DataDir::inspect`] refuses it; it is then
    /// unchanged.
    pub fn mend(path: &Path) -> Result<Vec<Error>, Error> {
        if Self::inspect(path)?.is_none() {
            return Ok(Vec::new());
        }
        let _lock = lock(path)?;
        let mut found = Vec::new();
        for (name, error) in
            [(DISKS_FILE, Disks::read(path).err()), (MEMBERS_FILE, KnownMembers::read(path).err())]
        {
            let Some(damage @ Error::Corrupt { .. }) = error else { continue };
            let file = path.join(name);
            fs::remove_file(&file)
                .map_err(|error| Error::io("remove", file.display().to_string(), error))?;
            found.push(damage);
        }
        if let Err(damage @ Error::Corrupt { .. }) = joined::read(path) {
            // The file must exist, so that this node founds no cluster.
            joined::write(path, &BTreeMap::new())?;
            found.push(damage);
        }
        Ok(found)
    }

    /// Verifies the log without a change, and returns the last entry that it has removed.
    ///
    /// # Errors
    /// If the log is damaged, or the disk fails.
    pub fn log_start(&self) -> Result<LogIndex, Error> {
        let files = DiskFiles::read_only(&self.path().join(WAL_DIRECTORY));
        Ok(ReadOnlyLog::open(files)?.start.index)
    }

    /// Reads the whole file of a state that could not be opened. The store takes every failed read for
    /// damage, but in an outage of the disk the state is not lost.
    ///
    /// # Errors
    /// If the disk fails to read more than a few sectors.
    pub fn check_state_disk(&self) -> Result<(), Error> {
        let files = DiskFiles::read_only(&self.path().join(STATE_DIRECTORY));
        let failed = |error| Error::io("read", files.path_of(STATE_FILE), error);
        let file = match files.open(STATE_FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened.map_err(failed)?,
        };
        let mut page = [0; PAGE_BYTES];
        let mut bad_bytes = 0;
        for number in 0..file.len().map_err(failed)? / PAGE_BYTES as u64 {
            if let Err(error) = file.read_at(&mut page, number * PAGE_BYTES as u64) {
                bad_bytes += PAGE_BYTES as u64;
                if bad_bytes > BAD_BYTES_MAX {
                    return Err(failed(error));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Bootstrap;
    use quorate_types::{ClusterId, NodeId};

    #[test]
    fn a_damaged_small_file_is_discarded_unless_it_is_the_identity() {
        for name in ["disks", "joined", "members", "identity"] {
            let dir = tempfile::tempdir().unwrap();
            let data = DataDir::open(dir.path(), NodeId::ZERO, Bootstrap::Join).unwrap();
            let cluster = ClusterId::parse("6f1c2b9e-8f2d-4e0a-9a56-0c4d5e6f7a8b").unwrap();
            data.join(NodeId::new(3), cluster, &BTreeMap::new()).unwrap();
            let identity = data.identity();
            drop(data);
            KnownMembers::default().write(dir.path()).unwrap();
            let text = fs::read_to_string(dir.path().join(name)).unwrap();
            fs::write(dir.path().join(name), &text[..text.len() - 5]).unwrap();
            let found = DataDir::mend(dir.path());
            if name == "identity" {
                assert!(found.is_err());
                continue;
            }
            assert_eq!(found.unwrap().len(), 1, "{name}");
            let data = DataDir::open(dir.path(), NodeId::ZERO, Bootstrap::No).unwrap();
            assert!(data.identity() == identity && data.joined().unwrap().is_some(), "{name}");
        }
    }
}
