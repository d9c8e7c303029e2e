//! The row of a block: consecutive events of one append in one stream.
//!
//! What the events share is stored once, in the head. Each record has its offset in the block, its
//! id unless that is derived, its type unless that is the head's, and its body. The body consists
//! of fields of `RecordedEvent` in their wire format, so a read sends it without decoding it.

use core::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use prost::{
    Message as _,
    encoding::{self as wire, WireType},
};
use prost_types::Timestamp;
use uuid::Uuid;

use crate::core::rows::tables::{Key, Table, last_number};
use quorate_proto::event::v1::{Event, EventFilter, RecordedEvent};
use quorate_store::{Reader, StoreError};
use quorate_types::{LogTime, plant};

/// The maximum number of events of a block: an offset is one byte.
pub(crate) const BLOCK_EVENTS_MAX: usize = 256;

// The numbers of the fields of `RecordedEvent`, and of `Header`.
const STREAM: u32 = 1;
const VERSION: u32 = 2;
const POSITION: u32 = 3;
const ID: u32 = 4;
const TYPE: u32 = 5;
const DATA: u32 = 6;
const METADATA: u32 = 7;
const TAGS: u32 = 8;
const RECORD_TIME: u32 = 9;
const CONTENT_TYPE: u32 = 10;
const KEY: u32 = 11;
const HEADERS: u32 = 12;
const EVENT_TIME: u32 = 13;
const REDACTED: u32 = 14;
const HEADER_NAME: u32 = 1;
const HEADER_VALUE: u32 = 2;

/// What the events of a block share.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct BlockHead {
    #[prost(string, tag = "1")]
    pub(crate) stream: String,
    /// The type of the records that have none.
    #[prost(string, tag = "2")]
    pub(crate) kind: String,
    /// The version at offset 0.
    #[prost(uint64, tag = "3")]
    pub(crate) version: u64,
    /// The position at offset 0.
    #[prost(uint64, tag = "4")]
    pub(crate) position: u64,
    /// The time of day of the append, in milliseconds.
    #[prost(uint64, tag = "5")]
    pub(crate) record_time_ms: u64,
    /// Set if the ids are derived.
    #[prost(uint32, optional, tag = "6")]
    pub(crate) id_salt: Option<u32>,
    /// How far log time was ahead of the time of day, in milliseconds.
    #[prost(uint64, tag = "7")]
    pub(crate) time_offset_ms: u64,
    /// How many events of its atomic write precede the block. Release 0.2 did not record that.
    #[prost(uint64, tag = "8")]
    pub(crate) write_offset: u64,
}

/// The offset, id and type of a record.
type Identity<'a> = (u8, Uuid, &'a str);

impl BlockHead {
    /// Starts a row, with space for this many bytes of records.
    pub(crate) fn start_row(&self, record_bytes: usize) -> Vec<u8> {
        let mut row = Vec::with_capacity(self.encoded_len() + 2 + record_bytes);
        self.encode_length_delimited(&mut row).expect("a vector grows");
        row
    }

    /// Adds the part of a record that precedes its body.
    fn put_record(&self, row: &mut Vec<u8>, (offset, id, kind): Identity<'_>, body_bytes: usize) {
        row.push(offset);
        if self.id_salt.is_none() {
            row.extend_from_slice(id.as_bytes());
        }
        let kind = if kind == self.kind { "" } else { kind };
        wire::encode_varint(kind.len() as u64, row);
        row.extend_from_slice(kind.as_bytes());
        wire::encode_varint(body_bytes as u64, row);
    }

    /// Adds the record of an event.
    pub(crate) fn put_event(&self, row: &mut Vec<u8>, identity: Identity<'_>, event: &Event) {
        self.put_record(row, identity, body_bytes(event));
        event.data.iter().for_each(|data| put_field(DATA, data, row));
        let put = wire::string::encode;
        let size = wire::string::encoded_len;
        wire::btree_map::encode(put, size, put, size, METADATA, &event.metadata, row);
        wire::string::encode_repeated(TAGS, &event.tags, row);
        if !event.content_type.is_empty() {
            wire::string::encode(CONTENT_TYPE, &event.content_type, row);
        }
        event.key.iter().for_each(|key| put_field(KEY, key, row));
        wire::message::encode_repeated(HEADERS, &event.headers, row);
        event.event_time.iter().for_each(|time| wire::message::encode(EVENT_TIME, time, row));
    }
}

/// The size of an event's body.
pub(crate) fn body_bytes(event: &Event) -> usize {
    let size = wire::string::encoded_len;
    let content_type = Some(&event.content_type).filter(|text| !text.is_empty());
    event.data.iter().chain(&event.key).map(|bytes| field_bytes(bytes.len())).sum::<usize>()
        + wire::btree_map::encoded_len(size, size, METADATA, &event.metadata)
        + wire::string::encoded_len_repeated(TAGS, &event.tags)
        + content_type.map_or(0, |text| field_bytes(text.len()))
        + wire::message::encoded_len_repeated(HEADERS, &event.headers)
        + event.event_time.map_or(0, |time| field_bytes(time.encoded_len()))
}

/// Events of one stream with consecutive versions and positions, as they are stored. Some may have been
/// removed, but never all. A clone shares the memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    head: Arc<BlockHead>,
    last_position: u64,
    records: Bytes,
}

impl Block {
    /// A block from a row that was just written.
    pub(crate) fn new(head: Arc<BlockHead>, last_position: u64, row: &Bytes) -> Self {
        let head_bytes = head.encoded_len();
        let records = row.slice(prost::length_delimiter_len(head_bytes) + head_bytes..);
        Self { head, last_position, records }
    }

    /// Reads a row, and checks where its records and their fields end.
    pub(crate) fn parse(last_position: u64, row: &Bytes) -> Result<Self, StoreError> {
        let checked = || {
            let mut records = &row[..];
            let head = BlockHead::decode(delimited(&mut records)?).ok()?;
            let count = u8::try_from(last_position.checked_sub(head.position)?).ok()?;
            head.version.checked_add(count.into())?;
            let head = Arc::new(head);
            let records = row.slice_ref(records);
            let block = Self { head, last_position, records };
            let mut end = 0;
            let mut next = 0;
            for Record { bytes, kind, body } in block.records() {
                let record = &block.records[bytes.clone()];
                // Offsets ascend, with gaps for removed events.
                if !(next..=u16::from(count)).contains(&u16::from(record[0])) {
                    return None;
                }
                core::str::from_utf8(&record[kind]).ok()?;
                let mut body = &record[body..];
                while !body.is_empty() {
                    field(&mut body)?;
                }
                end = bytes.end;
                next = u16::from(record[0]) + 1;
            }
            (end > 0 && end == block.records.len()).then_some(block)
        };
        checked().ok_or_else(|| {
            StoreError::Corrupt(format!("the events up to position {last_position} are malformed"))
        })
    }

    /// The block that is stored under a position.
    pub(crate) fn load(reader: &dyn Reader, last_position: u64) -> Result<Self, StoreError> {
        let row = reader.get(&block_key(last_position))?.ok_or_else(|| {
            StoreError::Corrupt(format!("the event at position {last_position} is missing"))
        })?;
        Self::parse(last_position, &row)
    }

    /// The first block that ends in a range of positions.
    pub(crate) fn first_in(
        reader: &dyn Reader,
        ends: Range<u64>,
    ) -> Result<Option<Self>, StoreError> {
        let row = reader.scan(&block_key(ends.start), Some(&block_key(ends.end))).next();
        row.transpose()?.map(|(key, row)| Self::parse(last_number(&key)?, &row)).transpose()
    }

    /// The block whose positions include this one.
    pub(crate) fn around(reader: &dyn Reader, position: u64) -> Result<Option<Self>, StoreError> {
        let ends = position..position.saturating_add(BLOCK_EVENTS_MAX as u64);
        Ok(Self::first_in(reader, ends)?.filter(|block| block.head.position <= position))
    }

    /// The name of the block's stream.
    #[must_use]
    pub fn stream(&self) -> &str {
        &self.head.stream
    }

    /// The positions that the block was appended with.
    #[must_use]
    pub fn positions(&self) -> RangeInclusive<u64> {
        self.head.position..=self.last_position
    }

    /// The first position of the block's atomic write, which may span blocks and streams.
    #[must_use]
    pub fn write_position(&self) -> u64 {
        self.head.position.saturating_sub(self.head.write_offset)
    }

    /// The versions that the block was appended with.
    #[must_use]
    pub fn versions(&self) -> RangeInclusive<u64> {
        self.head.version..=self.head.version + (self.last_position - self.head.position)
    }

    /// When the block's events were recorded, as the time of day.
    #[must_use]
    pub fn record_time(&self) -> LogTime {
        LogTime::from_millis(self.head.record_time_ms)
    }

    /// The block's size in the store, and about that in memory, in bytes.
    #[must_use]
    pub fn stored_bytes(&self) -> usize {
        self.head.encoded_len() + self.records.len()
    }

    /// The block's events, oldest first.
    pub fn events(&self) -> impl Iterator<Item = StoredEvent> {
        self.records().map(|record| self.event(record))
    }

    /// The block's event at a position.
    pub(crate) fn at(&self, position: u64) -> Option<StoredEvent> {
        let offset = u8::try_from(position.checked_sub(self.head.position)?).ok()?;
        let record = self.records().find(|record| self.records[record.bytes.start] == offset)?;
        Some(self.event(record))
    }

    pub(crate) const fn head(&self) -> &Arc<BlockHead> {
        &self.head
    }

    fn event(&self, Record { bytes, kind, body }: Record) -> StoredEvent {
        let head = Arc::clone(&self.head);
        let record = self.records.slice(bytes);
        let offset = u64::from(record[0]);
        let version = head.version + offset;
        let position = head.position + offset;
        StoredEvent { version, position, head, record, kind, body }
    }

    fn records(&self) -> impl Iterator<Item = Record> {
        let mut start = 0;
        core::iter::from_fn(move || {
            let all = &self.records[start..];
            // Skips the offset, and the 16 bytes of an id that is not derived.
            let mut rest = all.get(if self.head.id_salt.is_some() { 1 } else { 17 }..)?;
            let kind = delimited(&mut rest)?.len();
            let kind = all.len() - rest.len() - kind..all.len() - rest.len();
            let body = delimited(&mut rest)?.len();
            let size = all.len() - rest.len();
            start += size;
            Some(Record { bytes: start - size..start, kind, body: size - body })
        })
    }
}

/// Where a record is in its block, and where its type and body are in it.
struct Record {
    bytes: Range<usize>,
    kind: Range<usize>,
    body: usize,
}

/// An event as it is stored. It shares the memory of its block, and so does a clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEvent {
    /// The event's number in its stream, from 1.
    pub version: u64,
    /// The event's number in the global order, from 1.
    pub position: u64,
    head: Arc<BlockHead>,
    record: Bytes,
    kind: Range<usize>,
    body: usize,
}

impl StoredEvent {
    /// The name of the event's stream.
    #[must_use]
    pub fn stream(&self) -> &str {
        &self.head.stream
    }

    /// As [`Block::write_position`].
    #[must_use]
    pub fn write_position(&self) -> u64 {
        self.head.position.saturating_sub(self.head.write_offset)
    }

    /// The event's type.
    #[must_use]
    pub fn kind(&self) -> &str {
        if self.kind.is_empty() {
            return &self.head.kind;
        }
        core::str::from_utf8(&self.record[self.kind.clone()]).expect("its block was checked")
    }

    /// The event's id.
    #[must_use]
    pub fn id(&self) -> Uuid {
        let time = self.head.record_time_ms.saturating_add(self.head.time_offset_ms);
        match self.head.id_salt {
            Some(salt) => derive_id(LogTime::from_millis(time), self.position, salt),
            None => Uuid::from_slice(&self.record[1..17]).expect("an id has 16 bytes"),
        }
    }

    /// When the event was recorded, as the time of day.
    #[must_use]
    pub fn record_time(&self) -> LogTime {
        LogTime::from_millis(self.head.record_time_ms)
    }

    /// The event time, or else its record time, in whole milliseconds since 1970.
    #[must_use]
    pub fn time_ms(&self) -> i64 {
        let time = values(self.body(), EVENT_TIME).find_map(|time| Timestamp::decode(time).ok());
        millis(time, self.record_time())
    }

    /// Whether the event has an event time. Otherwise [`Self::time_ms`] is its record time.
    #[must_use]
    pub fn has_event_time(&self) -> bool {
        values(self.body(), EVENT_TIME).next().is_some()
    }

    /// The event's payload.
    #[must_use]
    pub fn data(&self) -> Option<&[u8]> {
        values(self.body(), DATA).next()
    }

    /// The event's key.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        values(self.body(), KEY).next()
    }

    /// The event's tags, in UTF-8.
    pub fn tags(&self) -> impl Iterator<Item = &[u8]> + Clone {
        values(self.body(), TAGS)
    }

    /// The names and values of the event's headers, in their order.
    pub fn headers(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> + Clone {
        values(self.body(), HEADERS).map(|header| {
            let name = values(header, HEADER_NAME).next().unwrap_or_default();
            (name, values(header, HEADER_VALUE).next())
        })
    }

    /// Whether the event's data, metadata and headers were removed.
    #[must_use]
    pub fn is_redacted(&self) -> bool {
        values(self.body(), REDACTED).next().is_some()
    }

    /// Whether the event matches one of the filters. Without filters, every event is selected.
    #[must_use]
    pub fn is_selected(&self, filters: &[EventFilter]) -> bool {
        let has_tag = |tag: &String| self.tags().any(|own| own == tag.as_bytes());
        filters.is_empty()
            || filters.iter().any(|filter| matches(filter, self.stream(), self.kind(), has_tag))
    }

    /// How many bytes [`StoredEvent::encode`] writes.
    #[must_use]
    pub fn size(&self) -> usize {
        let time = self.record_time().to_timestamp().encoded_len();
        let fields = [self.stream().len(), uuid::fmt::Hyphenated::LENGTH, self.kind().len(), time];
        fields.into_iter().map(field_bytes).sum::<usize>()
            + wire::uint64::encoded_len(VERSION, &self.version)
            + wire::uint64::encoded_len(POSITION, &self.position)
            + self.body().len()
    }

    /// Writes the event as a `RecordedEvent`, without allocating.
    pub fn encode(&self, to: &mut impl BufMut) {
        put_field(STREAM, self.stream().as_bytes(), to);
        wire::uint64::encode(VERSION, &self.version, to);
        wire::uint64::encode(POSITION, &self.position, to);
        put_field(
            ID,
            self.id().hyphenated().encode_lower(&mut Uuid::encode_buffer()).as_bytes(),
            to,
        );
        put_field(TYPE, self.kind().as_bytes(), to);
        wire::message::encode(RECORD_TIME, &self.record_time().to_timestamp(), to);
        to.put_slice(self.body());
    }

    /// Decodes the event. Its data, key and values of headers share the block's memory.
    ///
    /// # Errors
    /// If the event is malformed.
    pub fn decode(&self) -> Result<RecordedEvent, StoreError> {
        let body = RecordedEvent::decode(self.record.slice(self.body..)).map_err(|error| {
            let position = self.position;
            StoreError::Corrupt(format!("the event at position {position} is malformed: {error}"))
        })?;
        Ok(RecordedEvent {
            stream: self.stream().to_owned(),
            version: self.version,
            position: self.position,
            id: self.id().to_string(),
            r#type: self.kind().to_owned(),
            record_time: Some(self.record_time().to_timestamp()),
            ..body
        })
    }

    /// A copy of the event that does not keep its whole block in memory.
    pub(crate) fn detached(self) -> Self {
        Self { record: Bytes::copy_from_slice(&self.record), ..self }
    }

    /// Adds the event's record to a row that replaces its block.
    pub(crate) fn put(&self, row: &mut Vec<u8>) {
        row.extend_from_slice(&self.record);
    }

    /// Like [`StoredEvent::put`], with the content of another event.
    pub(crate) fn put_replaced(&self, row: &mut Vec<u8>, event: &Event) {
        self.head.put_event(row, (self.record[0], self.id(), &event.r#type), event);
    }

    /// Like [`StoredEvent::put`], without data, metadata and headers.
    pub(crate) fn put_redacted(&self, row: &mut Vec<u8>) {
        let mut body = Vec::new();
        let kept: &[_] = &[TAGS, CONTENT_TYPE, KEY, EVENT_TIME];
        plant!(RedactionKeepsHeaders => let kept = &[TAGS, CONTENT_TYPE, KEY, EVENT_TIME, HEADERS][..]);
        for &number in kept {
            values(self.body(), number).for_each(|value| put_field(number, value, &mut body));
        }
        wire::bool::encode(REDACTED, &true, &mut body);
        self.head.put_record(row, (self.record[0], self.id(), self.kind()), body.len());
        row.extend_from_slice(&body);
    }

    fn body(&self) -> &[u8] {
        &self.record[self.body..]
    }
}

/// An event time, or else the record time, in whole milliseconds since 1970.
pub(crate) fn millis(event_time: Option<Timestamp>, record_time: LogTime) -> i64 {
    let time = event_time.unwrap_or_else(|| record_time.to_timestamp());
    time.seconds.saturating_mul(1_000).saturating_add(i64::from(time.nanos / 1_000_000))
}

/// The id of an event that came without one. It has the form of RFC 9562, version 8: 48 bits of log time, 50
/// of the position and 24 of a salt, so that clusters differ.
pub(crate) fn derive_id(time: LogTime, position: u64, salt: u32) -> Uuid {
    let high = time.as_millis() << 16 | 0x8 << 12 | position >> 38 & 0xfff;
    let low = 0b10 << 62 | (position & ((1 << 38) - 1)) << 24 | u64::from(salt & 0xff_ffff);
    Uuid::from_u64_pair(high, low)
}

/// The position that an id was derived from, if it has that form.
pub(crate) fn position_in(id: Uuid) -> Option<u64> {
    let (high, low) = id.as_u64_pair();
    (id.get_version_num() == 8).then_some((high & 0xfff) << 38 | low >> 24 & ((1 << 38) - 1))
}

/// A block is stored under the last position that it was appended with.
pub(crate) fn block_key(last_position: u64) -> Key {
    Key::of(Table::Event).u64(last_position)
}

/// The size of a field with a value of this size; all numbers are below 16.
fn field_bytes(value_bytes: usize) -> usize {
    1 + wire::encoded_len_varint(value_bytes as u64) + value_bytes
}

fn put_field(number: u32, value: &[u8], to: &mut impl BufMut) {
    wire::encode_key(number, WireType::LengthDelimited, to);
    wire::encode_varint(value.len() as u64, to);
    to.put_slice(value);
}

/// Takes a length and that many bytes.
fn delimited<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(wire::decode_varint(bytes).ok()?).ok()?;
    bytes.split_off(..length)
}

/// Takes a field of a body, and returns its number and value.
fn field<'a>(bytes: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let key = u32::from(*bytes.split_off_first()?);
    // `redacted` is a varint of one byte. All other fields have a length.
    let value = if key == REDACTED << 3 { bytes.split_off(..1) } else { delimited(bytes) };
    Some((key >> 3, value?))
}

/// The values of the fields with a number.
fn values(mut bytes: &[u8], number: u32) -> impl Iterator<Item = &[u8]> + Clone {
    let fields = core::iter::from_fn(move || field(&mut bytes));
    fields.filter_map(move |(tag, value)| (tag == number).then_some(value))
}

pub(crate) fn matches(
    filter: &EventFilter,
    stream: &str,
    kind: &str,
    has_tag: impl Fn(&String) -> bool,
) -> bool {
    stream.starts_with(&filter.stream_prefix)
        && (filter.types.is_empty() || filter.types.iter().any(|wanted| wanted == kind))
        && filter.tags.iter().all(has_tag)
}

#[cfg(test)]
mod tests;
