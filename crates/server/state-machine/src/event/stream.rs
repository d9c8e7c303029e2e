//! The rows of an event stream: its figures, and its versions, which point to positions in the
//! order of all events.
//!
//! An event is stored once, under its position. The versions of a stream point to positions, and
//! its event ids to versions, so that a retried append is recognized.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use uuid::Uuid;

use crate::{
    apply::outcome::invalid,
    limits::{STREAM_BYTES_MAX, check_text},
    rows::{
        tables::{Fields, Key, Table},
        write_buffer,
    },
};
use quorate_proto::{
    AUDIT_STREAM,
    command::v1::{Reason, Refusal},
    event::v1::{RecordedEvent, Stream},
    refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::{LogTime, Position};

/// A stream as it is stored. The row stays when the stream is deleted, so that its versions
/// continue.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct StreamRow {
    /// The version of its last event.
    #[prost(uint64, tag = "1")]
    pub(crate) version: u64,
    /// The position of its last event.
    #[prost(uint64, tag = "2")]
    pub(crate) last_position: u64,
    /// When its first event was recorded, in milliseconds of log time.
    #[prost(uint64, tag = "3")]
    pub(crate) create_time_ms: u64,
    /// Events up to and including this version were trimmed.
    #[prost(uint64, tag = "4")]
    pub(crate) trimmed: u64,
    /// The rows of events up to and including this version are deleted.
    #[prost(uint64, tag = "5")]
    pub(crate) swept: u64,
    /// The total size of its events, including trimmed ones, in bytes.
    #[prost(uint64, tag = "6")]
    pub(crate) bytes_end: u64,
    /// The total size of its trimmed events, in bytes.
    #[prost(uint64, tag = "7")]
    pub(crate) bytes_trimmed: u64,
    /// Whether it was deleted and no event was appended since.
    #[prost(bool, tag = "8")]
    pub(crate) deleted: bool,
    /// How long events are kept, in milliseconds of log time; 0 is unlimited.
    #[prost(uint64, tag = "9")]
    pub(crate) max_age_ms: u64,
    /// How many events are kept; 0 is unlimited.
    #[prost(uint64, tag = "10")]
    pub(crate) max_count: u64,
    /// How many bytes of events are kept; 0 is unlimited.
    #[prost(uint64, tag = "11")]
    pub(crate) max_bytes: u64,
    /// The next time at which events become too old, in milliseconds of log time; 0 sets no timer.
    #[prost(uint64, tag = "12")]
    pub(crate) age_due_ms: u64,
}

impl StreamRow {
    /// Whether the stream exists for readers and writers.
    pub(crate) const fn exists(&self) -> bool {
        self.version > 0 && !self.deleted
    }

    /// Whether it has retention limits of its own.
    pub(crate) const fn is_limited(&self) -> bool {
        self.max_age_ms > 0 || self.max_count > 0 || self.max_bytes > 0
    }

    /// What it counts towards a quota, in bytes.
    pub(crate) const fn usage(&self, name: &[u8]) -> u64 {
        let bytes = name.len() as u64 + self.bytes_end.saturating_sub(self.bytes_trimmed);
        if self.exists() || self.is_limited() { bytes } else { 0 }
    }

    /// Whether rows of removed events are still stored.
    pub(crate) const fn owes(&self) -> bool {
        self.swept < self.trimmed
    }

    /// The first version that is kept, or the next one if there is none.
    pub(crate) fn first_version(&self) -> Result<u64, StoreError> {
        self.trimmed.checked_add(1).ok_or_else(malformed)
    }

    /// The stream as it is shown to readers, without its limits (`limits.rs`).
    pub(crate) fn describe(&self, name: &str) -> Result<Stream, StoreError> {
        let at = LogTime::from_millis(self.create_time_ms);
        Ok(Stream {
            name: name.to_owned(),
            version: self.version,
            last_position: self.last_position,
            create_time: (self.create_time_ms > 0).then(|| at.to_timestamp()),
            first_version: self.first_version()?,
            bytes: self.bytes_end.checked_sub(self.bytes_trimmed).ok_or_else(malformed)?,
            deleted: self.deleted,
            ..Stream::default()
        })
    }
}

fn malformed() -> StoreError {
    StoreError::Corrupt("a stream's figures are malformed".to_owned())
}

/// Checks that a reader starts at the latest with the next event, so that it passes over no new
/// ones. `from` and `last` are versions of `stream`, or positions if that is empty.
///
/// # Errors
/// The refusal, which contains `last`.
pub fn check_start(stream: &str, from: u64, last: u64) -> Result<(), Refusal> {
    if from <= last.saturating_add(1) {
        return Ok(());
    }
    let what = if stream.is_empty() { "position" } else { "version" };
    let message = format!(
        "{what} {from} is after the next event: the last {what} is {last}; start there or at the end"
    );
    Err(refusal(Reason::FutureRevision, message).with(&format!("last_{what}"), last))
}

/// The first and last version of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamBounds {
    /// The first version that is kept; if none is, one more than `last`. At least 1.
    pub first: u64,
    /// The version of its last event, kept or not; 0 if there was none.
    pub last: u64,
    /// Whether it exists: an event was appended, and the stream was not deleted since.
    pub exists: bool,
}

impl StreamBounds {
    /// The first version to read for a read that starts at `from`; 0 starts at the first that is
    /// kept.
    ///
    /// # Errors
    /// The refusal for a version that was removed. It contains the first that is kept.
    pub fn start(&self, stream: &str, from: u64) -> Result<u64, Refusal> {
        if from == 0 {
            return Ok(self.first);
        }
        if from >= self.first {
            return Ok(from);
        }
        let message = format!(
            "stream \"{stream}\" begins with version {}, because earlier events were removed: read \
             from there, or from 0 for the first that is kept",
            self.first
        );
        Err(refusal(Reason::Trimmed, message)
            .with("stream", stream)
            .with("from", from)
            .with("first_version", self.first)
            .with("last_version", self.last))
    }
}

/// The type and tags of an event.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Labels {
    /// The type.
    #[prost(string, tag = "1")]
    pub(crate) kind: String,
    /// The tags.
    #[prost(string, repeated, tag = "2")]
    pub(crate) tags: Vec<String>,
}

/// The row of one version of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VersionRow {
    pub(crate) position: Position,
    /// The total size of the stream's events up to and including this one, in bytes.
    pub(crate) bytes_end: u64,
    pub(crate) time: LogTime,
    pub(crate) id: Uuid,
    pub(crate) labels: Labels,
}

impl VersionRow {
    /// The size of the row without the labels.
    const FIXED_BYTES: usize = 40;

    pub(crate) fn encode(&self) -> Bytes {
        let mut row = Vec::with_capacity(2 * Self::FIXED_BYTES);
        for number in [self.position.value(), self.bytes_end, self.time.as_millis()] {
            row.extend_from_slice(&number.to_be_bytes());
        }
        row.extend_from_slice(self.id.as_bytes());
        row.extend_from_slice(&self.labels.encode_to_vec());
        row.into()
    }

    fn decode(row: &[u8]) -> Result<Self, StoreError> {
        let mut fields = Fields::of_value(row);
        let (position, bytes_end) = (Position::new(fields.u64()?), fields.u64()?);
        let time = LogTime::from_millis(fields.u64()?);
        let id = Uuid::from_u64_pair(fields.u64()?, fields.u64()?);
        Ok(Self { position, bytes_end, time, id, labels: Self::labels_in(row)? })
    }

    /// Only the labels, from the encoded row.
    pub(crate) fn labels_in(row: &[u8]) -> Result<Labels, StoreError> {
        let labels = row.get(Self::FIXED_BYTES..).ok_or_else(malformed)?;
        write_buffer::decode(Bytes::copy_from_slice(labels))
    }
}

/// Checks that a stream can have this name.
///
/// # Errors
/// The refusal for a name that is empty, too long or reserved.
pub fn check_stream(name: &str) -> Result<(), Refusal> {
    check_text("stream", name, 1, STREAM_BYTES_MAX)?;
    if name.starts_with('$') && name != AUDIT_STREAM {
        return Err(invalid("`stream` starts with `$`; such names are reserved"));
    }
    Ok(())
}

/// Checks that a client can append to a stream of this name, or delete it.
pub(crate) fn check_writable(name: &str) -> Result<(), Refusal> {
    if name == AUDIT_STREAM {
        return Err(invalid("`stream` is reserved: only the cluster writes the audit log"));
    }
    check_stream(name)
}

pub(crate) fn event_key(position: Position) -> Key {
    Key::of(Table::Event).u64(position.value())
}

pub(crate) fn stream_key(stream: &str) -> Key {
    Key::of(Table::Stream).raw(stream.as_bytes())
}

pub(crate) fn versions_key(stream: &str) -> Key {
    Key::of(Table::StreamEvent).name(stream.as_bytes())
}

pub(crate) fn version_key(stream: &str, version: u64) -> Key {
    versions_key(stream).u64(version)
}

pub(crate) fn id_key(stream: &str, id: Uuid) -> Key {
    Key::of(Table::EventId).name(stream.as_bytes()).raw(id.as_bytes())
}

/// The row of a version that is kept.
pub(crate) fn load_version(
    reader: &dyn Reader,
    stream: &str,
    version: u64,
) -> Result<VersionRow, StoreError> {
    let row = reader.get(&version_key(stream, version))?;
    VersionRow::decode(&row.expect("a version is kept as long as its event"))
}

/// The encoded event at a position that a version or the index refers to.
pub(crate) fn load_event(reader: &dyn Reader, position: Position) -> Result<Bytes, StoreError> {
    let event = reader.get(&event_key(position))?;
    event.ok_or_else(|| StoreError::Corrupt(format!("the event at position {position} is missing")))
}

/// The event at a position with its size as stored; `None` if it was removed.
pub(crate) fn load_kept(
    reader: &dyn Reader,
    position: Position,
) -> Result<Option<(RecordedEvent, usize)>, StoreError> {
    load_kept_counting(reader, position, &mut 0)
}

/// The same; adds the size of the row to `read_bytes`, also if the event is removed but not swept yet.
pub(crate) fn load_kept_counting(
    reader: &dyn Reader,
    position: Position,
    read_bytes: &mut usize,
) -> Result<Option<(RecordedEvent, usize)>, StoreError> {
    let Some(row) = reader.get(&event_key(position))? else { return Ok(None) };
    let size = row.len();
    *read_bytes += size;
    let event: RecordedEvent = write_buffer::decode(row)?;
    let hidden = match Trims::of(reader)? {
        Some(mut trims) => trims.hide(&event)?,
        None => false,
    };
    Ok((!hidden).then_some((event, size)))
}

pub(crate) fn read_number(value: &[u8]) -> Result<u64, StoreError> {
    Fields::of_value(value).u64()
}

pub(crate) fn owing_key(name: &str) -> Key {
    Key::of(Table::StreamSweep).raw(name.as_bytes())
}

/// The first stream with rows to sweep.
pub(crate) fn first_owing(reader: &dyn Reader) -> Result<Option<String>, StoreError> {
    let range = Key::of(Table::StreamSweep).prefix();
    let first = reader.scan(&range.start, range.end.as_deref()).next().transpose()?;
    first.map(|(key, _)| write_buffer::text(Fields::of_key(&key).rest())).transpose()
}

/// Removed events that are not swept yet, which reads of all streams must skip.
pub(crate) struct Trims<'a> {
    reader: &'a dyn Reader,
    trimmed: BTreeMap<String, u64>,
}

impl<'a> Trims<'a> {
    /// `None` if everything is swept.
    pub(crate) fn of(reader: &'a dyn Reader) -> Result<Option<Self>, StoreError> {
        let some = first_owing(reader)?.is_some();
        Ok(some.then(|| Self { reader, trimmed: BTreeMap::new() }))
    }

    /// Whether an event was removed.
    pub(crate) fn hide(&mut self, event: &RecordedEvent) -> Result<bool, StoreError> {
        let trimmed = match self.trimmed.get(&event.stream) {
            Some(trimmed) => *trimmed,
            None => {
                let row = write_buffer::load::<StreamRow>(self.reader, &stream_key(&event.stream))?;
                let trimmed = row.map_or(0, |row| row.trimmed);
                self.trimmed.insert(event.stream.clone(), trimmed);
                trimmed
            }
        };
        Ok(event.version <= trimmed)
    }
}
