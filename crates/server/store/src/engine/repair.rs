//! Lists damage, corrects flipped bits, rebuilds blocks, and writes runs again without their flaws.
//!
//! A damaged block may have deletions, so a range is always replaced in all runs. Damage outside of
//! the range stays damage: it is written as a lost range, which survives a restart.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, Weak},
};

use bytes::Bytes;

use super::{
    compression, filter,
    run::{Cursor, Run, Table, Tables, all_segments, ending_below, table_of},
    segment::{Context, Flaw, Loaded, Segment},
    space::{LIST_SEARCH_MAX, Result, correct_bit, has_checksum, unless_damaged},
    writer::Writer,
};
use crate::{Damage, Replacement, Row, damage::intersection};
use quorate_types::{KeyRange, lock, plant};

/// The largest block in which a flipped bit is searched, in bytes. A larger one usually has one row.
const BLOCK_SEARCH_MAX: usize = 16 << 10;
/// In how many blocks and summaries one call searches a flipped bit.
const SEARCHES_MAX: u32 = 256;

/// All keys.
pub(super) const ALL: KeyRange = KeyRange { start: Bytes::new(), end: None };

fn flaws_of(segment: &Segment) -> Vec<Flaw> {
    if segment.is_flawed() { lock(&segment.flaws).values().cloned().collect() } else { Vec::new() }
}

/// The known damage, ascending. Ranges that overlap or touch are joined.
pub(super) fn damage(tables: &Tables) -> Vec<Damage> {
    let flaws = all_segments(tables).flat_map(|segment| flaws_of(segment));
    let mut list = Vec::from_iter(flaws.filter(|flaw| flaw.copy.is_none()).map(|flaw| flaw.damage));
    list.sort_by(|a, b| a.range.start.cmp(&b.range.start));
    list.dedup_by(|next, before| {
        let touches = Some(&next.range.start) <= before.range.end.as_ref();
        if touches && next.range.end > before.range.end {
            before.range.end = next.range.end.take();
        }
        touches
    });
    list
}

/// The reasons of the flaws that the engine has removed by itself between two checkpoints.
pub(super) fn rewritten(before: &Tables, after: &Tables) -> Vec<String> {
    let flawed = |segment: &&Arc<Segment>| segment.is_flawed();
    let kept = BTreeSet::from_iter(all_segments(after).filter(flawed).map(Arc::as_ptr));
    let gone = all_segments(before).filter(|segment| !kept.contains(&Arc::as_ptr(segment)));
    let flaws = gone.flat_map(|segment| flaws_of(segment));
    flaws.filter(|flaw| flaw.copy.is_some()).map(|flaw| flaw.damage.reason).collect()
}

/// Whether a segment has flaws, but all of its rows can be read.
pub(super) fn is_rewritable(segment: &Arc<Segment>) -> bool {
    segment.is_flawed() && !segment.is_damaged()
}

/// The segments that a pass of verification reads, by their offsets. They are listed once, so a step
/// does not depend on their number, and a pass ends although the file grows. A segment never moves, so
/// no merge makes a pass miss one. Nor does a second pass, whose list replaces that of the first.
#[derive(Default)]
pub(super) struct Pass(Mutex<Arc<BTreeMap<u64, Weak<Segment>>>>);

impl Pass {
    /// Reads about `bytes` of segments from the disk, and returns the offset of the next one.
    pub(super) fn verify(
        &self,
        checkpoints: &[Arc<Tables>],
        from: u64,
        bytes: u64,
    ) -> Result<Option<u64>> {
        let mut listed = lock(&self.0);
        if from == 0 || listed.is_empty() {
            let all = checkpoints.iter().flat_map(|tables| all_segments(tables));
            let all = all.map(|segment| (segment.extent.offset(), Arc::downgrade(segment)));
            *listed = Arc::new(all.collect());
        }
        let segments = Arc::clone(&listed);
        drop(listed);
        let mut read = 0;
        for segment in segments.range(from..).filter_map(|(_, segment)| segment.upgrade()) {
            if read >= bytes.max(1) {
                return Ok(Some(segment.extent.offset()));
            }
            segment.extent.drop_cache();
            segment.find_flaws()?;
            read += segment.extent.len() as u64;
        }
        *lock(&self.0) = Arc::default();
        Ok(None)
    }
}

/// Looks for the right bytes of the flaws in a range, in the file itself.
pub(super) fn correct<'a>(
    segments: impl Iterator<Item = &'a Arc<Segment>>,
    range: &KeyRange,
) -> Result<()> {
    let mut searches = SEARCHES_MAX;
    for segment in segments.filter(|segment| intersection(&segment.range(), range).is_some()) {
        let mut tried = BTreeSet::new();
        // The flaws of blocks can be found only after the summary is corrected.
        for _ in 0..2 {
            segment.find_flaws()?;
            for Flaw { span, checksum, damage, copy, is_searched } in flaws_of(segment) {
                let is_wanted = copy.is_none() && intersection(&damage.range, range).is_some();
                if !is_wanted || !tried.insert(span.start) {
                    continue;
                }
                let Some(bytes) = unless_damaged(segment.extent.read(span.clone()))? else {
                    continue;
                };
                let may_search = !is_searched && searches > 0;
                searches -= u32::from(may_search);
                // With a limit of 0, `correct_bit` only checks whether the new read is intact. The
                // part that starts after all blocks is the summary.
                let len_max = if !may_search {
                    0
                } else if span.start as u64 == segment.meta.bytes {
                    LIST_SEARCH_MAX
                } else {
                    BLOCK_SEARCH_MAX
                };
                let copy = correct_bit(bytes, checksum, len_max).map(Bytes::from);
                lock(&segment.flaws).entry(span.start).and_modify(|flaw| {
                    flaw.copy = flaw.copy.take().or(copy);
                    flaw.is_searched |= may_search;
                });
            }
            if !segment.is_flawed() {
                break;
            }
        }
    }
    Ok(())
}

/// Looks for the right bytes of a segment's damaged blocks among ascending rows of any age. Returns whether
/// it has found some.
pub(super) fn rebuild(segment: &Arc<Segment>, rows: &[Row]) -> Result<bool> {
    let loaded = if segment.is_damaged() { unless_damaged(segment.load())? } else { None };
    let Some(Loaded { summary, .. }) = loaded.as_deref() else { return Ok(false) };
    let mut has_found = false;
    let damaged = flaws_of(segment).into_iter().filter(|flaw| flaw.copy.is_none());
    for Flaw { span, checksum, damage, .. } in damaged {
        let rows = rows[rows.partition_point(|row| row.0 < damage.range.start)..].iter();
        let rows = rows.take_while(|row| damage.range.contains(&row.0));
        // The range also has the rows of other runs.
        let rows = rows.filter(|row| filter::passes(&summary.filter, filter::hash(&row.0)));
        let rows = Vec::from_iter(rows.map(|(key, value)| (&**key, Some(&**value))));
        let forms = compression::stored_forms(&rows);
        let copy = forms.iter().find(|form| has_checksum(form, checksum));
        plant!(RebuiltBlockNotVerified => let copy = forms.first());
        if let (Some(copy), Some(flaw)) = (copy, lock(&segment.flaws).get_mut(&span.start)) {
            flaw.copy = Some(Bytes::copy_from_slice(copy));
            has_found = true;
        }
    }
    Ok(has_found)
}

/// Whether the ranges and their rows ascend, and each row is in its range.
pub(super) fn are_valid(parts: &[Replacement]) -> bool {
    let is_valid = |Replacement { range, rows }: &Replacement| {
        rows.is_sorted_by(|a, b| a.0 < b.0) && rows.iter().all(|row| range.contains(&row.0))
    };
    let ranges = parts.iter().map(|part| &part.range).filter(|range| !range.is_empty());
    ranges.is_sorted_by(|a, b| a.end.as_ref().is_some_and(|end| *end <= b.start))
        && parts.iter().all(is_valid)
}

/// The first parts for which `bytes` of disk space are enough. Each writes its rows, and the segments
/// at its ends.
pub(super) fn fitting<'a>(
    tables: &Tables,
    parts: &'a [Replacement],
    bytes: u64,
) -> &'a [Replacement] {
    let cut_at = |key: &Bytes| -> usize {
        let runs = tables.get(&table_of(key)).into_iter().flat_map(|table| &table.runs);
        let cut = runs.filter_map(|run| run.segments.get(ending_below(&run.segments, key)));
        cut.map(|segment| segment.extent.len()).sum()
    };
    let mut needed = 0;
    let fits = |Replacement { range, rows }: &&Replacement| {
        needed += cut_at(&range.start) + range.end.as_ref().map_or(0, cut_at);
        needed += rows.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        needed as u64 <= bytes
    };
    &parts[..parts.iter().take_while(fits).count()]
}

/// Gives ranges exactly these rows. It writes each segment once, and corrects no block that it replaces.
pub(super) fn replace(
    context: &Arc<Context>,
    tables: &mut Tables,
    parts: &[Replacement],
) -> Result<()> {
    for (key, _) in parts.iter().flat_map(|part| &part.rows) {
        tables
            .entry(table_of(key))
            .or_insert_with(|| Table { runs: vec![Run::default()], ..Table::default() });
    }
    for (id, table) in tables {
        let is_in_table = |Replacement { range, .. }: &&Replacement| {
            let last = range.end.as_deref().map_or(u8::MAX, table_of);
            !range.is_empty() && (table_of(&range.start)..=last).contains(id)
        };
        let parts = Vec::from_iter(parts.iter().filter(is_in_table));
        if !parts.is_empty() {
            table.replace(context, *id, &parts)?;
        }
    }
    Ok(())
}

impl Table {
    fn writer<'a>(&'a self, context: &'a Arc<Context>, run: usize) -> Writer<'a> {
        Writer::new(context, (run > 0).then(|| &*self.runs[0].segments))
    }

    fn replace(&mut self, context: &Arc<Context>, id: u8, parts: &[&Replacement]) -> Result<()> {
        for run in 0..self.runs.len() {
            plant!(ReplaceKeepsNewerRuns if run > 0 => continue);
            let segments = &self.runs[run].segments;
            let mut writer = self.writer(context, run);
            let mut kept_from = Some(Bytes::new());
            for Replacement { range, rows } in parts {
                let start = kept_from.expect("only the last range has no end");
                keep(segments, &KeyRange { start, end: Some(range.start.clone()) }, &mut writer)?;
                for (key, value) in rows.iter().filter(|row| run == 0 && table_of(&row.0) == id) {
                    writer.push((key, Some(value)))?;
                }
                kept_from = range.end.clone();
            }
            if let Some(start) = kept_from {
                keep(segments, &KeyRange { start, end: None }, &mut writer)?;
            }
            self.runs[run].segments = writer.finish()?;
        }
        Ok(())
    }

    /// Writes one segment again that has flaws but no damage. Returns whether there was one.
    pub(super) fn rewrite(&mut self, context: &Arc<Context>) -> Result<bool> {
        for run in 0..self.runs.len() {
            let segments = &self.runs[run].segments;
            let mut writer = self.writer(context, run);
            let Some(index) = segments.iter().position(is_rewritable) else { continue };
            writer.reuse(&segments[..index])?;
            // A segment with new damage stays, because a read may have failed only for a moment.
            if unless_damaged(copy_rows(&segments[index], &ALL, &mut writer))?.is_some() {
                writer.reuse(&segments[index + 1..])?;
                self.runs[run].segments = writer.finish()?;
            }
            return Ok(true);
        }
        Ok(false)
    }
}

/// Keeps what a run has in a range, and copies only the segments that reach beyond it.
fn keep(segments: &[Arc<Segment>], range: &KeyRange, writer: &mut Writer<'_>) -> Result<()> {
    for segment in &segments[ending_below(segments, &range.start)..] {
        match intersection(&segment.range(), range) {
            None => break,
            Some(kept) if kept == segment.range() => {
                writer.reuse(core::slice::from_ref(segment))?
            }
            Some(kept) => copy(segment, &kept, writer)?,
        }
    }
    Ok(())
}

/// Writes the changes that a segment has in a range, and the parts that are lost.
fn copy(segment: &Arc<Segment>, range: &KeyRange, writer: &mut Writer<'_>) -> Result<()> {
    let Some(mut rest) = intersection(&segment.range(), range) else { return Ok(()) };
    // A lost range has no bytes that could be corrected later.
    correct([segment].into_iter(), &rest)?;
    while !rest.is_empty() {
        let Err(error) = copy_rows(segment, &rest, writer) else { break };
        let Some(damaged) = error.damaged_range() else { return Err(error) };
        let Some(lost) = intersection(damaged, &rest) else { break };
        writer.push_lost(&lost)?;
        rest.start = lost.end.expect("a segment has a last key");
    }
    Ok(())
}

fn copy_rows(segment: &Arc<Segment>, range: &KeyRange, writer: &mut Writer<'_>) -> Result<()> {
    let mut rows = Cursor::new(vec![Arc::clone(segment)].into(), &range.start, None, false, true)?;
    while let Some(change) = rows.change().filter(|change| range.contains(change.0)) {
        writer.push(change)?;
        rows.advance()?;
    }
    Ok(())
}
