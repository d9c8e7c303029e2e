//! A segment: immutable sorted rows of one table, as blocks followed by their summary.
//!
//! Segments of the index of keys stay in memory. Of the others, a bounded cache holds the summaries,
//! so that a lookup reads one block; caching blocks is left to the operating system.

use core::ops::Range;
use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use bytes::Bytes;

use super::{
    block::{self, Row},
    filter::{self, Slots},
    options::EngineOptions,
    space::{Extent, Result, Space},
};
use crate::INDEX_TABLE;
use quorate_types::lock;

/// A segment of the index is loaded after this many uses. So replaying the log after a start does
/// not load a large index.
const USES_BEFORE_LOADING: u32 = 32;
/// The summaries of a file take about this fraction of it, and the cache may grow to that.
const CACHE_DIVISOR: u64 = 64;
const CACHE_BYTES_MAX: u64 = 256 << 20;

/// What all segments of a file share.
pub(super) struct Context {
    pub(super) space: Arc<Space>,
    pub(super) options: EngineOptions,
    pub(super) cache: Mutex<Cache>,
}

/// Segments with their cached bytes, first in, first out.
#[derive(Default)]
pub(super) struct Cache {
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
    /// The size of the blocks; the summary starts there.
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
}

/// For each block: its end, checksum, number of rows and last key. And the filter of all keys.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Summary {
    #[prost(uint32, repeated, tag = "1")]
    pub(super) ends: Vec<u32>,
    #[prost(fixed64, repeated, tag = "2")]
    pub(super) checksums: Vec<u64>,
    #[prost(uint32, repeated, tag = "3")]
    pub(super) rows: Vec<u32>,
    #[prost(uint32, repeated, tag = "4")]
    pub(super) key_ends: Vec<u32>,
    #[prost(bytes = "vec", tag = "5")]
    pub(super) keys: Vec<u8>,
    #[prost(fixed64, repeated, tag = "6")]
    pub(super) filter: Vec<u64>,
}

fn span(ends: &[u32], index: usize) -> Range<usize> {
    index.checked_sub(1).map_or(0, |before| ends[before] as usize)..ends[index] as usize
}

impl Summary {
    /// The first block that does not end below a key, or else the last.
    pub(super) fn block_for(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.ends.len() - 1);
        while low < high {
            let middle = low.midpoint(high);
            if &self.keys[span(&self.key_ends, middle)] < key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}

/// What is in memory of a segment.
pub(super) struct Loaded {
    pub(super) summary: Summary,
    /// All blocks, verified.
    whole: Option<Bytes>,
    /// Otherwise the block that was read last, because neighbours are often read in turn.
    last: Mutex<Option<(usize, Bytes)>>,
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
        let (resident, cached, uses) = Default::default();
        Arc::new(Self { meta, extent, context: Arc::clone(context), resident, cached, uses })
    }

    pub(super) fn is_small(&self) -> bool {
        self.meta.bytes < self.context.options.small() as u64
    }

    pub(super) fn is_index(&self) -> bool {
        self.meta.first.first() == Some(&INDEX_TABLE)
    }

    /// The segment's memory as a part of the index, in bytes.
    pub(super) fn resident_bytes(&self) -> u64 {
        self.extent.len() as u64 + self.meta.rows * Slots::ROW_BYTES
    }

    /// Keeps the segment in memory. `rows` has the hash and offset of each row.
    pub(super) fn keep(&self, summary: Summary, blocks: Bytes, rows: &[(u64, u32)]) {
        let loaded = Loaded { summary, whole: Some(blocks.clone()), last: Mutex::default() };
        self.resident.get_or_init(|| Resident {
            blocks,
            slots: Slots::new(rows),
            loaded: loaded.into(),
        });
        *lock(&self.cached) = None;
    }

    /// What is in memory now.
    fn present(&self) -> Option<Arc<Loaded>> {
        let resident = self.resident.get().map(|resident| Arc::clone(&resident.loaded));
        resident.or_else(|| lock(&self.cached).clone())
    }

    /// Reads the summary, and with `whole` all blocks, from the file.
    pub(super) fn read(&self, whole: bool) -> Result<Loaded> {
        let end = self.meta.bytes as usize;
        let summary: Summary = self.extent.decode(end, self.meta.checksum)?;
        let whole = whole.then(|| self.extent.read(0..end)).transpose()?.map(Bytes::from);
        if let Some(blocks) = &whole {
            for (index, checksum) in summary.checksums.iter().enumerate() {
                self.extent.verify(&blocks[span(&summary.ends, index)], *checksum)?;
            }
        }
        Ok(Loaded { summary, whole, last: Mutex::default() })
    }

    /// Loads all blocks for one pass, without filling the cache.
    pub(super) fn load_once(&self) -> Result<Arc<Loaded>> {
        let present = self.present().filter(|loaded| loaded.whole.is_some());
        present.map_or_else(|| self.read(true).map(Arc::new), Ok)
    }

    /// Loads what a lookup needs, and caches it.
    pub(super) fn load(self: &Arc<Self>) -> Result<Arc<Loaded>> {
        if self.is_index()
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
        let Context { space, options, cache } = &*self.context;
        let on_disk = if self.is_small() { 0 } else { self.meta.bytes };
        let bytes = (self.extent.len() + 2 * options.block) as u64 - on_disk;
        let capacity = (space.end() / CACHE_DIVISOR).clamp(options.cache, CACHE_BYTES_MAX);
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
        let Loaded { summary, whole, .. } = self.read(true)?;
        let (blocks, mut rows) = (whole.unwrap_or_default(), Vec::new());
        for index in 0..summary.ends.len() {
            let span = span(&summary.ends, index);
            rows.extend(block::offsets(&blocks[span.clone()]).iter().map(|offset| {
                let offset = span.start + block::number(*offset);
                (filter::hash(Row::at(&blocks, offset).of(&blocks).0), offset as u32)
            }));
        }
        self.keep(summary, blocks, &rows);
        Ok(())
    }

    /// A verified block.
    pub(super) fn block(&self, loaded: &Loaded, index: usize) -> Result<Bytes> {
        let span = span(&loaded.summary.ends, index);
        if let Some(whole) = &loaded.whole {
            return Ok(whole.slice(span));
        }
        if let Some((_, block)) = lock(&loaded.last).as_ref().filter(|(last, _)| *last == index) {
            return Ok(block.clone());
        }
        let block = Bytes::from(self.extent.read(span)?);
        self.extent.verify(&block, loaded.summary.checksums[index])?;
        if block.len() <= 2 * self.context.options.block {
            *lock(&loaded.last) = Some((index, block.clone()));
        }
        Ok(block)
    }

    /// The change of a key, if the segment has one.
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

    /// The estimated size of the row with a key, in bytes. A large row has a block of its own, so its
    /// size is known.
    pub(super) fn row_bytes(self: &Arc<Self>, key: &[u8]) -> Result<u64> {
        let mean = self.meta.bytes / self.meta.rows;
        if self.meta.largest <= 2 * mean {
            return Ok(mean);
        }
        let summary = &self.load()?.summary;
        let index = summary.block_for(key);
        Ok(span(&summary.ends, index).len() as u64 / u64::from(summary.rows[index]))
    }
}
