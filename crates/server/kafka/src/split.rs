//! A Produce request that is too large to be held: each of its batches becomes a request of its own
//! as it arrives, and their responses are joined.
//!
//! franz-go by default sends a batch of up to 1 MB for each partition in one request. Kafka promises
//! nothing across the batches of a request, so clients cannot see the difference.

use std::{collections::VecDeque, mem::take};

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::{
    batch,
    codec::{Decoded, ELEMENTS_MAX, Malformed, Reader, Writer},
    errors::Refused,
    frames::{self, BROKEN, Frame},
    produce::{ACKS_ZERO_FAILED, write_outcome},
    request::{NO_MEMORY, Response, ResponseFuture},
};
use quorate_api::Memory;
use quorate_net::Permit;

/// The most pieces of a response that wait for an earlier one.
const PENDING_MAX: usize = 64;

/// The first flexible version of Produce, and the first with topic ids.
const FLEXIBLE: u8 = 9;
const WITH_IDS: i16 = 13;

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
    /// Whether the tagged fields that end the current partition and topic are still to be read.
    is_in_partition: bool,
    is_in_topic: bool,
    /// The start of each smaller request, up to its topics.
    head: Vec<u8>,
    /// The current topic as it is encoded: its name or its id.
    topic: Vec<u8>,
    pending: VecDeque<Piece>,
    response: Writer,
    /// The longest pause that the response to a batch has asked for.
    throttle_ms: i32,
    held: Option<Permit>,
    /// Why a batch was skipped, for the node's log.
    pub(crate) refused: Option<Refused>,
}

impl Split {
    /// Reads a frame of this size up to its first topic.
    pub(crate) async fn begin(input: &mut (impl AsyncRead + Unpin), size: usize) -> Decoded<Self> {
        let mut split = Self { bytes_left: size, elements_left: ELEMENTS_MAX, ..Self::default() };
        let header: [u8; 8] = split.fixed(input).await?;
        // Only Produce, whose API key is 0, can be split. Key and version have two bytes each.
        let [0, 0, 0, version @ 3..=13, correlation_id @ ..] = header else {
            return Err(Malformed::beyond_limit("a request is too large"));
        };
        // The client's id has the old form in all versions.
        let _client = split.string(input).await?;
        split.version = version.into();
        split.response.is_flexible = version >= FLEXIBLE;
        split.tags(input).await?;
        let _transaction = split.string(input).await?;
        let acks_and_timeout: [u8; 6] = split.fixed(input).await?;
        // The smaller requests have a null client id and a null transactional id.
        let mut head = split.writer([&header[..], &[0xff; 2]].concat());
        head.tags();
        head.nullable_string(None);
        split.head = [&head.buffer[..], &acks_and_timeout].concat();
        // A request with acks=0 gets no response.
        split.has_response = acks_and_timeout[..2] != [0, 0];
        split.topics_left = split.count(input).await?;
        split.response.begin_sized();
        split.response.buffer.extend_from_slice(&correlation_id);
        split.response.tags();
        split.response.count(split.topics_left);
        Ok(split)
    }

    /// Reads the next batch as a request. Pass its response to [`Split::push`].
    pub(crate) async fn next(
        &mut self,
        input: &mut (impl AsyncRead + Unpin),
        memory: &Memory,
    ) -> Decoded<Option<Frame>> {
        while self.topics_left > 0 || self.is_in_topic {
            self.join(PENDING_MAX, memory).await?;
            let mut known = self.writer(Vec::new());
            if take(&mut self.is_in_partition) {
                self.tags(input).await?;
            }
            if self.partitions_left == 0 && take(&mut self.is_in_topic) {
                self.tags(input).await?;
                known.tags();
            } else if self.partitions_left == 0 {
                self.topics_left -= 1;
                self.is_in_topic = true;
                self.topic = if self.version >= WITH_IDS {
                    self.fixed::<16>(input).await?.to_vec()
                } else {
                    self.string(input).await?
                };
                self.partitions_left = self.count(input).await?;
                known.buffer.extend_from_slice(&self.topic);
                known.count(self.partitions_left);
            } else {
                self.partitions_left -= 1;
                self.is_in_partition = true;
                let index: [u8; 4] = self.fixed(input).await?;
                let size = self.length::<4>(input).await?;
                self.spend(size)?;
                if size <= memory.message_bytes_max() {
                    let mut start = self.writer(self.head.clone());
                    self.write_topic(&mut start);
                    start.buffer.extend_from_slice(&index);
                    start.count(size);
                    return frames::body(input, start.buffer, size, memory).await.map(Some);
                }
                if !self.has_response {
                    return Err(ACKS_ZERO_FAILED);
                }
                skip(input, size).await?;
                known.buffer.extend_from_slice(&index);
                let failure = batch::too_many_bytes(memory.message_bytes_max());
                let key = Bytes::copy_from_slice(&self.topic);
                let name = Reader::new(&key, self.response.is_flexible).string().ok();
                let topic = match name {
                    Some(name) if self.version < WITH_IDS => name.to_owned(),
                    _ => String::new(),
                };
                self.refused = Some(Refused { topic, failure: failure.clone() });
                write_outcome(self.version, &Err(failure), &mut known);
            }
            self.pending.push_back(Piece::Known(known.buffer));
        }
        skip(input, self.bytes_left).await.map(|()| None)
    }

    pub(crate) fn push(&mut self, response: ResponseFuture) {
        // The size and the correlation id come first.
        let mut before = self.writer(vec![0; 8]);
        before.tags();
        self.write_topic(&mut before);
        self.pending.push_back(Piece::Batch(response, before.buffer.len()));
    }

    /// A writer of this request's version, which continues these bytes.
    fn writer(&self, buffer: Vec<u8>) -> Writer {
        Writer { buffer, is_flexible: self.response.is_flexible, ..Writer::default() }
    }

    /// Writes an array of the current topic alone, up to its only partition.
    fn write_topic(&self, out: &mut Writer) {
        out.count(1);
        out.buffer.extend_from_slice(&self.topic);
        out.count(1);
    }

    /// Waits for the remaining responses.
    pub(crate) async fn finish(mut self, memory: &Memory) -> Decoded<Response> {
        self.join(0, memory).await?;
        if !self.has_response {
            return Ok(Response::default());
        }
        self.response.i32(self.throttle_ms);
        self.response.tags();
        self.response.end_sized(size_of::<i32>());
        Ok(Response { bytes: self.response.buffer, _held: self.held })
    }

    /// Adds pieces to the response until at most `kept` are pending.
    async fn join(&mut self, kept: usize, memory: &Memory) -> Decoded<()> {
        // The throttle time follows the partition, between the tags of the topic and of the response.
        let after = if self.response.is_flexible { 6 } else { 4 };
        while self.pending.len() > kept {
            let piece = match self.pending.pop_front().expect("it is not empty") {
                Piece::Known(bytes) => Bytes::from(bytes),
                Piece::Batch(response, start) => match Bytes::from(response.await?.bytes) {
                    bytes if self.has_response => {
                        let end = bytes.len() - after;
                        let field =
                            bytes[end + usize::from(self.response.is_flexible)..].first_chunk();
                        let asked = field.copied().map_or(0, i32::from_be_bytes);
                        self.throttle_ms = self.throttle_ms.max(asked);
                        bytes.slice(start..end)
                    }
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
        self.bytes_left = left.ok_or(Malformed::new("a field is incomplete"))?;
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

    async fn varint(&mut self, input: &mut (impl AsyncRead + Unpin)) -> Decoded<usize> {
        let mut value = 0;
        for shift in (0..32).step_by(7) {
            let [byte] = self.fixed(input).await?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Malformed::new("a varint is too long"))
    }

    /// A length that has `N` bytes unless the version is flexible; null counts as 0.
    async fn length<const N: usize>(
        &mut self,
        input: &mut (impl AsyncRead + Unpin),
    ) -> Decoded<usize> {
        if self.response.is_flexible {
            return Ok(self.varint(input).await?.saturating_sub(1));
        }
        let bytes: [u8; N] = self.fixed(input).await?;
        Ok((&bytes[..]).get_int(N).max(0) as usize)
    }

    fn spend_elements(&mut self, count: usize) -> Decoded<usize> {
        let left = self.elements_left.checked_sub(count);
        self.elements_left =
            left.ok_or(Malformed::beyond_limit("the request has too many elements"))?;
        Ok(count)
    }

    async fn count(&mut self, input: &mut (impl AsyncRead + Unpin)) -> Decoded<usize> {
        let count = self.length::<4>(input).await?;
        self.spend_elements(count)
    }

    /// Skips the tagged fields at the end of a structure.
    async fn tags(&mut self, input: &mut (impl AsyncRead + Unpin)) -> Decoded<()> {
        let count = if self.response.is_flexible { self.varint(input).await? } else { 0 };
        for _ in 0..self.spend_elements(count)? {
            let _tag = self.varint(input).await?;
            let size = self.varint(input).await?;
            self.spend(size)?;
            skip(input, size).await?;
        }
        Ok(())
    }

    /// A string after its length.
    async fn string(&mut self, input: &mut (impl AsyncRead + Unpin)) -> Decoded<Vec<u8>> {
        let size = self.length::<2>(input).await?;
        let short = i16::try_from(size).map_err(|_| Malformed::new("a string is too long"))?;
        let mut length = self.writer(Vec::new());
        if length.is_flexible {
            length.count(size)
        } else {
            length.i16(short)
        }
        let mut string = length.buffer;
        self.spend(size)?;
        let read = input.take(size as u64).read_to_end(&mut string).await;
        if read.is_ok_and(|read| read == size) { Ok(string) } else { Err(BROKEN) }
    }
}

async fn skip(input: &mut (impl AsyncRead + Unpin), bytes: usize) -> Decoded<()> {
    let skipped = tokio::io::copy(&mut input.take(bytes as u64), &mut tokio::io::sink()).await;
    if skipped.is_ok_and(|skipped| skipped == bytes as u64) { Ok(()) } else { Err(BROKEN) }
}
