//! The steps of a round of compaction. All streams share the work that one entry may do.

use super::keys::{self, Mark, ROUND_INTERVAL_MIN};
use crate::{
    core::{TimerKind, WriteBuffer, miscounted, rows::block::StoredEvent},
    event::{
        limits::LimitsRow,
        removals,
        span::span_at,
        stream::{StreamRow, load_stream, save_stream},
        sweep::{RemovalReport, is_spent, resume_time, spend},
        write::{Edit, rewrite},
    },
};
use quorate_store::StoreError;
use quorate_types::{LogTime, Position};

/// After this many marks, a round removes their events although it has not processed all events.
const MARKS_MAX: u64 = if cfg!(test) { 8 } else { 100_000 };
/// The number of rounds per compaction lag. Fewer rounds write a block less often, but keep more
/// events.
const ROUNDS_PER_LAG: u32 = 4;

/// Handles the timer of a stream's compaction.
pub(crate) fn step(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::KeyCompaction, name.as_bytes());
    let mut row = load_stream(buffer, name)?;
    if core::mem::take(&mut row.compaction_due_ms) != deadline.as_millis() {
        return Ok(());
    }
    // The pass of a changed prefix rule may not have reached this stream yet.
    let limits = LimitsRow::of(buffer, name, &row)?;
    let next = resume_time(buffer);
    if limits.compact && advance(buffer, name, &mut row, limits)? {
        let pause = (limits.compaction_lag() / ROUNDS_PER_LAG).max(ROUND_INTERVAL_MIN);
        keys::schedule(buffer, name, &mut row, limits, pause)?;
    } else {
        keys::set_timer(buffer, name, &mut row, limits.compact.then_some(next));
    }
    save_stream(buffer, name, &row)
}

/// Continues the round. Returns whether no due work is left.
fn advance(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
    limits: LimitsRow,
) -> Result<bool, StoreError> {
    if !row.is_removing && !mark_events(buffer, row, limits)? && row.superseded_count < MARKS_MAX {
        return Ok(false);
    }
    row.is_removing = true;
    let mut report = RemovalReport::default();
    let stored = row.events_stored;
    // A tombstone must outlast the events that it supersedes, or their key would come back.
    let is_done = remove(buffer, name, row, &mut report, Mark::Superseded, limits)?
        && (row.first_superseded > 0
            || remove(buffer, name, row, &mut report, Mark::Tombstone, limits)?);
    report.finish(buffer)?;
    if row.events_stored < stored {
        removals::record_removal(buffer, name)?;
    }
    row.is_removing = !is_done;
    if !is_done {
        return Ok(false);
    }
    // A round that reached the limit of marks may have left events to process.
    let marks = core::mem::take(&mut row.superseded_count);
    Ok(marks < MARKS_MAX)
}

/// Processes events that are older than the lag. Returns whether none are left.
fn mark_events(
    buffer: &mut WriteBuffer<'_>,
    row: &mut StreamRow,
    limits: LimitsRow,
) -> Result<bool, StoreError> {
    row.compacted = row.compacted.max(row.trimmed);
    while row.compacted < row.version {
        if is_spent(buffer) {
            return Ok(false);
        }
        let from = row.compacted + 1;
        let span = span_at(buffer, row, row.compacted + 1)?;
        if span.time().after(limits.compaction_lag()) > buffer.now {
            break;
        }
        let block = span.block(buffer)?;
        spend(buffer, block.stored_bytes());
        for event in block.events().filter(|event| event.version >= from) {
            keys::mark_event(buffer, row, &event, span.time())?;
            spend(buffer, 0);
        }
        row.compacted = span.last;
    }
    Ok(true)
}

/// Removes the events whose marks are due, a block at a time. Returns whether none are left.
fn remove(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut StreamRow,
    report: &mut RemovalReport,
    mark: Mark,
    limits: LimitsRow,
) -> Result<bool, StoreError> {
    let now = buffer.now;
    while let Some((first, _)) = mark.next(buffer, row, limits)?.filter(|(_, due)| *due <= now) {
        if is_spent(buffer) {
            return Ok(false);
        }
        let span = span_at(buffer, row, first)?;
        let block = span.block(buffer)?;
        let marks = mark.list(buffer, row, first..row.version.min(span.last + 1), limits);
        let marks: Vec<(u64, LogTime)> = marks.collect::<Result<_, _>>()?;
        let mut removed = Vec::new();
        let mut tombstones = Vec::new();
        for (version, _) in marks.into_iter().filter(|(_, due)| *due <= now) {
            // Many groups may make a single block too much for one entry.
            if is_spent(buffer) {
                break;
            }
            let event = block.at(span.position_of(version)).ok_or_else(|| miscounted("events"))?;
            report.add(buffer, &event)?;
            if mark == Mark::Tombstone
                && let Some(entry) = keys::stamp_of(buffer, row, version)?
            {
                tombstones.push((Position::new(event.position), entry));
            }
            keys::forget(buffer, row, &event)?;
            spend(buffer, 0);
            removed.push(version);
        }
        if !tombstones.is_empty() {
            buffer.observer.tombstones_removed(buffer, name, &tombstones)?;
        }
        spend(buffer, 4 * block.stored_bytes());
        let edit = |event: &StoredEvent| match removed.binary_search(&event.version) {
            Ok(_) => Edit::Remove,
            Err(_) => Edit::Keep,
        };
        rewrite(buffer, row, &span, &block, edit)?;
    }
    Ok(true)
}
