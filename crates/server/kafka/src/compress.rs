//! Compresses the records of a fetched batch: gzip, snappy, LZ4 and Zstandard.
//!
//! Each codec has the framing that Java's producer writes, so every client reads it. The levels are
//! fast ones, because each fetch compresses again.

/// Kafka's numbers for the codecs.
const GZIP: u32 = 1;
const SNAPPY: u32 = 2;
const LZ4: u32 = 3;
const ZSTD: u32 = 4;

/// The first version of Fetch whose clients may know Zstandard (KIP-110).
const ZSTD_VERSION_MIN: i16 = 10;

/// Fewer bytes seldom gain, and starting a compressor takes time.
const BYTES_MIN: usize = 128;

/// The input of a block of snappy or LZ4, in bytes.
const BLOCK_BYTES: usize = 64 << 10;

/// The codec to use instead of this one for a version of Fetch. Every client has gzip.
pub(crate) const fn readable(codec: u32, version: i16) -> u32 {
    if codec == ZSTD && version < ZSTD_VERSION_MIN { GZIP } else { codec }
}

/// The records with the codec of this number, if that makes them smaller.
pub(crate) fn compress(codec: u32, records: &[u8]) -> Option<Vec<u8>> {
    let output = match codec {
        _ if records.len() < BYTES_MIN => None,
        GZIP => Some(gzip(records)),
        SNAPPY => snappy(records),
        LZ4 => Some(lz4(records)),
        ZSTD => zstd::bulk::compress(records, 1).ok(),
        _ => None,
    };
    output.filter(|output| output.len() < records.len())
}

/// One member (RFC 1952).
fn gzip(input: &[u8]) -> Vec<u8> {
    let body = miniz_oxide::deflate::compress_to_vec(input, 2);
    let checksum = crc32fast::hash(input);
    let length = input.len() as u32;
    // The magic, the method deflate, no flags, no time, and an unknown system.
    let head = b"\x1f\x8b\x08\0\0\0\0\0\0\xff";
    [&head[..], &body, &checksum.to_le_bytes(), &length.to_le_bytes()].concat()
}

/// Two versions after the magic, then blocks with their lengths.
fn snappy(input: &[u8]) -> Option<Vec<u8>> {
    let mut encoder = snap::raw::Encoder::new();
    let mut output = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    for part in input.chunks(BLOCK_BYTES) {
        let block = encoder.compress_vec(part).ok()?;
        output.extend((block.len() as u32).to_be_bytes());
        output.extend(block);
    }
    Some(output)
}

/// One frame of independent blocks. The last byte of its head is the head's checksum.
fn lz4(input: &[u8]) -> Vec<u8> {
    let mut output = b"\x04\x22\x4d\x18\x60\x40\x82".to_vec();
    for part in input.chunks(BLOCK_BYTES) {
        let block = lz4_flex::block::compress(part);
        // The highest bit of the length marks a block that is not compressed.
        let (block, stored) =
            if block.len() < part.len() { (&block[..], 0) } else { (part, 1 << 31) };
        output.extend((block.len() as u32 | stored).to_le_bytes());
        output.extend_from_slice(block);
    }
    // A length of 0 ends the frame.
    output.extend([0; 4]);
    output
}
