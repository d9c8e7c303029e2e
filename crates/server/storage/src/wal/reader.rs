//! Reads old entries while the log is written, with a sparse index in memory.
//!
//! The writer shares only the index, whose lock is never held during I/O. A segment may be freed or
//! recycled during a read; the checksums, which cover its sequence number, then fail the read.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeInclusive,
    sync::{Arc, Mutex, MutexGuard},
};

use crate::{
    Error,
    wal::{
        format::{BATCH_HEADER, BatchHeader, Record, SECTOR, SegmentId, check_record},
        segment::{read_sectors, segment_name},
        state::memory_bytes,
    },
};
use quorate_raft::Entry;
use quorate_store::files::Files;
use quorate_types::{LogIndex, lock, plant, planted_helper};

/// Batches share a row of the index up to this size.
const EXTENT_BYTES: u64 = 256 << 10;

/// Consecutive batches of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) id: SegmentId,
    pub(super) start: u64,
    pub(super) end: u64,
}

/// The index. Each span has the entries from its index up to that of the next one. It may also have
/// entries that were replaced: the last write of an index is the valid one.
#[derive(Debug, Default)]
pub(super) struct Extents(VecDeque<(LogIndex, Span)>);

impl Extents {
    /// Records that a batch has written or replaced the entries from `first` on.
    pub(super) fn note(&mut self, first: LogIndex, batch: Span) {
        assert!(batch.start < batch.end, "a batch has at least one sector");
        let extents = &mut self.0;
        let place = |span: Span| (span.id.sequence, span.start);
        let is_newest = extents.back().is_none_or(|&(_, last)| place(last) <= place(batch));
        assert!(is_newest, "batches are indexed in the order of the log");
        while extents.back().is_some_and(|&(from, _)| from >= first) {
            extents.pop_back();
        }
        match extents.back_mut() {
            Some((_, last)) if *last == batch => {}
            Some((_, last)) if last.id == batch.id && batch.end - last.start <= EXTENT_BYTES => {
                last.end = batch.end;
            }
            _ => extents.push_back((first, batch)),
        }
    }

    /// Forgets the segments up to this one.
    pub(super) fn forget(&mut self, sequence: u64) {
        self.0.drain(..self.0.partition_point(|(_, span)| span.id.sequence <= sequence));
    }

    /// The last index and the bytes of each span with entries before an index.
    pub(super) fn sizes(&self, before: LogIndex) -> Vec<(LogIndex, u64)> {
        let extents = self.0.iter().take_while(|(first, _)| *first < before);
        let ends = extents.clone().skip(1).map(|&(first, _)| first).chain([before]);
        extents.zip(ends).map(|((_, span), end)| (end.previous(), span.end - span.start)).collect()
    }

    /// The span with an entry, and the first index of the next one.
    fn find(&self, index: LogIndex) -> Option<(Span, Option<LogIndex>)> {
        let extents = &self.0;
        let next = extents.partition_point(|&(first, _)| first <= index);
        Some((extents[next.checked_sub(1)?].1, extents.get(next).map(|&(first, _)| first)))
    }
}

/// Reads the synced entries of a log. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LogReader {
    files: Arc<dyn Files>,
    extents: Arc<Mutex<Extents>>,
}

impl LogReader {
    pub(super) fn new(files: Arc<dyn Files>, extents: Extents) -> Self {
        Self { files, extents: Arc::new(Mutex::new(extents)) }
    }

    /// The name of the segment with the newest entry, if the log has one.
    #[must_use]
    pub fn newest_segment(&self) -> Option<String> {
        self.extents().0.back().map(|(_, span)| segment_name(span.id.sequence))
    }

    pub(super) fn extents(&self) -> MutexGuard<'_, Extents> {
        lock(&self.extents)
    }

    /// The first entries of a range, up to the one that reaches `bytes_max` or the last readable one. The
    /// range must be synced and must not be replaced meanwhile. Needs memory for one batch of the log, twice.
    ///
    /// # Errors
    /// If the first entry was removed or is damaged, or the disk fails.
    pub fn read(
        &self,
        range: RangeInclusive<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, Error> {
        let (mut index, through) = range.into_inner();
        let mut entries = Vec::new();
        let mut bytes = 0;
        let missing = |index| Error::Missing { what: format!("entry {index} of the log") };
        while index <= through {
            let (span, next) = self.extents().find(index).ok_or_else(|| missing(index))?;
            let (mut found, damage) = self.load(span);
            while index <= through && next != Some(index) {
                let Some(entry) = found.remove(&index) else {
                    let error = damage.unwrap_or_else(|| missing(index));
                    return if entries.is_empty() { Err(error) } else { Ok(entries) };
                };
                bytes += memory_bytes(&entry);
                entries.push(entry);
                if bytes >= bytes_max as u64 {
                    return Ok(entries);
                }
                index = index.next();
            }
        }
        Ok(entries)
    }

    /// Verifies the batches around an entry on the disk: about 256 KiB, or one larger batch. Returns the entry to
    /// continue with and the bytes that were read; `None` at the end of the log.
    ///
    /// # Errors
    /// If a checksum is wrong, or the disk fails.
    pub fn verify(&self, index: LogIndex) -> Result<Option<(LogIndex, u64)>, Error> {
        let found = self.extents().find(index);
        let Some((span, next)) = found else {
            // The entry was removed, so the caller continues with the oldest one.
            return Ok(self.extents().0.front().map(|&(first, _)| (first, 0)));
        };
        if let Ok(file) = self.files.open(&segment_name(span.id.sequence)) {
            file.drop_cache(span.start, span.end - span.start);
        }
        match self.load(span).1 {
            // The error counts only if the segment was not freed during the read.
            Some(error) if self.extents().find(index).is_some_and(|now| now.0.id == span.id) => {
                Err(error)
            }
            _ => Ok(next.map(|next| (next, span.end - span.start))),
        }
    }

    /// The entries of a span that are certain to be the last ones written, and its first damage.
    fn load(&self, span: Span) -> (BTreeMap<LogIndex, Entry>, Option<Error>) {
        let name = segment_name(span.id.sequence);
        let place = |offset| usize::try_from(offset - span.start).expect("a batch fits in memory");
        let mut bytes = vec![0; place(span.end)];
        let mut unreadable = BTreeSet::new();
        let file = self.files.open(&name);
        let read =
            file.and_then(|file| read_sectors(&*file, &mut bytes, span.start, &mut unreadable));
        if let Err(error) = read {
            return (BTreeMap::new(), Some(Error::io("read", self.files.path_of(&name), error)));
        }
        let mut found = BTreeMap::new();
        let mut doubtful = BTreeMap::new();
        let mut offset = span.start;
        let mut damage = None;
        while offset < span.end {
            let Some((entries, end)) = batch_entries(&bytes[place(offset)..], span.id, offset)
            else {
                let what = if unreadable.is_empty() { "is damaged" } else { "cannot be read" };
                damage.get_or_insert_with(|| Error::Corrupt {
                    file: self.files.path_of(&name),
                    offset,
                    what: format!("a batch {what}"),
                });
                // That batch may have replaced earlier entries.
                doubtful.append(&mut found);
                offset += SECTOR;
                continue;
            };
            // A later entry confirms those of its own term before it (Raft §5.3).
            if let Some(later) = entries.first() {
                let is_confirmed = |(index, entry): &(LogIndex, Entry)| {
                    *index < later.index && entry.term == later.term
                };
                found.extend(core::mem::take(&mut doubtful).into_iter().filter(is_confirmed));
            }
            plant!(ReplacedEntryRead => let entries = not_in(&found, entries));
            found.extend(entries.into_iter().map(|entry| (entry.index, entry)));
            offset = end;
        }
        (found, damage)
    }
}

/// The entries of the batch at an offset as they were written, and its end; `None` if it is damaged.
fn batch_entries(batch: &[u8], id: SegmentId, offset: u64) -> Option<(Vec<Entry>, u64)> {
    let header = BatchHeader::decode_first(batch, id, offset)?;
    let mut records = batch[BATCH_HEADER..].get(..header.records_bytes)?;
    let mut chain = header.crc;
    let mut all = Vec::new();
    while !records.is_empty() {
        let (length, crc) = check_record(records, chain)?;
        if let Record::Append { mut entries, .. } = Record::decode(&records[..length])? {
            all.append(&mut entries);
        }
        records = &records[length..];
        chain = crc;
    }
    Some((all, header.end(offset)))
}

planted_helper! {
    fn not_in(found: &BTreeMap<LogIndex, Entry>, entries: Vec<Entry>) -> Vec<Entry> {
        entries.into_iter().filter(|entry| !found.contains_key(&entry.index)).collect()
    }
}
