//! The modules `os` and `private` in a browser, which has no files (decision 82).
//!
//! They let a node's crates compile there, and the linker removes every caller. An operation that can fail
//! returns "not supported".

#![expect(missing_docs, missing_debug_implementations, reason = "they mirror Unix's names")]

pub(crate) mod unix {
    use std::{
        fs::{File, Metadata, OpenOptions},
        io,
    };

    use rustix::io::{Errno, Result};

    pub struct StatVfs {
        pub f_frsize: u64,
        pub f_blocks: u64,
        pub f_bfree: u64,
        pub f_bavail: u64,
        pub f_files: u64,
        pub f_favail: u64,
    }

    pub fn statvfs<P>(_: P) -> Result<StatVfs> {
        Err(Errno::NOTSUP)
    }

    pub use statvfs as fstatvfs;

    pub enum FlockOperation {
        NonBlockingLockExclusive,
        Unlock,
    }

    pub fn flock(_: &File, _: FlockOperation) -> Result<()> {
        Err(Errno::NOTSUP)
    }

    pub enum Resource {
        Fsize,
    }

    pub struct Rlimit {
        pub current: Option<u64>,
    }

    pub fn getrlimit(_: Resource) -> Rlimit {
        Rlimit { current: None }
    }

    pub trait FileExt {
        fn read_exact_at(&self, _: &mut [u8], _: u64) -> io::Result<()> {
            Err(Errno::NOTSUP.into())
        }

        fn write_all_at(&self, _: &[u8], _: u64) -> io::Result<()> {
            Err(Errno::NOTSUP.into())
        }
    }

    impl FileExt for File {}

    pub trait OpenOptionsExt {
        fn mode(&mut self, _: u32) -> &mut Self {
            self
        }
    }

    impl OpenOptionsExt for OpenOptions {}

    macro_rules! metadata {
        ($($name:ident: $value:ty),*) => {
            pub trait MetadataExt {
                $(fn $name(&self) -> $value { unreachable!("a browser has no files") })*
            }
        };
    }

    metadata!(dev: u64, ino: u64, size: u64, blocks: u64, ctime: i64, ctime_nsec: i64);

    impl MetadataExt for Metadata {}
}

/// WASI has no users and no modes.
pub mod private {
    pub use std::fs::{create_dir, create_dir_all, write};
    use std::{
        fs::{File, OpenOptions},
        io,
        path::{Path, PathBuf},
    };

    pub fn options() -> OpenOptions {
        OpenOptions::new()
    }

    pub fn create(path: &Path) -> io::Result<File> {
        File::create(path)
    }

    pub fn exposed(_: &Path, _: usize) -> Vec<(PathBuf, u32)> {
        Vec::new()
    }
}
