//! The files of the log: full segments, the one that is written to, and spare files.

use std::{collections::BTreeSet, io, ops::Range};

use crate::{
    Error,
    error::is_unreadable,
    wal::format::{SECTOR, SegmentId},
};
use quorate_store::files::{File, Files};
use quorate_types::LogIndex;

/// The system reads a page of this many bytes before it writes a part of it.
pub(super) const PAGE: u64 = 4096;

/// A segment, with the index of the last entry in it; 0 if it has none.
#[derive(Clone, Debug, Default)]
pub(super) struct Segment {
    pub(super) sequence: u64,
    pub(super) bytes: u64,
    pub(super) last: LogIndex,
}

/// The segment that is written to.
#[derive(Debug)]
pub(super) struct Tail {
    pub(super) segment: Segment,
    pub(super) salt: u32,
    pub(super) file: Box<dyn File>,
    /// The offset of the next batch.
    pub(super) offset: u64,
    /// The CRC of the last record.
    pub(super) chain: u32,
    /// The bytes before the offset in its page.
    pub(super) page: Vec<u8>,
}

impl Tail {
    /// Writes bytes at the offset, without a sync, and advances it. If that fails because a page cannot
    /// be read, it writes whole pages, for which the system reads nothing.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.offset + bytes.len() as u64;
        if let Err(error) = self.file.write_at(bytes, self.offset) {
            let start = self.offset - self.page.len() as u64;
            let pages = start..end.next_multiple_of(PAGE).min(self.segment.bytes);
            if !cannot_read(self.file.as_ref(), &pages) {
                return Err(error);
            }
            let zeroes = vec![0; (pages.end - end) as usize];
            self.file.write_at(&[&self.page[..], bytes, &zeroes[..]].concat(), start)?;
        }
        match bytes.len().checked_sub((end % PAGE) as usize) {
            Some(last_page) => bytes[last_page..].clone_into(&mut self.page),
            None => self.page.extend_from_slice(bytes),
        }
        self.offset = end;
        Ok(())
    }
}

/// Fills `bytes`, and halves a read that fails until it has found the unreadable sectors.
pub(super) fn read_sectors(
    file: &dyn File,
    bytes: &mut [u8],
    offset: u64,
    unreadable: &mut BTreeSet<u64>,
) -> io::Result<()> {
    match file.read_at(bytes, offset) {
        Err(error) if is_unreadable(&error) && bytes.len() as u64 <= SECTOR => {
            bytes.fill(0);
            unreadable.insert(offset);
            Ok(())
        }
        Err(error) if is_unreadable(&error) => {
            let half = (bytes.len() / 2).next_multiple_of(SECTOR as usize);
            let (first, second) = bytes.split_at_mut(half);
            read_sectors(file, first, offset, unreadable)?;
            read_sectors(file, second, offset + half as u64, unreadable)
        }
        read => read,
    }
}

fn cannot_read(file: &dyn File, range: &Range<u64>) -> bool {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_at(&mut bytes, range.start).is_err_and(|error| is_unreadable(&error))
}

/// A file for recycling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Spare {
    pub(super) name: String,
    pub(super) bytes: u64,
}

impl Segment {
    /// The offset at which batches end and the closing mark begins.
    pub(super) const fn limit(&self) -> u64 {
        self.bytes - SECTOR
    }

    /// Records durably that the log continues in the next segment, whose start must be durable.
    pub(super) fn close(&self, files: &dyn Files, salt: u32) -> Result<(), Error> {
        let name = segment_name(self.sequence);
        let close = || {
            let mut file = files.open(&name)?;
            let mark = SegmentId { sequence: self.sequence, salt }.closing_mark();
            let page = self.limit() - self.limit() % PAGE..self.bytes;
            match file.write_at(&mark, self.limit()) {
                // The mark is not needed then: recovery never accepts an unreadable last sector as
                // the end of the log.
                Err(_) if cannot_read(file.as_ref(), &page) => Ok(()),
                written => written.and_then(|()| file.sync_data()),
            }
        };
        match close() {
            // The file was deleted under the node. A start notices the gap.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            closed => closed.map_err(|error| Error::io("close", files.path_of(&name), error)),
        }
    }

    /// Records that entries up to `last` are in this segment.
    pub(super) fn note(&mut self, last: LogIndex) {
        self.last = self.last.max(last);
    }

    /// Records that the entries from `from` on are void.
    pub(super) fn record_truncation(&mut self, from: LogIndex) {
        self.last = self.last.min(from.previous());
    }
}

pub(super) fn segment_name(sequence: u64) -> String {
    format!("{sequence:016x}.wal")
}

pub(super) fn spare_name(sequence: u64) -> String {
    format!("{sequence:016x}.spare")
}
