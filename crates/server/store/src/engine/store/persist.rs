//! The order of work in a persist: the flush, the retained checkpoint, flaws, merges, and the space
//! that is kept for the next one.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use super::{Engine, Merges};
use crate::{
    changes::Changes,
    engine::{
        checkpoint::Saved,
        manifest::{Manifest, Retained},
        merge::{flush, flush_view},
        repair,
        run::{Sizes, Tables, all_segments},
        space::{Result, unless_damaged},
    },
};
use quorate_types::lock;

/// The minimum and maximum by which one merge advances in a persist, in segments.
const MERGE_SEGMENTS_MIN: u64 = 8;
const MERGE_SEGMENTS_MAX: u64 = 512;
/// From this many segments of deleted rows on, a table's merges do not wait for writes.
const RECLAIM_FROM_SEGMENTS: u64 = 128;
/// The minimum by which a merge of such a table advances in a persist, in segments.
const RECLAIM_SEGMENTS: u64 = 64;
/// After merging this many segments, a checkpoint makes their space reusable. That bounds the extra
/// space of a merge.
const CHECKPOINT_SEGMENTS: u64 = 32;
/// A step of a merge ends with a whole segment, and a checkpoint follows. Both fit into this many.
const STEP_MARGIN_SEGMENTS: u64 = 8;
/// Old segments that snapshots keep may bring the free space down to this many segments, but not
/// further. A disk with less free space is short.
const RESERVE_SEGMENTS: u64 = 512;
/// Free pages stay allocated up to this fraction of the used ones. Garbage varies by about as much, so
/// a steady load does not release and allocate the same blocks in turn.
const SPARE_DIVISOR: u64 = 2;

impl Engine {
    /// Does the work of one persist. `frozen` is the write buffer to flush.
    pub(super) fn advance(
        &self,
        manifest: &mut Manifest,
        frozen: Changes,
        to_retain: Option<Vec<Saved>>,
        merges: Merges,
    ) -> Result<()> {
        let context = &self.context;
        let segment = self.context.options.segment as u64;
        let free = context.space.file(|file| file.free_bytes())?;
        let thorough = merges == Merges::Thorough || free < RESERVE_SEGMENTS * segment;
        let mut tables = Tables::clone(&manifest.tables);
        let credits = flush(context, &mut tables, &frozen)?;
        let mut changed = !frozen.is_empty();
        if merges == Merges::All {
            for run in tables.values_mut().flat_map(|table| table.runs.iter_mut().skip(1)) {
                run.is_stale = true;
                changed = true;
            }
        }
        self.publish(tables.clone().into());
        drop(frozen);

        if thorough && !manifest.retained.is_empty() {
            // The merges may need their space.
            self.save_retaining(manifest, &tables, Vec::new(), true)?;
        } else if let Some(saved) = to_retain
            && !thorough
        {
            let retained = saved
                .into_iter()
                .map(|saved| self.write_retained(&saved))
                .collect::<Result<_>>()?;
            self.save_retaining(manifest, &tables, retained, false)?;
            changed = false;
        }
        changed |= self.rewrite_flawed(manifest, &mut tables)?;
        changed |= self.merge(manifest, &mut tables, credits, thorough)?;
        if changed || !manifest.flaws.is_empty() {
            self.save(manifest, &tables, thorough)?;
        }
        context.space.shrink(4 * CHECKPOINT_SEGMENTS * segment)?;
        self.reserve_space(thorough)
    }

    /// Writes the buffers of a checkpoint. If they may have purged rows, the purge waits for their pages.
    fn write_retained(&self, Saved { view, purges, .. }: &Saved) -> Result<Retained> {
        let tables = flush_view(&self.context, view)?;
        if *purges < lock(&self.live).purges {
            let old = BTreeSet::from_iter(all_segments(&view.tables).map(Arc::as_ptr));
            let new = all_segments(&tables).filter(|segment| !old.contains(&Arc::as_ptr(segment)));
            new.for_each(|segment| self.context.space.await_release(&segment.extent));
        }
        Ok(Retained { tables, purges: *purges })
    }

    /// Publishes tables, and makes them durable.
    pub(super) fn save(
        &self,
        manifest: &mut Manifest,
        tables: &Tables,
        releases: bool,
    ) -> Result<()> {
        self.save_retaining(manifest, tables, manifest.retained.clone(), releases)
    }

    /// As [`Self::save`], with other retained checkpoints.
    pub(super) fn save_retaining(
        &self,
        manifest: &mut Manifest,
        tables: &Tables,
        retained: Vec<Retained>,
        releases: bool,
    ) -> Result<()> {
        let mut tables = tables.clone();
        let before = Arc::clone(&manifest.tables);
        tables.retain(|_, table| table.segments().next().is_some());
        let tables = Arc::new(tables);
        self.publish(Arc::clone(&tables));
        manifest.advance(&self.context, tables, retained.clone())?;
        let dropped = mem::replace(&mut lock(&self.live).retained, retained);
        if self.context.has_flaws() {
            self.context.report_rewritten(repair::rewritten(&before, &manifest.tables));
        }
        // Dropping the old checkpoints frees their pages, which `reserve_space` may then release.
        drop((before, dropped));
        self.reserve_space(releases)
    }

    /// Rewrites the segments whose flaws hide no rows, while there is space. Returns whether it did.
    fn rewrite_flawed(&self, manifest: &mut Manifest, tables: &mut Tables) -> Result<bool> {
        if !self.context.has_flaws() {
            return Ok(false);
        }
        let mut count = 0_u64;
        for id in Vec::from_iter(tables.keys().copied()) {
            while self.space_for_merges(tables)? >= self.context.options.segment as u64
                && tables.entry(id).or_default().rewrite(&self.context)?
            {
                count += 1;
                if count.is_multiple_of(CHECKPOINT_SEGMENTS) {
                    self.save(manifest, tables, false)?;
                }
            }
        }
        Ok(count > 0)
    }

    /// Advances the merges that are due, by the credits of their tables. Returns whether any has.
    fn merge(
        &self,
        manifest: &mut Manifest,
        tables: &mut Tables,
        credits: BTreeMap<u8, u64>,
        thorough: bool,
    ) -> Result<bool> {
        let context = &self.context;
        let segment = self.context.options.segment as u64;
        let max_bytes = MERGE_SEGMENTS_MAX * segment;
        let mut step = 0;
        let mut unsaved = 0;
        let mut changed = false;
        for (id, credit) in credits {
            // Snapshots may keep what a merge replaces, so haste must not fill the disk.
            let reclaims = tables[&id].hidden_bytes() >= RECLAIM_FROM_SEGMENTS * segment
                && self.space_for_merges(tables)? >= RESERVE_SEGMENTS * segment;
            let min_bytes = segment * if reclaims { RECLAIM_SEGMENTS } else { MERGE_SEGMENTS_MIN };
            for upper in (1..tables[&id].runs.len()).rev() {
                if context.has_flaws() && tables[&id].meets_damage(upper) {
                    // The merge begins again later, so that newer runs can be merged into this one.
                    let run = &mut tables.entry(id).or_default().runs[upper];
                    changed |= run.merged_below.take().is_some();
                    continue;
                }
                let mut left =
                    if thorough { max_bytes } else { credit.clamp(min_bytes, max_bytes) };
                while left > 0 && tables[&id].is_due(context, upper, thorough) {
                    if unsaved > 0 && (unsaved >= step || self.space_for_merges(tables)? < segment)
                    {
                        self.save(manifest, tables, thorough)?;
                        unsaved = 0;
                    }
                    if unsaved == 0 {
                        step = self.reserve_step(thorough)?;
                    }
                    let space = self.space_for_merges(tables)?;
                    if space.min(step) < segment {
                        break;
                    }
                    let budget = left.min(step - unsaved).min(space);
                    let merged = tables.entry(id).or_default().merge(context, upper, budget);
                    let Some((work, gone)) = unless_damaged(merged)? else { break };
                    left = if gone { 0 } else { left.saturating_sub(work) };
                    unsaved += work;
                    changed = true;
                    // Any persist may finish a merge of small new runs. That is no reason for another.
                    self.is_reclaiming.fetch_or(reclaims && (upper == 1 || !gone), Relaxed);
                }
            }
        }
        Ok(changed)
    }

    /// Reserves the space for a step of a merge, because another program may take all that is free during
    /// it. Returns how many bytes the step may merge.
    fn reserve_step(&self, releases: bool) -> Result<u64> {
        let segment = self.context.options.segment as u64;
        let margin = STEP_MARGIN_SEGMENTS * segment;
        let reserved =
            self.context.space.reserve(CHECKPOINT_SEGMENTS * segment + margin, releases)?;
        Ok(reserved - margin.min(reserved / 2))
    }

    /// The first [`Self::reserve_space`], after the file is opened.
    pub(super) fn find_reserve(&self) -> Result<()> {
        self.context
            .space
            .find_reserve(CHECKPOINT_SEGMENTS * self.context.options.segment as u64)?;
        self.reserve_space(false)
    }

    /// Keeps the space for one step of a merge allocated, so that deletions still work after another
    /// program has filled the disk. Returns the other free pages to the file system if `releases` is
    /// set, or if there are more than merges and new rows will soon use.
    pub(super) fn reserve_space(&self, releases: bool) -> Result<()> {
        let space = &self.context.space;
        let reserve = CHECKPOINT_SEGMENTS * self.context.options.segment as u64;
        let is_wasteful = space.reusable()? > reserve + space.used().max(reserve) / SPARE_DIVISOR;
        space.reserve(reserve, releases || is_wasteful)?;
        let free = space.file(|file| file.free_bytes())?;
        self.available.store(free.saturating_add(space.reusable()?), Relaxed);
        Ok(())
    }

    /// How many bytes a merge may write now. It frees nothing while a snapshot, such as a backup, keeps
    /// the old segments. On a short disk it then waits, instead of filling the disk.
    fn space_for_merges(&self, tables: &Tables) -> Result<u64> {
        let space = &self.context.space;
        let available = space.file(|file| file.free_bytes())?.saturating_add(space.reusable()?);
        let current = Sizes::of(tables).file;
        let reserve = RESERVE_SEGMENTS * self.context.options.segment as u64;
        Ok(available.saturating_sub(space.used().saturating_sub(current).min(reserve)) / 2)
    }
}
