//! The frames of Zstandard in which the engine stores compressed blocks, and snapshots their chunks.
//!
//! Any bytes may be passed: nothing panics, and the caller bounds what is allocated.

use core::{cell::RefCell, ops::Range};

use zstd::zstd_safe::{self, CCtx, DCtx};

/// The start of a frame. As a row, it would have a key of table 0xfd, which is never compressed.
const MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";
/// A search in a file ignores frames that state more bytes. No row is as large.
const SEARCHED_BYTES_MAX: usize = 256 << 20;
/// The level of [`compress_frame`]. Higher ones would make a snapshot slower than its network.
const LEVEL: i32 = 1;

thread_local! {
    /// Creating a decoder would take longer than decoding a small block.
    static DECODER: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// The block in a frame, if it has exactly `size` bytes.
pub(crate) fn decode(frame: &[u8], size: usize) -> Option<Vec<u8>> {
    let mut block = Vec::with_capacity(size);
    let decoded = DECODER.with_borrow_mut(|decoder| decoder.decompress(&mut block, frame));
    (decoded == Ok(size)).then_some(block)
}

/// Compresses bytes into one frame.
#[must_use]
pub fn compress_frame(bytes: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(bytes.len()));
    CCtx::create().compress(&mut frame, bytes, LEVEL).expect("the buffer has the largest size");
    frame
}

/// The bytes in a frame; `None` if it is not exactly one frame of at most `limit` bytes.
#[must_use]
pub fn decompress_frame(frame: &[u8], limit: usize) -> Option<Vec<u8>> {
    let (len, bytes) = first_frame(frame, limit)?;
    (len == frame.len()).then_some(bytes)
}

/// The length of the frame at the start of `bytes`, and its block of at most `limit` bytes.
pub(crate) fn first_frame(bytes: &[u8], limit: usize) -> Option<(usize, Vec<u8>)> {
    if !bytes.starts_with(MAGIC) {
        return None;
    }
    let size = usize::try_from(zstd_safe::get_frame_content_size(bytes).ok()??).ok();
    let size = size.filter(|size| *size <= limit)?;
    let len = zstd_safe::find_frame_compressed_size(bytes).ok()?;
    Some((len, decode(bytes.get(..len)?, size)?))
}

/// The place and the decoded bytes of each compressed block in an engine's file, also in its free pages.
/// Tests of erasure search them. It misses a block whose pages are apart, or were partly overwritten.
pub fn compressed_blocks(file: &[u8]) -> impl Iterator<Item = (Range<usize>, Vec<u8>)> {
    (0..file.len()).filter(|start| file[*start] == MAGIC[0]).filter_map(|start| {
        let (len, block) = first_frame(&file[start..], SEARCHED_BYTES_MAX)?;
        Some((start..start + len, block))
    })
}
