//! The summary of a segment: where its blocks are, and how they are verified.

use core::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::{block, filter};
use crate::frames::first_frame;

/// For each block: its end, checksum, number of rows and last key. And the filter of all keys.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Summary {
    #[prost(uint32, repeated, tag = "1")]
    pub(super) ends: Vec<u32>,
    #[prost(fixed64, repeated, tag = "2")]
    pub(super) checksums: Vec<u64>,
    #[prost(uint32, repeated, tag = "3")]
    pub(super) rows: Vec<u32>,
    #[prost(uint32, repeated, tag = "4")]
    pub(super) key_ends: Vec<u32>,
    #[prost(bytes = "vec", tag = "5")]
    pub(super) keys: Vec<u8>,
    #[prost(fixed64, repeated, tag = "6")]
    pub(super) filter: Vec<u64>,
    /// The decoded size of each block; empty unless the segment is compressed.
    #[prost(uint32, repeated, tag = "7")]
    pub(super) sizes: Vec<u32>,
}

fn span(ends: &[u32], index: usize) -> Range<usize> {
    index.checked_sub(1).map_or(0, |before| ends[before] as usize)..ends[index] as usize
}

/// The size and the last key of the block at the start of bytes that may be damaged. It adds the hashes
/// of its keys.
fn first_block<'a>(bytes: &'a [u8], hashes: &mut Vec<(u64, u32)>) -> Option<(usize, &'a [u8])> {
    let mut rest = bytes;
    let before = hashes.len();
    loop {
        let key = block::take_row(&mut rest)?;
        hashes.push((filter::hash(key), 0));
        // The first offset is zero, and only a first row can have an empty key.
        if *rest.first()? == 0 {
            // A block ends with the offset of each row and the number of rows.
            let trailer_bytes = size_of::<u16>() * (hashes.len() - before + 1);
            return Some((bytes.len() - rest.len() + trailer_bytes, key));
        }
    }
}

impl Summary {
    /// The summary that a segment would have whose blocks are smaller by `saved` bytes than when they
    /// are decoded. They are not verified, so the caller compares the result with the checksum of the
    /// segment's own summary.
    pub(super) fn rebuild(mut blocks: &[u8], saved: usize) -> Option<Self> {
        let mut summary = Self::default();
        let mut hashes = Vec::new();
        let mut left = blocks.len() + saved;
        while !blocks.is_empty() {
            let frame = if saved > 0 { first_frame(blocks, left) } else { None };
            let before = hashes.len();
            let decoded = frame.as_ref().map_or(blocks, |(_, block)| &block[..]);
            let (size, last) = first_block(decoded, &mut hashes)?;
            let stored = blocks.split_off(..frame.as_ref().map_or(size, |(len, _)| *len))?;
            summary.push(stored, hashes.len() - before, last);
            summary.sizes.extend((saved > 0).then_some(size as u32));
            left = left.checked_sub(size)?;
        }
        Some(Self { filter: filter::filter(&hashes), ..summary })
    }

    /// Adds the next block.
    pub(super) fn push(&mut self, block: &[u8], rows: usize, last_key: &[u8]) {
        self.ends.push(self.ends.last().unwrap_or(&0) + block.len() as u32);
        self.checksums.push(xxh3_64(block));
        self.rows.push(rows as u32);
        self.keys.extend_from_slice(last_key);
        self.key_ends.push(self.keys.len() as u32);
    }

    /// Where a block is in its segment.
    pub(super) fn span(&self, block: usize) -> Range<usize> {
        span(&self.ends, block)
    }

    /// The size of a block when it is decoded.
    pub(super) fn size(&self, block: usize) -> usize {
        self.sizes.get(block).map_or_else(|| self.span(block).len(), |size| *size as usize)
    }

    pub(super) fn last_key(&self, block: usize) -> &[u8] {
        &self.keys[span(&self.key_ends, block)]
    }

    /// The first block that does not end below a key, or else the last.
    pub(super) fn block_for(&self, key: &[u8]) -> usize {
        let mut low = 0;
        let mut high = self.ends.len() - 1;
        while low < high {
            let middle = low.midpoint(high);
            if self.last_key(middle) < key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}
