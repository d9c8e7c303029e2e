//! Checks a data directory before anything in it is locked, repaired or opened (decision 60).
//!
//! `wal/` and `state/` may be mount points, so either can be absent or another member's. Each segment
//! and the state name the incarnation of their directory. Nothing here changes a file.

use std::{fs::OpenOptions, io, path::Path};

use rustix::fs::{Access, access};

use crate::{
    DataDir, Error, Identity,
    data_dir::{LOCK_FILE, STATE_DIRECTORY, STATE_FILE, WAL_DIRECTORY, check_empty},
    wal::check_log_owner,
};
use quorate_store::{
    files::{DiskFiles, Files},
    owner_of,
};
use quorate_types::Incarnation;

/// Checks that the directories of a `log` and a `state` have only files of this `owner`.
///
/// # Errors
/// If one has another owner, a failed read hides its owner, or a log that has begun is absent.
pub fn check_owner(
    log: &dyn Files,
    state: &dyn Files,
    owner: Incarnation,
    log_begun: bool,
) -> Result<(), Error> {
    check_log_owner(log, owner, log_begun)?;
    let file = state.path_of(STATE_FILE);
    match state.open(STATE_FILE).and_then(|rows| owner_of(rows.as_ref())) {
        Ok(Some(found)) if found != owner => Err(Error::Foreign { file, found, owner }),
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Error::io("read", file, error))
        }
        // The log or another member replaces a state that is absent or damaged.
        Ok(_) | Err(_) => Ok(()),
    }
}

impl DataDir {
    /// Reads the identity of a directory, and checks that its log and state are its own. `None` if it is
    /// empty or absent.
    ///
    /// # Errors
    /// If the identity is damaged, of another format, or missing beside a log or state. As
    /// [`check_owner`].
    pub fn inspect(path: &Path) -> Result<Option<Identity>, Error> {
        let Some(identity) = Identity::read(path)? else {
            check_empty(path)?;
            return Ok(None);
        };
        let log = DiskFiles::read_only(&path.join(WAL_DIRECTORY));
        let state = DiskFiles::read_only(&path.join(STATE_DIRECTORY));
        check_owner(&log, &state, identity.incarnation, identity.log_begun)?;
        Ok(Some(identity))
    }

    /// Checks that the member in a directory has the file of its state, if it ever had one.
    ///
    /// # Errors
    /// [`Error::Missing`] if the file is absent. If the identity cannot be read.
    pub fn check_state_exists(path: &Path) -> Result<(), Error> {
        let file = path.join(STATE_DIRECTORY).join(STATE_FILE);
        // The state is created before the log.
        let had_state = Identity::read(path)?.is_some_and(|identity| identity.log_begun);
        if had_state && !file.exists() {
            return Err(Error::Missing { what: format!("the state {}", file.display()) });
        }
        Ok(())
    }

    /// Checks that this process could write to a directory or create it.
    ///
    /// # Errors
    /// If the directory is not usable.
    pub fn check_usable(path: &Path) -> Result<(), Error> {
        let failed = |error| Error::io("write to", path.display().to_string(), error);
        let absolute = std::path::absolute(path).map_err(failed)?;
        let nearest = absolute.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(&absolute);
        access(nearest.join("."), Access::WRITE_OK).map_err(|error| failed(error.into()))?;
        if path.join(LOCK_FILE).exists() {
            // Another user, usually root, may have run a node here.
            OpenOptions::new().write(true).open(path.join(LOCK_FILE)).map_err(failed)?;
        }
        Ok(())
    }
}
