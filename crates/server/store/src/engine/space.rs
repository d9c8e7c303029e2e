//! The space in the engine's file: what is free, and the extents that hold data.
//!
//! An extent is written once, and is free again when it is dropped. The last checkpoint and every
//! snapshot hold their extents, so nothing that they may read is overwritten. Pages that were damaged
//! get no new data until the next start.
//!
//! The file is sparse: free pages beyond a reserve return their blocks to the file system. A page that
//! has its blocks is *backed*. Only such a page can be written on a full disk.

use core::{fmt, iter, ops::Range};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex},
};

use rangemap::RangeSet;
use rustix::io::Errno;
use xxhash_rust::xxh3::xxh3_64;

use crate::StoreError;
use crate::files::File;
use quorate_types::{lock, plant};

/// The unit of allocation, in bytes. A torn write damages only the pages that it writes.
pub(super) const PAGE: u64 = 4096;
/// The two superblocks come before this offset.
pub(super) const DATA_START: u64 = 2 * PAGE;
/// About the most pieces of an extent; a superblock can list them.
const PIECES_MAX: u64 = 128;
/// The most pages that one call reserves. It is small, because a call that fails may have backed some.
const RESERVE_PAGES_MAX: u64 = 64;
/// The maximum number of zeroes in one write, in bytes.
const ZEROES_MAX: u64 = 256 << 10;
/// The largest summary or part of the manifest in which a flipped bit is searched, in bytes.
pub(super) const LIST_SEARCH_MAX: usize = 64 << 10;

pub(super) type Result<T> = core::result::Result<T, StoreError>;

/// `None` instead of an error for damage.
pub(super) fn unless_damaged<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_corruption() => Ok(None),
        result => result.map(Some),
    }
}

/// Whether a read has failed because of the bytes that it asked for: the disk cannot read them, or
/// they fail a checksum of the file system.
fn is_damage(error: &io::Error) -> bool {
    let Some(errno) = Errno::from_io_error(error) else { return false };
    #[cfg(target_os = "linux")]
    if [Errno::UCLEAN, Errno::NODATA].contains(&errno) {
        return true;
    }
    [Errno::IO, Errno::BADMSG, Errno::ILSEQ].contains(&errno)
}

/// The bytes with this checksum, if they differ from `bytes` in one bit at most. The time is quadratic:
/// about 10 ms for 4 KiB. With 2^19 candidates, a wrong one passes with a probability of 2^-45.
pub(super) fn correct_bit(mut bytes: Vec<u8>, checksum: u64, len_max: usize) -> Option<Vec<u8>> {
    if xxh3_64(&bytes) == checksum {
        return Some(bytes);
    }
    // Nothing that is stored is one bit away from zeroes, and a lost part of a file has many such blocks.
    if bytes.len() > len_max || bytes.iter().all(|byte| *byte == 0) {
        return None;
    }
    for bit in 0..8 * bytes.len() {
        bytes[bit / 8] ^= 1 << (bit % 8);
        if xxh3_64(&bytes) == checksum {
            return Some(bytes);
        }
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
    None
}

/// The engine's file, with the allocator of its pages.
pub(super) struct Space {
    pub(super) path: String,
    /// A separate handle for reads, so that reads do not wait for writes and syncs.
    reader: Box<dyn File>,
    writer: Mutex<Box<dyn File>>,
    free: Mutex<Free>,
    /// Data is not split to fill a hole of fewer bytes.
    piece_min: u64,
    /// How often the offset of an extent was looked up.
    #[cfg(test)]
    pub(super) visits: Mutex<usize>,
}

#[derive(Default)]
struct Free {
    /// Lengths by offset. No two touch, and none touches `end`.
    holes: BTreeMap<u64, u64>,
    /// Everything from here on is free.
    end: u64,
    /// The offsets of the pieces in use.
    taken: BTreeSet<u64>,
    /// The pieces in use that only snapshots keep, and that a purge waits for.
    awaited: BTreeSet<u64>,
    /// The offsets of the pages that were damaged. They are wiped like others, but not allocated.
    bad: BTreeSet<u64>,
    /// The pages that are known to be backed, free or not.
    backed: RangeSet<u64>,
}

/// The free pages that an extent may get.
#[derive(Clone, Copy)]
enum Pages {
    Any,
    Backed,
}

/// Consecutive bytes of the file, from the start of a page.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Piece {
    #[prost(uint64, tag = "1")]
    pub(super) offset: u64,
    #[prost(uint64, tag = "2")]
    len: u64,
}

impl Piece {
    /// The offsets of its whole pages.
    const fn pages(self) -> Range<u64> {
        self.offset..self.offset + self.len.next_multiple_of(PAGE)
    }
}

/// Immutable bytes in one or more pieces.
pub(super) struct Extent {
    space: Arc<Space>,
    pub(super) pieces: Vec<Piece>,
}

impl Space {
    pub(super) fn new(path: String, [reader, writer]: [Box<dyn File>; 2], piece_min: u64) -> Self {
        let free = Mutex::new(Free { end: DATA_START, ..Free::default() });
        Self {
            path,
            reader,
            writer: Mutex::new(writer),
            free,
            piece_min,
            #[cfg(test)]
            visits: Mutex::default(),
        }
    }

    pub(super) fn error(&self, what: impl fmt::Display) -> StoreError {
        StoreError::Failed(format!("{}: {what}", self.path))
    }

    pub(super) fn corrupt(&self, what: impl fmt::Display) -> StoreError {
        StoreError::Corrupt(format!("{}: corrupt: {what}", self.path))
    }

    /// Fills the buffer. The caller verifies it.
    fn read(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        self.reader.read_at(buffer, offset).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.corrupt("the file is cut off"),
            _ if is_damage(&error) => {
                self.corrupt(format_args!("the data from offset {offset} cannot be read: {error}"))
            }
            _ => self.error(error),
        })
    }

    /// A page as the disk has it; zeroes if it cannot be read.
    pub(super) fn read_page(&self, offset: u64) -> Result<Vec<u8>> {
        let mut page = vec![0; PAGE as usize];
        self.reader.drop_cache(offset, PAGE);
        if unless_damaged(self.read(&mut page, offset))?.is_none() {
            page.fill(0);
        }
        Ok(page)
    }

    /// Whether the disk fails a read of this page.
    pub(super) fn is_unreadable(&self, offset: u64) -> bool {
        self.reader.drop_cache(offset, PAGE);
        self.reader.read_at(&mut [0; PAGE as usize], offset).is_err_and(|error| is_damage(&error))
    }

    /// Runs `work` with the handle for writing.
    pub(super) fn file<T>(&self, work: impl FnOnce(&mut dyn File) -> io::Result<T>) -> Result<T> {
        work(&mut **lock(&self.writer)).map_err(|error| self.error(error))
    }

    /// Writes bytes to the lowest free pages, without a sync. On a full disk it takes backed ones.
    pub(super) fn write(self: &Arc<Self>, bytes: &mut Vec<u8>) -> Result<Extent> {
        let len = bytes.len();
        let allocate = |pages| self.allocate(pages, len as u64);
        let extent = allocate(Pages::Any)
            .filter(|extent| extent.pieces.iter().all(|piece| self.back(piece.pages())))
            .or_else(|| allocate(Pages::Backed))
            // The write fails by itself if it has no space.
            .or_else(|| allocate(Pages::Any))
            .expect("the file can grow");
        // The system would read a page before it writes a part of it.
        bytes.resize(len.next_multiple_of(PAGE as usize), 0);
        let mut rest = &bytes[..];
        for piece in &extent.pieces {
            let (pages, later) = rest.split_at(piece.len.next_multiple_of(PAGE) as usize);
            self.file(|file| file.write_at(pages, piece.offset))?;
            rest = later;
        }
        assert!(rest.is_empty(), "the pieces have space for all pages");
        bytes.truncate(len);
        Ok(extent)
    }

    /// `None` if there are too few of these pages.
    fn allocate(self: &Arc<Self>, pages: Pages, mut left: u64) -> Option<Extent> {
        let mut extent = Extent { space: Arc::clone(self), pieces: Vec::new() };
        let mut from = 0;
        let min_len = self.piece_min.max(left / PIECES_MAX);
        while left > 0 {
            let mut free = lock(&self.free);
            let (offset, len) = free.first_good(pages, from, left.min(min_len))?;
            let piece = Piece { offset, len: len.min(left) };
            assert!(free.take(piece), "the pages are free");
            extent.pieces.push(piece);
            from = offset;
            left -= piece.len;
        }
        Some(extent)
    }

    /// Takes the pieces that a manifest names. They may be beyond the end of a file that was cut off.
    pub(super) fn claim(self: &Arc<Self>, pieces: Vec<Piece>) -> Result<Extent> {
        let mut free = lock(&self.free);
        for piece in &pieces {
            if piece.len == 0 || !free.take(*piece) {
                let offset = piece.offset;
                return Err(self.corrupt(format_args!("offset {offset} is empty, or used twice")));
            }
            free.backed.insert(piece.pages());
        }
        Ok(Extent { space: Arc::clone(self), pieces })
    }

    /// The end of the last page in use.
    pub(super) fn end(&self) -> u64 {
        lock(&self.free).end
    }

    /// How many bytes can be written before the file takes more space in its file system.
    pub(super) fn reusable(&self) -> Result<u64> {
        let allocated = self.file(|file| file.allocated_bytes())?;
        let free = lock(&self.free);
        let holes: u64 = free.holes.values().filter(|len| **len >= self.piece_min).sum();
        // Blocks may be missing where they were released, or be reserved beyond the file's end.
        Ok(allocated.saturating_sub(free.end - holes))
    }

    /// Keeps the lowest free pages that are or can be backed, up to `bytes`, so that other programs
    /// cannot take their blocks. Returns how many bytes that are. With `releases`, the later free pages
    /// return their blocks to the file system. No other thread may write meanwhile.
    pub(super) fn reserve(&self, bytes: u64, releases: bool) -> Result<u64> {
        let len = self.file(|file| file.len())?;
        let mut left = bytes.next_multiple_of(PAGE);
        let free = lock(&self.free);
        let last = len.next_multiple_of(PAGE).max(free.end + left);
        let ranges = free.ranges_from(0).filter(|range| range.end - range.start >= self.piece_min);
        let ranges: Vec<_> = ranges.map(|range| range.start..range.end.min(last)).collect();
        drop(free);
        for Range { mut start, end } in ranges {
            while left > 0 && start < end {
                let (len, is_backed) = self.back_first(start..end.min(start + left));
                start += len;
                // A segment cannot use a few backed pages between others.
                if is_backed && len >= self.piece_min.min(left) {
                    left -= len;
                }
            }
            if releases && start < end {
                self.release(start, end - start);
            }
        }
        Ok(bytes.saturating_sub(left))
    }

    /// Finds the reserve of `bytes` that the file had before it was opened. A full XFS refuses to reserve
    /// even backed pages. The lowest free ones are then taken for backed, as many as half of the reserve.
    pub(super) fn find_reserve(self: &Arc<Self>, bytes: u64) -> Result<()> {
        let half = self.reusable()?.min(bytes) / 2;
        if self.reserve(bytes, false)? < half {
            let lowest = self.allocate(Pages::Any, half).expect("the file can grow");
            lock(&self.free).backed.extend(lowest.pieces.iter().map(|piece| piece.pages()));
        }
        Ok(())
    }

    /// Tries to back a range. Returns whether all of it is backed now.
    fn back(&self, Range { mut start, end }: Range<u64>) -> bool {
        while start < end {
            let (len, true) = self.back_first(start..end) else { return false };
            start += len;
        }
        true
    }

    /// Tries to back the first pages of a range. Returns their bytes, and whether they are backed now.
    fn back_first(&self, range: Range<u64>) -> (u64, bool) {
        let gap = lock(&self.free).backed.gaps(&range).next().unwrap_or(range.end..range.end);
        if gap.start > range.start {
            return (gap.start - range.start, true);
        }
        let len = (gap.end - gap.start).min(RESERVE_PAGES_MAX * PAGE);
        let is_backed = lock(&self.writer).reserve(gap.start, len);
        if is_backed {
            lock(&self.free).backed.insert(gap.start..gap.start + len);
        }
        (len, is_backed)
    }

    /// Returns the blocks of free pages to the file system; `false` if it cannot take them.
    fn release(&self, offset: u64, len: u64) -> bool {
        let is_released = lock(&self.writer).release(offset, len);
        if is_released {
            lock(&self.free).backed.remove(Piece { offset, len }.pages());
        }
        is_released
    }

    /// The bytes of all extents, in whole pages.
    pub(super) fn used(&self) -> u64 {
        let free = lock(&self.free);
        free.end - DATA_START - free.holes.values().sum::<u64>()
    }

    /// Makes [`Space::wipe`] wait until all of the current extents are free, except for those that
    /// are `kept`.
    pub(super) fn await_release_except<'a>(&self, kept: impl Iterator<Item = &'a Extent>) {
        let kept: BTreeSet<u64> =
            kept.flat_map(|extent| &extent.pieces).map(|piece| piece.offset).collect();
        let mut free = lock(&self.free);
        free.awaited = free.taken.difference(&kept).copied().collect();
    }

    /// Makes [`Space::wipe`] wait for this extent too.
    pub(super) fn await_release(&self, extent: &Extent) {
        lock(&self.free).awaited.extend(extent.pieces.iter().map(|piece| piece.offset));
    }

    /// Durably zeroes free pages from an offset on, until it has written about `budget` bytes. Returns
    /// where to continue; `None` at the file's end. No other thread may write meanwhile.
    pub(super) fn wipe(&self, mut from: u64, mut budget: u64) -> Result<Option<u64>> {
        if !lock(&self.free).awaited.is_empty() {
            return Ok(Some(from));
        }
        let len = self.file(|file| file.len())?;
        while from < len && budget > 0 {
            let (start, end) = lock(&self.free).first_from(from);
            let whole = end.min(len).saturating_sub(start);
            let written = whole.min(ZEROES_MAX);
            // Zeroes would need disk space where blocks were released before.
            let wiped = if whole == 0 || self.release(start, whole) {
                whole
            } else {
                self.file(|file| file.write_at(&vec![0; written as usize], start))?;
                written
            };
            from = start + wiped;
            budget = budget.saturating_sub(written);
        }
        self.file(|file| file.sync_data())?;
        Ok((from < len).then_some(from))
    }

    /// Returns the free end of the file to the system, if it has more than `slack` bytes.
    pub(super) fn shrink(&self, slack: u64) -> Result<()> {
        let end = self.end();
        if self.file(|file| file.len())? > end + slack {
            self.file(|file| file.set_len(end))?;
            lock(&self.free).backed.remove(end..u64::MAX);
        }
        Ok(())
    }
}

impl Free {
    /// The start and end of the first free pages from an offset on.
    fn first_from(&self, from: u64) -> (u64, u64) {
        let around = self.holes.range(..from).next_back().filter(|(at, len)| **at + **len > from);
        let hole = around.or_else(|| self.holes.range(from..).next());
        let (start, end) = hole.map_or((self.end, u64::MAX), |(at, len)| (*at, at + len));
        (start.max(from), end)
    }

    /// The ranges of free pages that begin at an offset or later. The last one has no end.
    fn ranges_from(&self, from: u64) -> impl Iterator<Item = Range<u64>> {
        self.holes
            .range(from..)
            .map(|(at, len)| *at..at + len)
            .chain(iter::once(self.end..u64::MAX))
    }

    /// The offset and length of the first such pages from an offset on that have at least `min` bytes,
    /// and that were never damaged.
    fn first_good(&self, pages: Pages, from: u64, min: u64) -> Option<(u64, u64)> {
        let mut ranges = self.ranges_from(from).filter(|free| free.end - free.start >= min);
        ranges.find_map(|free| match pages {
            Pages::Any => self.first_good_in(free, min),
            Pages::Backed => self.backed.overlapping(&free).find_map(|backed| {
                self.first_good_in(backed.start.max(free.start)..backed.end.min(free.end), min)
            }),
        })
    }

    fn first_good_in(&self, Range { mut start, end }: Range<u64>, min: u64) -> Option<(u64, u64)> {
        for &stop in self.bad.range(start..end).chain([&end]) {
            if stop - start >= min {
                return Some((start, stop - start));
            }
            start = stop + PAGE;
        }
        None
    }

    /// Marks pages as used; `false` if they are not free.
    fn take(&mut self, piece: Piece) -> bool {
        let Range { start, end } = piece.pages();
        // Find the free range around the piece. Its remainders on both sides become holes.
        let (from, to) = match self.holes.range(..=start).next_back() {
            _ if start >= self.end => (core::mem::replace(&mut self.end, end), end),
            Some((&from, &len)) if end <= from + len => (from, from + len),
            _ => return false,
        };
        self.holes.remove(&from);
        self.taken.insert(start);
        let rests = [(from, start - from), (end, to - end)];
        self.holes.extend(rests.into_iter().filter(|(_, len)| *len > 0));
        true
    }

    fn free_piece(&mut self, piece: Piece) {
        let Range { mut start, mut end } = piece.pages();
        self.taken.remove(&start);
        self.awaited.remove(&start);
        if let Some((&before, &len)) = self.holes.range(..start).next_back()
            && before + len == start
        {
            self.holes.remove(&before);
            start = before;
        }
        end += self.holes.remove(&end).unwrap_or(0);
        if end == self.end {
            self.end = start;
        } else {
            self.holes.insert(start, end - start);
        }
    }
}

impl Extent {
    pub(super) fn len(&self) -> usize {
        self.pieces.iter().map(|piece| piece.len as usize).sum()
    }

    /// The offset of the first byte, which identifies the extent.
    pub(super) fn offset(&self) -> u64 {
        #[cfg(test)]
        {
            *lock(&self.space.visits) += 1;
        }
        self.pieces.first().map_or(0, |piece| piece.offset)
    }

    /// The offset after the last byte.
    pub(super) fn end(&self) -> u64 {
        self.pieces.last().map_or(0, |piece| piece.offset + piece.len)
    }

    /// Where a part is in the file.
    pub(super) fn locate(&self, part: Range<usize>) -> impl Iterator<Item = Range<u64>> {
        let mut skip = part.start as u64;
        let mut left = part.len() as u64;
        self.pieces.iter().filter_map(move |piece| {
            let start = piece.offset + skip;
            let len = left.min(piece.len.saturating_sub(skip));
            skip = skip.saturating_sub(piece.len);
            left -= len;
            (len > 0).then_some(start..start + len)
        })
    }

    /// Makes the next reads come from the disk.
    pub(super) fn drop_cache(&self) {
        for piece in &self.pieces {
            self.space.reader.drop_cache(piece.offset, piece.len.next_multiple_of(PAGE));
        }
    }

    /// Reads a part. The caller verifies it.
    pub(super) fn read(&self, part: Range<usize>) -> Result<Vec<u8>> {
        let mut bytes = vec![0; part.len()];
        let mut filled = 0;
        for Range { start, end } in self.locate(part) {
            let len = (end - start) as usize;
            self.space.read(&mut bytes[filled..][..len], start)?;
            filled += len;
        }
        Ok(bytes)
    }

    /// Reads a part, and checks it against the checksum that was stored with the pointer to it. So a
    /// lost or misdirected write is noticed too.
    pub(super) fn read_verified(&self, part: Range<usize>, checksum: u64) -> Result<Vec<u8>> {
        let read = self.read(part.clone()).and_then(|bytes| {
            if has_checksum(&bytes, checksum) {
                return Ok(bytes);
            }
            let offset = self.locate(part.clone()).next().map_or(0, |bytes| bytes.start);
            Err(self
                .space
                .corrupt(format_args!("the data from offset {offset} fails its checksum")))
        });
        if read.as_ref().is_err_and(StoreError::is_corruption) {
            let pages = self.locate(part).flat_map(|at| at.start / PAGE..at.end.div_ceil(PAGE));
            lock(&self.space.free).bad.extend(pages.map(|page| page * PAGE));
        }
        read
    }
}

pub(super) fn has_checksum(bytes: &[u8], checksum: u64) -> bool {
    plant!(BlockChecksumIgnored => return true);
    xxh3_64(bytes) == checksum
}

impl Drop for Extent {
    fn drop(&mut self) {
        let mut free = lock(&self.space.free);
        self.pieces.iter().for_each(|piece| free.free_piece(*piece));
    }
}
