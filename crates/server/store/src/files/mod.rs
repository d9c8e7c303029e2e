//! The file operations that the engine and the log need.
//!
//! [`DiskFiles`] uses the operating system. [`MemoryFiles`] loses, tears and damages unsynced data,
//! so that tests and the simulator control the disk.

use std::{fmt, io};

pub mod blocks;
mod disk;
mod memory;
mod unreadable;

pub use disk::DiskFiles;
pub use disk::sync_directory;
pub use memory::{Fault, MemoryFiles};
pub use unreadable::UNREADABLE_SECTOR;

/// A directory of files.
pub trait Files: fmt::Debug + Send + Sync {
    /// Creates a file of `len` zero bytes. Its content and length are durable when this returns,
    /// its name after [`Files::sync_dir`].
    ///
    /// # Errors
    /// The error of the system; also if a file of that name exists.
    fn create(&self, name: &str, len: u64) -> io::Result<Box<dyn File>>;

    /// Opens a file for reading and writing.
    ///
    /// # Errors
    /// The error of the system.
    fn open(&self, name: &str) -> io::Result<Box<dyn File>>;

    /// The names of all files, in no particular order.
    ///
    /// # Errors
    /// The error of the system.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Renames a file and replaces an existing one. Durable after [`Files::sync_dir`]; a crash
    /// leaves the old name or the new one.
    ///
    /// # Errors
    /// The error of the system.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Deletes a file. Durable after [`Files::sync_dir`].
    ///
    /// # Errors
    /// The error of the system.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes creations, renames and deletions durable.
    ///
    /// # Errors
    /// The error of the system. The state of the disk is unknown then, and the process must end.
    fn sync_dir(&self) -> io::Result<()>;

    /// The path of a file, for messages.
    fn path_of(&self, name: &str) -> String;
}

/// An open file.
pub trait File: fmt::Debug + Send + Sync {
    /// Fills the buffer from an offset.
    ///
    /// # Errors
    /// The error of the system; also if the file ends before the buffer is full.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Makes the next read of a range come from the disk, as far as the system allows that.
    fn drop_cache(&self, _offset: u64, _len: u64) {}

    /// Writes all bytes at an offset.
    ///
    /// # Errors
    /// The error of the system; any part may have been written.
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the written bytes durable, and the length if it changed.
    ///
    /// # Errors
    /// The error of the system. The state of the disk is unknown then, and the process must end.
    fn sync_data(&mut self) -> io::Result<()>;

    /// Cuts the file, or extends it with zeroes.
    ///
    /// # Errors
    /// The error of the system.
    fn set_len(&mut self, len: u64) -> io::Result<()>;

    /// The length in bytes.
    ///
    /// # Errors
    /// The error of the system.
    fn len(&self) -> io::Result<u64>;

    /// The free space of its file system, in bytes.
    ///
    /// # Errors
    /// The error of the system.
    fn free_bytes(&self) -> io::Result<u64>;

    /// Takes the blocks of a range from the file system, so that writing it needs no free space. The
    /// length and content stay as they are. `false` if it has not got them now, as on a full disk. A
    /// file system that never reserves answers `true`.
    fn reserve(&mut self, _offset: u64, _len: u64) -> bool {
        true
    }

    /// Returns the blocks of a range to the file system, so that it reads as zeroes. `false` if the
    /// file system cannot do that.
    fn release(&mut self, _offset: u64, _len: u64) -> bool {
        false
    }

    /// The bytes that the file takes in its file system: with those that are reserved, without
    /// those that are released.
    ///
    /// # Errors
    /// The error of the system.
    fn allocated_bytes(&self) -> io::Result<u64> {
        self.len()
    }

    /// Whether the file is empty.
    ///
    /// # Errors
    /// The error of the system.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}
