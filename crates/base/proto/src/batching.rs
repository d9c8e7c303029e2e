//! The limits of `quorate.batch.v1`, on which its clients and its servers agree.

use prost::bytes::{BufMut as _, Bytes};

/// The most calls in one request.
pub const CALLS_MAX: usize = 256;

/// The size of the largest request, in bytes.
pub const REQUEST_BYTES_MAX: usize = 128 << 10;

/// The most entries in the metadata of a call.
pub const METADATA_ENTRIES_MAX: usize = 8;

/// The most bytes in all keys and values of a call's metadata.
pub const METADATA_BYTES_MAX: usize = 2 << 10;

/// The size of gRPC's prefix of a message: a flag for compression, and the length.
pub const PREFIX_BYTES: usize = 5;

/// Whether a call may have this metadata. Other keys are meant for proxies, which would not see them.
pub fn allows_metadata<'a>(entries: impl Iterator<Item = (&'a str, &'a [u8])>) -> bool {
    let mut bytes = 0;
    entries.enumerate().all(|(index, (key, value))| {
        bytes += key.len() + value.len();
        (key == crate::TRACEPARENT || key.starts_with("quorate-"))
            && value.iter().all(|byte| matches!(byte, b' '..=b'~'))
            && index < METADATA_ENTRIES_MAX
            && bytes <= METADATA_BYTES_MAX
    })
}

/// An encoded message after gRPC's prefix; `None` if it has 4 GiB or more.
#[must_use]
pub fn framed(message: &[u8]) -> Option<Bytes> {
    let length = u32::try_from(message.len()).ok()?;
    let mut data = Vec::with_capacity(PREFIX_BYTES + message.len());
    data.put_u8(0);
    data.put_u32(length);
    data.put_slice(message);
    Some(data.into())
}
