//! Takes blocks for a file from its file system, and returns them, without changing the file's length.
//!
//! Not every file system can do that. Callers then only lose a reserve, or need more space.

use std::{fs::File, io};

/// Allocates the blocks of a range, also beyond the file's end. Its content stays as it is.
pub fn reserve(file: &File, offset: u64, len: u64) -> io::Result<()> {
    allocate(file, offset, len, false)
}

/// Frees the blocks of a range, which reads as zeroes afterwards.
pub fn release(file: &File, offset: u64, len: u64) -> io::Result<()> {
    allocate(file, offset, len, true)
}

#[cfg(target_os = "linux")]
fn allocate(file: &File, offset: u64, len: u64, frees: bool) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, fallocate};

    let hole = if frees { FallocateFlags::PUNCH_HOLE } else { FallocateFlags::empty() };
    Ok(fallocate(file, FallocateFlags::KEEP_SIZE | hole, offset, len)?)
}

#[cfg(not(target_os = "linux"))]
fn allocate(_: &File, _: u64, _: u64, _: bool) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The bytes of all blocks that a file has.
pub fn allocated(file: &File) -> io::Result<u64> {
    use quorate_runtime::os::MetadataExt as _;

    Ok(file.metadata()?.blocks().saturating_mul(512))
}
