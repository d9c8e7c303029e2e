//! The free and total space of a file system.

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

/// How many bytes this process could write to the file system of a path if that were empty.
///
/// # Errors
/// If the file system does not report it.
pub fn disk_bytes(path: &Path) -> io::Result<u64> {
    let stat = statvfs(path)?;
    let for_root = stat.f_bfree.saturating_sub(stat.f_bavail);
    Ok(stat.f_blocks.saturating_sub(for_root).saturating_mul(stat.f_frsize))
}
