//! Decompresses the records of a batch: gzip, snappy, LZ4 and Zstandard.
//!
//! The output grows with what is really decoded, or with what the input could expand to, and never
//! beyond a limit. Most checksums of these formats are skipped, because that of the batch covers the
//! same bytes.

use lz4_flex::block::{DecompressError, decompress_into_with_dict};
use miniz_oxide::inflate::{
    TINFLStatus,
    core::{DecompressorOxide, decompress as inflate, inflate_flags},
};
use zstd::zstd_safe::{self, zstd_sys::ZSTD_ErrorCode};

/// The start of snappy in the framing of Java's library. Two versions of 4 bytes follow.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";

/// No byte of snappy's input yields more bytes than this.
const SNAPPY_RATIO_MAX: usize = 22;

/// No byte of LZ4's input yields more bytes than this.
const LZ4_RATIO_MAX: usize = 255;
/// The bit of an LZ4 block's length that marks it as not compressed.
const LZ4_STORED_BIT: u32 = 1 << 31;

/// Why there is no output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Error {
    Corrupt,
    TooLarge,
}

/// Decompresses `input` with the codec of this number, to at most `limit` bytes.
pub(crate) fn decompress(codec: i16, input: &[u8], limit: usize) -> Result<Vec<u8>, Error> {
    let output = match codec {
        1 => gzip(input, limit),
        2 => snappy(input, limit),
        3 => lz4(input, limit),
        4 => zstd(input, limit),
        _ => Err(Error::Corrupt),
    }?;
    if output.len() > limit { Err(Error::TooLarge) } else { Ok(output) }
}

fn take<'a>(input: &mut &'a [u8], count: usize) -> Result<&'a [u8], Error> {
    input.split_off(..count).ok_or(Error::Corrupt)
}

fn fixed<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], Error> {
    Ok(take(input, N)?.try_into().expect("it has this length"))
}

/// One member (RFC 1952).
fn gzip(mut input: &[u8], limit: usize) -> Result<Vec<u8>, Error> {
    let [0x1f, 0x8b, 8, flags, ..] = fixed::<10>(&mut input)? else { return Err(Error::Corrupt) };
    let [has_checksum, has_extra, has_name, has_comment] =
        [2, 4, 8, 16].map(|bit| flags & bit != 0);
    if has_extra {
        let length = u16::from_le_bytes(fixed(&mut input)?);
        take(&mut input, length.into())?;
    }
    // The name and the comment each end with a zero byte.
    for _ in 0..u8::from(has_name) + u8::from(has_comment) {
        let end = input.iter().position(|byte| *byte == 0).ok_or(Error::Corrupt)?;
        take(&mut input, end + 1)?;
    }
    take(&mut input, 2 * usize::from(has_checksum))?;
    let mut state = Box::<DecompressorOxide>::default();
    let mut output = Vec::new();
    let mut filled = 0;
    while output.len() <= limit {
        let size = (output.len() * 2).max(input.len() * 4 + 64).min(limit + 1);
        output.reserve_exact(size - output.len());
        output.resize(size, 0);
        let flags = inflate_flags::TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF;
        let (status, read, written) = inflate(&mut state, input, &mut output, filled, flags);
        take(&mut input, read)?;
        filled += written;
        match status {
            TINFLStatus::HasMoreOutput => {}
            TINFLStatus::Done => {
                output.truncate(filled);
                return Ok(output);
            }
            _ => return Err(Error::Corrupt),
        }
    }
    Err(Error::TooLarge)
}

/// One raw block, as librdkafka sends it, or blocks with their lengths.
fn snappy(input: &[u8], limit: usize) -> Result<Vec<u8>, Error> {
    let mut output = Vec::new();
    let mut append = |block: &[u8]| -> Result<(), Error> {
        let length = snap::raw::decompress_len(block).ok();
        let length = length.filter(|length| *length <= block.len() * SNAPPY_RATIO_MAX);
        let start = output.len();
        let length = length.ok_or(Error::Corrupt)?;
        if start + length > limit {
            return Err(Error::TooLarge);
        }
        output.resize(start + length, 0);
        let decoded = snap::raw::Decoder::new().decompress(block, &mut output[start..]);
        decoded.map(drop).map_err(|_| Error::Corrupt)
    };
    match input.strip_prefix(XERIAL_MAGIC) {
        None => append(input)?,
        Some(mut input) => {
            take(&mut input, 8)?;
            while !input.is_empty() {
                let length = u32::from_be_bytes(fixed(&mut input)?);
                append(take(&mut input, length as usize)?)?;
            }
        }
    }
    Ok(output)
}

/// One frame, whose blocks may refer to earlier ones.
fn lz4(mut input: &[u8], limit: usize) -> Result<Vec<u8>, Error> {
    let [0x04, 0x22, 0x4d, 0x18, flags, _] = fixed::<6>(&mut input)? else {
        return Err(Error::Corrupt);
    };
    let [has_dictionary, has_size, has_checksums] =
        [1, 8, 16].map(|bit| usize::from(flags & bit != 0));
    // Skip the optional content size and dictionary id, and the header's checksum.
    take(&mut input, 8 * has_size + 4 * has_dictionary + 1)?;
    let mut output = Vec::new();
    let mut filled = 0;
    loop {
        let head = u32::from_le_bytes(fixed(&mut input)?);
        if head == 0 {
            output.truncate(filled);
            return Ok(output);
        }
        let is_stored = head & LZ4_STORED_BIT != 0;
        let block = take(&mut input, (head & !LZ4_STORED_BIT) as usize)?;
        take(&mut input, 4 * has_checksums)?;
        let max = (filled + block.len() * LZ4_RATIO_MAX).min(limit);
        let mut size = (filled + block.len() * 4).min(max);
        // The length of a block's output is unknown until it fits.
        filled += loop {
            output.resize(output.len().max(size), 0);
            let (earlier, free) = output.split_at_mut(filled);
            if is_stored {
                free.get_mut(..block.len()).ok_or(Error::TooLarge)?.copy_from_slice(block);
                break block.len();
            }
            let capacity = free.len();
            match decompress_into_with_dict(block, free, earlier) {
                Ok(written) => break written,
                Err(DecompressError::OutputTooSmall { .. }) if filled + capacity < max => {
                    size = (filled + capacity * 4).min(max);
                }
                Err(DecompressError::OutputTooSmall { .. }) => return Err(Error::TooLarge),
                Err(_) => return Err(Error::Corrupt),
            }
        };
    }
}

/// Frames. Unlike a streaming decoder, this one does not allocate the window that they state.
fn zstd(input: &[u8], limit: usize) -> Result<Vec<u8>, Error> {
    // Zstandard returns an error as its negated code.
    let is_short =
        |code: usize| code.wrapping_neg() == ZSTD_ErrorCode::ZSTD_error_dstSize_tooSmall as usize;
    let mut size = input.len() * 12 + 64;
    // The length of the output is unknown until it fits.
    loop {
        let mut output = Vec::with_capacity(size.min(limit));
        match zstd_safe::decompress(&mut output, input) {
            Ok(_) => {
                output.shrink_to_fit();
                return Ok(output);
            }
            Err(code) if !is_short(code) => return Err(Error::Corrupt),
            Err(_) if size >= limit => return Err(Error::TooLarge),
            Err(_) => size = size.saturating_mul(4),
        }
    }
}
