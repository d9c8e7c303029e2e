//! A segment: immutable sorted rows of one table, as blocks followed by their summary.
//!
//! Segments of the index of keys stay in memory, within a budget. Of the others, a bounded cache holds
//! the summaries, so that a lookup reads one block; the operating system caches blocks.
//!
//! A block or summary that cannot be read is recorded as a flaw of its segment, with its range of keys.
//! If its bytes are known anyway, reads use them until the segment is rewritten. Otherwise it is damage.

use core::ops::Range;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use prost::Message as _;

use super::{
    block::{self, Row},
    filter::{self, Slots},
    options::EngineOptions,
    space::{Extent, Result, Space, has_checksum, unless_damaged},
    summary::Summary,
};
use crate::{Damage, INDEX_TABLE, StoreError, damage::successor, frames};
use quorate_types::{KeyRange, lock};

/// A segment of the index is loaded after this many uses. So replaying the log after a start does
/// not load a large index.
const USES_BEFORE_LOADING: u32 = 32;
/// The summaries of a file take about this fraction of it, and the cache may grow to that.
const CACHE_DIVISOR: u64 = 64;
/// The first and last key of a segment stay in memory. Up to this size, they are a small part of it.
const SHORT_BOUNDS_BYTES_MAX: usize = 34 << 10;
/// The maximum number of reports that wait to be taken.
const REPORTS_MAX: usize = 1_024;

/// What all segments of a file share.
pub(super) struct Context {
    pub(super) space: Arc<Space>,
    pub(super) options: EngineOptions,
    /// What compression saves in the segments of all views, in bytes.
    saved_bytes: AtomicU64,
    cache: Mutex<Cache>,
    /// How many segments have flaws, in any view.
    flawed: AtomicUsize,
    /// The reasons of the flaws that were rewritten.
    pub(super) rewritten: Mutex<Vec<String>>,
}

impl Context {
    pub(super) fn new(space: Space, options: EngineOptions) -> Arc<Self> {
        let (saved_bytes, cache, flawed, rewritten) = Default::default();
        let space = space.into();
        Arc::new(Self { space, options, saved_bytes, cache, flawed, rewritten })
    }

    #[cfg(test)]
    pub(super) fn has_compressed_segments(&self) -> bool {
        self.saved_bytes.load(Relaxed) > 0
    }

    pub(super) fn has_flaws(&self) -> bool {
        self.flawed.load(Relaxed) > 0
    }

    pub(super) fn report_rewritten(&self, reasons: impl IntoIterator<Item = String>) {
        let mut rewritten = lock(&self.rewritten);
        let free = REPORTS_MAX - rewritten.len();
        rewritten.extend(reasons.into_iter().take(free));
    }
}

/// Segments with their cached bytes, first in, first out.
#[derive(Default)]
struct Cache {
    queue: VecDeque<(Weak<Segment>, u64)>,
    bytes: u64,
}

/// What the manifest says of a segment.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Description {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) first: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) last: Vec<u8>,
    #[prost(uint64, tag = "3")]
    pub(super) rows: u64,
    /// The size of the stored blocks; the summary starts there.
    #[prost(uint64, tag = "4")]
    pub(super) bytes: u64,
    /// The estimated size of the rows that its deletions hide.
    #[prost(uint64, tag = "5")]
    pub(super) hidden_bytes: u64,
    /// The size of the largest value.
    #[prost(uint64, tag = "6")]
    pub(super) largest: u64,
    /// The checksum of the summary.
    #[prost(fixed64, tag = "7")]
    pub(super) checksum: u64,
    /// Set if the segment only records that the rows from `first` to just below `last` are lost.
    #[prost(bool, tag = "8")]
    pub(super) is_lost: bool,
    /// A second copy of a small segment of [`crate::HEAD_TABLE`], which no peer can repair. Empty
    /// for other segments.
    #[prost(bytes = "vec", tag = "9")]
    pub(super) copy: Vec<u8>,
    /// How much larger its blocks are when they are decoded; 0 unless it is compressed.
    #[prost(uint64, tag = "10")]
    pub(super) saved_bytes: u64,
}

/// A block or a summary that is wrong in the file.
#[derive(Clone)]
pub(super) struct Flaw {
    /// Where it is in its segment.
    pub(super) span: Range<usize>,
    pub(super) checksum: u64,
    pub(super) damage: Damage,
    /// The right bytes, if they are known.
    pub(super) copy: Option<Bytes>,
    /// Whether a flipped bit was searched in it.
    pub(super) is_searched: bool,
}

impl Flaw {
    fn bytes(&self) -> Result<Bytes> {
        self.copy.clone().ok_or_else(|| self.damage.clone().into())
    }
}

/// The parts of a segment that are in memory.
pub(super) struct Loaded {
    pub(super) summary: Summary,
    /// All blocks as they are stored, verified.
    pub(super) whole: Option<Bytes>,
    /// The block that was read or decoded last, because neighbours are often read in turn.
    last: Mutex<Option<(usize, Bytes)>>,
}

impl Loaded {
    fn last(&self, index: usize) -> Option<Bytes> {
        lock(&self.last).as_ref().filter(|last| last.0 == index).map(|last| last.1.clone())
    }

    fn is_compressed(&self, index: usize) -> bool {
        self.summary.size(index) > self.summary.span(index).len()
    }

    /// A block as it is stored, if memory has that.
    fn stored(&self, index: usize) -> Option<Bytes> {
        match &self.whole {
            Some(whole) => Some(whole.slice(self.summary.span(index))),
            None if self.is_compressed(index) => None,
            None => self.last(index),
        }
    }
}

/// A segment of the index in memory.
struct Resident {
    blocks: Bytes,
    slots: Option<Slots>,
    loaded: Arc<Loaded>,
}

pub(super) struct Segment {
    pub(super) meta: Description,
    pub(super) extent: Extent,
    context: Arc<Context>,
    resident: OnceLock<Resident>,
    cached: Mutex<Option<Arc<Loaded>>>,
    uses: AtomicU32,
    is_flawed: AtomicBool,
    /// The known flaws, by their offsets in the segment.
    pub(super) flaws: Mutex<BTreeMap<usize, Flaw>>,
}

/// A part of a block as bytes that do not keep much more memory than they have.
pub(super) fn detach(block: &Bytes, part: &[u8]) -> Bytes {
    if part.len() > 2 * block::OFFSET_MAX {
        block.slice_ref(part)
    } else {
        Bytes::copy_from_slice(part)
    }
}

impl Segment {
    pub(super) fn new(context: &Arc<Context>, meta: Description, extent: Extent) -> Arc<Self> {
        let (resident, cached, uses, is_flawed, flaws) = Default::default();
        context.saved_bytes.fetch_add(meta.saved_bytes, Relaxed);
        let context = Arc::clone(context);
        let segment = Self { meta, extent, context, resident, cached, uses, is_flawed, flaws };
        if segment.meta.is_lost {
            let reason = segment.context.space.corrupt("damaged rows are not replaced yet");
            let damage = Damage { range: segment.range(), reason: reason.message().into() };
            let span = 0..segment.extent.len();
            let checksum = segment.meta.checksum;
            segment.record(Flaw { span, checksum, damage, copy: None, is_searched: true });
        }
        Arc::new(segment)
    }

    /// Whether all of its keys are below a key.
    #[inline]
    pub(super) fn ends_below(&self, key: &[u8]) -> bool {
        if self.meta.is_lost { *self.meta.last <= *key } else { *self.meta.last < *key }
    }

    /// The keys from its first through its last.
    pub(super) fn range(&self) -> KeyRange {
        let Description { first, last, is_lost, .. } = &self.meta;
        let end = if *is_lost { last.clone().into() } else { successor(last) };
        KeyRange { start: first.clone().into(), end: Some(end) }
    }

    pub(super) fn is_flawed(&self) -> bool {
        self.is_flawed.load(Relaxed)
    }

    /// Whether some of its rows are known to be unreadable.
    pub(super) fn is_damaged(&self) -> bool {
        self.is_flawed() && lock(&self.flaws).values().any(|flaw| flaw.copy.is_none())
    }

    fn record(&self, flaw: Flaw) {
        lock(&self.flaws).entry(flaw.span.start).or_insert(flaw);
        if !self.is_flawed.swap(true, Relaxed) {
            self.context.flawed.fetch_add(1, Relaxed);
        }
    }

    /// The size of its blocks when they are decoded.
    pub(super) const fn decoded_bytes(&self) -> u64 {
        self.meta.bytes + self.meta.saved_bytes
    }

    /// The largest block that stays in memory after a read, in bytes.
    fn last_bytes_max(&self, summary: &Summary) -> usize {
        let options = &self.context.options;
        let sizes = summary.sizes.iter().map(|size| *size as usize);
        sizes.filter(|size| *size <= options.decoded_block()).max().unwrap_or(2 * options.block)
    }

    pub(super) fn is_small(&self) -> bool {
        self.decoded_bytes() < self.context.options.small() as u64
    }

    /// The memory of its first and last key if they are long, in bytes; otherwise 0.
    pub(super) const fn long_key_bytes(&self) -> u64 {
        let bytes = self.meta.first.len() + self.meta.last.len();
        if bytes > SHORT_BOUNDS_BYTES_MAX { bytes as u64 } else { 0 }
    }

    pub(super) fn is_index(&self) -> bool {
        self.meta.first.first() == Some(&INDEX_TABLE)
    }

    /// Whether it is a segment of the index for which the budget has space.
    pub(super) fn may_stay(&self) -> bool {
        self.is_index() && self.context.options.budget.has_space()
    }

    /// The segment's memory as a part of the index, in bytes.
    pub(super) fn resident_bytes(&self) -> u64 {
        self.extent.len() as u64 + self.meta.rows * Slots::ROW_BYTES
    }

    /// Keeps the segment in memory. `rows` has the hash and offset of each row.
    pub(super) fn keep(&self, summary: Summary, blocks: Bytes, rows: &[(u64, u32)]) {
        let loaded = Loaded { summary, whole: Some(blocks.clone()), last: Mutex::default() };
        self.resident.get_or_init(|| {
            self.context.options.budget.resident.fetch_add(self.resident_bytes(), Relaxed);
            Resident { blocks, slots: Slots::new(rows), loaded: loaded.into() }
        });
        *lock(&self.cached) = None;
    }

    /// The parts of this segment that are in memory now.
    fn present(&self) -> Option<Arc<Loaded>> {
        let resident = self.resident.get().map(|resident| Arc::clone(&resident.loaded));
        resident.or_else(|| lock(&self.cached).clone())
    }

    /// Reads and verifies a block or the summary, unless it has a known flaw. For a new flaw, `describe`
    /// returns the keys that it hides, and a copy if there is one.
    fn read_part(
        &self,
        span: Range<usize>,
        checksum: u64,
        describe: impl FnOnce() -> (KeyRange, Option<Bytes>),
    ) -> Result<Bytes> {
        if self.is_flawed()
            && let Some(flaw) = lock(&self.flaws).get(&span.start)
        {
            return flaw.bytes();
        }
        let reason = match self.extent.read_verified(span.clone(), checksum) {
            Err(StoreError::Corrupt(reason)) => reason,
            read => return read.map(Bytes::from),
        };
        let (range, copy) = describe();
        let copy = self.meta.copy.get(span.clone()).map(Bytes::copy_from_slice).or(copy);
        let copy = copy.filter(|copy| has_checksum(copy, checksum));
        let flaw =
            Flaw { span, checksum, damage: Damage { range, reason }, copy, is_searched: false };
        self.record(flaw.clone());
        flaw.bytes()
    }

    fn read_summary(&self) -> Result<Summary> {
        let end = self.meta.bytes as usize;
        let bytes = self.read_part(end..self.extent.len(), self.meta.checksum, || {
            let present = self.present().map(|loaded| loaded.summary.clone());
            let saved = self.meta.saved_bytes as usize;
            let summary =
                present.or_else(|| Summary::rebuild(&self.extent.read(0..end).ok()?, saved));
            (self.range(), summary.map(|summary| summary.encode_to_vec().into()))
        })?;
        Summary::decode(&*bytes).map_err(|error| self.context.space.corrupt(error))
    }

    fn read_block(&self, summary: &Summary, index: usize) -> Result<Bytes> {
        self.read_part(summary.span(index), summary.checksums[index], || {
            let after = |block| successor(summary.last_key(block));
            let start = index.checked_sub(1).map_or_else(|| self.range().start, after);
            // A slice would keep the whole segment in memory.
            let copy =
                self.present().and_then(|loaded| Some(loaded.stored(index)?.to_vec().into()));
            (KeyRange { start, end: Some(after(index)) }, copy)
        })
    }

    /// All blocks, if the segment has no flaw. Otherwise each is read alone, so that all flaws are known.
    fn read_blocks(&self, summary: &Summary) -> Result<Option<Bytes>> {
        if !self.is_flawed()
            && let Some(blocks) = unless_damaged(self.extent.read(0..self.meta.bytes as usize))?
            && (summary.checksums.iter().enumerate())
                .all(|(index, checksum)| has_checksum(&blocks[summary.span(index)], *checksum))
        {
            return Ok(Some(blocks.into()));
        }
        for index in 0..summary.ends.len() {
            unless_damaged(self.read_block(summary, index))?;
        }
        Ok(None)
    }

    /// Reads the summary from the file, and with `whole` all blocks, unless the segment has a flaw.
    fn read(&self, whole: bool) -> Result<Loaded> {
        let summary = self.read_summary()?;
        let whole = if whole && !self.is_flawed() { self.read_blocks(&summary)? } else { None };
        Ok(Loaded { summary, whole, last: Mutex::default() })
    }

    /// Reads all of the segment from the file, and records its flaws.
    pub(super) fn find_flaws(&self) -> Result<()> {
        unless_damaged(self.read_summary().and_then(|summary| self.read_blocks(&summary))).map(drop)
    }

    /// Loads all blocks for one pass, without filling the cache.
    pub(super) fn load_once(&self) -> Result<Arc<Loaded>> {
        let present = self.present().filter(|loaded| loaded.whole.is_some());
        present.map_or_else(|| self.read(true).map(Arc::new), Ok)
    }

    /// Loads what a lookup needs, and caches it.
    pub(super) fn load(self: &Arc<Self>) -> Result<Arc<Loaded>> {
        if self.may_stay()
            && self.resident.get().is_none()
            && self.uses.fetch_add(1, Relaxed) == USES_BEFORE_LOADING
        {
            self.make_resident()?;
        }
        if let Some(loaded) = self.present() {
            return Ok(loaded);
        }
        let loaded = Arc::new(self.read(self.is_small())?);
        *lock(&self.cached) = Some(Arc::clone(&loaded));
        let Context { space, options, cache, saved_bytes, .. } = &*self.context;
        let on_disk = if self.is_small() { 0 } else { self.meta.bytes };
        let bytes = (self.extent.len() + self.last_bytes_max(&loaded.summary)) as u64 - on_disk;
        let decoded = space.end() + saved_bytes.load(Relaxed);
        let capacity = (decoded / CACHE_DIVISOR).min(options.budget.cache_max()).max(options.cache);
        // Charge the segment to the cache, and evict the oldest ones until the rest fits.
        let mut cache = lock(cache);
        cache.queue.push_back((Arc::downgrade(self), bytes));
        cache.bytes += bytes;
        while cache.bytes > capacity
            && let Some((oldest, bytes)) = cache.queue.pop_front()
        {
            cache.bytes -= bytes;
            if let Some(oldest) = oldest.upgrade() {
                *lock(&oldest.cached) = None;
            }
        }
        Ok(loaded)
    }

    fn make_resident(&self) -> Result<()> {
        let Loaded { summary, whole: Some(blocks), .. } = self.read(true)? else { return Ok(()) };
        let mut rows = Vec::new();
        for index in 0..summary.ends.len() {
            let span = summary.span(index);
            rows.extend(block::offsets(&blocks[span.clone()]).iter().map(|offset| {
                let offset = span.start + block::number(*offset);
                (filter::hash(Row::at(&blocks, offset).of(&blocks).0), offset as u32)
            }));
        }
        self.keep(summary, blocks, &rows);
        Ok(())
    }

    /// A verified and decoded block.
    pub(super) fn block(&self, loaded: &Loaded, index: usize) -> Result<Bytes> {
        let summary = &loaded.summary;
        let is_compressed = loaded.is_compressed(index);
        if let Some(block) = if is_compressed { loaded.last(index) } else { loaded.stored(index) } {
            return Ok(block);
        }
        let mut block = loaded.stored(index).map_or_else(|| self.read_block(summary, index), Ok)?;
        if is_compressed {
            let decoded = frames::decode(&block, summary.size(index)).ok_or_else(|| {
                let offset = self.extent.offset();
                self.context
                    .space
                    .corrupt(format_args!("a block after offset {offset} is malformed"))
            });
            block = decoded?.into();
        }
        if block.len() <= self.last_bytes_max(summary) {
            *lock(&loaded.last) = Some((index, block.clone()));
        }
        Ok(block)
    }

    /// The change of a key: `None` if the segment has none, and `Some(None)` if it is deleted.
    pub(super) fn get(self: &Arc<Self>, key: &[u8], hash: u64) -> Result<Option<Option<Bytes>>> {
        if let Some(Resident { blocks, slots: Some(slots), .. }) = self.resident.get() {
            let mut rows = slots.find(hash).map(|offset| Row::at(blocks, offset).of(blocks));
            return Ok(rows.find(|row| row.0 == key).map(|row| row.1.map(Bytes::copy_from_slice)));
        }
        let loaded = self.load()?;
        if !filter::passes(&loaded.summary.filter, hash) {
            return Ok(None);
        }
        let block = self.block(&loaded, loaded.summary.block_for(key))?;
        let row = block::row(&block, block::rank(&block, key)).map(|row| row.of(&block));
        Ok(row.filter(|row| row.0 == key).map(|row| row.1.map(|value| detach(&block, value))))
    }

    /// Whether the segment may have a key, as far as is known without reading.
    pub(super) fn may_contain(&self, hash: u64) -> bool {
        self.present().is_none_or(|loaded| filter::passes(&loaded.summary.filter, hash))
    }

    /// The estimated size of the row with a key, in bytes. A large row shares its block with few others at
    /// most.
    pub(super) fn row_bytes(self: &Arc<Self>, key: &[u8]) -> Result<u64> {
        let mean = self.decoded_bytes() / self.meta.rows;
        if self.meta.largest <= 2 * mean {
            return Ok(mean);
        }
        let Some(loaded) = unless_damaged(self.load())? else { return Ok(mean) };
        let summary = &loaded.summary;
        let index = summary.block_for(key);
        Ok(summary.size(index) as u64 / u64::from(summary.rows[index]))
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        self.context.saved_bytes.fetch_sub(self.meta.saved_bytes, Relaxed);
        if self.resident.get().is_some() {
            self.context.options.budget.resident.fetch_sub(self.resident_bytes(), Relaxed);
        }
        if self.is_flawed() {
            self.context.flawed.fetch_sub(1, Relaxed);
        }
    }
}
