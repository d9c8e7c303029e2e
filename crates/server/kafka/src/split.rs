//! A Produce request that is too large to be held: each of its batches becomes a request of its own
//! as it arrives, and their responses are joined.
//!
//! franz-go by default sends a batch of up to 1 MB for each partition in one request. Kafka promises
//! nothing across the batches of a request, so clients cannot see the difference.

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::{
    batch,
    codec::{Decoded, ELEMENTS_MAX, Malformed, Writer},
    frames::{self, BROKEN, Frame},
    produce::{ACKS_ZERO_FAILED, write_outcome},
    request::{NO_MEMORY, Response, ResponseFuture},
};
use quorate_api::Memory;
use quorate_net::Permit;

/// The most pieces of a response that wait for an earlier one.
const PENDING_MAX: usize = 64;

/// A piece of the response.
enum Piece {
    Known(Vec<u8>),
    /// The response to one batch, and how many of its bytes precede the partition.
    Batch(ResponseFuture, usize),
}

/// A request that is being read.
#[derive(Default)]
pub(crate) struct Split {
    bytes_left: usize,
    elements_left: usize,
    topics_left: usize,
    partitions_left: usize,
    version: i16,
    has_response: bool,
    /// The start of each smaller request, up to its topics.
    head: Vec<u8>,
    /// The name of the current topic, after its length.
    topic: Vec<u8>,
    pending: VecDeque<Piece>,
    response: Writer,
    held: Option<Permit>,
}

impl Split {
    /// Reads a frame of this size up to its first topic.
    pub(crate) async fn begin(input: &mut (impl AsyncRead + Unpin), size: usize) -> Decoded<Self> {
        let mut split = Self { bytes_left: size, elements_left: ELEMENTS_MAX, ..Self::default() };
        let header: [u8; 8] = split.fixed(input).await?;
        let [0, 0, 0, version @ 3..=8, correlation_id @ ..] = header else {
            return Err(Malformed("a request is too large"));
        };
        for _client_and_transaction in 0..2 {
            split.string(input).await?;
        }
        let acks_and_timeout: [u8; 6] = split.fixed(input).await?;
        split.head = [&header[..], &[0xff; 4], &acks_and_timeout].concat();
        (split.version, split.has_response) = (version.into(), acks_and_timeout[..2] != [0, 0]);
        split.topics_left = split.count(input).await?;
        split.response.begin_sized();
        split.response.buffer.extend_from_slice(&correlation_id);
        split.response.count(split.topics_left);
        Ok(split)
    }

    /// Reads the next batch as a request. Pass its response to [`Split::push`].
    pub(crate) async fn next(
        &mut self,
        input: &mut (impl AsyncRead + Unpin),
        memory: &Memory,
    ) -> Decoded<Option<Frame>> {
        while self.topics_left + self.partitions_left > 0 {
            self.join(PENDING_MAX, memory).await?;
            let mut known = Writer::default();
            if self.partitions_left == 0 {
                self.topics_left -= 1;
                self.topic = self.string(input).await?;
                self.partitions_left = self.count(input).await?;
                known.buffer.extend_from_slice(&self.topic);
                known.count(self.partitions_left);
            } else {
                self.partitions_left -= 1;
                let index: [u8; 4] = self.fixed(input).await?;
                let size = i32::from_be_bytes(self.fixed(input).await?).max(0);
                self.spend(size as usize)?;
                if size as usize <= memory.message_bytes_max() {
                    let (one, length) = (1_i32.to_be_bytes(), size.to_be_bytes());
                    let start = [&self.head[..], &one, &self.topic, &one, &index, &length].concat();
                    return frames::body(input, start, size as usize, memory).await.map(Some);
                }
                if !self.has_response {
                    return Err(ACKS_ZERO_FAILED);
                }
                skip(input, size as usize).await?;
                known.buffer.extend_from_slice(&index);
                let failure = batch::too_many_bytes(memory.message_bytes_max());
                write_outcome(self.version, &Err(failure), &mut known);
            }
            self.pending.push_back(Piece::Known(known.buffer));
        }
        skip(input, self.bytes_left).await.map(|()| None)
    }

    pub(crate) fn push(&mut self, response: ResponseFuture) {
        // The size, the correlation id, and two counts.
        self.pending.push_back(Piece::Batch(response, 16 + self.topic.len()));
    }

    /// Waits for the remaining responses.
    pub(crate) async fn finish(mut self, memory: &Memory) -> Decoded<Response> {
        self.join(0, memory).await?;
        if !self.has_response {
            return Ok(Response::default());
        }
        self.response.throttle();
        self.response.end_sized(size_of::<i32>());
        Ok(Response { bytes: self.response.buffer, _held: self.held })
    }

    /// Adds pieces to the response until at most `kept` are pending.
    async fn join(&mut self, kept: usize, memory: &Memory) -> Decoded<()> {
        while self.pending.len() > kept {
            let piece = match self.pending.pop_front().expect("it is not empty") {
                Piece::Known(bytes) => Bytes::from(bytes),
                Piece::Batch(response, start) => match Bytes::from(response.await?.bytes) {
                    // The throttle time follows the partition.
                    bytes if self.has_response => bytes.slice(start..bytes.len() - 4),
                    empty => empty,
                },
            };
            let size = self.response.buffer.len() + piece.len();
            memory.hold_read(&mut self.held, size).map_err(|_| NO_MEMORY)?;
            self.response.buffer.extend_from_slice(&piece);
        }
        Ok(())
    }

    fn spend(&mut self, bytes: usize) -> Decoded<()> {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left = left.ok_or(Malformed("a field is incomplete"))?;
        Ok(())
    }

    async fn fixed<const N: usize>(
        &mut self,
        input: &mut (impl AsyncRead + Unpin),
    ) -> Decoded<[u8; N]> {
        self.spend(N)?;
        let mut bytes = [0; N];
        input.read_exact(&mut bytes).await.map_err(|_| BROKEN)?;
        Ok(bytes)
    }

    async fn count(&mut self, input: &mut (impl AsyncRead + Unpin)) -> Decoded<usize> {
        let count = i32::from_be_bytes(self.fixed(input).await?).max(0) as usize;
        let left = self.elements_left.checked_sub(count);
        self.elements_left = left.ok_or(Malformed("the request has too many elements"))?;
        Ok(count)
    }

    /// A string after its length.
    async fn string(&mut self, input: &mut (impl AsyncRead + Unpin)) -> Decoded<Vec<u8>> {
        let length: [u8; 2] = self.fixed(input).await?;
        let (mut string, size) = (length.to_vec(), i16::from_be_bytes(length).max(0) as usize);
        self.spend(size)?;
        let read = input.take(size as u64).read_to_end(&mut string).await;
        if read.is_ok_and(|read| read == size) { Ok(string) } else { Err(BROKEN) }
    }
}

async fn skip(input: &mut (impl AsyncRead + Unpin), bytes: usize) -> Decoded<()> {
    let skipped = tokio::io::copy(&mut input.take(bytes as u64), &mut tokio::io::sink()).await;
    if skipped.is_ok_and(|skipped| skipped == bytes as u64) { Ok(()) } else { Err(BROKEN) }
}
