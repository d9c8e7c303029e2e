//! Tables on disk as runs of segments, and a cursor over a run.

use core::ops::Deref;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, atomic::AtomicU64},
};

use bytes::Bytes;

use super::{
    block::{self, Row},
    segment::{Loaded, Segment, detach},
    space::{PAGE, Result},
};
use crate::changes::Change;

/// The tables that have rows on disk.
pub(super) type Tables = BTreeMap<u8, Table>;

/// What a row takes in a snapshot beyond its size in a block, in bytes.
const SNAPSHOT_ROW_BYTES: u64 = 5;
/// A scan that may be short reads this many segments block by block.
const BLOCKWISE_SEGMENTS: u8 = 2;

/// Segments in the order of their keys, without overlaps. Clones share them, and their sizes.
#[derive(Clone, Default)]
pub(super) struct Segments(Arc<List>);

#[derive(Default)]
struct List {
    segments: Vec<Arc<Segment>>,
    /// The sums are cached, because a persist needs them several times, and a large run has many
    /// thousands of segments.
    sizes: OnceLock<Sizes>,
}

/// Sums over segments, in bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct Sizes {
    /// The memory of the index when all of it is loaded, and that of long keys.
    pub(super) index: u64,
    /// The approximate size of a snapshot.
    pub(super) state: u64,
    /// The pages in the file.
    pub(super) file: u64,
    /// The estimated size of the rows that deletions hide.
    hidden: u64,
}

impl Sizes {
    pub(super) fn of(tables: &Tables) -> Self {
        let runs = tables.values().flat_map(|table| &table.runs);
        runs.map(|run| run.segments.sizes()).fold(Self::default(), Self::plus)
    }

    fn of_segment(segment: &Arc<Segment>, is_index: bool) -> Self {
        Self {
            index: segment.long_key_bytes() + if is_index { segment.resident_bytes() } else { 0 },
            state: segment.decoded_bytes() + segment.meta.rows * SNAPSHOT_ROW_BYTES,
            file: (segment.extent.len() as u64).next_multiple_of(PAGE),
            hidden: segment.meta.hidden_bytes,
        }
    }

    const fn plus(self, other: Self) -> Self {
        Self {
            index: self.index + other.index,
            state: self.state + other.state,
            file: self.file + other.file,
            hidden: self.hidden + other.hidden,
        }
    }
}

impl Segments {
    fn sizes(&self) -> Sizes {
        *self.0.sizes.get_or_init(|| {
            let is_index = self.first().is_some_and(|segment| segment.is_index());
            let sizes = self.iter().map(|segment| Sizes::of_segment(segment, is_index));
            sizes.fold(Sizes::default(), Sizes::plus)
        })
    }
}

impl From<Vec<Arc<Segment>>> for Segments {
    fn from(segments: Vec<Arc<Segment>>) -> Self {
        Self(Arc::new(List { segments, sizes: OnceLock::new() }))
    }
}

impl Deref for Segments {
    type Target = [Arc<Segment>];

    fn deref(&self) -> &Self::Target {
        &self.0.segments
    }
}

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

    /// The estimated size of the deleted rows that are not merged away yet.
    pub(super) fn hidden_bytes(&self) -> u64 {
        self.runs.iter().map(|run| run.segments.sizes().hidden).sum()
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
        start: &[u8],
        end: Option<&[u8]>,
        back: bool,
        long: bool,
    ) -> Result<Self> {
        let begins_inside =
            |segment: &Arc<Segment>| end.is_none_or(|end| *segment.meta.first < *end);
        let (segment, key) = if back {
            (segments.partition_point(begins_inside).wrapping_sub(1), end)
        } else {
            (ending_below(&segments, start), Some(start))
        };
        let found = segments
            .get(segment)
            .is_some_and(|segment| begins_inside(segment) && !segment.ends_below(start));
        let (loaded, block, index, bytes, row) = Default::default();
        let blockwise_segments = if long { 0 } else { BLOCKWISE_SEGMENTS };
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

    /// The next index in the cursor's direction. Below 0 it wraps, so both ends are out of range.
    const fn after(&self, index: usize) -> usize {
        if self.back { index.wrapping_sub(1) } else { index + 1 }
    }

    #[inline]
    fn enter_row(&mut self, index: usize) -> Result<()> {
        let Some(row) = block::row(&self.bytes, index) else {
            return self.enter_block(self.after(self.block), None);
        };
        self.index = index;
        self.row = row;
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
        self.enter_row(if self.back { below.wrapping_sub(1) } else { below })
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
        let sought =
            if self.back { key.map(|key| key.strip_suffix(&[0]).unwrap_or(key)) } else { key };
        let block = sought.map_or(edge, |key| loaded.summary.block_for(key));
        self.loaded = Some(loaded);
        self.enter_block(block, key)
    }
}
