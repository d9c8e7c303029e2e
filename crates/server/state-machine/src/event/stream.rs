//! The row of an event stream: its statistics and limits. Its events are in blocks (`block.rs`),
//! which its spans find (`span.rs`).

use std::collections::BTreeMap;

use crate::core::{
    Error, Fields, Key, Requirement, Table, WriteBuffer,
    access::names::namespace_of,
    invalid,
    limits::{STREAM_BYTES_MAX, check_text},
    rows::{
        block::{Block, StoredEvent},
        sizes::{Overhead, STREAM_BYTES},
        write_buffer,
    },
};
use quorate_proto::{
    AUDIT_STREAM,
    auth::v1::Kind,
    command::v1::{Reason, Refusal},
    event::v1::Stream,
    kafka::v1::Topic,
    refusal, split_partition,
};
use quorate_store::{Reader, StoreError};
use quorate_types::LogTime;

/// A stream as it is stored. The row stays when the stream is deleted, so that its versions
/// continue.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct StreamRow {
    /// The version of the stream's last event.
    #[prost(uint64, tag = "1")]
    pub(crate) version: u64,
    /// The position of the stream's last event.
    #[prost(uint64, tag = "2")]
    pub(crate) last_position: u64,
    /// When the stream's first event was recorded, in milliseconds of log time.
    #[prost(uint64, tag = "3")]
    pub(crate) create_time_ms: u64,
    /// Events up to and including this version were trimmed.
    #[prost(uint64, tag = "4")]
    pub(crate) trimmed: u64,
    /// The rows of events up to and including this version are deleted.
    #[prost(uint64, tag = "5")]
    pub(crate) swept: u64,
    /// The total size of the stream's events, including trimmed ones, in bytes.
    #[prost(uint64, tag = "6")]
    pub(crate) bytes_end: u64,
    /// The total size of the stream's trimmed events, in bytes.
    #[prost(uint64, tag = "7")]
    pub(crate) bytes_trimmed: u64,
    /// Whether the stream was deleted and no event was appended since.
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
    /// The position of the stream's first event ever, with which the keys of its other rows begin;
    /// 0 before.
    #[prost(uint64, tag = "13")]
    pub(crate) id: u64,
    /// The total size of the stream's events that are not swept, in bytes.
    #[prost(uint64, tag = "14")]
    pub(crate) bytes_stored: u64,
    /// The number of the stream's events that are not swept.
    #[prost(uint64, tag = "15")]
    pub(crate) events_stored: u64,
    /// Whether the stream's own limits ask for compaction by key.
    #[prost(bool, tag = "16")]
    pub(crate) compact: bool,
    /// How old an event must be to supersede another, in milliseconds; 0 is the default.
    #[prost(uint64, tag = "17")]
    pub(crate) compaction_lag_ms: u64,
    /// How long a tombstone stays after that, in milliseconds; 0 is the default.
    #[prost(uint64, tag = "18")]
    pub(crate) tombstone_age_ms: u64,
    /// The next step of the stream's compaction, in milliseconds of log time; 0 sets no timer.
    #[prost(uint64, tag = "19")]
    pub(crate) compaction_due_ms: u64,
    /// Compaction has processed the events up to and including this version.
    #[prost(uint64, tag = "20")]
    pub(crate) compacted: u64,
    /// No retained event before this version is marked as superseded; 0 if none is.
    #[prost(uint64, tag = "21")]
    pub(crate) first_superseded: u64,
    /// No retained event before this version is marked as a tombstone; 0 if none is.
    #[prost(uint64, tag = "22")]
    pub(crate) first_tombstone: u64,
    /// How many events the current round of compaction has marked as superseded.
    #[prost(uint64, tag = "23")]
    pub(crate) superseded_count: u64,
    /// Whether the current round of compaction is removing the marked events.
    #[prost(bool, tag = "24")]
    pub(crate) is_removing: bool,
    /// The id of the erasure that is removing the stream's rows; 0 if there is none.
    #[prost(uint64, tag = "25")]
    pub(crate) erasure: u64,
    /// Whether that erasure removes the stream's name.
    #[prost(bool, tag = "26")]
    pub(crate) is_name_erased: bool,
    /// `event_time_max` of the stream's last span.
    #[prost(sint64, tag = "30")]
    pub(crate) event_time_max: i64,
    /// Whether an event ever had a derived id.
    #[prost(bool, tag = "31")]
    pub(crate) derived_ids: bool,
    /// The position of the last trimmed event.
    #[prost(uint64, tag = "32")]
    pub(crate) trimmed_position: u64,
    /// The stream's version at its last deletion.
    #[prost(uint64, tag = "33")]
    pub(crate) deleted_version: u64,
    /// How many of its events, including trimmed ones, the limits of count and bytes ignore: those of
    /// tenants in `$audit`. Each event of such a stream has a block of its own.
    #[prost(uint64, tag = "50")]
    pub(crate) exempt_count: u64,
    /// The total size of those events, in bytes.
    #[prost(uint64, tag = "51")]
    pub(crate) exempt_bytes: u64,
    /// Kafka's number for the codec of the last batch that was produced with one.
    #[prost(uint32, tag = "60")]
    pub(crate) codec: u32,
    /// The last version of that batch.
    #[prost(uint64, tag = "61")]
    pub(crate) codec_version: u64,
}

impl StreamRow {
    /// Whether the stream exists for readers and writers.
    pub(crate) const fn exists(&self) -> bool {
        self.version > 0 && !self.deleted
    }

    /// Whether the stream has retention limits of its own.
    pub(crate) const fn is_limited(&self) -> bool {
        let compacts = self.compact || self.compaction_lag_ms > 0 || self.tombstone_age_ms > 0;
        compacts || self.max_age_ms > 0 || self.max_count > 0 || self.max_bytes > 0
    }

    /// Checks that the stream may get events or limits: no erasure is removing its name.
    pub(crate) fn check_not_erasing(&self, name: &str) -> Result<(), Refusal> {
        if self.is_name_erased { Err(erasure_running(name, self.erasure)) } else { Ok(()) }
    }

    /// The size of the stream's retained events, in bytes. After a change of stored events it may
    /// be too large, until those are trimmed or the trimmed ones are swept.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes_stored.min(self.bytes_end.saturating_sub(self.bytes_trimmed))
    }

    /// The number of the stream's retained events, with the precision of [`StreamRow::bytes`].
    pub(crate) fn count(&self) -> u64 {
        self.events_stored.min(self.version.saturating_sub(self.trimmed))
    }

    /// Whether compaction has removed versions that are not swept.
    pub(crate) const fn has_gaps(&self) -> bool {
        self.events_stored < self.version.saturating_sub(self.swept)
    }

    /// The bytes that the stream counts towards a quota: its name and its retained events.
    pub(crate) fn usage(&self, name: &[u8]) -> u64 {
        let bytes = name.len() as u64 + self.bytes();
        if self.exists() || self.is_limited() { bytes } else { 0 }
    }

    /// The stream's overhead: its row, which outlasts a deletion, and its unswept events.
    pub(crate) fn overhead(&self, name: &[u8]) -> Overhead {
        let rows = if *self == Self::default() { 0 } else { STREAM_BYTES + name.len() as u64 };
        let events = self.usage(name).saturating_sub(name.len() as u64);
        Overhead { rows, unswept: self.bytes_stored - self.bytes(), events, ..Overhead::NONE }
    }

    /// Whether rows of removed events are still stored.
    pub(crate) const fn has_unswept_rows(&self) -> bool {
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
            bytes: (self.bytes_trimmed <= self.bytes_end)
                .then(|| self.bytes())
                .ok_or_else(malformed)?,
            deleted: self.deleted,
            last_removed_position: self.trimmed_position,
            deleted_version: self.deleted_version,
            ..Stream::default()
        })
    }
}

/// The refusal for a stream whose rows an erasure is removing.
pub(crate) fn erasure_running(name: &str, id: u64) -> Refusal {
    let message = format!("erasure {id} is removing the rows of stream \"{name}\": try again soon");
    refusal(Reason::ErasureRunning, message).with("stream", name).with("erasure_id", id)
}

fn malformed() -> StoreError {
    StoreError::Corrupt("a stream's figures are malformed".to_owned())
}

/// Checks that a reader starts at the latest with the next event, so that it skips no new ones.
/// `from` and `last` are versions of `stream`, or positions if that is empty.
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
    /// The version of the stream's last event, kept or not; 0 if there was none.
    pub last: u64,
    /// Whether the stream exists: an event was appended, and the stream was not deleted since.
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

pub(crate) fn stream_key(stream: &str) -> Key {
    Key::of(Table::Stream).raw(stream.as_bytes())
}

/// The row of a stream; that of an empty one if it has none.
pub(crate) fn load_stream(reader: &dyn Reader, name: &str) -> Result<StreamRow, StoreError> {
    Ok(write_buffer::load(reader, &stream_key(name))?.unwrap_or_default())
}

/// Refuses a new stream whose name suggests that Kafka's consumers read it, although they never would:
/// that of a topic with several partitions, or `TOPIC:NUMBER` if no partition has that name.
pub(crate) fn check_not_beside_topic(
    buffer: &WriteBuffer<'_>,
    stream: &str,
    row: &StreamRow,
) -> Result<(), Error> {
    if row.exists() {
        return Ok(());
    }
    let (name, digits) = split_partition(stream);
    let key = Key::of(Table::KafkaTopic).raw(name.as_bytes());
    let Some(topic) = buffer.load::<Topic>(&key)? else { return Ok(()) };
    // Partition 0 of a grown topic is the stream with the plain name, so its numbers start at 1.
    let first = usize::from(topic.grown);
    let last = topic.bases.len().saturating_sub(1);
    let is_partition = digits.map_or(topic.grown, |digits| {
        digits
            .parse()
            .is_ok_and(|at: usize| (first..=last).contains(&at) && at.to_string() == digits)
    });
    if last == 0 || is_partition {
        return Ok(());
    }
    let own = if topic.grown { format!("{name:?}, or ") } else { String::new() };
    let message = format!(
        "{name:?} is a topic with {} partitions, and the stream {stream:?} is none of them: use \
         {own}\"{name}:{first}\" to \"{name}:{last}\"",
        last + 1
    );
    Err(refusal(Reason::TopicExists, message).with("topic", name).into())
}

/// Finds events by their positions. The lookup keeps the last block, so it must not outlive a
/// change of events.
#[derive(Debug, Default)]
pub(crate) struct Lookup {
    block: Option<Block>,
    /// The size of the blocks that the lookup has read, in bytes.
    pub(crate) read_bytes: usize,
}

impl Lookup {
    /// The event at a position, also if it is removed but not swept yet.
    pub(crate) fn stored(
        &mut self,
        reader: &dyn Reader,
        position: u64,
    ) -> Result<Option<StoredEvent>, StoreError> {
        if !self.block.as_ref().is_some_and(|block| block.positions().contains(&position)) {
            self.block = Block::around(reader, position)?;
            self.read_bytes += self.block.as_ref().map_or(0, Block::stored_bytes);
        }
        Ok(self.block.as_ref().and_then(|block| block.at(position)))
    }

    /// The event at a position, unless it was removed.
    pub(crate) fn kept(
        &mut self,
        reader: &dyn Reader,
        position: u64,
    ) -> Result<Option<StoredEvent>, StoreError> {
        let Some(event) = self.stored(reader, position)? else { return Ok(None) };
        let hidden = Trims::of(reader)?.map(|mut trims| trims.hide(&event)).transpose()?;
        Ok((hidden != Some(true)).then_some(event))
    }
}

pub(crate) fn unswept_key(name: &str) -> Key {
    Key::of(Table::StreamSweep).raw(name.as_bytes())
}

/// The first stream with rows to sweep.
pub(crate) fn first_unswept(reader: &dyn Reader) -> Result<Option<String>, StoreError> {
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
        let some = first_unswept(reader)?.is_some();
        Ok(some.then(|| Self { reader, trimmed: BTreeMap::new() }))
    }

    /// Whether an event was removed.
    pub(crate) fn hide(&mut self, event: &StoredEvent) -> Result<bool, StoreError> {
        let trimmed = match self.trimmed.get(event.stream()) {
            Some(trimmed) => *trimmed,
            None => {
                let trimmed = load_stream(self.reader, event.stream())?.trimmed;
                self.trimmed.insert(event.stream().to_owned(), trimmed);
                trimmed
            }
        };
        Ok(event.version <= trimmed)
    }
}

/// The right to remove events of a stream.
pub(crate) fn removal_requirement(stream: &str) -> Requirement<'_> {
    if stream == AUDIT_STREAM {
        Requirement::ADMINISTRATOR
    } else {
        Requirement::admin(Kind::Stream, stream)
    }
}

/// Stores a stream's row, and reports its size to the quotas.
pub(crate) fn save_stream(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &StreamRow,
) -> Result<(), StoreError> {
    account(buffer, name, row)?;
    buffer.save(stream_key(name), row);
    Ok(())
}

/// Reports to the quotas that a stream's row is about to be replaced.
pub(super) fn account(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &StreamRow,
) -> Result<(), StoreError> {
    if buffer.counters.namespaces == 0 {
        return Ok(());
    }
    let key = stream_key(name);
    let name = name.as_bytes();
    let before = buffer.load::<StreamRow>(&key)?;
    let overhead = before.as_ref().map_or(Overhead::NONE, |row| row.overhead(name));
    buffer.account_overhead(
        namespace_of(Kind::Stream, name),
        &key,
        overhead,
        row.overhead(name),
    )?;
    let before = before.map(|row| row.usage(name));
    buffer.account(Kind::Stream, name, &key, before, Some(row.usage(name)))
}
