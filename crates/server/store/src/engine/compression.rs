//! Compresses the blocks of events with Zstandard (`docs/decisions/0066-compressed-events.md`).
//!
//! A compressed block is one frame. Checksums cover the stored bytes, so damage is found and corrected
//! before anything is decoded. A block that gains little is stored as it is, also in a compressed segment.

use zstd::zstd_safe::{self, CCtx};

use super::{
    block::{self, OFFSET_MAX},
    options::EngineOptions,
};
use crate::changes::Change;

/// Higher levels gain little in blocks of this size.
const LEVEL: i32 = 1;
/// A block exceeds the usual size only with so few rows, because a lookup decodes all of them.
const LARGE_BLOCK_ROWS_MAX: usize = 8;
/// An upper bound of what a row takes in a block beside its key and value, in bytes.
const ROW_OVERHEAD_BYTES: usize = 10;

/// Divides rows into blocks, and passes each to `store`: its stored bytes, its decoded size, and its rows.
/// The better the rows compress, the more of them share a block.
pub(super) fn pack(
    mut rows: &[Change<'_>],
    options: &EngineOptions,
    mut store: impl FnMut(&[u8], usize, &[Change<'_>]),
) {
    let mut encoder = CCtx::create();
    let mut plain = Vec::new();
    let mut frame = Vec::new();
    let stored_aim = 2 * options.block;
    let mut aim = options.decoded_block() / 2;
    while !rows.is_empty() {
        let usual = fitting(rows, options.block).max(1);
        let (taken, rest) = rows.split_at(fitting(rows, aim).min(LARGE_BLOCK_ROWS_MAX).max(usual));
        encode(taken, &mut plain);
        frame.clear();
        frame.reserve(zstd_safe::compress_bound(plain.len()));
        let len = encoder.compress(&mut frame, &plain, LEVEL);
        // Compression must save at least an eighth.
        let gains = len.is_ok_and(|len| len <= plain.len() / 8 * 7);
        // At this block's ratio, so many decoded bytes compress to `stored_aim`.
        aim = if gains { stored_aim.saturating_mul(plain.len()) / frame.len() } else { 0 };
        aim = aim.min(options.decoded_block());
        // A larger frame would be too long to search for a flipped bit. The next attempt has fewer
        // rows, because the aim is then below half of this block.
        if taken.len() == usual || (gains && frame.len() <= 2 * stored_aim) {
            store(if gains { &frame } else { &plain }, plain.len(), taken);
            rows = rest;
        }
    }
}

/// The bytes that a block with exactly these rows may have in the file: plain or compressed. There are none
/// if the rows are too many for a block.
pub(super) fn stored_forms(rows: &[Change<'_>]) -> Vec<Vec<u8>> {
    // Only the start of the last row must be within reach of an offset.
    if rows.is_empty() || fitting(rows, OFFSET_MAX) + 1 < rows.len() {
        return Vec::new();
    }
    let mut plain = Vec::new();
    encode(rows, &mut plain);
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(plain.len()));
    let is_compressed = CCtx::create().compress(&mut frame, &plain, LEVEL).is_ok();
    [plain].into_iter().chain(is_compressed.then_some(frame)).collect()
}

/// How many of the first rows fit into a block of this size.
fn fitting(rows: &[Change<'_>], bytes: usize) -> usize {
    let mut sum = 0;
    let fits = |(key, value): &&Change<'_>| {
        sum += key.len() + value.map_or(0, <[u8]>::len) + ROW_OVERHEAD_BYTES;
        sum <= bytes.min(OFFSET_MAX)
    };
    rows.iter().take_while(fits).count()
}

fn encode(rows: &[Change<'_>], bytes: &mut Vec<u8>) {
    bytes.clear();
    let mut offsets = Vec::with_capacity(rows.len());
    for row in rows {
        offsets.push(u16::try_from(bytes.len()).expect("the rows fit"));
        block::push_row(bytes, *row);
    }
    block::push_offsets(bytes, &offsets);
}
