//! Tables on disk as runs of segments, and a cursor over a run.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicU64},
};

use bytes::Bytes;

use super::{
    block::{self, Row},
    segment::{Loaded, Segment, detach},
    space::Result,
};
use crate::changes::Change;

/// The tables that have rows on disk.
pub(super) type Tables = BTreeMap<u8, Table>;

/// Segments in the order of their keys, without overlaps.
pub(super) type Segments = Arc<[Arc<Segment>]>;

pub(super) fn table_of(key: &[u8]) -> u8 {
    key.first().copied().unwrap_or(0)
}

/// The rows whose keys have the same first byte.
#[derive(Clone, Default)]
pub(super) struct Table {
    /// Oldest first. A row hides those with its key in older runs.
    pub(super) runs: Vec<Run>,
    /// How many deletions scans have passed since the table last had one run.
    pub(super) skipped: Arc<AtomicU64>,
}

#[derive(Clone, Default)]
pub(super) struct Run {
    pub(super) segments: Segments,
    /// Set while the run is merged into the run before: the rows below this key are there already.
    /// It is not stored, because merging them again changes nothing.
    pub(super) merged_below: Option<Bytes>,
    /// Whether a purge waits until the run is merged into the oldest run. It is not stored, because
    /// a purge begins again after a start.
    pub(super) is_stale: bool,
}

/// How many segments end below a key.
pub(super) fn ending_below(segments: &[Arc<Segment>], key: &[u8]) -> usize {
    segments.partition_point(|segment| segment.ends_below(key))
}

/// The segments of all tables and runs.
pub(super) fn all_segments(tables: &Tables) -> impl Iterator<Item = &Arc<Segment>> {
    tables.values().flat_map(Table::segments)
}

impl Table {
    pub(super) fn segments(&self) -> impl Iterator<Item = &Arc<Segment>> {
        self.runs.iter().flat_map(|run| run.segments.iter())
    }

    /// The segments whose range has a key, newest first.
    pub(super) fn covering(&self, key: &[u8]) -> impl Iterator<Item = &Arc<Segment>> {
        let runs = self.runs.iter().rev();
        runs.filter_map(|run| run.segments.get(ending_below(&run.segments, key)))
            .filter(|segment| *segment.meta.first <= *key)
    }
}

/// A position in a run.
pub(super) struct Cursor {
    segments: Segments,
    back: bool,
    /// How many more segments are read block by block; later ones are read whole.
    blockwise_segments: u8,
    /// `None` after the last row.
    loaded: Option<Arc<Loaded>>,
    segment: usize,
    block: usize,
    index: usize,
    bytes: Bytes,
    row: Row,
}

impl Cursor {
    /// At the first row from `start` on, or with `back` at the last one before `end`. It does not stop
    /// at the other bound. `long` says that whole segments will be read.
    pub(super) fn new(
        segments: Segments,
        (start, end): (&[u8], Option<&[u8]>),
        back: bool,
        long: bool,
    ) -> Result<Self> {
        let begins_inside =
            |segment: &Arc<Segment>| end.is_none_or(|end| *segment.meta.first < *end);
        let (segment, key) = match back {
            true => (segments.partition_point(begins_inside).wrapping_sub(1), end),
            false => (ending_below(&segments, start), Some(start)),
        };
        let found = segments
            .get(segment)
            .is_some_and(|segment| begins_inside(segment) && !segment.ends_below(start));
        let (loaded, block, index, bytes, row) = Default::default();
        let blockwise_segments = if long { 0 } else { 2 };
        let mut cursor =
            Self { segments, back, blockwise_segments, loaded, segment, block, index, bytes, row };
        if found {
            cursor.enter_segment(key)?;
        }
        Ok(cursor)
    }

    #[inline]
    pub(super) fn change(&self) -> Option<Change<'_>> {
        self.loaded.is_some().then(|| self.row.of(&self.bytes))
    }

    /// Whether the current segment is in memory, so that none of its blocks can fail.
    pub(super) fn has_whole_segment(&self) -> bool {
        self.loaded.as_ref().is_some_and(|loaded| loaded.whole.is_some())
    }

    pub(super) fn value(&self) -> Option<Bytes> {
        self.change()?.1.map(|value| detach(&self.bytes, value))
    }

    #[inline]
    pub(super) fn advance(&mut self) -> Result<()> {
        self.enter_row(self.after(self.index))
    }

    const fn after(&self, index: usize) -> usize {
        if self.back { index.wrapping_sub(1) } else { index + 1 }
    }

    #[inline]
    fn enter_row(&mut self, index: usize) -> Result<()> {
        let Some(row) = block::row(&self.bytes, index) else {
            return self.enter_block(self.after(self.block), None);
        };
        (self.index, self.row) = (index, row);
        Ok(())
    }

    fn enter_block(&mut self, block: usize, key: Option<&[u8]>) -> Result<()> {
        let Some(loaded) = self.loaded.as_ref().filter(|loaded| block < loaded.summary.ends.len())
        else {
            self.segment = self.after(self.segment);
            return self.enter_segment(None);
        };
        (self.block, self.bytes) = (block, self.segments[self.segment].block(loaded, block)?);
        let edge = if self.back { block::offsets(&self.bytes).len() } else { 0 };
        let below = key.map_or(edge, |key| block::rank(&self.bytes, key));
        self.enter_row(below.wrapping_sub(self.back.into()))
    }

    fn enter_segment(&mut self, key: Option<&[u8]>) -> Result<()> {
        self.loaded = None;
        let Some(segment) = self.segments.get(self.segment) else { return Ok(()) };
        let loaded =
            if self.blockwise_segments > 0 { segment.load()? } else { segment.load_once()? };
        self.blockwise_segments = self.blockwise_segments.saturating_sub(1);
        let edge = if self.back { loaded.summary.ends.len() - 1 } else { 0 };
        // The range of a block begins with the last key before it and a zero. If a scan ends there, it
        // must not read that block, which may be damaged.
        let sought = key.map(|key| key.strip_suffix(&[0]).filter(|_| self.back).unwrap_or(key));
        let block = sought.map_or(edge, |key| loaded.summary.block_for(key));
        self.loaded = Some(loaded);
        self.enter_block(block, key)
    }
}
