//! Files and directories that only their owner can use, whatever the umask is.
//!
//! Everything in a data directory is created here. The mode is set at the creation, so no other
//! user can open a file in between.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io::{self, Write as _},
    os::unix::fs::{
        DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
    },
    path::{Path, PathBuf},
};

const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;
const GROUP_BITS: u32 = 0o070;
const OTHER_BITS: u32 = 0o007;
const SETGID_BIT: u32 = 0o2000;
const STICKY_BIT: u32 = 0o1000;

/// The root of a file system has this directory, which belongs to root.
const LOST_AND_FOUND: &str = "lost+found";

/// Options with which a new file is private.
#[must_use]
pub fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(FILE_MODE);
    options
}

/// Like [`File::create`].
///
/// # Errors
/// The error of the operating system.
pub fn create(path: &Path) -> io::Result<File> {
    options().write(true).create(true).truncate(true).open(path)
}

/// Like [`fs::write`].
///
/// # Errors
/// The error of the operating system.
pub fn write(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    create(path)?.write_all(content.as_ref())
}

/// Like [`fs::create_dir`].
///
/// # Errors
/// The error of the operating system.
pub fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(DIRECTORY_MODE).create(path)
}

/// Like [`fs::create_dir_all`]. A directory that exists and is still empty becomes private too, as
/// with PostgreSQL's `initdb`, unless it is shared like `/tmp`.
///
/// # Errors
/// The error of the operating system.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(DIRECTORY_MODE).recursive(true).create(path)?;
    let is_open = |mode| mode & exposing_bits(path) != 0 && mode & STICKY_BIT == 0;
    if fs::metadata(path).is_ok_and(|found| is_open(found.mode())) && entries(path).next().is_none()
    {
        // A volume may belong to another user; `exposed` then reports it.
        let _not_owned = fs::set_permissions(path, Permissions::from_mode(DIRECTORY_MODE));
    }
    Ok(())
}

/// The directory, and what is up to `depth` levels below it, as far as other users have any
/// permission; each with its mode.
#[must_use]
pub fn exposed(directory: &Path, depth: usize) -> Vec<(PathBuf, u32)> {
    let bits = exposing_bits(directory);
    let mut level = vec![directory.to_owned()];
    let mut found = Vec::new();
    for _ in 0..=depth {
        let mode_of =
            |path: &PathBuf| Some((path.clone(), fs::metadata(path).ok()?.mode() & 0o777));
        found.extend(level.iter().filter_map(mode_of).filter(|(_, mode)| mode & bits != 0));
        level = level.iter().flat_map(|path| entries(path)).collect();
    }
    found
}

/// Kubernetes gives a pod's `fsGroup` access to all files of a volume, and marks the directories
/// with setgid. If that is this process's own group, it exposes nothing.
fn exposing_bits(directory: &Path) -> u32 {
    let own = rustix::process::getegid().as_raw();
    match fs::metadata(directory) {
        Ok(found) if found.mode() & SETGID_BIT != 0 && found.gid() == own => OTHER_BITS,
        _ => GROUP_BITS | OTHER_BITS,
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name() != LOST_AND_FOUND).map(|entry| entry.path())
}
