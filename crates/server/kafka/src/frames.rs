//! Reads the frames of a connection: each is a size, followed by that many bytes.
//!
//! A frame's buffer grows with the bytes that have arrived, and counts against the memory quotas.
//! While those are used up, the connection is not read, which is how Kafka's clients expect to be
//! slowed down.

use std::time::Duration;

use bytes::Bytes;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    time::sleep,
};

use crate::codec::{Decoded, Malformed};
use quorate_api::Memory;
use quorate_net::Permit;

/// The first size of a frame's buffer, and the most for a client that is not authenticated, in bytes.
pub(crate) const SMALL_BYTES_MAX: usize = 32 << 10;

/// The size of the largest frame, in bytes: Kafka's default for `socket.request.max.bytes`.
const BYTES_MAX: usize = 100 << 20;

/// The delay between two attempts to get memory or a slot.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(5);

pub(crate) const BROKEN: Malformed = Malformed::new("the connection has ended within a request");

/// A request's bytes.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) bytes: Bytes,
    /// Its part of the memory quotas.
    pub(crate) held: Option<Permit>,
}

/// Reads the size of the next frame.
pub(crate) async fn size(input: &mut (impl AsyncRead + Unpin)) -> Decoded<usize> {
    let size = input.read_u32().await.map_err(|_| BROKEN)? as usize;
    if size > BYTES_MAX {
        return Err(Malformed::beyond_limit("a request is too large, or of another protocol"));
    }
    Ok(size)
}

/// Reads `size` bytes of a frame, after those in `buffer`.
pub(crate) async fn body(
    input: &mut (impl AsyncRead + Unpin),
    mut buffer: Vec<u8>,
    size: usize,
    memory: &Memory,
) -> Decoded<Frame> {
    let size = buffer.len() + size;
    let mut held = None;
    let mut capacity = buffer.len();
    while buffer.len() < size {
        if buffer.len() == capacity {
            capacity = (capacity * 8).max(SMALL_BYTES_MAX).min(size);
            while capacity > Memory::UNCOUNTED_MAX
                && memory.hold_request(&mut held, capacity).is_err()
            {
                sleep(RETRY_DELAY).await;
            }
            buffer.reserve_exact(capacity - buffer.len());
        }
        let mut part = (&mut *input).take((capacity - buffer.len()) as u64);
        if part.read_buf(&mut buffer).await.map_err(|_| BROKEN)? == 0 {
            return Err(BROKEN);
        }
    }
    Ok(Frame { bytes: buffer.into(), held })
}
