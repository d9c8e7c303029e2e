//! The changelog of a materialized view: its changes, numbered from 0, in chunks.
//!
//! The chunks of an unfinished commit are stored like the others. Readers never see them, because
//! they stop at the view's next number.

use prost::Message as _;

use crate::core::{
    Key, Table, WriteBuffer, decode, miscounted, rows::sizes::ROW_BYTES, rows::tables::last_number,
};
use quorate_proto::command::v1::ViewChange;
use quorate_store::{Reader, Row, StoreError};

/// A chunk ends after this many bytes. A read of one change reads them all.
const VIEW_CHUNK_BYTES: usize = 16 << 10;

#[derive(Clone, PartialEq, prost::Message)]
struct Chunk {
    #[prost(message, repeated, tag = "1")]
    changes: Vec<ViewChange>,
}

/// The key of the chunk whose last change has this number.
pub(super) fn chunk_key(id: u64, last: u64) -> Key {
    Key::of(Table::ViewLog).u64(id).u64(last)
}

/// What a row of a view counts against a quota, in bytes.
pub(super) const fn counted_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + ROW_BYTES
}

/// Stores changes, the first of which has the number `first`. Returns the bytes that they count.
pub(super) fn append(
    buffer: &mut WriteBuffer<'_>,
    id: u64,
    first: u64,
    changes: Vec<ViewChange>,
) -> u64 {
    let end = first + changes.len() as u64;
    let mut chunk = Chunk::default();
    let mut chunk_bytes = 0;
    let mut counted = 0;
    for (number, change) in (first..).zip(changes) {
        chunk_bytes += change.encoded_len();
        chunk.changes.push(change);
        if chunk_bytes >= VIEW_CHUNK_BYTES || number + 1 == end {
            let key = chunk_key(id, number);
            let value = core::mem::take(&mut chunk).encode_to_vec();
            chunk_bytes = 0;
            counted += counted_bytes(&key, &value);
            buffer.put(key, value);
        }
    }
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
        let chunk: Chunk = decode(value)?;
        let wanted = last_number(&key)? - numbers.start + 1;
        let passed = (chunk.changes.len() as u64).saturating_sub(wanted);
        for change in chunk.changes.into_iter().skip(passed as usize) {
            bytes += change.encoded_len();
            changes.push(change);
            if bytes >= bytes_max {
                return Ok(changes);
            }
        }
    }
    Ok(changes)
}
