//! The index of a stream: one small row for each of its blocks, under the stream's id and the
//! block's last version. A span locates its block, and summarizes it so that most searches need not
//! read the block.

use uuid::Uuid;

use crate::{
    core::{
        Key, Table, miscounted,
        rows::{
            block::{Block, derive_id, position_in},
            tables::last_number,
            write_buffer,
        },
    },
    event::stream::StreamRow,
};
use quorate_store::{Reader, Row, Rows, StoreError};
use quorate_types::LogTime;

/// A block's row in the index of its stream. It describes the block as it was appended.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Span {
    /// The block's last version. The field is 0 in the row, because the key has it.
    #[prost(uint64, tag = "1")]
    pub(crate) last: u64,
    /// The block's last position.
    #[prost(uint64, tag = "2")]
    pub(crate) position: u64,
    /// How many versions the block covers.
    #[prost(uint64, tag = "3")]
    pub(crate) count: u64,
    /// The total size of the stream's events up to the block's last one, in bytes.
    #[prost(uint64, tag = "4")]
    pub(crate) bytes_end: u64,
    /// The log time of the append, in milliseconds.
    #[prost(uint64, tag = "5")]
    pub(crate) time_ms: u64,
    /// The largest `StoredEvent::time_ms` of the stream up to the block's last event, including
    /// removed events since the stream was last deleted.
    #[prost(sint64, tag = "6")]
    pub(crate) event_time_max: i64,
    /// A Bloom filter of the block's types and tags (`index.rs`).
    #[prost(fixed64, tag = "7")]
    pub(super) labels: u64,
    /// Set if the ids of the block's events are derived, and have no rows.
    #[prost(uint32, optional, tag = "8")]
    pub(super) id_salt: Option<u32>,
    /// [`StreamRow::exempt_count`] before the block.
    #[prost(uint64, tag = "20")]
    pub(super) exempt_count: u64,
    /// [`StreamRow::exempt_bytes`] before the block.
    #[prost(uint64, tag = "21")]
    pub(super) exempt_bytes: u64,
}

impl Span {
    /// The block's first version.
    pub(crate) const fn first(&self) -> u64 {
        self.last - (self.count - 1)
    }

    /// The log time of the append.
    pub(crate) const fn time(&self) -> LogTime {
        LogTime::from_millis(self.time_ms)
    }

    /// The position of one of the block's versions; for an earlier version, the one before its
    /// first.
    pub(crate) fn position_of(&self, version: u64) -> u64 {
        self.position - self.last.saturating_sub(version).min(self.count)
    }

    /// Reads the span's block.
    pub(crate) fn block(&self, reader: &dyn Reader) -> Result<Block, StoreError> {
        Block::load(reader, self.position)
    }

    /// The total size of the stream's events up to a version that the span covers, in bytes.
    pub(super) fn bytes_through(
        &self,
        reader: &dyn Reader,
        version: u64,
    ) -> Result<u64, StoreError> {
        if version >= self.last {
            return Ok(self.bytes_end);
        }
        let block = self.block(reader)?;
        let later = block.events().filter(|event| event.version > version);
        Ok(self.bytes_end.saturating_sub(later.map(|event| event.size() as u64).sum()))
    }

    /// Decodes a row of the index, as a scan returns it.
    pub(crate) fn parse(row: Row) -> Result<Self, StoreError> {
        let (key, value) = row;
        let span = Self { last: last_number(&key)?, ..write_buffer::decode(value)? };
        if span.count == 0 || span.count > span.last.min(span.position) {
            return Err(miscounted("events"));
        }
        Ok(span)
    }
}

pub(crate) fn span_key(stream: &StreamRow, last_version: u64) -> Key {
    Key::of(Table::StreamEvent).u64(stream.id).u64(last_version)
}

/// The rows of the spans that end with a version or later.
pub(super) fn span_rows<'a>(reader: &'a dyn Reader, stream: &StreamRow, from: u64) -> Rows<'a> {
    let end = stream.version.saturating_add(1);
    reader.scan(&span_key(stream, from.min(end)), Some(&span_key(stream, end)))
}

/// The spans that end with a version or later, in their order. They include removed events that are not
/// swept yet.
pub(crate) fn spans<'a>(
    reader: &'a dyn Reader,
    stream: &StreamRow,
    from: u64,
) -> impl Iterator<Item = Result<Span, StoreError>> + use<'a> {
    span_rows(reader, stream, from).map(|row| Span::parse(row?))
}

/// The span of a version that is not swept, or the next one if compaction has left a gap there.
pub(crate) fn span_at(
    reader: &dyn Reader,
    stream: &StreamRow,
    version: u64,
) -> Result<Span, StoreError> {
    spans(reader, stream, version).next().unwrap_or_else(|| Err(miscounted("events")))
}

/// The last version of a stream above `low` for which `holds` is true, given the version's span; `low`
/// if there is none. `holds` must be true for all versions up to some point and false after it. Checks
/// few versions if that point is near `low`, and never more than twice the logarithm of their number.
pub(crate) fn last_version_where(
    reader: &dyn Reader,
    stream: &StreamRow,
    low: u64,
    holds: &dyn Fn(&Span, u64) -> Result<bool, StoreError>,
) -> Result<u64, StoreError> {
    let mut low = low;
    let mut high = stream.version;
    // A galloping search: the step doubles until a probe fails. Then it is 0, and a bisection
    // follows.
    let mut step = 1;
    let mut known: Option<Span> = None;
    while low < high {
        let probe =
            if step > 0 { low.saturating_add(step).min(high) } else { low.midpoint(high + 1) };
        let span = match known.filter(|span| (span.first()..=span.last).contains(&probe)) {
            Some(span) => span,
            None => *known.insert(span_at(reader, stream, probe)?),
        };
        if holds(&span, probe)? {
            low = probe;
            step *= 2;
        } else {
            high = probe - 1;
            step = 0;
        }
    }
    Ok(low)
}

/// The last version to remove from a stream with exempt events, so that its other events are within
/// limits of count and bytes; 0 is unlimited. The newest event stays.
pub(super) fn trim_point_without_exempt(
    reader: &dyn Reader,
    stream: &StreamRow,
    max_count: u64,
    max_bytes: u64,
) -> Result<u64, StoreError> {
    let excess = |all: u64, limit: u64| if limit == 0 { 0 } else { all.saturating_sub(limit) };
    let count = excess(stream.version.saturating_sub(stream.exempt_count), max_count);
    let bytes = excess(stream.bytes_end.saturating_sub(stream.exempt_bytes), max_bytes);
    if count == 0 && bytes == 0 {
        return Ok(stream.trimmed);
    }
    // An event is removed if too few of the counted ones precede it.
    last_version_where(reader, stream, stream.trimmed, &|span, version| {
        let bytes_before = span.bytes_through(reader, version - 1)?;
        Ok(version < stream.version
            && ((version - 1).saturating_sub(span.exempt_count) < count
                || bytes_before.saturating_sub(span.exempt_bytes) < bytes))
    })
}

/// The last retained version whose position is at most `position`; the last trimmed one if there is none.
pub(crate) fn version_until(
    reader: &dyn Reader,
    stream: &StreamRow,
    position: u64,
) -> Result<u64, StoreError> {
    last_version_where(reader, stream, stream.trimmed, &|span, version| {
        Ok(span.position_of(version) <= position)
    })
}

/// The key under which the version of an id is stored, if a client chose that id.
pub(super) fn id_key(stream: &StreamRow, id: Uuid) -> [u8; 25] {
    let mut key = [Table::EventId as u8; 25];
    key[1..9].copy_from_slice(&stream.id.to_be_bytes());
    key[9..].copy_from_slice(id.as_bytes());
    key
}

/// The version under a key from [`id_key`].
pub(super) fn stored_version(reader: &dyn Reader, key: &[u8]) -> Result<Option<u64>, StoreError> {
    let read = |row: bytes::Bytes| prost::encoding::decode_varint(&mut &row[..]);
    reader.get(key)?.map(read).transpose().map_err(|_| miscounted("event ids"))
}

/// The version of the retained event with an id.
pub(super) fn find_id(
    reader: &dyn Reader,
    stream: &StreamRow,
    id: Uuid,
) -> Result<Option<u64>, StoreError> {
    if stream.trimmed == stream.version {
        return Ok(None);
    }
    if let Some(version) = stored_version(reader, &id_key(stream, id))?
        && version > stream.trimmed
    {
        return Ok(Some(version));
    }
    // A derived id has no row, but contains its position. The id of the event there is derived
    // again and compared.
    let Some(position) =
        position_in(id).filter(|position| stream.derived_ids && *position <= stream.last_position)
    else {
        return Ok(None);
    };
    let version = version_until(reader, stream, position)?;
    if version == stream.trimmed {
        return Ok(None);
    }
    let span = span_at(reader, stream, version)?;
    if span.position_of(version) != position {
        return Ok(None);
    }
    let Some(salt) = span.id_salt else { return Ok(None) };
    let is_stored = |span: Span| Ok::<_, StoreError>(span.block(reader)?.at(position).is_some());
    // A large event is alone in its block, so this reads little.
    let is_kept = version >= span.first() && (span.count == 1 || is_stored(span)?);
    Ok((is_kept && derive_id(span.time(), position, salt) == id).then_some(version))
}
