//! Files of the operating system.
//!
//! A new file gets its blocks allocated and is then filled with zeroes once. Otherwise each first
//! write to a block would make the next sync also write the file system's journal. Log segments are
//! recycled, so a node does this only a few times.

use std::{
    fs::{self, OpenOptions},
    io,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
};

use crate::files::{File, Files, blocks, unreadable};
use quorate_runtime::{
    os::{FileExt as _, fstatvfs},
    private,
};

/// How much is written at a time while a new file is filled, in bytes.
const FILL_BYTES: usize = 64 << 10;
/// The largest unit of Linux's page cache, a folio, in bytes. It is read and dropped only as a whole.
#[cfg(target_os = "linux")]
const FOLIO_BYTES_MAX: u64 = 2 << 20;

/// The files of one directory.
#[derive(Clone, Debug)]
pub struct DiskFiles {
    directory: PathBuf,
    /// A file that is emptied if a new one does not fit otherwise.
    reserve: Option<PathBuf>,
    is_writable: bool,
}

impl DiskFiles {
    /// Opens a directory, and creates and syncs it if it is missing.
    ///
    /// # Errors
    /// The error of the operating system.
    pub fn open(directory: &Path) -> io::Result<Self> {
        if !directory.is_dir() {
            private::create_dir_all(directory)?;
            if let Some(parent) = directory.parent() {
                sync_directory(parent)?;
            }
        }
        Ok(Self { directory: directory.into(), reserve: None, is_writable: true })
    }

    /// A directory whose files [`Files::open`] opens only for reading.
    pub fn read_only(directory: &Path) -> Self {
        Self { directory: directory.into(), reserve: None, is_writable: false }
    }

    /// Opens one file for reading and writing.
    ///
    /// # Errors
    /// The error of the operating system.
    pub fn open_file(path: &Path) -> io::Result<Box<dyn File>> {
        Ok(Box::new(DiskFile(OpenOptions::new().read(true).write(true).open(path)?)))
    }

    /// Empties the file `reserve` when a new file does not fit otherwise.
    pub fn with_reserve(self, reserve: PathBuf) -> Self {
        Self { reserve: Some(reserve), ..self }
    }
}

/// Makes the names in a directory durable.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    // The parent of a plain file name is an empty path.
    let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
    fs::File::open(directory)?.sync_all()
}

impl Files for DiskFiles {
    fn create(&self, name: &str, len: u64) -> io::Result<Box<dyn File>> {
        let path = self.directory.join(name);
        let file = private::options().read(true).write(true).create_new(true).open(path)?;
        let allocate = || fallocate(&file, FallocateFlags::empty(), 0, len);
        let allocated = allocate().or_else(|error| match &self.reserve {
            Some(reserve) if error == Errno::NOSPC => {
                // A truncation frees the blocks before it returns; a removal may do that later.
                private::create(reserve).and_then(|file| file.sync_all()).map_err(|_| error)?;
                allocate()
            }
            _ => Err(error),
        });
        match allocated {
            // Some file systems do not support this; writing the zeroes below allocates the blocks
            // too. On macOS the two errors differ.
            Err(error) if [Errno::OPNOTSUPP, Errno::NOTSUP].contains(&error) => {}
            result => result?,
        }
        let zeroes = vec![0; FILL_BYTES];
        let mut offset = 0;
        while offset < len {
            let part = usize::try_from(len - offset).unwrap_or(usize::MAX).min(FILL_BYTES);
            file.write_all_at(&zeroes[..part], offset)?;
            offset += part as u64;
        }
        file.sync_all()?;
        Ok(Box::new(DiskFile(file)))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        let path = self.directory.join(name);
        Ok(Box::new(DiskFile(OpenOptions::new().read(true).write(self.is_writable).open(path)?)))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            // A name that is not UTF-8 is not a file of this program.
            names.extend(entry?.file_name().into_string());
        }
        Ok(names)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.directory.join(from), self.directory.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.directory.join(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        sync_directory(&self.directory)
    }

    fn path_of(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }
}

#[derive(Debug)]
struct DiskFile(fs::File);

impl DiskFile {
    fn fill(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        // A task may be the caller. Only a read from the page cache may keep its thread.
        #[cfg(target_os = "linux")]
        {
            use rustix::io::{ReadWriteFlags, preadv2};

            let parts = &mut [io::IoSliceMut::new(buffer)];
            match preadv2(&self.0, parts, offset, ReadWriteFlags::NOWAIT) {
                Ok(len) if len == buffer.len() => return Ok(()),
                Ok(_) | Err(Errno::AGAIN) => {
                    return quorate_runtime::aside(|| self.0.read_exact_at(buffer, offset));
                }
                // Some file systems do not support the flag.
                Err(_) => {}
            }
        }
        self.0.read_exact_at(buffer, offset)
    }

    /// Repeats a failed read in single pages. One unreadable sector fails its whole folio, and so would
    /// hide rows of which this may be the last copy. The handle reads nothing ahead from then on.
    #[cfg(target_os = "linux")]
    fn fill_by_pages(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        // If this fails, so does the read.
        let _ = rustix::fs::fadvise(&self.0, 0, None, rustix::fs::Advice::Random);
        self.drop_cache(offset, buffer.len() as u64);
        self.0.read_exact_at(buffer, offset)
    }
}

impl File for DiskFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match self.fill(buffer, offset) {
            #[cfg(target_os = "linux")]
            Err(error) if error.raw_os_error().is_some() => {
                quorate_runtime::aside(|| self.fill_by_pages(buffer, offset))?;
            }
            read => read?,
        }
        if cfg!(feature = "simulated") { unreadable::check(buffer, offset) } else { Ok(()) }
    }

    #[cfg(target_os = "linux")]
    fn drop_cache(&self, offset: u64, len: u64) {
        let start = offset - offset % FOLIO_BYTES_MAX;
        let end = (offset + len).next_multiple_of(FOLIO_BYTES_MAX);
        if let len @ Some(_) = core::num::NonZeroU64::new(end - start) {
            // If this fails, the cache is read.
            let _ = rustix::fs::fadvise(&self.0, start, len, rustix::fs::Advice::DontNeed);
        }
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let stat = fstatvfs(&self.0)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn reserve(&mut self, offset: u64, len: u64) -> bool {
        use io::ErrorKind::{Interrupted, QuotaExceeded, StorageFull};

        // File systems that reserve nothing say so with various errors.
        let failure = blocks::reserve(&self.0, offset, len).err().map(|error| error.kind());
        !matches!(failure, Some(StorageFull | QuotaExceeded | Interrupted))
    }

    fn release(&mut self, offset: u64, len: u64) -> bool {
        blocks::release(&self.0, offset, len).is_ok()
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        blocks::allocated(&self.0)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn set_len(&mut self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}
