//! Writes blocks with their indexes: new ones for appended events, and changed ones.

use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use crate::{
    cluster,
    core::{
        WriteBuffer, miscounted,
        rows::block::{
            BLOCK_EVENTS_MAX, Block, BlockHead, StoredEvent, block_key, body_bytes, millis,
        },
    },
    event::{
        index::Labels,
        span::{Span, id_key, span_key, stored_version},
        stream::StreamRow,
    },
};
use quorate_proto::event::v1::Event;
use quorate_store::StoreError;
use quorate_types::Position;

/// The maximum number of bytes of a block's records, unless a single one is larger. A read of one
/// event reads them all, and a change of one writes them all.
const BLOCK_BYTES_MAX: usize = 8 << 10;

/// Stores checked events at the end of a stream. An event without a type has `default_type`. The caller
/// stores `stream`.
pub(super) fn append(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    stream: &mut StreamRow,
    mut events: &[Event],
    default_type: &str,
) -> Result<(), StoreError> {
    let mut salt = None;
    while let Some(first) = events.first() {
        let is_derived = first.id.is_empty();
        if is_derived && salt.is_none() {
            // Derived ids use the highest 24 bits of the cluster's salt.
            salt = Some((cluster::salt(buffer)? >> 40) as u32);
        }
        let head = BlockHead {
            stream: name.to_owned(),
            kind: kind(first, default_type).to_owned(),
            version: stream.version + 1,
            position: buffer.head.position.next().value(),
            record_time_ms: buffer.time_of_day().as_millis(),
            id_salt: if is_derived { salt } else { None },
            time_offset_ms: buffer.now.as_millis() - buffer.time_of_day().as_millis(),
            write_offset: buffer.events_of_unit(),
        };
        let mut count = 0;
        let mut bytes = 0;
        for event in events.iter().take(BLOCK_EVENTS_MAX) {
            let kind = Some(kind(event, default_type)).filter(|kind| *kind != head.kind);
            // An estimate of the record's size. An id that the client chose adds its 16 bytes.
            let size =
                if is_derived { 6 } else { 22 } + kind.map_or(0, str::len) + body_bytes(event);
            if count > 0 && (event.id.is_empty() != is_derived || bytes + size > BLOCK_BYTES_MAX) {
                break;
            }
            count += 1;
            bytes += size;
        }
        let block_events = events.split_off(..count).expect("they were counted");
        append_block(buffer, stream, head, block_events, bytes, default_type);
    }
    Ok(())
}

fn kind<'a>(event: &'a Event, default_type: &'a str) -> &'a str {
    if event.r#type.is_empty() { default_type } else { &event.r#type }
}

fn append_block(
    buffer: &mut WriteBuffer<'_>,
    stream: &mut StreamRow,
    head: BlockHead,
    events: &[Event],
    bytes: usize,
    default_type: &str,
) {
    let now = buffer.time_of_day();
    if !stream.exists() {
        stream.create_time_ms = now.as_millis();
        stream.deleted = false;
        stream.event_time_max = i64::MIN;
    }
    if stream.id == 0 {
        stream.id = head.position;
    }
    let mut row = head.start_row(bytes);
    let mut labels = Labels::default();
    let mut number = Vec::new();
    for (offset, event) in (0..=u8::MAX).zip(events) {
        stream.version += 1;
        stream.event_time_max = stream.event_time_max.max(millis(event.event_time, now));
        let mut id = Uuid::nil();
        if head.id_salt.is_none() {
            id = Uuid::try_parse(&event.id).expect("the id was checked");
            number.clear();
            prost::encoding::encode_varint(stream.version, &mut number);
            buffer.put_copy(id_key(stream, id), &number);
        }
        let kind = kind(event, default_type);
        head.put_event(&mut row, (offset, id, kind), event);
        labels.insert(kind, event.tags.iter().map(String::as_bytes));
    }
    let count = events.len() as u64;
    let id_salt = head.id_salt;
    let row = Bytes::from(row);
    stream.last_position = head.position + count - 1;
    buffer.head.position = Position::new(stream.last_position);
    let block = Block::new(Arc::new(head), stream.last_position, &row);
    let size: u64 = block.events().map(|event| event.size() as u64).sum();
    stream.bytes_end += size;
    stream.bytes_stored += size;
    stream.events_stored += count;
    stream.derived_ids |= id_salt.is_some();
    let span = Span {
        last: 0,
        position: stream.last_position,
        count,
        bytes_end: stream.bytes_end,
        time_ms: buffer.now.as_millis(),
        event_time_max: stream.event_time_max,
        labels: labels.summary(),
        id_salt,
        exempt_count: stream.exempt_count,
        exempt_bytes: stream.exempt_bytes,
    };
    buffer.put(block_key(span.position), row);
    buffer.save(span_key(stream, stream.version), &span);
    labels.replace(&Labels::default(), buffer, span.position);
    buffer.applied.events.push(block);
}

/// What happens to a stored event.
#[derive(Clone, Debug)]
pub(crate) enum Edit {
    /// The event stays unchanged.
    Keep,
    /// The event is deleted. The caller must have notified the consumer groups
    /// (`group::AffectedGroups`).
    Remove,
    /// The event gets this content. Its id, numbers and record time stay.
    Replace(Box<Event>),
    /// The event loses its data, metadata and headers.
    Redact,
}

/// Changes a block, its indexes and the statistics in `stream`, which the caller stores. Writes
/// nothing if all events are kept.
pub(crate) fn rewrite(
    buffer: &mut WriteBuffer<'_>,
    stream: &mut StreamRow,
    span: &Span,
    block: &Block,
    mut edit: impl FnMut(&StoredEvent) -> Edit,
) -> Result<(), StoreError> {
    let before: Vec<StoredEvent> = block.events().collect();
    let mut row = block.head().start_row(0);
    let head_bytes = row.len();
    let mut is_changed = false;
    for event in &before {
        let edit = edit(event);
        is_changed |= !matches!(edit, Edit::Keep);
        match edit {
            Edit::Keep => event.put(&mut row),
            Edit::Replace(content) => event.put_replaced(&mut row, &content),
            Edit::Redact => event.put_redacted(&mut row),
            Edit::Remove if span.id_salt.is_some() => {}
            Edit::Remove => {
                let key = id_key(stream, event.id());
                // Another event may have used the id since this one was trimmed.
                if stored_version(buffer, &key)? == Some(event.version) {
                    buffer.delete(key);
                }
            }
        }
    }
    if !is_changed {
        return Ok(());
    }
    let mut after = Vec::new();
    if row.len() == head_bytes {
        buffer.delete(block_key(span.position));
        buffer.delete(span_key(stream, span.last));
    } else {
        let row = Bytes::copy_from_slice(&row);
        after.extend(Block::new(Arc::clone(block.head()), span.position, &row).events());
        buffer.put(block_key(span.position), row);
    }
    let labels = Labels::of(&after);
    labels.replace(&Labels::of(&before), buffer, span.position);
    if !after.is_empty() && labels.summary() != span.labels {
        let summarized = Span { last: 0, labels: labels.summary(), ..*span };
        buffer.save(span_key(stream, span.last), &summarized);
    }
    let size = |events: &[StoredEvent]| events.iter().map(|event| event.size() as u64).sum::<u64>();
    let bytes = (stream.bytes_stored + size(&after)).checked_sub(size(&before));
    let count = stream.events_stored.checked_sub((before.len() - after.len()) as u64);
    let (Some(bytes), Some(count)) = (bytes, count) else {
        return Err(miscounted("removed events"));
    };
    stream.bytes_stored = bytes;
    stream.events_stored = count;
    Ok(())
}
