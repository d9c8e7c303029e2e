//! A received snapshot: a file of chunks, each after its length (4 bytes, little endian).

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use bytes::Bytes;

use crate::Error;
use quorate_runtime::os::FileExt as _;
use quorate_state_machine::{Chunks, Delta};
use quorate_store::{Store, StoreError, files::blocks};

/// The largest chunk that is accepted, in bytes.
const CHUNK_BYTES_MAX: u32 = 16 << 20;

/// An open file of chunks. It stays readable if it is renamed or deleted.
#[derive(Debug)]
pub struct ChunkFile {
    path: PathBuf,
    file: File,
    chunks: Vec<Chunk>,
}

#[derive(Debug)]
struct Chunk {
    offset: u64,
    length: u32,
    /// The checksum at the first read: later reads must return the bytes that were verified.
    first_checksum: OnceLock<u32>,
}

impl ChunkFile {
    /// Opens a file and finds its chunks.
    ///
    /// # Errors
    /// If the file cannot be read, or a length is invalid.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let open = || {
            let file = File::open(path)?;
            let mut chunks = Vec::new();
            let mut offset = 0;
            let end = file.metadata()?.len();
            while offset < end {
                let mut length = [0; 4];
                file.read_exact_at(&mut length, offset)?;
                let length = u32::from_le_bytes(length);
                if !(1..=CHUNK_BYTES_MAX).contains(&length) {
                    return Err(io::Error::other(format!("a chunk claims {length} bytes")));
                }
                chunks.push(Chunk { offset: offset + 4, length, first_checksum: OnceLock::new() });
                offset += 4 + u64::from(length);
            }
            Ok(Self { path: path.into(), file, chunks })
        };
        open().map_err(|error| StoreError::Failed(format!("{}: {error}", path.display())))
    }

    /// Frees the disk space of a chunk and of those before it, if the file system can do that. They
    /// cannot be read afterwards.
    pub fn release_through(&self, number: usize) {
        let Chunk { offset, length, .. } = &self.chunks[number];
        let file = File::options().write(true).open(&self.path);
        // If this fails, the caller sees that less space is free.
        let _ = file.and_then(|file| blocks::release(&file, 0, offset + u64::from(*length)));
    }
}

impl Chunks for ChunkFile {
    fn count(&self) -> usize {
        self.chunks.len()
    }

    fn read(&self, number: usize) -> Result<Bytes, StoreError> {
        let failed =
            |why| StoreError::Failed(format!("{}: chunk {number}: {why}", self.path.display()));
        let Chunk { offset, length, first_checksum } = &self.chunks[number];
        let mut chunk = vec![0; *length as usize];
        self.file.read_exact_at(&mut chunk, *offset).map_err(|error| failed(error.to_string()))?;
        let checksum = crc32c::crc32c(&chunk);
        if *first_checksum.get_or_init(|| checksum) != checksum {
            return Err(failed("it has changed on the disk".to_owned()));
        }
        Ok(chunk.into())
    }
}

/// Opens an incremental snapshot whose merge was interrupted, and verifies it again: the store may
/// have been lost or replaced meanwhile.
pub(crate) fn open_verified_delta(store: &dyn Store, file: &Path) -> Result<Delta, Error> {
    let damaged =
        |error| Error::DamagedState(StoreError::Corrupt(format!("{}: {error}", file.display())));
    let delta = ChunkFile::open(file).map_err(Into::into).and_then(Delta::open).map_err(damaged)?;
    match delta.verify_result(store.snapshot()) {
        // The changes were verified before their file got its name, and the rows are repaired later.
        Ok(_) | Err(quorate_state_machine::SnapshotError::Store(StoreError::Damaged(_))) => {
            Ok(delta)
        }
        Err(error) => Err(damaged(error)),
    }
}
