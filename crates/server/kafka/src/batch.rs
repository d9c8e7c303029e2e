//! Record batches of format 2: from a producer's batch to events, and from stored events to a batch.
//!
//! A record's key, value, headers and timestamp are an event's key, data, headers and event time.
//! Keys and values are not copied on the way in.

use bytes::Bytes;
use prost_types::Timestamp;

use crate::{
    codec::{Decoded, Malformed, Reader, Writer},
    compress::compress,
    compression::{self, decompress},
    errors::{Code, Failure},
};
use quorate_api::kafka::{Partition, RECORDS_MAX, StoredEvent, TYPE_BYTES_MAX};
use quorate_proto::{
    RECORD_TYPE, TYPE_HEADER,
    event::v1::{Event, Header},
    kafka::v1::ProducerSequence,
};

/// The largest size of a batch's records without compression, in bytes. As events they have up to
/// 3 MiB more, which still fits one entry of the log (decision 70).
const BYTES_MAX: usize = 10 << 20;

/// The most headers of all records of a batch: more than fit into 1 MiB of Kafka's format. Each takes
/// 28 times its smallest encoding in memory, so the 5 million that fit into [`BYTES_MAX`] are too many.
const HEADERS_MAX: usize = 1 << 19;

/// A record counts as this many headers, because it takes memory too. It has at least 7 bytes, a header 2.
const RECORD_WEIGHT: usize = 3;

/// Beyond 1 MiB, so many bytes of records count as a header. Any batch may have [`RECORDS_MAX`] headers.
const BYTES_PER_HEADER: usize = 32;

/// The attributes of a batch: the codec, `LogAppendTime`, and the marks of transactions.
const CODEC_MASK: i16 = 0x07;
const APPEND_TIME: i16 = 0x08;
const TRANSACTION_MASK: i16 = 0x30;

/// The offset of the attributes' byte that holds the codec.
const CODEC_AT: usize = 22;

/// The offset of the number of records.
const COUNT_AT: usize = 57;
/// The size of the producer's id, epoch and first sequence number, which precede that number.
const PRODUCER_BYTES: usize = 14;
/// The size of the first offset and the length. The length does not count them.
const PREFIX_BYTES: usize = 12;

/// The timestamp of a record that has none.
const NO_TIMESTAMP: i64 = -1;

/// A producer's batch.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) sequence: Option<ProducerSequence>,
    /// The records without compression.
    pub(crate) records: Bytes,
    /// The number of records, according to the producer.
    count: i32,
    /// The base of the records' timestamps.
    time_ms: i64,
}

impl From<Malformed> for Failure {
    fn from(Malformed { reason, .. }: Malformed) -> Self {
        Self::new(Code::INVALID_RECORD, format!("the batch is malformed: {reason}"))
    }
}

fn too_large(limit: usize, what: &str) -> Failure {
    let message = format!("the batch has more than {limit} {what}: send smaller batches");
    Failure::new(Code::MESSAGE_TOO_LARGE, message)
}

pub(crate) fn too_many_bytes(limit: usize) -> Failure {
    if limit < BYTES_MAX {
        return too_large(limit, "bytes as sent, the node's --message-bytes-max");
    }
    too_large(BYTES_MAX, "bytes without compression")
}

/// Decodes the records of a partition in a Produce request, which must be one batch.
pub(crate) fn decode(whole: &Bytes) -> Result<Batch, Failure> {
    let mut batch = Reader::new(whole, false);
    let _offset = batch.i64()?;
    let length = batch.i32()?;
    let _epoch = batch.i32()?;
    let format = batch.i8()?;
    if format != 2 {
        let message =
            format!("the records have format {format}: use a client for Kafka 0.11 or later");
        return Err(Failure::new(Code::UNSUPPORTED_FOR_MESSAGE_FORMAT, message));
    }
    if usize::try_from(length) != Ok(whole.len() - PREFIX_BYTES) {
        return Err(Malformed::new("a partition must have exactly one").into());
    }
    if batch.i32()?.cast_unsigned() != crc32c::crc32c(batch.rest()) {
        return Err(Failure::new(Code::CORRUPT_MESSAGE, "the batch has a wrong checksum"));
    }
    let attributes = batch.i16()?;
    let _last_delta = batch.i32()?;
    let time_ms = batch.i64()?;
    let _max_time = batch.i64()?;
    let producer_id = batch.i64()?;
    let epoch = batch.i16()?;
    let first_sequence = batch.i32()?;
    let count = batch.i32()?;
    if attributes & TRANSACTION_MASK != 0 {
        let message = "Kafka's transactions are not supported: unset transactional.id";
        return Err(Failure::new(Code::INVALID_RECORD, message));
    }
    let sequence = match (producer_id.try_into(), epoch.try_into(), first_sequence.try_into()) {
        (Ok(producer_id), Ok(epoch), Ok(first_sequence)) => {
            Some(ProducerSequence { producer_id, epoch, first_sequence })
        }
        (Ok(_), ..) => return Err(Malformed::new("its epoch or its sequence is negative").into()),
        (Err(_), ..) => None,
    };
    let records = match attributes & CODEC_MASK {
        _ if batch.rest().len() > BYTES_MAX => Err(compression::Error::TooLarge),
        0 => Ok(batch.share(batch.rest())),
        codec => decompress(codec, batch.rest(), BYTES_MAX).map(Bytes::from),
    };
    let records = records.map_err(|error| match error {
        compression::Error::TooLarge => too_many_bytes(BYTES_MAX),
        compression::Error::Corrupt => Malformed::new("it cannot be decompressed").into(),
    })?;
    Ok(Batch { sequence, records, count, time_ms })
}

/// Whether a batch that is not decoded yet names a codec.
pub(crate) fn is_compressed(whole: &[u8]) -> bool {
    codec(whole) != 0
}

/// The codec of a batch that is not decoded yet, by Kafka's number; 0 is none.
pub(crate) fn codec(whole: &[u8]) -> u32 {
    whole.get(CODEC_AT).map_or(0, |byte| u32::from(*byte) & CODEC_MASK as u32)
}

/// The number of records that such a batch states. [`events`] refuses it if that is wrong.
pub(crate) fn stated_count(whole: &[u8]) -> usize {
    let count = whole.get(COUNT_AT..).and_then(<[u8]>::first_chunk::<4>);
    count.map_or(1, |count| u32::from_be_bytes(*count) as usize).clamp(1, RECORDS_MAX)
}

/// The id with the epoch of the producer of a batch that is not decoded yet, and its first sequence
/// number. `None` if the producer is not idempotent.
pub(crate) fn stated_sequence(whole: &[u8]) -> Option<([u8; 10], u32)> {
    let (producer, sequence) = whole.get(COUNT_AT - PRODUCER_BYTES..)?.split_first_chunk::<10>()?;
    let sequence = u32::from_be_bytes(*sequence.first_chunk()?);
    (producer[0].cast_signed() >= 0).then_some((*producer, sequence))
}

/// The events of a batch. They take up to 35 times its size.
pub(crate) fn events(batch: &Batch) -> Result<Vec<Event>, Failure> {
    let records = &batch.records;
    // The first pass only counts, so that the events are allocated once.
    let mut reader = Reader::new(records, false);
    let mut count = 0;
    while !reader.rest().is_empty() {
        field(&mut reader)?;
        count += 1;
        if count > RECORDS_MAX {
            return Err(too_large(RECORDS_MAX, "records"));
        }
    }
    if usize::try_from(batch.count) != Ok(count) || count == 0 {
        return Err(Malformed::new("its number of records is wrong").into());
    }
    let used = RECORD_WEIGHT * count + records.len().saturating_sub(1 << 20) / BYTES_PER_HEADER;
    let headers_max = HEADERS_MAX.saturating_sub(used).max(RECORDS_MAX);
    let mut reader = Reader::new(records, false);
    let mut headers_left = headers_max;
    let mut events = Vec::with_capacity(count);
    for _ in 0..count {
        let length = reader.varint()?;
        let before = reader.rest().len();
        let _attributes = reader.i8()?;
        let time_delta = reader.varint()?;
        let _offset = reader.varint()?;
        let time_ms = batch.time_ms.saturating_add(time_delta);
        let mut event = Event {
            key: field(&mut reader)?.map(|key| reader.share(key)),
            data: field(&mut reader)?.map(|data| reader.share(data)),
            event_time: (time_ms != NO_TIMESTAMP).then(|| Timestamp {
                seconds: time_ms.div_euclid(1_000),
                nanos: time_ms.rem_euclid(1_000) as i32 * 1_000_000,
            }),
            ..Event::default()
        };
        let headers = usize::try_from(reader.varint()?).unwrap_or(0);
        let left = headers_left.checked_sub(headers);
        headers_left = left.ok_or_else(|| too_large(headers_max, "headers"))?;
        event.headers.reserve_exact(headers.min(reader.rest().len() / 2));
        for _ in 0..headers {
            let name = field(&mut reader)?.and_then(|name| str::from_utf8(name).ok());
            let name = name.ok_or(Malformed::new("the name of a header is not UTF-8"))?.to_owned();
            let value = field(&mut reader)?.map(|value| reader.share(value));
            event.headers.push(Header { name, value });
        }
        if usize::try_from(length) != Ok(before - reader.rest().len()) {
            return Err(Malformed::new("a record has a wrong length").into());
        }
        if let Some(kind) = event.headers.last().and_then(type_in) {
            event.r#type = kind.to_owned();
            event.headers.pop();
        }
        events.push(event);
    }
    Ok(events)
}

/// Bytes after their length as a varint; a negative length is null.
fn field<'a>(reader: &mut Reader<'a>) -> Decoded<Option<&'a [u8]>> {
    usize::try_from(reader.varint()?).ok().map(|length| reader.take(length)).transpose()
}

/// The type that a record's last header gives its event, if a consumer then gets that header back.
fn type_in(header: &Header) -> Option<&str> {
    if header.name != TYPE_HEADER {
        return None;
    }
    let value = header.value.as_ref()?;
    let is_valid = (1..=TYPE_BYTES_MAX).contains(&value.len()) && !value.contains(&0);
    str::from_utf8(value).ok().filter(|kind| is_valid && *kind != RECORD_TYPE)
}

/// Writes events of one partition as batches, with a codec if that gains.
pub(crate) fn encode(
    mut events: &[StoredEvent],
    partition: &Partition,
    codec: u32,
    out: &mut Writer,
) {
    while let Some(first) = events.first() {
        let is_near = |event: &StoredEvent| i32::try_from(event.version - first.version).is_ok();
        let mut count = events.partition_point(is_near);
        // With `LogAppendTime`, all records of a batch have one timestamp.
        let stamp = |event: &StoredEvent| {
            (partition.has_append_time && !event.has_event_time()).then(|| event.record_time())
        };
        let first_stamp = stamp(first);
        count = events[..count].iter().take_while(|event| stamp(event) == first_stamp).count();
        let batch;
        (batch, events) = events.split_at(count);
        out.i64(partition.offset_of(first.version).cast_signed());
        let start = out.begin_sized();
        // No leader epoch, and the format.
        out.i32(-1);
        out.i8(2);
        // The checksum, like the latest timestamp below, is filled in after the records.
        out.i32(0);
        let checked = out.buffer.len();
        out.i16(if first_stamp.is_some() { APPEND_TIME } else { 0 });
        out.i32((batch[batch.len() - 1].version - first.version) as i32);
        let base_time_ms = first.time_ms();
        out.i64(base_time_ms);
        let latest_at = out.buffer.len();
        let mut latest_ms = base_time_ms;
        out.i64(0);
        // No producer, epoch and sequence.
        out.buffer.extend_from_slice(&[0xff; PRODUCER_BYTES]);
        out.i32(batch.len() as i32);
        let records_at = out.buffer.len();
        for event in batch {
            let offset_delta = (event.version - first.version).cast_signed();
            let time_ms = event.time_ms();
            latest_ms = latest_ms.max(time_ms);
            record(event, time_ms - base_time_ms, offset_delta, out);
        }
        out.buffer[latest_at..latest_at + 8].copy_from_slice(&latest_ms.to_be_bytes());
        if let Some(compressed) = compress(codec, &out.buffer[records_at..]) {
            out.buffer.truncate(records_at);
            out.buffer.extend_from_slice(&compressed);
            out.buffer[checked + 1] |= codec as u8;
        }
        let checksum = crc32c::crc32c(&out.buffer[checked..]);
        out.buffer[checked - 4..checked].copy_from_slice(&checksum.to_be_bytes());
        out.end_sized(start);
    }
}

fn record(event: &StoredEvent, time_delta: i64, offset_delta: i64, out: &mut Writer) {
    let key = event.key();
    let data = event.data();
    let kind = event.kind();
    let typed = (kind != RECORD_TYPE).then_some((TYPE_HEADER.as_bytes(), Some(kind.as_bytes())));
    let mut count = 0;
    let mut size = 1 + field_size(key) + field_size(data);
    for (name, value) in event.headers().chain(typed) {
        count += 1;
        size += field_size(Some(name)) + field_size(value);
    }
    size += varint_size(time_delta) + varint_size(offset_delta) + varint_size(count);
    out.varint(size as i64);
    out.i8(0);
    out.varint(time_delta);
    out.varint(offset_delta);
    write_field(key, out);
    write_field(data, out);
    out.varint(count);
    for (name, value) in event.headers().chain(typed) {
        write_field(Some(name), out);
        write_field(value, out);
    }
}

fn write_field(bytes: Option<&[u8]>, out: &mut Writer) {
    out.varint(bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.buffer.extend_from_slice(bytes.unwrap_or_default());
}

fn field_size(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint_size(bytes.len() as i64) + bytes.len())
}

const fn varint_size(value: i64) -> usize {
    let zigzag = ((value << 1) ^ (value >> 63)).cast_unsigned();
    (zigzag | 1).ilog2() as usize / 7 + 1
}
