//! The space in the engine's file: what is free, and the extents that hold data.
//!
//! An extent is written once, and is free again when it is dropped. The last checkpoint and every
//! snapshot hold their extents, so nothing that they may read is overwritten.

use core::fmt;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex},
};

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
/// The maximum number of zeroes in one write, in bytes.
const ZEROES_MAX: u64 = 256 << 10;

pub(super) type Result<T> = core::result::Result<T, StoreError>;

/// The file.
pub(super) struct Space {
    pub(super) path: String,
    /// A separate handle for reads, so that reads do not wait for writes and syncs.
    reader: Box<dyn File>,
    writer: Mutex<Box<dyn File>>,
    free: Mutex<Free>,
    /// Data is not split to fill a hole of fewer bytes.
    piece_min: u64,
    /// The first damage that was found and not taken yet.
    pub(super) damage: Mutex<Option<String>>,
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
}

/// Consecutive bytes of the file, from the start of a page.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Piece {
    #[prost(uint64, tag = "1")]
    pub(super) offset: u64,
    #[prost(uint64, tag = "2")]
    len: u64,
}

/// Immutable bytes in one or more pieces.
pub(super) struct Extent {
    space: Arc<Space>,
    pub(super) pieces: Vec<Piece>,
}

impl Space {
    pub(super) fn new(path: String, [reader, writer]: [Box<dyn File>; 2], piece_min: u64) -> Self {
        let free = Mutex::new(Free { end: DATA_START, ..Free::default() });
        Self { path, reader, writer: Mutex::new(writer), free, piece_min, damage: Mutex::default() }
    }

    pub(super) fn error(&self, what: impl fmt::Display) -> StoreError {
        StoreError::Failed(format!("{}: {what}", self.path))
    }

    /// Records damage, so that the node raises its alarm whatever the reader does with the error.
    pub(super) fn corrupt(&self, what: impl fmt::Display) -> StoreError {
        let error = StoreError::Corrupt(format!("{}: corrupt: {what}", self.path));
        lock(&self.damage).get_or_insert_with(|| error.message().to_owned());
        error
    }

    /// Runs `work` with the handle for writing.
    pub(super) fn file<T>(&self, work: impl FnOnce(&mut dyn File) -> io::Result<T>) -> Result<T> {
        work(&mut **lock(&self.writer)).map_err(|error| self.error(error))
    }

    /// Writes bytes to the lowest free pages, without a sync.
    pub(super) fn write(self: &Arc<Self>, bytes: &mut Vec<u8>) -> Result<Extent> {
        let len = bytes.len();
        let extent = Extent { space: Arc::clone(self), pieces: self.allocate(len as u64) };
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

    fn allocate(&self, mut left: u64) -> Vec<Piece> {
        let (mut free, mut pieces, mut from) = (lock(&self.free), Vec::new(), 0);
        let min_len = self.piece_min.max(left / PIECES_MAX);
        while left > 0 {
            let hole = free.holes.range(from..).find(|(_, len)| **len >= left.min(min_len));
            let (offset, len) = hole.map_or((free.end, left), |(at, len)| (*at, left.min(*len)));
            let piece = Piece { offset, len };
            assert!(free.take(piece), "the pages are free");
            pieces.push(piece);
            (from, left) = (offset, left - len);
        }
        pieces
    }

    /// Takes the pieces that a manifest names, in a file of `len` bytes.
    pub(super) fn claim(self: &Arc<Self>, pieces: Vec<Piece>, len: u64) -> Result<Extent> {
        let mut free = lock(&self.free);
        for piece in &pieces {
            if piece.offset.saturating_add(piece.len) > len {
                return Err(self.corrupt(format_args!("the file is cut off after {len} bytes")));
            }
            if !free.take(*piece) {
                return Err(self.corrupt(format_args!("offset {} is used twice", piece.offset)));
            }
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

    /// Reserves the blocks of the `bytes` that are written next, so that other programs cannot take
    /// them. With `releases`, it first returns those of all other free pages to the file system. No
    /// other thread may write meanwhile.
    pub(super) fn reserve(&self, bytes: u64, releases: bool) -> Result<()> {
        let len = self.file(|file| file.len())?;
        let free = lock(&self.free);
        let holes = free.holes.iter().filter(|(_, len)| **len >= self.piece_min);
        let end = (free.end, len.saturating_sub(free.end).max(bytes));
        let ranges: Vec<_> = holes.map(|(offset, len)| (*offset, *len)).chain([end]).collect();
        drop(free);
        self.file(|file| {
            let (mut left, mut reserved) = (bytes, Vec::new());
            for (offset, len) in ranges {
                let kept = len.min(left);
                left -= kept;
                reserved.extend((kept > 0).then_some((offset, kept)));
                if releases && kept < len {
                    file.release(offset + kept, len - kept);
                }
            }
            reserved.into_iter().for_each(|(offset, len)| file.reserve(offset, len));
            Ok(())
        })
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
            let wiped = self.file(|file| match whole == 0 || file.release(start, whole) {
                true => Ok(whole),
                false => file.write_at(&vec![0; written as usize], start).map(|()| written),
            })?;
            (from, budget) = (start + wiped, budget.saturating_sub(written));
        }
        self.file(|file| file.sync_data())?;
        Ok((from < len).then_some(from))
    }

    /// Returns the free end of the file to the system, if it has more than `slack` bytes.
    pub(super) fn shrink(&self, slack: u64) -> Result<()> {
        let end = self.end();
        self.file(|file| if file.len()? > end + slack { file.set_len(end) } else { Ok(()) })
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

    /// Marks pages as used; `false` if they are not free.
    fn take(&mut self, piece: Piece) -> bool {
        let (start, end) = (piece.offset, piece.offset + piece.len.next_multiple_of(PAGE));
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
        let (mut start, mut end) = (piece.offset, piece.offset + piece.len.next_multiple_of(PAGE));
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

    /// Reads a part. The caller verifies it.
    pub(super) fn read(&self, part: core::ops::Range<usize>) -> Result<Vec<u8>> {
        let mut bytes = vec![0; part.len()];
        let (mut skip, mut rest) = (part.start as u64, &mut bytes[..]);
        for piece in &self.pieces {
            let len = rest.len().min(piece.len.saturating_sub(skip) as usize);
            let (here, later) = rest.split_at_mut(len);
            if len > 0 {
                let read = self.space.reader.read_at(here, piece.offset + skip);
                read.map_err(|error| match error.kind() {
                    io::ErrorKind::UnexpectedEof => self.space.corrupt("the file is cut off"),
                    _ => self.space.error(error),
                })?;
            }
            (skip, rest) = (skip.saturating_sub(piece.len), later);
        }
        Ok(bytes)
    }

    /// Checks bytes of this extent against the checksum that was stored with the pointer to them. So
    /// a lost or misdirected write is noticed too.
    pub(super) fn verify(&self, bytes: &[u8], checksum: u64) -> Result<()> {
        plant!(BlockChecksumIgnored => return Ok(()));
        if xxh3_64(bytes) == checksum {
            return Ok(());
        }
        let offset = self.pieces.first().map_or(0, |piece| piece.offset);
        Err(self.space.corrupt(format_args!("the data from offset {offset} fails its checksum")))
    }

    /// Reads and verifies the message that fills the extent from `start` on.
    pub(super) fn decode<M: prost::Message + Default>(&self, start: usize, sum: u64) -> Result<M> {
        let bytes = self.read(start..self.len())?;
        self.verify(&bytes, sum)?;
        M::decode(&*bytes).map_err(|error| self.space.corrupt(error))
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        let mut free = lock(&self.space.free);
        self.pieces.iter().for_each(|piece| free.free_piece(*piece));
    }
}
