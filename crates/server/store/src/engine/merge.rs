//! How rows get into a table's runs, and when runs are merged.
//!
//! Rows above all keys of their table are appended to its oldest run, and the others become a new run.
//! A run is merged into the one before it when it weighs a third of what it overlaps there. A deletion
//! weighs as much as the row that it hides. So a table has a logarithmic number of runs, and about
//! half as much garbage as rows at most. A merge advances in steps, in the order of keys, at a pace
//! that follows the writes (Sears and Ramakrishnan, "bLSM", 2012), except after a large deletion.
//!
//! Weights and work count uncompressed bytes, so a step writes no more than its budget.
//!
//! Damaged segments are never merged or joined: what they hide is unknown.

use core::ops::Bound;
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;

use super::{
    run::{Cursor, Run, Segments, Table, Tables, ending_below, table_of},
    segment::{Context, Segment},
    space::{Result, unless_damaged},
    view::View,
    writer::Writer,
};
use crate::changes::{self, Change, Changes};

/// A run may weigh this fraction of the one before it.
const RATIO: u64 = 3;
/// The value of [`RATIO`] when space is short.
const RATIO_THOROUGH: u64 = 64;
/// When space is short, a run that overlaps at most this many segments is always merged.
const CHEAP_SEGMENTS_THOROUGH: usize = 64;
/// Merges advance by this multiple of the ratio for each byte of a new run.
const PACE_FACTOR: u64 = 4;
/// Replaced rows of the index may take about this many bytes of memory for each key.
const INDEX_GARBAGE_BYTES: u64 = 32;
/// A scan that passes a deletion takes about as long as a merge of this many bytes.
const SKIP_BYTES: u64 = 32;

/// The bytes that a merge counts for a change, besides its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 4;

/// The decoded size of segments, plus that of the rows that their deletions hide.
fn weight(segments: &[Arc<Segment>]) -> u64 {
    segments.iter().map(|segment| segment.decoded_bytes() + segment.meta.hidden_bytes).sum()
}

fn rows_of(segment: &Arc<Segment>) -> Result<Cursor> {
    Cursor::new(vec![Arc::clone(segment)].into(), &[], None, false, true)
}

/// The rows of a small segment, if all of them can be read.
fn rows_to_join(segment: &Arc<Segment>) -> Result<Option<Cursor>> {
    let rows = if segment.is_small() { unless_damaged(rows_of(segment))? } else { None };
    Ok(rows.filter(|cursor| cursor.has_whole_segment()))
}

fn copy(mut rows: Cursor, writer: &mut Writer<'_>) -> Result<()> {
    while let Some(change) = rows.change() {
        writer.push(change)?;
        rows.advance()?;
    }
    Ok(())
}

/// Keeps segments that get no changes. A small one is joined with new rows before it, or with those
/// after it if `more` follow.
fn keep(mut segments: &[Arc<Segment>], writer: &mut Writer<'_>, more: bool) -> Result<()> {
    if let [first, rest @ ..] = segments
        && writer.is_open()
        && let Some(rows) = rows_to_join(first)?
    {
        copy(rows, writer)?;
        segments = rest;
    }
    if more
        && let [rest @ .., last] = segments
        && let Some(rows) = rows_to_join(last)?
    {
        writer.reuse(rest)?;
        return copy(rows, writer);
    }
    writer.reuse(segments)
}

/// Writes a buffer. Returns for each table how many bytes its merges must advance to keep up.
pub(super) fn flush(
    context: &Arc<Context>,
    tables: &mut Tables,
    buffer: &Changes,
) -> Result<BTreeMap<u8, u64>> {
    let mut credits: BTreeMap<u8, u64> = tables.keys().map(|id| (*id, 0)).collect();
    let mut changes = buffer.cursor(Bound::Unbounded, false);
    while let Some(id) = changes.change().map(|(key, _)| table_of(key)) {
        credits.insert(id, tables.entry(id).or_default().flush(context, id, &mut changes)?);
    }
    Ok(credits)
}

/// Writes the buffers of a view, and returns tables that have all of its rows.
pub(super) fn flush_view(context: &Arc<Context>, view: &View) -> Result<Arc<Tables>> {
    let mut tables = Tables::clone(&view.tables);
    for buffer in view.frozen.iter().chain([&view.active]) {
        flush(context, &mut tables, buffer)?;
    }
    Ok(tables.into())
}

impl Table {
    /// Writes the changes at the cursor that belong to table `id`. Returns how many bytes each merge
    /// must advance to keep up.
    fn flush(
        &mut self,
        context: &Arc<Context>,
        id: u8,
        changes: &mut changes::Cursor,
    ) -> Result<u64> {
        if self.runs.is_empty() {
            self.runs.push(Run::default());
        }
        let in_table = |change: &Change<'_>| table_of(change.0) == id;
        // Changes up to the table's highest key become a new run.
        let top = self.runs.iter().filter_map(|run| Some(&*run.segments.last()?.meta.last)).max();
        let mut writer = Writer::new(context, Some(&*self.runs[0].segments));
        while let Some(change) = changes.change().filter(|change| Some(change.0) <= top) {
            writer.push(change)?;
            changes.advance();
        }
        let segments = writer.finish()?;
        // The other changes overlap nothing, so they are appended to the oldest run.
        if changes.change().as_ref().is_some_and(in_table) {
            let mut writer = Writer::new(context, None);
            keep(&self.runs[0].segments, &mut writer, true)?;
            while let Some(change) = changes.change().filter(in_table) {
                writer.push(change)?;
                changes.advance();
            }
            self.runs[0].segments = writer.finish()?;
        }
        let is_past = changes.change().is_none_or(|(key, _)| table_of(key) > id);
        assert!(is_past, "a flush takes all changes of its table");
        let weight = weight(&segments);
        if !segments.is_empty() {
            self.runs.push(Run { segments, ..Run::default() });
        }
        Ok(PACE_FACTOR * self.ratio() * weight)
    }

    /// Runs of the index with long keys are merged earlier, because their garbage takes memory.
    fn ratio(&self) -> u64 {
        let index = self.segments().take_while(|segment| segment.is_index());
        let (bytes, rows) =
            index.fold((0, 1), |(b, r), segment| (b + segment.meta.bytes, r + segment.meta.rows));
        (bytes / rows / INDEX_GARBAGE_BYTES).max(RATIO)
    }

    /// The segments of the run before that a run overlaps.
    fn overlapped(&self, upper: usize) -> &[Arc<Segment>] {
        let lower = &self.runs[upper - 1].segments;
        let upper = &self.runs[upper].segments;
        let (Some(first), Some(last)) = (upper.first(), upper.last()) else { return &[] };
        let lower = &lower[ending_below(lower, &first.meta.first)..];
        &lower[..lower.partition_point(|segment| segment.meta.first <= last.meta.last)]
    }

    /// Whether the merge of a run must wait for a repair.
    pub(super) fn meets_damage(&self, upper: usize) -> bool {
        let mut segments = self.runs[upper].segments.iter().chain(self.overlapped(upper));
        segments.any(|segment| segment.is_damaged())
    }

    /// Whether a run is to be merged into the one before it. A run takes part in one merge at a
    /// time. If slow scans are the reason, the call deducts the merge's cost from `skipped`.
    pub(super) fn is_due(&self, context: &Context, upper: usize, thorough: bool) -> bool {
        let merging =
            |index| self.runs.get(index).is_some_and(|run: &Run| run.merged_below.is_some());
        if merging(upper) || merging(upper - 1) || merging(upper + 1) {
            return merging(upper);
        }
        if self.runs[upper].is_stale {
            return true;
        }
        let overlap = weight(self.overlapped(upper));
        let upper = &self.runs[upper].segments;
        let (ratio, cheap) = if thorough {
            (RATIO_THOROUGH.max(self.ratio()), CHEAP_SEGMENTS_THOROUGH * context.options.segment)
        } else {
            (self.ratio(), context.options.small())
        };
        let wasted = self.skipped.load(Relaxed) * SKIP_BYTES;
        if overlap <= (weight(upper) * ratio).max(cheap as u64) {
            return true;
        }
        // The time that scans have lost pays for one merge.
        let is_worthwhile = overlap <= wasted;
        if is_worthwhile {
            self.skipped.fetch_sub(overlap / SKIP_BYTES, Relaxed);
        }
        is_worthwhile
    }

    /// Merges about `budget` bytes of a run and the one before it. Returns the bytes merged, and
    /// whether the run is gone. After an error the table is unchanged.
    pub(super) fn merge(
        &mut self,
        context: &Arc<Context>,
        upper: usize,
        budget: u64,
    ) -> Result<(u64, bool)> {
        assert!(upper > 0, "a run is merged into an older one");
        assert!(self.runs[upper - 1].merged_below.is_none(), "a run is in one merge at a time");
        assert!(budget > 0, "a merge advances");
        let Run { segments, merged_below, is_stale } = self.runs[upper].clone();
        let from = merged_below.as_deref().unwrap_or_default();
        let mut newer = Cursor::new(segments.clone(), from, None, false, true)?;
        let writer = Writer::new(context, (upper > 1).then(|| &*self.runs[0].segments));
        let (merged, work) = overlay(&mut newer, &self.runs[upper - 1].segments, writer, budget)?;
        self.runs[upper - 1].segments = merged;
        self.runs[upper - 1].is_stale |= is_stale && upper > 1;
        let Some((next, _)) = newer.change() else {
            self.runs.remove(upper);
            if self.runs.len() == 1 {
                self.skipped.store(0, Relaxed);
            }
            return Ok((work, true));
        };
        let segments = segments[ending_below(&segments, next)..].to_vec().into();
        let merged_below = Some(Bytes::copy_from_slice(next));
        self.runs[upper] = Run { segments, merged_below, is_stale };
        Ok((work, false))
    }
}

/// Applies changes to a run until about `budget` bytes were read; returns the new run and those bytes.
fn overlay(
    newer: &mut Cursor,
    mut older: &[Arc<Segment>],
    mut writer: Writer<'_>,
    budget: u64,
) -> Result<(Segments, u64)> {
    let mut work = 0;
    let size = |(key, value): Change<'_>| {
        (key.len() + value.map_or(0, <[u8]>::len) + CHANGE_OVERHEAD_BYTES) as u64
    };
    while work < budget
        && let Some(change) = newer.change()
    {
        if older.first().is_some_and(|segment| segment.ends_below(change.0)) {
            let (below, rest) = older.split_at(ending_below(older, change.0));
            keep(below, &mut writer, true)?;
            older = rest;
        }
        let Some(segment) = older.first().filter(|segment| *segment.meta.first <= *change.0) else {
            work += size(change);
            writer.push(change)?;
            newer.advance()?;
            continue;
        };
        let mut rows = rows_of(segment)?;
        while work < budget
            && let (Some(change), Some(row)) = (newer.change(), rows.change())
        {
            let order = change.0.cmp(row.0);
            writer.push(if order.is_le() { change } else { row })?;
            if order.is_le() {
                work += size(change);
                newer.advance()?;
            }
            if order.is_ge() {
                rows.advance()?;
            }
        }
        copy(rows, &mut writer)?;
        work += segment.decoded_bytes();
        older = &older[1..];
    }
    keep(older, &mut writer, false)?;
    Ok((writer.finish()?, work))
}
