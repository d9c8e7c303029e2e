//! The free space of a file system.

use std::{io, path::Path};

use quorate_runtime::os::statvfs;

/// How many bytes this process can still write to the file system of a path.
///
/// # Errors
/// If the file system does not report it.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let stat = statvfs(path)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}
