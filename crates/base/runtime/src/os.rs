//! The operations on files that only Unix has, for the crates that the simulator links.
//!
//! The simulator also compiles to WebAssembly (decision 82), where these names do not exist. It has no files
//! there and calls none of them, so `wasi.rs` only refuses them.

#[cfg(unix)]
pub use {
    rustix::{
        fs::{FlockOperation, StatVfs, flock, fstatvfs, statvfs},
        process::{Resource, getrlimit},
    },
    std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
};

#[cfg(target_os = "wasi")]
pub use crate::wasi::unix::*;
