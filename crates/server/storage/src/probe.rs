//! Checks that a running node can still store.
//!
//! Writes to open files succeed long after the files were deleted, the last inode was used or the
//! permissions were changed. The node would notice only at its next segment, or at its next start.

use std::{
    fs::{self, File, Metadata},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use crate::{
    data_dir::{STATE_DIRECTORY, STATE_FILE, WAL_DIRECTORY},
    identity::IDENTITY_FILE,
};
use quorate_runtime::os::{MetadataExt as _, Resource, StatVfs, getrlimit, statvfs};

/// A file that is closer than this to the process's limit of file sizes is reported, in bytes.
const FILE_SIZE_MARGIN: u64 = 64 << 20;

/// Why a node cannot store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageProblem {
    /// The log was deleted, replaced or truncated, so a start would not find what the node writes.
    LogLost(String),
    /// The file system has no space or inode for a new file.
    Full(String),
    /// A later write or the next start would fail.
    Other(String),
}

/// The device and the inode of a file.
type FileId = (u64, u64);

/// Checks a data directory.
#[derive(Clone, Debug)]
pub struct StorageProbe {
    path: PathBuf,
    /// The log's directory at the start.
    log: Option<FileId>,
    /// The last segment that was checked, and its size, which is fixed.
    segment: Option<(String, FileId, u64)>,
    /// The state's file.
    state: Option<FileId>,
}

impl StorageProbe {
    /// Remembers which directory has the log.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        let log = fs::metadata(path.join(WAL_DIRECTORY)).ok().as_ref().map(file_id);
        Self { path: path.into(), log, segment: None, state: None }
    }

    /// Reports that the node itself has replaced the state's file.
    pub const fn forget_state(&mut self) {
        self.state = None;
    }

    /// Checks that the files are in place and that new ones can be created; with `syncs`, also that they can be
    /// written. `segment` names the log's newest segment. It blocks for as long as the disk does.
    ///
    /// # Errors
    /// The first problem. The node may have renamed a file just then, so confirm it with another check.
    pub fn check(&mut self, segment: Option<String>, syncs: bool) -> Result<(), StorageProblem> {
        let log = self.path.join(WAL_DIRECTORY);
        let state = self.path.join(STATE_DIRECTORY);
        check_in_place(&log, self.log)?;
        if let Some(name) = segment {
            let known = self.segment.as_ref().filter(|(known, ..)| *known == name);
            let path = log.join(&name);
            let file = check_in_place(&path, known.map(|(_, id, _)| *id))?;
            if known.is_some_and(|(.., bytes)| file.len() < *bytes) {
                return Err(StorageProblem::LogLost(format!("{} was truncated", path.display())));
            }
            self.segment = Some((name, file_id(&file), file.len()));
        }
        let find = |path: &Path| fs::metadata(path).map_err(|error| failed("find", path, &error));
        find(&self.path.join(IDENTITY_FILE))?;
        let path = state.join(STATE_FILE);
        let rows = find(&path)?;
        if *self.state.get_or_insert(file_id(&rows)) != file_id(&rows) {
            let text = format!("{} was replaced; restart the node", path.display());
            return Err(StorageProblem::Other(text));
        }
        let limit = getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX);
        if rows.len().saturating_add(FILE_SIZE_MARGIN) > limit {
            return Err(StorageProblem::Other(format!(
                "its files are close to the process's limit of {limit} bytes (ulimit -f)"
            )));
        }
        // Each file only tests the creation, and disappears when it is dropped.
        for directory in [&state, &self.path] {
            unnamed_file(directory)
                .map_err(|error| failed("create a file in", directory, &error))?;
        }
        let mut file =
            unnamed_file(&log).map_err(|error| failed("create a file in", &log, &error))?;
        if syncs {
            let written = file.write_all(&[0]).and_then(|()| file.sync_data());
            written.map_err(|error| failed("write a file in", &log, &error))?;
        }
        Ok(())
    }
}

fn file_id(file: &Metadata) -> FileId {
    (file.dev(), file.ino())
}

fn check_in_place(path: &Path, known: Option<FileId>) -> Result<Metadata, StorageProblem> {
    let lost = |how| StorageProblem::LogLost(format!("{} was {how}", path.display()));
    match fs::metadata(path) {
        Ok(file) if known.is_some_and(|known| known != file_id(&file)) => Err(lost("replaced")),
        Ok(file) => Ok(file),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(lost("deleted or moved")),
        Err(error) => Err(failed("find", path, &error)),
    }
}

fn failed(action: &str, path: &Path, error: &io::Error) -> StorageProblem {
    let text = format!("it failed to {action} {}: {error}", path.display());
    match error.kind() {
        io::ErrorKind::StorageFull if statvfs(path).is_ok_and(has_no_inodes) => {
            StorageProblem::Other(format!("{text}; the file system has no free inodes"))
        }
        io::ErrorKind::StorageFull => StorageProblem::Full(text),
        _ => StorageProblem::Other(text),
    }
}

const fn has_no_inodes(stat: StatVfs) -> bool {
    stat.f_files > 0 && stat.f_favail == 0
}

/// Creates a file that no listing shows, where the file system allows that.
fn unnamed_file(directory: &Path) -> io::Result<File> {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{Mode, OFlags, open};
        match open(directory, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::WUSR) {
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::ISDIR) => {}
            opened => return Ok(opened?.into()),
        }
    }
    let path = directory.join(".probe");
    let file = quorate_runtime::private::create(&path)?;
    fs::remove_file(path).map(|()| file)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: &str = "wal/1.wal";

    /// What a second check finds after a change of the directory.
    fn after(change: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), StorageProblem> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data");
        for file in [SEGMENT, "state/rows", "identity"].map(|name| path.join(name)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "x").unwrap();
        }
        let mut probe = StorageProbe::new(&path);
        assert_eq!(probe.check(Some("1.wal".into()), true), Ok(()));
        assert_eq!(fs::read_dir(path.join("wal")).unwrap().count(), 1, "it leaves no file");
        change(&path).unwrap();
        probe.check(Some("1.wal".into()), true)
    }

    fn replace(file: &Path) -> io::Result<()> {
        fs::copy(file, file.with_extension("copy"))?;
        fs::rename(file.with_extension("copy"), file)
    }

    #[test]
    fn a_replaced_state_is_noticed() {
        let found = after(|path| replace(&path.join("state/rows")));
        assert!(matches!(found, Err(StorageProblem::Other(_))), "{found:?}");
    }

    #[test]
    fn a_log_that_is_deleted_moved_replaced_or_truncated_is_noticed() {
        for found in [
            after(|path| fs::remove_dir_all(path)),
            after(|path| fs::rename(path, path.with_extension("old"))),
            after(|path| fs::remove_file(path.join(SEGMENT))),
            after(|path| replace(&path.join(SEGMENT))),
            after(|path| fs::write(path.join(SEGMENT), "")),
        ] {
            assert!(matches!(found, Err(StorageProblem::LogLost(_))), "{found:?}");
        }
    }

    #[test]
    fn a_missing_file_that_the_next_start_needs_is_named() {
        for name in ["identity", "state/rows"] {
            let found = after(|path| fs::remove_file(path.join(name)));
            let is_named =
                matches!(&found, Err(StorageProblem::Other(text)) if text.contains(name));
            assert!(is_named, "{found:?}");
        }
    }
}
