//! Rewrites a damaged log without its damaged part, if the state contains that part (decision 60).
//!
//! Each append repeats term and vote, so the intact batches after the last damage have both. They are
//! kept only if they reach back to the state, and if nothing durable can have followed them. So the
//! member keeps everything that it has promised. Otherwise no file is changed.
//!
//! The new segment leaves a gap after the old ones. A crash before all of those are deleted therefore
//! leaves a damaged log, which is rewritten again.

use std::{collections::BTreeSet, io, ops::Range};

use crate::{
    Error,
    error::{BAD_BYTES_MAX, is_unreadable},
    wal::{
        format::{
            self, BATCH_HEADER, BatchHeader, HeaderRead, Record, SECTOR, SegmentHeader, SegmentId,
            SegmentOffset,
        },
        recover::{batch, sequences},
        segment::{read_sectors, segment_name, spare_name},
        state::{Loaded, LogState, Replay, memory_bytes},
    },
};
use quorate_raft::{Entry, LogStart};
use quorate_store::files::Files;
use quorate_types::{Incarnation, LogIndex, plant};

/// A rewritten batch ends with the entry that reaches this many bytes.
const BATCH_BYTES: u64 = 256 << 10;

/// The properties of the new segment.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) owner: Incarnation,
    /// A segment of this size could be recycled, so the new one has another.
    pub(super) spare_bytes: u64,
}

/// Replaces the log with its intact end, and returns whether that was possible. `damage` has kept the
/// log from opening, and `state` is the last entry in the durable state.
pub(super) fn rewrite(
    files: &dyn Files,
    damage: &Error,
    state: LogStart,
    loaded: Loaded,
    target: Target,
) -> Result<bool, Error> {
    let names = files.list().map_err(|error| Error::io("list", files.path_of(""), error))?;
    let old = sequences(&names);
    let scan = Scan::of(files, &old, loaded)?;
    // A failed read is damage only if it fails again, and the disk reads nearly all else.
    let has_passed = matches!(damage, Error::Io { .. }) && scan.unreadable_bytes == 0;
    if has_passed || scan.unreadable_bytes > BAD_BYTES_MAX {
        return Ok(false);
    }
    let (Some(salt), Some(newest)) = (scan.salt, old.last()) else { return Ok(false) };
    let Some((log, entries)) = scan.finish().and_then(|log| connect(log, state)) else {
        return Ok(false);
    };
    // Skipping a number leaves the gap that the module's documentation describes.
    let id = SegmentId { sequence: newest.saturating_add(2), salt };
    let bytes = encode(id, log, &entries, target);
    let replace = || -> io::Result<()> {
        for spare in names.iter().filter(|name| name.ends_with(".spare")) {
            files.remove(spare)?;
        }
        // After a crash, a start deletes a spare file of this size.
        let unfinished = spare_name(id.sequence);
        let mut file = files.create(&unfinished, bytes.len() as u64)?;
        file.write_at(&bytes, 0)?;
        file.sync_data()?;
        files.rename(&unfinished, &segment_name(id.sequence))?;
        files.sync_dir()?;
        old.iter().try_for_each(|&sequence| files.remove(&segment_name(sequence)))?;
        files.sync_dir()
    };
    replace().map(|()| true).map_err(|error| Error::io("rewrite", files.path_of(""), error))
}

/// The commit index and the entries that [`rewrite`] would keep after the state, without a write.
pub(crate) fn entries_after(
    files: &dyn Files,
    state: LogStart,
) -> Result<Option<(LogIndex, Vec<Entry>)>, Error> {
    let names = files.list().map_err(|error| Error::io("list", files.path_of(""), error))?;
    let scan = Scan::of(files, &sequences(&names), Loaded { from: state.index, bytes: 0 })?;
    let log = scan.finish().and_then(|log| connect(log, state));
    Ok(log.map(|(log, entries)| (log.hard.commit, entries)))
}

/// A segment's file, with zeroes for the sectors that cannot be read.
struct ReadableSegment {
    sequence: u64,
    bytes: Vec<u8>,
    /// The offsets of those sectors.
    unreadable: BTreeSet<u64>,
    header: Option<SegmentHeader>,
}

impl ReadableSegment {
    fn load(files: &dyn Files, sequence: u64) -> Result<Self, Error> {
        let name = segment_name(sequence);
        let mut unreadable = BTreeSet::new();
        let mut read = || -> io::Result<Vec<u8>> {
            let file = files.open(&name)?;
            let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
            read_sectors(file.as_ref(), &mut bytes, 0, &mut unreadable).map(|()| bytes)
        };
        let mut bytes = match read() {
            Err(error) if is_unreadable(&error) => Vec::new(),
            bytes => bytes.map_err(|error| Error::io("read", files.path_of(&name), error))?,
        };
        let header = match SegmentHeader::decode(&bytes) {
            HeaderRead::Header(header) if header.id.sequence == sequence => Some(header),
            HeaderRead::Header(_) | HeaderRead::Invalid => None,
            HeaderRead::UnknownVersion(version) => {
                let file = files.path_of(&name);
                let version = version.into();
                return Err(Error::UnknownVersion { file, version });
            }
        };
        // The log never writes beyond the length in the header, so appended bytes hide nothing.
        let stated = header.and_then(|header| usize::try_from(header.file_bytes).ok());
        bytes.truncate(stated.unwrap_or(usize::MAX));
        Ok(Self { sequence, bytes, unreadable, header })
    }

    fn sectors(&self) -> impl Iterator<Item = u64> {
        (SECTOR..self.bytes.len() as u64).step_by(SECTOR as usize)
    }

    /// The salt at the start of the file, else the `known` one, else the one that all batches agree
    /// on. A value can imitate a batch with another salt, but cannot remove the real ones.
    fn salt(&self, known: Option<u32>) -> Option<u32> {
        let salt_at = |offset| BatchHeader::salt_at(&self.bytes, self.sequence, offset);
        let stated = self.header.map(|header| header.id.salt).or_else(|| salt_at(SECTOR));
        stated.or(known).or_else(|| {
            let salts: BTreeSet<u32> = self.sectors().filter_map(salt_at).collect();
            if salts.len() == 1 { salts.first().copied() } else { None }
        })
    }

    /// Whether the file shows that the log has nothing but a torn write from this offset on.
    fn ends_at(&self, id: SegmentId, offset: u64) -> bool {
        let len = self.bytes.len() as u64;
        let is_read = |range: Range<u64>| self.unreadable.range(range).next().is_none();
        let torn = BatchHeader::decode(&self.bytes, id, offset);
        self.header.is_none_or(|header| header.file_bytes == len)
            && len.is_multiple_of(SECTOR)
            && offset < len
            && is_read(offset..torn.map_or(offset + SECTOR, |header| header.end(offset)))
            && is_read(len - SECTOR..len)
            && !self.bytes.ends_with(&id.closing_mark())
    }
}

/// Replays the valid batches, and begins again wherever one does not continue the one before it.
#[derive(Default)]
struct Scan {
    salt: Option<u32>,
    /// `None` until a record after the last damage states where the log ends.
    log: Option<Replay>,
    /// The CRC at the end of the last valid batch, and that position.
    chain: Option<u32>,
    end: SegmentOffset,
    /// Whether the segment of that batch shows that the log ends there.
    is_end: bool,
    /// Up to where any header proves the log to have been durable.
    proven: SegmentOffset,
    unreadable_bytes: u64,
}

impl Scan {
    /// Reads segments. The result is empty if they cannot be of one log.
    fn of(files: &dyn Files, sequences: &[u64], loaded: Loaded) -> Result<Self, Error> {
        let mut scan = Self::default();
        for &sequence in sequences {
            if scan.segment(&ReadableSegment::load(files, sequence)?, loaded).is_none() {
                return Ok(Self::default());
            }
        }
        Ok(scan)
    }

    /// `None` if the segment belongs to another log, or has a record that no log can have.
    fn segment(&mut self, segment: &ReadableSegment, loaded: Loaded) -> Option<()> {
        self.unreadable_bytes += segment.unreadable.len() as u64 * SECTOR;
        let Some(salt) = segment.salt(self.salt) else { return Some(()) };
        if *self.salt.get_or_insert(salt) != salt {
            return None;
        }
        let bytes = &segment.bytes;
        let sequence = segment.sequence;
        let id = SegmentId { sequence, salt };
        if let Some(SegmentHeader { previous_end: offset, .. }) = segment.header {
            let sequence = sequence.saturating_sub(1);
            self.proven = self.proven.max(SegmentOffset { sequence, offset });
        }
        for offset in segment.sectors() {
            let Some(header) = BatchHeader::decode(bytes, id, offset) else { continue };
            self.proven = self.proven.max(header.durable);
            let Some(Ok(batch)) = batch(bytes, id, offset, header.chain) else { continue };
            if self.chain != Some(header.chain) {
                self.log = None;
            }
            for record in batch.records {
                self.apply(Record::decode(&bytes[record])?, loaded)?;
            }
            self.chain = Some(batch.chain);
            self.end = SegmentOffset { sequence, offset: batch.end };
        }
        if self.end.sequence == sequence {
            self.is_end = segment.ends_at(id, self.end.offset);
        }
        Some(())
    }

    fn apply(&mut self, record: Record, loaded: Loaded) -> Option<()> {
        match record {
            Record::State(state) if state.last < state.start.index => return None,
            Record::State(state) => {
                self.log.get_or_insert_with(|| Replay::opened(state));
            }
            Record::Purge(start) => self.log.iter_mut().for_each(|log| log.purge(start)),
            Record::Append { hard, leader_term, truncate_from, reset_to, entries } => {
                let first = truncate_from.or(entries.first().map(|entry| entry.index));
                let last = reset_to.map(|start| start.index).or(first.map(LogIndex::previous));
                if let (None, Some(last)) = (&self.log, last) {
                    self.log = Some(Replay::opened(LogState { last, ..LogState::default() }));
                }
                let Some(log) = &mut self.log else { return Some(()) };
                log.append(hard, leader_term, truncate_from, reset_to, entries).then_some(())?;
                log.unload(loaded);
            }
        }
        Some(())
    }

    /// The log after the last damage, unless it may lack its end.
    fn finish(self) -> Option<Replay> {
        plant!(SalvageAcceptsShortLog => return self.log);
        if self.is_end && self.proven <= self.end { self.log } else { None }
    }
}

/// An empty log that begins at or before the `state`, and the entries that follow it. `None` if
/// entries after the state are lost.
fn connect(log: Replay, state: LogStart) -> Option<(LogState, Vec<Entry>)> {
    let LogState { mut hard, leader_term, last, .. } = log.state;
    let mut entries = log.finish().entries;
    let first = entries.first().map_or(last.next(), |entry| entry.index);
    if first > state.index.next() {
        return None;
    }
    // The entries continue the state, unless a snapshot that replaces them was installed just
    // before a crash.
    let follows = entries.iter().find(|entry| entry.index >= state.index).is_some_and(|entry| {
        if entry.index == state.index { entry.term == state.term } else { entry.term >= state.term }
    });
    let start = if follows && first < state.index {
        let Entry { index, term, time, .. } = entries.remove(0);
        LogStart { index, term, time }
    } else {
        entries.retain(|entry| follows && entry.index > state.index);
        state
    };
    if hard.term < state.term {
        hard.term = state.term;
        hard.vote = None;
    }
    Some((LogState { hard, leader_term, start, last: start.index }, entries))
}

/// A full segment with a whole log. Its size is never that of a spare.
fn encode(id: SegmentId, log: LogState, mut entries: &[Entry], target: Target) -> Vec<u8> {
    let mut bytes = vec![0; SECTOR as usize];
    let mut chain = 0;
    let mut write = |put: &dyn Fn(&mut Vec<u8>)| {
        let mut batch = vec![0; BATCH_HEADER];
        put(&mut batch);
        // The file gets its name only when all of it is durable.
        let place = SegmentOffset { sequence: id.sequence, offset: bytes.len() as u64 };
        chain = format::seal(&mut batch, id, place.offset, chain, place);
        bytes.append(&mut batch);
    };
    write(&|batch| format::put_state(batch, &log));
    let hard = log.hard;
    let leader_term = log.leader_term;
    let last = log.last.forward(entries.len() as u64);
    while !entries.is_empty() {
        let mut size = 0;
        let reaching = entries.iter().position(|entry| {
            size += memory_bytes(entry);
            size >= BATCH_BYTES
        });
        let (run, rest) = entries.split_at(reaching.map_or(entries.len(), |at| at + 1));
        write(&|batch| format::put_append(batch, hard, leader_term, None, None, run));
        entries = rest;
    }
    // As in `Wal::prove`. Damage in the last batch would otherwise pass for a torn write.
    write(&|batch| format::put_append(batch, hard, leader_term, Some(last.next()), None, &[]));
    let closed = bytes.len() as u64 + SECTOR;
    let file_bytes = if closed == target.spare_bytes { closed + SECTOR } else { closed };
    bytes.resize(usize::try_from(file_bytes).expect("the entries are in memory"), 0);
    let header =
        SegmentHeader { id, previous_end: 0, chain: 0, file_bytes, owner: target.owner }.encode();
    bytes[..header.len()].copy_from_slice(&header);
    bytes
}
