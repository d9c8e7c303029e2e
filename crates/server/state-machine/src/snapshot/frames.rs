//! The compressed frames of a snapshot: a length (4 bytes), the XXH3-64 of the body, and the body,
//! which is one frame of Zstandard.
//!
//! The checksum covers the compressed bytes, so damage is found before anything is decoded.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use quorate_store::{compress_frame, decompress_frame};

/// The most bytes that a frame has when it is decoded.
pub(super) const PLAIN_BYTES_MAX: usize = 256 << 10;
/// The largest body, in bytes. Data that does not compress grows a little.
const BODY_BYTES_MAX: usize = PLAIN_BYTES_MAX + (4 << 10);
const HEADER_BYTES: usize = 4 + 8;

/// Why bytes are not a frame.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    #[error("a frame claims {0} bytes")]
    TooLong(usize),
    #[error("the checksum of a frame does not fit")]
    Checksum,
    #[error("a frame cannot be decompressed")]
    Undecodable,
}

/// Compresses at most [`PLAIN_BYTES_MAX`] bytes.
pub(super) fn encode(plain: &[u8]) -> Bytes {
    let body = compress_frame(plain);
    let mut frame = BytesMut::with_capacity(HEADER_BYTES + body.len());
    frame.put_u32(u32::try_from(body.len()).expect("frames are short"));
    frame.put_u64(xxh3_64(&body));
    frame.put_slice(&body);
    frame.freeze()
}

/// Removes the first frame from a buffer and decodes it; `None` if it is incomplete.
pub(super) fn take(buffer: &mut BytesMut) -> Result<Option<Vec<u8>>, FrameError> {
    let Some(mut header) = buffer.get(..HEADER_BYTES) else { return Ok(None) };
    let length = header.get_u32() as usize;
    let checksum = header.get_u64();
    if length > BODY_BYTES_MAX {
        return Err(FrameError::TooLong(length));
    }
    let Some(body) = buffer.get(HEADER_BYTES..HEADER_BYTES + length) else { return Ok(None) };
    if xxh3_64(body) != checksum {
        return Err(FrameError::Checksum);
    }
    let plain = decompress_frame(body, PLAIN_BYTES_MAX).ok_or(FrameError::Undecodable)?;
    buffer.advance(HEADER_BYTES + length);
    Ok(Some(plain))
}
