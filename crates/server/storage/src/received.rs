//! Whether files of received snapshots are left, which a purge must wait for.

use std::{fs, io};

use crate::{DataDir, Error};
use quorate_store::files::sync_directory;

impl DataDir {
    /// The extension of the files in [`DataDir::incoming_path`].
    pub const INCOMING_EXTENSION: &str = "incoming";

    /// Whether a snapshot is being received or installed. If not, the files of earlier ones are durably
    /// gone.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn has_incoming(&self) -> Result<bool, Error> {
        let directory = self.incoming_path();
        let scan = || -> io::Result<bool> {
            for entry in fs::read_dir(&directory)? {
                if entry?
                    .path()
                    .extension()
                    .is_some_and(|extension| extension == Self::INCOMING_EXTENSION)
                {
                    return Ok(true);
                }
            }
            sync_directory(&directory).map(|()| false)
        };
        let found =
            scan().map_err(|why| Error::io("list", directory.display().to_string(), why))?;
        // The store into which a snapshot is loaded does not outlive the snapshot's file.
        self.sync_state_directory().map(|()| found)
    }
}
