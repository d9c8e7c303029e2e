//! Writes the state to a snapshot and loads it.
//!
//! A plain snapshot starts with a magic number and a version. Then come all rows of a consistent view in
//! the order of their keys, the head first, and a trailer with their number and a hash of
//! everything before it. Backups of release 0.2 have that form. All other snapshots have a higher version
//! after the magic number, and then a plain snapshot in compressed frames (`frames.rs`).
//! Loading verifies the content only at the trailer: if a snapshot is rejected, the store that it was
//! loaded into must be discarded.

use core::ops::Deref;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use xxhash_rust::xxh3::Xxh3;

use super::frames::{self, PLAIN_BYTES_MAX};
use crate::core::{
    level::UPGRADE_STEPS,
    rows::head::{self, Head},
};
use quorate_store::{Batch, Reader, Store, StoreError};
use quorate_types::{plant, planted_helper};

/// The first bytes of every snapshot.
const MAGIC: &[u8; 8] = b"QRSNAP\r\n";

/// The versions of the format: as it is written, and of its content.
const VERSION: u32 = 5;
const PLAIN_VERSION: u32 = 4;

/// The size of the magic number and the version.
const OPENING_BYTES: usize = MAGIC.len() + 4;

/// The largest key and value that a row may have. Above what the machine writes, and far below
/// what a corrupt length could request.
const KEY_BYTES_MAX: usize = 4 << 20;
const VALUE_BYTES_MAX: usize = 64 << 20;

/// How many bytes of rows are loaded in one batch.
const BATCH_BYTES: usize = 1 << 20;

const ROW: u8 = 1;
const TRAILER: u8 = 2;

/// An error of a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The bytes are not a snapshot, or a corrupt one.
    #[error("corrupt snapshot at byte {offset}: {what}")]
    Corrupt {
        /// The position in the snapshot, without compression.
        offset: u64,
        /// What is wrong.
        what: String,
    },
    /// The snapshot's format is unknown to this program.
    #[error("the snapshot has format {0}, this program knows format {VERSION}")]
    Version(u32),
    /// A backup has a state that release 0.2 must raise first.
    #[error("the state has feature level 1: {UPGRADE_STEPS}")]
    Obsolete,
}

/// Writes a snapshot of a view in compressed chunks. It keeps the view until it is dropped.
#[derive(Debug)]
pub struct SnapshotWriter {
    plain: PlainWriter,
    plain_bytes: u64,
}

impl SnapshotWriter {
    /// Starts a snapshot of a consistent view, as returned by [`Store::snapshot`].
    #[must_use]
    pub fn new(reader: Arc<dyn Reader>) -> Self {
        Self { plain: PlainWriter::new(reader), plain_bytes: 0 }
    }

    /// The size of the chunks so far without compression, in bytes.
    #[must_use]
    pub const fn plain_bytes(&self) -> u64 {
        self.plain_bytes
    }
}

impl Iterator for SnapshotWriter {
    type Item = Result<Bytes, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        let is_first = self.plain_bytes == 0;
        Some(self.plain.next()?.map(|plain| {
            self.plain_bytes += plain.len() as u64;
            let frame = frames::encode(&plain);
            if is_first { [&opening(VERSION)[..], &frame].concat().into() } else { frame }
        }))
    }
}

/// Writes a plain snapshot, in chunks that ignore the ends of rows.
pub(crate) struct PlainWriter {
    reader: Arc<dyn Reader>,
    hash: Xxh3,
    buffer: BytesMut,
    /// The key of the next row; `None` when all are written.
    next: Option<Vec<u8>>,
    rows: u64,
    ended: bool,
}

impl core::fmt::Debug for PlainWriter {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("PlainWriter").field("rows", &self.rows).finish_non_exhaustive()
    }
}

impl PlainWriter {
    pub(crate) fn new(reader: Arc<dyn Reader>) -> Self {
        let mut buffer = BytesMut::with_capacity(2 * PLAIN_BYTES_MAX);
        buffer.put_slice(&opening(PLAIN_VERSION));
        Self { reader, hash: Xxh3::new(), buffer, next: Some(Vec::new()), rows: 0, ended: false }
    }

    /// Reads rows until a chunk is full or none are left. Each call starts a new scan, because a
    /// scan cannot outlive the call.
    fn fill(&mut self, start: &[u8]) -> Result<(), StoreError> {
        let mut last = None;
        for row in self.reader.scan(start, None) {
            let (key, value) = row?;
            self.buffer.put_u8(ROW);
            self.buffer.put_u32(u32::try_from(key.len()).expect("keys are short"));
            self.buffer.put_u32(u32::try_from(value.len()).expect("values are below 4 GiB"));
            self.buffer.put_slice(&key);
            self.buffer.put_slice(&value);
            self.rows += 1;
            if self.buffer.len() >= PLAIN_BYTES_MAX {
                last = Some(key);
                break;
            }
        }
        self.next = last.map(|key| {
            let mut next = key.to_vec();
            next.push(0);
            next
        });
        Ok(())
    }

    fn chunk(&mut self) -> Bytes {
        let is_full = self.buffer.len() >= PLAIN_BYTES_MAX;
        assert!(is_full || self.next.is_none(), "only the last chunk of rows is short");
        let chunk = self.buffer.split_to(self.buffer.len().min(PLAIN_BYTES_MAX)).freeze();
        self.hash.update(&chunk);
        chunk
    }
}

impl Iterator for PlainWriter {
    type Item = Result<Bytes, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        while self.buffer.len() < PLAIN_BYTES_MAX {
            let Some(start) = self.next.take() else { break };
            if let Err(error) = self.fill(&start) {
                self.ended = true;
                return Some(Err(error));
            }
        }
        if !self.buffer.is_empty() {
            return Some(Ok(self.chunk()));
        }
        // The trailer is a separate chunk after the one with the last row.
        self.ended = true;
        assert!(self.next.is_none(), "the trailer follows the last row");
        let mut trailer = BytesMut::new();
        trailer.put_u8(TRAILER);
        trailer.put_u64(self.rows);
        self.hash.update(&trailer);
        trailer.put_u128(self.hash.digest128());
        Some(Ok(trailer.freeze()))
    }
}

/// Loads a snapshot into an empty store. If a call fails, or [`SnapshotLoader::finish`] is not
/// reached, the store must be discarded.
#[derive(Debug)]
pub struct SnapshotLoader<S> {
    store: S,
    /// The bytes that were fed and are not decoded yet.
    input: BytesMut,
    /// `None` until the version is known.
    encoding: Option<Encoding>,
    /// The decoded bytes that are not consumed yet.
    buffer: BytesMut,
    /// How many bytes were consumed before the buffer.
    offset: u64,
    hash: HashState,
    batch: Batch,
    batch_bytes: usize,
    rows: u64,
    last_key: Bytes,
    head_row: Option<Bytes>,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Plain,
    Compressed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Opening,
    Rows,
    Ended,
}

struct HashState(Xxh3);

impl core::fmt::Debug for HashState {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("HashState")
    }
}

impl<'a> SnapshotLoader<&'a dyn Store> {
    /// Starts loading into a store that must be empty.
    #[must_use]
    pub fn new(store: &'a dyn Store) -> Self {
        Self::holding(store)
    }
}

impl<S: Deref<Target: Store>> SnapshotLoader<S> {
    /// Like [`SnapshotLoader::new`], with any pointer to the store.
    #[must_use]
    pub fn holding(store: S) -> Self {
        Self {
            store,
            input: BytesMut::new(),
            encoding: None,
            buffer: BytesMut::new(),
            offset: 0,
            hash: HashState(Xxh3::new()),
            batch: Batch::default(),
            batch_bytes: 0,
            rows: 0,
            last_key: Bytes::new(),
            head_row: None,
            stage: Stage::Opening,
        }
    }

    /// Adds the next bytes, divided in any way.
    ///
    /// # Errors
    /// If the bytes are corrupt or of an unknown format, or if the store fails.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<(), SnapshotError> {
        self.input.extend_from_slice(chunk);
        while self.decode()? {
            while self.step()? {}
        }
        Ok(())
    }

    /// Moves a part of the input to the buffer, at most one frame; `false` if more input is needed.
    fn decode(&mut self) -> Result<bool, SnapshotError> {
        match self.encoding {
            None if self.input.len() < OPENING_BYTES => return Ok(false),
            None if self.input.starts_with(&opening(VERSION)) => {
                self.input.advance(OPENING_BYTES);
                self.encoding = Some(Encoding::Compressed);
            }
            // The first step rejects any other opening.
            None => self.encoding = Some(Encoding::Plain),
            Some(Encoding::Plain) if self.input.is_empty() => return Ok(false),
            Some(Encoding::Plain) => self.buffer.unsplit(self.input.split()),
            Some(Encoding::Compressed) => match frames::take(&mut self.input) {
                Ok(Some(plain)) => self.buffer.extend_from_slice(&plain),
                Ok(None) => return Ok(false),
                Err(error) => return Err(self.corrupt(error.to_string())),
            },
        }
        Ok(true)
    }

    /// Completes the load: the snapshot is complete and verified. It is in the store, but not
    /// persisted yet.
    ///
    /// # Errors
    /// If the snapshot is incomplete, or if the store fails.
    pub fn finish(mut self) -> Result<Head, SnapshotError> {
        let row = self.finish_rows()?;
        let (head, _) = head::decode(&row).map_err(|error| self.corrupt(error.message()))?;
        Ok(head)
    }

    /// Stores the last rows, and returns the head row, which may have any feature level.
    pub(crate) fn finish_rows(&mut self) -> Result<Bytes, SnapshotError> {
        if self.stage != Stage::Ended {
            return Err(self.corrupt("it ends early"));
        }
        if !self.input.is_empty() {
            return Err(self.corrupt("bytes follow the trailer"));
        }
        self.flush()?;
        self.head_row.clone().ok_or_else(|| self.corrupt("it has no head"))
    }

    /// Consumes one element from the buffer; `false` if it is incomplete.
    fn step(&mut self) -> Result<bool, SnapshotError> {
        match self.stage {
            Stage::Opening => {
                let Some(opening) = self.take(OPENING_BYTES) else { return Ok(false) };
                if !opening.starts_with(MAGIC) {
                    return Err(self.corrupt("it does not start like a snapshot"));
                }
                let version = u32_at(&opening, MAGIC.len());
                if version != PLAIN_VERSION {
                    return Err(SnapshotError::Version(version));
                }
                self.stage = Stage::Rows;
                Ok(true)
            }
            Stage::Rows => match self.buffer.first() {
                None => Ok(false),
                Some(&ROW) => self.row(),
                Some(&TRAILER) => self.trailer(),
                Some(tag) => Err(self.corrupt(format!("unknown element {tag}"))),
            },
            Stage::Ended if self.buffer.is_empty() => Ok(false),
            Stage::Ended => Err(self.corrupt("bytes follow the trailer")),
        }
    }

    fn row(&mut self) -> Result<bool, SnapshotError> {
        if self.buffer.len() < 9 {
            return Ok(false);
        }
        let key = u32_at(&self.buffer, 1) as usize;
        let value = u32_at(&self.buffer, 5) as usize;
        if key > KEY_BYTES_MAX || value > VALUE_BYTES_MAX {
            return Err(self.corrupt(format!("a row claims {key} and {value} bytes")));
        }
        let Some(mut row) = self.take(9 + key + value) else { return Ok(false) };
        let value = row.split_off(9 + key);
        let key = row.split_off(9);
        if key <= self.last_key {
            return Err(self.corrupt("rows are out of order"));
        }
        plant!(TokenRestartsAtSnapshot if key == head::key() => let value = without_revision(value));
        if self.rows == 0 {
            if key != head::key() {
                return Err(self.corrupt("it does not open with the head"));
            }
            self.head_row = Some(value.clone());
        }
        self.rows += 1;
        self.last_key = key.clone();
        self.batch_bytes += key.len() + value.len();
        self.batch.rows.push((key, Some(value)));
        plant!(RequestsLostAtSnapshot => self.batch.rows.retain(|(key, _)| !is_request(key)));
        if self.batch_bytes >= BATCH_BYTES {
            self.flush()?;
        }
        Ok(true)
    }

    fn trailer(&mut self) -> Result<bool, SnapshotError> {
        if self.buffer.len() < 25 {
            return Ok(false);
        }
        let counted = self.take(9).expect("25 bytes are there");
        let hash = self.hash.0.digest128();
        let stored = self.take(16).expect("25 bytes are there");
        if stored.as_ref() != hash.to_be_bytes() {
            return Err(self.corrupt("the hash does not fit"));
        }
        if counted[1..] != self.rows.to_be_bytes() {
            return Err(self.corrupt("the number of rows does not fit"));
        }
        self.stage = Stage::Ended;
        Ok(true)
    }

    fn take(&mut self, count: usize) -> Option<Bytes> {
        if self.buffer.len() < count {
            return None;
        }
        // The bytes are copied, so that a row does not keep a whole chunk in memory.
        let taken = Bytes::copy_from_slice(&self.buffer[..count]);
        let _ = self.buffer.split_to(count);
        self.offset += count as u64;
        self.hash.0.update(&taken);
        Some(taken)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.batch_bytes = 0;
        self.store.commit(core::mem::take(&mut self.batch))
    }

    fn corrupt(&self, what: impl Into<String>) -> SnapshotError {
        SnapshotError::Corrupt { offset: self.offset, what: what.into() }
    }
}

fn opening(version: u32) -> Vec<u8> {
    [&MAGIC[..], &version.to_be_bytes()].concat()
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes were taken"))
}

planted_helper! {
    fn is_request(key: &[u8]) -> bool {
        key[0] == crate::core::rows::tables::Table::Request as u8
    }

    fn without_revision(row: Bytes) -> Bytes {
        let Ok((head, counters)) = head::decode(&row) else { return row };
        head::encode(&Head { revision: quorate_types::Revision::ZERO, ..head }, &counters)
    }
}

#[cfg(test)]
mod tests;
