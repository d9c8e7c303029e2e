//! Put streams: many puts in order, each with its own revision, and each applied once.
//!
//! The puts of a stream are numbered. The state stores the last applied number, so repeated puts
//! are skipped and puts that arrive too early are rejected. The puts therefore take effect in
//! order, whatever happens to the entries that carry them. A fixed number of recently used streams
//! is remembered, independent of time. Streams with one batch are counted apart from longer ones,
//! so a program that opens a stream for each request does not displace a paused import.

use bytes::Bytes;

use crate::{
    core::{
        Command, Disk, Error, Key, Keyspace, Policy, Precheck, PutKeys, QuotaCheck, Rate, Record,
        Require, Requirement, Requires, Retry, Table, WriteBuffer,
        access::requirement::require_session, done, error::session_not_found, invalid,
        limits::check_put, request_id::Requester,
    },
    session,
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{
        Origin, Outcome, PutBatch, PutBatchDone, Reason, Refusal, outcome::Result as Answer,
    },
    kv::v1::StreamedPut,
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{SessionId, plant};

/// How many positions in the order an entry checks to forget the oldest.
const FORGET_STEPS: usize = 4;

/// The maximum number of puts of a batch.
const BATCH_PUTS_MAX: usize = 10_000;

/// The size of a stream's id, in bytes.
const ID_BYTES: usize = 16;

/// The progress of a stream.
#[derive(Clone, PartialEq, prost::Message)]
struct StreamRow {
    /// The number of the last put that was applied.
    #[prost(uint64, tag = "1")]
    last_sequence: u64,
    /// The revision of that put.
    #[prost(uint64, tag = "2")]
    last_revision: u64,
    /// The position in the eviction order.
    #[prost(uint64, tag = "3")]
    number: u64,
    /// Whether a second batch arrived, so that the position is in the order of longer streams.
    #[prost(bool, tag = "4")]
    long: bool,
    /// The number of the namespace in whose order it is; 0 is that of all other callers.
    #[prost(uint32, tag = "5")]
    window: u32,
}

/// The eviction order of put streams.
#[derive(Clone, PartialEq, prost::Message)]
struct OrderRow {
    /// The position of the least recently used stream; earlier ones are deleted.
    #[prost(uint64, tag = "1")]
    first: u64,
    /// The next free position.
    #[prost(uint64, tag = "2")]
    next: u64,
    /// How many streams are remembered.
    #[prost(uint64, tag = "3")]
    count: u64,
}

/// Checks one put of a put stream against the limits in the proto files.
///
/// # Errors
/// The refusal of the put.
pub fn validate_streamed_put(put: &StreamedPut) -> Result<(), Refusal> {
    check_put(&put.key, &put.value)
}

impl Command for PutBatch {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: &[],
            retry: Retry::WithoutId,
            disk: Disk::NeedsSpace,
            rate: Rate::CountedEarlier,
            quota: QuotaCheck::Enforced,
            precheck: Precheck::NewKeys(PutKeys::Batch(&self.puts)),
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        self.puts.requires(require);
    }

    fn may_audit(&self) -> bool {
        false
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.stream_id.len() != ID_BYTES {
            return Err(invalid("a put stream's id has 16 bytes"));
        }
        if self.puts.is_empty() || self.puts.len() > BATCH_PUTS_MAX {
            return Err(invalid(format!("a batch of a put stream has 1 to {BATCH_PUTS_MAX} puts")));
        }
        let count = self.puts.len() as u64;
        if self.first_sequence == 0 || self.first_sequence.checked_add(count).is_none() {
            return Err(invalid("the puts of a stream are numbered from 1"));
        }
        self.puts.iter().try_for_each(validate_streamed_put)
    }

    /// Executes the puts that were not applied before.
    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        // Each user has ids of its own.
        let Requester { user, window } = buffer.requester();
        plant!(PutStreamsWithoutShare => let window = 0);
        let id = Bytes::from([&user.to_be_bytes(), &self.stream_id[..]].concat());
        let mut row =
            buffer.load(&row_key(&id))?.unwrap_or(StreamRow { window, ..StreamRow::default() });
        let known = row.last_sequence > 0;
        let expected = row.last_sequence + 1;
        if self.first_sequence > expected {
            return Err(gap(self, expected).into());
        }
        let repeated = usize::try_from(expected - self.first_sequence).unwrap_or(usize::MAX);
        let puts = self.puts.get(repeated..).unwrap_or_default();
        let mut batch = PutBatchDone {
            first_sequence: expected,
            last_sequence: row.last_sequence,
            first_revision: 0,
            last_revision: row.last_revision,
        };
        for put in puts {
            let session = SessionId::new(put.session_id);
            if !session.is_zero() && session::load_own(buffer, session)?.is_none() {
                let sequence = batch.last_sequence + 1;
                return Err(session_not_found(session).with("sequence", sequence).into());
            }
            buffer.end_revision(Keyspace::User);
            let revision =
                buffer.write_row(Keyspace::User, &put.key, put.value.clone(), session)?.value();
            if batch.first_revision == 0 {
                batch.first_revision = revision;
            }
            batch.last_sequence += 1;
            batch.last_revision = revision;
        }
        row.last_sequence = batch.last_sequence;
        row.last_revision = batch.last_revision;
        remember(buffer, &id, row, known)?;
        done(batch)
    }
}

fn gap(batch: &PutBatch, expected: u64) -> Refusal {
    let id = id_text(&batch.stream_id);
    let first = batch.first_sequence;
    let message = if expected == 1 {
        format!("put stream {id} is unknown or was forgotten: it cannot continue with put {first}")
    } else {
        format!("put stream {id} continues with put {expected}, not with put {first}")
    };
    refusal(Reason::PutStreamGap, message).with("stream_id", id).with("expected_sequence", expected)
}

/// Stores a stream's progress as the most recently used one, and forgets the oldest, a few at a
/// time.
fn remember(
    buffer: &mut WriteBuffer<'_>,
    id: &Bytes,
    mut row: StreamRow,
    known: bool,
) -> Result<(), StoreError> {
    let window = row.window;
    // With its second batch, a stream moves from the order of short streams to that of long ones.
    if known && !row.long {
        let mut short: OrderRow = buffer.load(&meta_key(window, false))?.unwrap_or_default();
        buffer.delete(order_key(window, false, row.number));
        short.count -= 1;
        buffer.save(meta_key(window, false), &short);
    }
    let mut order: OrderRow = buffer.load(&meta_key(window, known))?.unwrap_or_default();
    // The most recently used stream keeps its position, so a busy stream moves nothing.
    let newest = row.long && row.number + 1 == order.next;
    if !newest {
        if row.long {
            buffer.delete(order_key(window, true, row.number));
        } else {
            order.count += 1;
        }
        row.number = order.next;
        row.long = known;
        order.next += 1;
        buffer.put(order_key(window, row.long, row.number), id.clone());
        forget_oldest(buffer, &mut order, window, row.long)?;
        buffer.save(meta_key(window, row.long), &order);
    }
    buffer.save(row_key(id), &row);
    Ok(())
}

fn forget_oldest(
    buffer: &mut WriteBuffer<'_>,
    order: &mut OrderRow,
    window: u32,
    long: bool,
) -> Result<(), StoreError> {
    let config = buffer.config;
    let streams_max = if window == 0 { config.put_streams } else { config.shares.put_streams };
    for _ in 0..FORGET_STEPS {
        // The position is empty if its stream was used again.
        if let Some(id) = buffer.get(&order_key(window, long, order.first))? {
            if order.count <= streams_max {
                return Ok(());
            }
            buffer.delete(row_key(&id));
            buffer.delete(order_key(window, long, order.first));
            order.count -= 1;
        }
        order.first += 1;
    }
    Ok(())
}

fn id_text(id: &[u8]) -> String {
    uuid::Uuid::from_slice(id).map_or_else(|_| String::new(), |id| id.to_string())
}

/// The kinds of rows in [`Table::PutStream`]. The numbers are stored.
enum RowKind {
    ShortOrder = 0,
    Stream = 1,
    ShortPosition = 2,
    LongOrder = 3,
    LongPosition = 4,
}

/// The key of the [`OrderRow`] of a window's long or short streams.
fn meta_key(window: u32, long: bool) -> Bytes {
    let kind = if long { RowKind::LongOrder } else { RowKind::ShortOrder };
    Key::of(Table::PutStream).u8(kind as u8).u64(window.into()).bytes()
}

fn row_key(id: &[u8]) -> Bytes {
    Key::of(Table::PutStream).u8(RowKind::Stream as u8).raw(id).bytes()
}

/// The key of a position in an eviction order. Its value is a stream's id.
fn order_key(window: u32, long: bool, number: u64) -> Bytes {
    let kind = if long { RowKind::LongPosition } else { RowKind::ShortPosition };
    Key::of(Table::PutStream).u8(kind as u8).u64(window.into()).u64(number).bytes()
}

impl Requires for StreamedPut {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        let Self { key, value: _, session_id } = self;
        require(Requirement::write(Kind::Key, key));
        require_session(*session_id, require);
    }
}

#[cfg(test)]
mod tests;
