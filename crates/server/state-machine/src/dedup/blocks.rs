//! The rows of remembered UUIDs. Each is a block of consecutive requests of one window.
//!
//! A new request joins the window's last block until that is full. So a busy cluster stores and
//! deletes one row for some dozen requests. [`Requests`] has the block of each UUID in memory, so
//! that a new request needs no search in the store.

use bytes::Bytes;
use prost::encoding::message;
use uuid::Uuid;

use super::windows::{self, Window};
use crate::core::{
    Fields, Key, Table, WriteBuffer, decode,
    request_id::{BlockSummary, RequestKey, Requester, Requests},
    rows::{head::Counters, recount::Recount},
};
use quorate_store::{Reader, StoreError};
use quorate_types::LogTime;

/// A block of this many bytes is full. Each new request copies its block.
const BLOCK_BYTES: u64 = 1 << 10;

/// Under a small limit of requests, as in tests, a block is full at so many bytes for each of them.
const BLOCK_BYTES_PER_REQUEST: u64 = 8;

/// The number of the field [`Block::requests`].
const REQUESTS_TAG: u32 = 1;

/// How many of a window's newest requests a view searches for a UUID.
const SEARCHED_MAX: usize = 10_000;

/// A remembered request.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RequestRow {
    #[prost(fixed64, tag = "1")]
    pub(super) fingerprint: u64,
    /// An encoded `Outcome`. Only a retry decodes it.
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) outcome: Bytes,
    /// When the request was remembered; only for a UUID.
    #[prost(uint64, tag = "4")]
    pub(super) time_ms: u64,
    /// The 16 bytes of the UUID; absent for a sequence number.
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) uuid: Bytes,
    /// The user of the UUID.
    #[prost(uint64, tag = "6")]
    pub(super) user: u64,
}

impl RequestRow {
    pub(super) fn uuid(&self) -> Result<Uuid, StoreError> {
        let malformed = |_| StoreError::Corrupt("a remembered request has no UUID".to_owned());
        Uuid::from_slice(&self.uuid).map_err(malformed)
    }

    fn key(&self) -> Result<RequestKey, StoreError> {
        Ok(RequestKey::new(self.uuid()?, self.user))
    }

    fn is(&self, uuid: Uuid, user: u64) -> bool {
        self.user == user && self.uuid[..] == uuid.as_bytes()[..]
    }

    /// The request's share of `Counters::request_bytes`.
    pub(super) fn bytes(&self) -> u64 {
        self.outcome.len() as u64
    }
}

/// A row of [`Table::Request`].
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Block {
    /// Oldest first. A stored block has at least one.
    #[prost(message, repeated, tag = "1")]
    pub(super) requests: Vec<RequestRow>,
}

impl Block {
    /// The block with this number; empty if there is none.
    fn load(buffer: &WriteBuffer<'_>, number: u64) -> Result<Self, StoreError> {
        Ok(buffer.load(&key(number))?.unwrap_or_default())
    }

    pub(super) fn save(&self, buffer: &mut WriteBuffer<'_>, number: u64) {
        drop_summary(buffer, number);
        if self.requests.is_empty() {
            buffer.delete(key(number));
        } else {
            buffer.save(key(number), self);
        }
    }
}

pub(super) fn key(number: u64) -> Key {
    Key::of(Table::Request).u64(number)
}

/// The block with one encoded request, which was a row by itself in release 0.2.
pub(crate) fn of_one(request: &Bytes) -> Bytes {
    let mut block = Vec::new();
    prost::encoding::bytes::encode(REQUESTS_TAG, request, &mut block);
    block.into()
}

/// Reads the numbers of the remembered UUIDs from a store.
pub(crate) fn load(reader: &dyn Reader) -> Result<Requests, StoreError> {
    let range = Key::of(Table::Request).prefix();
    let mut requests = Requests::default();
    for row in reader.scan(&range.start, range.end.as_deref()) {
        let (key, row) = row?;
        let number = Fields::of_key(&key).u64()?;
        for request in decode::<Block>(row)?.requests {
            requests.set(request.key()?, Some(number));
        }
    }
    Ok(requests)
}

/// A user's request, if it is remembered.
pub(super) fn find(
    buffer: &WriteBuffer<'_>,
    uuid: Uuid,
    user: u64,
) -> Result<Option<RequestRow>, StoreError> {
    let Some(number) = buffer.requests.number(uuid, user) else { return Ok(None) };
    let block = Block::load(buffer, number)?;
    Ok(block.requests.into_iter().find(|request| request.is(uuid, user)))
}

/// The number of a request's block, if it is one of the newest of its window. It needs no [`Requests`].
pub(super) fn search(
    buffer: &WriteBuffer<'_>,
    uuid: Uuid,
    requester: Requester,
) -> Result<Option<u64>, StoreError> {
    let window = Window::load(buffer, requester.window)?;
    let mut searched = 0;
    for row in buffer.scan_back(&key(window.number(window.first)), Some(&key(window.end()))) {
        let (key, row) = row?;
        let requests = decode::<Block>(row)?.requests;
        if requests.iter().any(|request| request.is(uuid, requester.user)) {
            return Ok(Some(Fields::of_key(&key).u64()?));
        }
        searched += requests.len();
        if searched >= SEARCHED_MAX {
            break;
        }
    }
    Ok(None)
}

/// Adds a request that is not remembered to a window, which the caller stores.
pub(super) fn append(
    buffer: &mut WriteBuffer<'_>,
    window: &mut Window,
    request: &RequestRow,
) -> Result<(), StoreError> {
    let full_bytes =
        buffer.config.remembered_requests.saturating_mul(BLOCK_BYTES_PER_REQUEST).min(BLOCK_BYTES);
    let mut open = None;
    if window.first < window.next {
        let last = buffer.get(&key(window.number(window.next - 1)))?;
        open = last.filter(|last| (last.len() as u64) < full_bytes);
    }
    if open.is_none() {
        window.next += 1;
    }
    let number = window.number(window.next - 1);
    // The earlier requests stay encoded: protobuf appends to a list by concatenation.
    let earlier = open.unwrap_or_default();
    let mut row = Vec::with_capacity(earlier.len() + message::encoded_len(REQUESTS_TAG, request));
    row.extend_from_slice(&earlier);
    message::encode(REQUESTS_TAG, request, &mut row);
    drop_summary(buffer, number);
    buffer.put(key(number), row);
    buffer.set_request(request.key()?, Some(number));
    window.count(buffer, 1, request.bytes());
    Ok(())
}

/// Forgets all requests of a block, and returns it. The caller stores the window.
pub(super) fn remove(
    buffer: &mut WriteBuffer<'_>,
    window: &mut Window,
    number: u64,
) -> Result<Block, StoreError> {
    let block = Block::load(buffer, number)?;
    for request in &block.requests {
        buffer.set_request(request.key()?, None);
        window.count(buffer, -1, request.bytes());
    }
    Block::default().save(buffer, number);
    Ok(block)
}

/// Forgets one request, if it is remembered.
pub(super) fn remove_request(
    buffer: &mut WriteBuffer<'_>,
    uuid: Uuid,
    user: u64,
) -> Result<(), StoreError> {
    let Some(number) = buffer.requests.number(uuid, user) else { return Ok(()) };
    let mut window = Window::of(buffer, number)?;
    let mut block = Block::load(buffer, number)?;
    for request in block.requests.extract_if(.., |request| request.is(uuid, user)) {
        window.count(buffer, -1, request.bytes());
    }
    buffer.set_request(RequestKey::new(uuid, user), None);
    block.save(buffer, number);
    window.save(buffer);
    Ok(())
}

/// The summary of a window's oldest block; `None` if it is gone. Each request asks for it, so it stays in memory.
pub(super) fn summary(
    buffer: &mut WriteBuffer<'_>,
    number: u64,
) -> Result<Option<BlockSummary>, StoreError> {
    let window = windows::id_of(number);
    if let Some(known) = buffer.requests.oldest.get(&window)
        && known.number == number
    {
        return Ok(Some(*known));
    }
    let block = Block::load(buffer, number)?;
    let Some(newest) = block.requests.last() else { return Ok(None) };
    let time = LogTime::from_millis(newest.time_ms);
    let summary = BlockSummary { number, requests: block.requests.len() as u64, time };
    buffer.requests.oldest.insert(window, summary);
    Ok(Some(summary))
}

/// Drops the summary of a block that changes.
fn drop_summary(buffer: &mut WriteBuffer<'_>, number: u64) {
    let window = windows::id_of(number);
    if buffer.requests.oldest.get(&window).is_some_and(|known| known.number == number) {
        buffer.requests.oldest.remove(&window);
    }
}

/// Compares the counters of remembered requests with their rows.
pub(crate) fn recount(recount: &Recount<'_>, counters: &Counters) -> Result<(), StoreError> {
    let requests_of = |rows: Vec<(Bytes, Bytes)>| -> Result<Vec<RequestRow>, StoreError> {
        let mut requests = Vec::new();
        for (_, row) in rows {
            requests.extend(decode::<Block>(row)?.requests);
        }
        Ok(requests)
    };
    let bytes_of = |requests: &[RequestRow]| requests.iter().map(RequestRow::bytes).sum::<u64>();
    let all = requests_of(recount.rows(Key::of(Table::Request))?)?;
    recount.equal("remembered requests", counters.request_count, all.len() as u64)?;
    recount.equal("the bytes of outcomes", counters.request_bytes, bytes_of(&all))?;
    let mut requests = 0;
    let mut windows = 0;
    for (_, row) in recount.rows(Key::of(Table::RequestWindow))? {
        let window: Window = decode(row)?;
        let rows = recount.reader.scan(&key(window.number(0)), Some(&key(window.end())));
        let own = requests_of(rows.collect::<Result<_, _>>()?)?;
        recount.equal("a window's requests", window.count, own.len() as u64)?;
        recount.equal("a window's bytes", window.bytes, bytes_of(&own))?;
        requests += window.count;
        windows += u64::from(window.count > 0);
    }
    recount.equal("the requests of namespaces", counters.namespace_requests, requests)?;
    recount.equal("windows", counters.request_windows, windows)
}
