//! The chunks of an incremental snapshot.
//!
//! The first one is the magic number with the version. Blocks of changes in the order of their keys
//! follow, each in one or more chunks that begin with a tag. The last chunk is the trailer: the
//! index of the state that the changes apply to, the hash of the result, and the hash of all bytes
//! before it.

use core::mem;
use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message as _;
use xxhash_rust::xxh3::Xxh3;

use crate::snapshot::CHUNK_BYTES_MAX;

pub(super) const MAGIC: &[u8] = b"QRDELT\r\n\0\0\0\x01";

/// The tag of a chunk whose block continues in the next one.
pub(super) const CONTINUED: u8 = 1;
/// The tag of a block's last chunk.
pub(super) const BLOCK_END: u8 = 2;

/// A block ends with the change that reaches this many bytes. A lookup reads a whole block.
const BLOCK_BYTES: usize = 64 << 10;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Block {
    #[prost(message, repeated, tag = "1")]
    pub(super) changes: Vec<RowChange>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RowChange {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    /// `None` deletes the row.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(super) value: Option<Bytes>,
}

/// Whether the snapshot that begins with this chunk is incremental.
#[must_use]
pub fn is_delta(first_chunk: &[u8]) -> bool {
    first_chunk == MAGIC
}

/// Turns changes, in the order of their keys, into chunks.
pub(super) struct Encoder {
    block: Block,
    block_bytes: usize,
    chunks: VecDeque<Bytes>,
    hash: Xxh3,
}

impl Encoder {
    pub(super) fn new() -> Self {
        let chunks = [Bytes::from_static(MAGIC)].into();
        Self { block: Block::default(), block_bytes: 0, chunks, hash: Xxh3::new() }
    }

    pub(super) fn push(&mut self, key: Bytes, value: Option<Bytes>) {
        let change = RowChange { key, value };
        self.block_bytes += change.encoded_len();
        self.block.changes.push(change);
        if self.block_bytes >= BLOCK_BYTES {
            self.end_block();
        }
    }

    pub(super) fn end_block(&mut self) {
        self.block_bytes = 0;
        let block = mem::take(&mut self.block).encode_to_vec();
        let mut parts = block.chunks(CHUNK_BYTES_MAX - 1);
        while let Some(part) = parts.next() {
            let tag = if parts.len() == 0 { BLOCK_END } else { CONTINUED };
            self.chunks.push_back([&[tag], part].concat().into());
        }
    }

    pub(super) fn has_chunk(&self) -> bool {
        !self.chunks.is_empty()
    }

    pub(super) fn pop(&mut self) -> Option<Bytes> {
        self.chunks.pop_front().inspect(|chunk| self.hash.update(chunk))
    }

    /// The last chunk, after all others were taken.
    pub(super) fn trailer(&mut self, base: u64, state_hash: u128) -> Bytes {
        assert!(self.block.changes.is_empty(), "the trailer follows the last change");
        let mut trailer = base.to_be_bytes().to_vec();
        trailer.extend(state_hash.to_be_bytes());
        self.hash.update(&trailer);
        trailer.extend(self.hash.digest128().to_be_bytes());
        trailer.into()
    }
}
