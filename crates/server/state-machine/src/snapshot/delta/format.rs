//! The chunks of an incremental snapshot.
//!
//! The first one is the magic number with the version. Blocks of changes in the order of their keys
//! follow, each in one or more chunks that begin with a tag. The last chunk is the trailer: the
//! index of the state that the changes apply to, the hash of the result, and the hash of all bytes
//! before it.

use bytes::Bytes;

pub(super) const MAGIC: &[u8] = b"QRDELT\r\n\0\0\0\x01";

/// The tag of a chunk whose block continues in the next one.
pub(super) const CONTINUED: u8 = 1;
/// The tag of a block's last chunk.
pub(super) const BLOCK_END: u8 = 2;

/// A block ends with the change that reaches this many bytes. A lookup reads a whole block.
pub(super) const BLOCK_BYTES: usize = 64 << 10;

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
