//! The rows and the timer of a stream's compaction.
//!
//! An event with a key that compaction has processed is either the latest of its key or marked as
//! superseded, and a tombstone is also marked as a tombstone. These rows are deleted with the
//! event.

use ring::digest::{SHA256, digest};

use crate::{
    core::{
        Fields, Key, Table, TimerKind, WriteBuffer,
        rows::{block::StoredEvent, tables::last_number},
    },
    event::{limits::LimitsRow, span::span_at, stream::StreamRow},
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime, plant};

/// The shortest pause before a round, in log time.
pub(super) const ROUND_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Why an event will be removed. The row of a mark has the time from which its delay counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mark {
    /// A later event has the same key.
    Superseded,
    /// The event has a key and no data.
    Tombstone,
}

impl Mark {
    fn key(self, row: &StreamRow, version: u64) -> Key {
        let table = if self == Self::Superseded { Table::Superseded } else { Table::Tombstone };
        Key::of(table).u64(row.id).u64(version)
    }

    /// No event before this version has the mark; 0 if none has. A search starts there, because the
    /// store would skip the deleted rows before it one by one.
    pub(super) const fn first(self, row: &mut StreamRow) -> &mut u64 {
        match self {
            Self::Superseded => &mut row.first_superseded,
            Self::Tombstone => &mut row.first_tombstone,
        }
    }

    fn set(self, buffer: &mut WriteBuffer<'_>, row: &mut StreamRow, version: u64, time: LogTime) {
        buffer.put_copy(self.key(row, version), &time.as_millis().to_be_bytes());
        let first = self.first(row);
        *first = if *first == 0 { version } else { version.min(*first) };
    }

    /// The marked versions in a range, with the times at which they are due under these limits.
    pub(super) fn list<'a>(
        self,
        buffer: &'a WriteBuffer<'_>,
        row: &StreamRow,
        versions: core::ops::Range<u64>,
        limits: LimitsRow,
    ) -> Box<dyn Iterator<Item = Result<(u64, LogTime), StoreError>> + 'a> {
        let is_lag = self == Self::Superseded;
        plant!(TombstoneRemovedEarly => let is_lag = true);
        let delay = if is_lag { limits.compaction_lag() } else { limits.tombstone_retention() };
        let rows = buffer.scan(&self.key(row, versions.start), Some(&self.key(row, versions.end)));
        Box::new(rows.map(move |stored| {
            let (key, time) = stored?;
            let time = LogTime::from_millis(Fields::of_value(&time).u64()?);
            Ok((last_number(&key)?, time.after(delay)))
        }))
    }

    /// The first retained version with the mark and when it is due, unless it is the stream's last.
    pub(super) fn next(
        self,
        buffer: &WriteBuffer<'_>,
        row: &mut StreamRow,
        limits: LimitsRow,
    ) -> Result<Option<(u64, LogTime)>, StoreError> {
        let first = *self.first(row);
        if first == 0 {
            return Ok(None);
        }
        let versions = first.max(row.trimmed + 1)..row.version + 1;
        let next = self.list(buffer, row, versions, limits).next().transpose()?;
        *self.first(row) = next.map_or(0, |(version, _)| version);
        Ok(next.filter(|(version, _)| *version < row.version))
    }
}

/// The row of a key. The hash is cryptographic, since a collision would remove another key's event.
fn latest_key(row: &StreamRow, key: &[u8]) -> Key {
    Key::of(Table::LatestOfKey).u64(row.id).raw(&digest(&SHA256, key).as_ref()[..16])
}

fn latest(buffer: &WriteBuffer<'_>, key: &Key) -> Result<Option<u64>, StoreError> {
    buffer.get(key)?.map(|version| Fields::of_value(&version).u64()).transpose()
}

/// Processes the next event, which was appended at this log time.
pub(super) fn mark_event(
    buffer: &mut WriteBuffer<'_>,
    row: &mut StreamRow,
    event: &StoredEvent,
    time: LogTime,
) -> Result<(), StoreError> {
    let Some(key) = event.key().map(|key| latest_key(row, key)) else { return Ok(()) };
    if let Some(earlier) = latest(buffer, &key)?.filter(|earlier| *earlier > row.trimmed) {
        row.superseded_count += 1;
        plant!(CompactionRemovesLatest => Mark::Superseded.set(buffer, row, event.version, time));
        plant!(CompactionRemovesLatest => return Ok(()));
        Mark::Superseded.set(buffer, row, earlier, time);
    }
    buffer.put_copy(key, &event.version.to_be_bytes());
    if event.data().is_none() && !event.is_redacted() {
        Mark::Tombstone.set(buffer, row, event.version, time);
        stamp(buffer, row, event.version)?;
    }
    Ok(())
}

/// If this version is a tombstone, records in its mark that an earlier event of its key may have been
/// readable until the current entry. A reader that starts after the last such entry does not need it.
fn stamp(buffer: &mut WriteBuffer<'_>, row: &StreamRow, version: u64) -> Result<(), StoreError> {
    let key = Mark::Tombstone.key(row, version);
    if row.first_tombstone > 0
        && let Some(mark) = buffer.get(&key)?
    {
        let value = [Fields::of_value(&mark).u64()?, buffer.entry_number()].map(u64::to_be_bytes);
        buffer.put_copy(key, value.as_flattened());
    }
    Ok(())
}

/// The entry that [`stamp`] has recorded for a tombstone, if any.
pub(super) fn stamp_of(
    buffer: &WriteBuffer<'_>,
    row: &StreamRow,
    version: u64,
) -> Result<Option<u64>, StoreError> {
    let mark = buffer.get(&Mark::Tombstone.key(row, version))?.unwrap_or_default();
    let entry = mark.get(size_of::<u64>()..).filter(|rest| !rest.is_empty());
    entry.map(|entry| Fields::of_value(entry).u64()).transpose()
}

/// Deletes the rows of an event that is about to be deleted.
pub(in crate::event) fn forget(
    buffer: &mut WriteBuffer<'_>,
    row: &StreamRow,
    event: &StoredEvent,
) -> Result<(), StoreError> {
    if event.version > row.compacted {
        return Ok(());
    }
    let Some(key) = event.key().map(|key| latest_key(row, key)) else { return Ok(()) };
    let latest = latest(buffer, &key)?;
    let is_latest = latest == Some(event.version);
    if let Some(later) = latest
        && !is_latest
    {
        stamp(buffer, row, later)?;
    }
    buffer.delete(if is_latest { key } else { Mark::Superseded.key(row, event.version) });
    if event.data().is_none() {
        buffer.delete(Mark::Tombstone.key(row, event.version));
    }
    Ok(())
}

/// Makes the timer follow a change of the stream or its limits.
pub(in crate::event) fn arm(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
    limits: LimitsRow,
) -> Result<(), StoreError> {
    let earliest = buffer.now.after(limits.compaction_lag().max(ROUND_INTERVAL_MIN));
    if !limits.compact || row.trimmed == row.version {
        set_timer(buffer, name, row, None);
    } else if row.compaction_due_ms == 0 || row.compaction_due_ms > earliest.as_millis() {
        schedule(buffer, name, row, limits, ROUND_INTERVAL_MIN)?;
    }
    Ok(())
}

/// Sets the timer for the next round that will find work, after this pause at the earliest.
pub(super) fn schedule(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
    limits: LimitsRow,
    pause: Duration,
) -> Result<(), StoreError> {
    let mut mark = Mark::Superseded.next(buffer, row, limits)?;
    if mark.is_none() {
        mark = Mark::Tombstone.next(buffer, row, limits)?;
    }
    let passed = row.compacted.max(row.trimmed);
    let span = (passed < row.version).then(|| span_at(buffer, row, passed + 1)).transpose()?;
    let event = span.map(|span| span.time().after(limits.compaction_lag()));
    let due = event.into_iter().chain(mark.map(|(_, due)| due)).min();
    let due = due.map(|due| due.max(buffer.now.after(pause)));
    set_timer(buffer, name, row, due);
    Ok(())
}

/// Moves or clears the timer.
pub(super) fn set_timer(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
    due: Option<LogTime>,
) {
    let before = core::mem::take(&mut row.compaction_due_ms);
    if before > 0 {
        buffer.clear_timer(LogTime::from_millis(before), TimerKind::KeyCompaction, name.as_bytes());
    }
    if let Some(due) = due {
        row.compaction_due_ms = due.as_millis();
        buffer.set_timer(due, TimerKind::KeyCompaction, name.as_bytes());
    }
}
