//! The summary of a segment: where its blocks are, and how they are verified.

use core::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::{block, filter};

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
}

fn span(ends: &[u32], index: usize) -> Range<usize> {
    index.checked_sub(1).map_or(0, |before| ends[before] as usize)..ends[index] as usize
}

impl Summary {
    /// The summary that a segment with these blocks would have. They are not verified, so the caller
    /// compares the result with the checksum of the segment's own summary.
    pub(super) fn rebuild(blocks: &[u8]) -> Option<Self> {
        let (mut summary, mut hashes, mut start) = (Self::default(), Vec::new(), 0);
        while start < blocks.len() {
            let (mut rest, before) = (&blocks[start..], hashes.len());
            let last = loop {
                let key = block::take_row(&mut rest)?;
                hashes.push((filter::hash(key), 0));
                // The first offset is zero, and only a first row can have an empty key.
                if *rest.first()? == 0 {
                    break key;
                }
            };
            let rows = hashes.len() - before;
            let end = blocks.len() - rest.len() + 2 * (rows + 1);
            summary.push(blocks.get(start..end)?, rows, last);
            start = end;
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

    pub(super) fn last_key(&self, block: usize) -> &[u8] {
        &self.keys[span(&self.key_ends, block)]
    }

    /// The first block that does not end below a key, or else the last.
    pub(super) fn block_for(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.ends.len() - 1);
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
