//! The changelog of a materialized view: its changes, numbered from 0, in chunks.
//!
//! The view's owner makes the chunks, so a step costs the other nodes nearly nothing.
//! The chunks of an unfinished commit are stored like the others. Readers never see them, because
//! they stop at the view's next number.

use prost::Message as _;

use crate::core::{
    Key, Table, WriteBuffer, decode, miscounted, rows::sizes::ROW_BYTES, rows::tables::last_number,
};
use quorate_proto::command::v1::{ViewChange, ViewChunk};
use quorate_store::{Reader, Row, StoreError};

/// A chunk ends after this many bytes. A read of one change reads them all.
const VIEW_CHUNK_BYTES: usize = 16 << 10;

/// The number of `ViewChunk::changes`.
const CHANGES_FIELD: u32 = 1;

/// Collects changes into chunks.
#[derive(Clone, Debug)]
pub struct ChunkWriter {
    compress: fn(&[u8]) -> Vec<u8>,
    /// The encoded chunk so far, and the number of its changes.
    encoded: Vec<u8>,
    count: u32,
}

impl Default for ChunkWriter {
    fn default() -> Self {
        Self::new(lz4_flex::block::compress_prepend_size)
    }
}

impl ChunkWriter {
    /// A writer with another encoder than the default one. `compress` returns the length of its input
    /// in 4 bytes, little-endian, and then the input as a block of LZ4.
    #[must_use]
    pub const fn new(compress: fn(&[u8]) -> Vec<u8>) -> Self {
        Self { compress, encoded: Vec::new(), count: 0 }
    }

    /// Adds a change. Returns a chunk if that has filled one.
    pub fn add(&mut self, change: &ViewChange) -> Option<ViewChunk> {
        prost::encoding::message::encode(CHANGES_FIELD, change, &mut self.encoded);
        self.count += 1;
        if self.encoded.len() < VIEW_CHUNK_BYTES { None } else { self.finish() }
    }

    /// The chunk with the remaining changes, if there are any.
    pub fn finish(&mut self) -> Option<ViewChunk> {
        let Self { compress, encoded, count } = core::mem::replace(self, Self::new(self.compress));
        (count > 0).then(|| ViewChunk {
            compressed: compress(&encoded).into_boxed_slice().into(),
            compressed_count: count,
            ..ViewChunk::default()
        })
    }
}

/// The number of a chunk's changes.
pub(super) fn count(chunk: &ViewChunk) -> u64 {
    chunk.changes.len() as u64 + u64::from(chunk.compressed_count)
}

/// Whether a chunk has changes, and a reader gets as many as it counts.
pub(super) fn is_valid(chunk: &ViewChunk) -> bool {
    // LZ4 shrinks nothing by more than this factor, so a larger size must not be allocated.
    let bytes_max = 255 * chunk.compressed.len();
    let size = chunk.compressed.first_chunk().map_or(0, |size| u32::from_le_bytes(*size));
    count(chunk) > 0
        && size as usize <= bytes_max
        && uncompressed(chunk.clone()).is_ok_and(|read| read.changes.len() as u64 == count(chunk))
}

fn uncompressed(chunk: ViewChunk) -> Result<ViewChunk, StoreError> {
    if chunk.compressed.is_empty() {
        return Ok(chunk);
    }
    let encoded =
        lz4_flex::block::decompress_size_prepended(&chunk.compressed).map_err(|error| {
            StoreError::Corrupt(format!("the changes of a view are malformed: {error}"))
        })?;
    decode(bytes::Bytes::from(encoded))
}

/// The key of the chunk whose last change has this number.
pub(super) fn chunk_key(id: u64, last: u64) -> Key {
    Key::of(Table::ViewLog).u64(id).u64(last)
}

/// What a row of a view counts against a quota, in bytes.
pub(super) const fn counted_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + ROW_BYTES
}

/// Stores a chunk whose last change has the number `last`. Returns the bytes that it counts.
pub(super) fn append(buffer: &mut WriteBuffer<'_>, id: u64, last: u64, chunk: &ViewChunk) -> u64 {
    let key = chunk_key(id, last);
    let value = chunk.encode_to_vec();
    let counted = counted_bytes(&key, &value);
    buffer.put(key, value);
    counted
}

/// The chunk with a change that the view retains.
pub(super) fn chunk_with(reader: &dyn Reader, id: u64, number: u64) -> Result<Row, StoreError> {
    let first = reader.scan(&chunk_key(id, number), Some(&chunk_key(id, u64::MAX))).next();
    first.ok_or_else(|| miscounted("changes of a view"))?
}

/// The first changes in a range of numbers that the view retains, up to about `bytes_max`; at least one.
pub(super) fn read(
    reader: &dyn Reader,
    id: u64,
    numbers: core::ops::Range<u64>,
    bytes_max: usize,
) -> Result<Vec<ViewChange>, StoreError> {
    let mut changes = Vec::new();
    let mut bytes = 0;
    for row in reader.scan(&chunk_key(id, numbers.start), Some(&chunk_key(id, numbers.end))) {
        let (key, value) = row?;
        let stored: ViewChunk = decode(value)?;
        let position_min = stored.position_min;
        let chunk = uncompressed(stored)?;
        let wanted = last_number(&key)? - numbers.start + 1;
        let passed = (chunk.changes.len() as u64).saturating_sub(wanted);
        for change in chunk.changes.into_iter().skip(passed as usize) {
            bytes += change.encoded_len();
            changes.push(ViewChange { position: change.position.max(position_min), ..change });
            if bytes >= bytes_max {
                return Ok(changes);
            }
        }
    }
    Ok(changes)
}
