//! Writes the log: one buffer, one write and one sync for everything that was appended.
//!
//! After a failed write or sync the content of the disk is unknown, so the log accepts nothing more
//! (rule 26) and the process must end. Only a write into an unreadable page is repeated.

use std::{collections::VecDeque, sync::Arc};

use crate::{
    Error,
    wal::{
        format::{self, BATCH_HEADER, SECTOR, SegmentHeader, SegmentId, SegmentOffset},
        reader::{LogReader, Span},
        recover, salvage,
        segment::{Segment, Spare, Tail, segment_name, spare_name},
        state::{LiveLog, Loaded, LogState, RecoveredLog},
    },
};
use quorate_raft::{Append, LogStart, Stored};
use quorate_store::files::{File, Files};
use quorate_types::{Incarnation, LogIndex, LogTime, Term, plant};

/// A buffer larger than this is freed after the sync.
const BUFFER_BYTES_KEPT: usize = 4 << 20;

/// The maximum number of bytes of segments that are freed at once, so that the end of a long log
/// delays no sync.
const FREED_BYTES_MAX: u64 = 32 << 20;

/// The size of the segment that a wipe begins, in bytes: small, because the disk may be nearly full, and
/// because appends wait while it is created.
const WIPE_SEGMENT_BYTES: u64 = 1 << 20;

/// Settings of the log.
#[derive(Clone, Copy, Debug)]
pub struct WalOptions {
    /// The size of a segment, in bytes; a larger batch gets a larger one.
    pub segment_bytes: u64,
    /// How many unused segments are kept for recycling.
    pub spare_segments_max: usize,
    /// The salt for a new log: a random number other than 0 that clients cannot know, so that none
    /// of their values passes for a part of the log. 0 means no salt.
    pub salt: u32,
    /// Whether the log is known to have been opened before. If so, a damaged first segment is
    /// corruption; otherwise it may have been left unfinished.
    pub begun: bool,
    /// The owner that new segments name. [`crate::check_owner`] checks that of the existing ones.
    pub owner: Incarnation,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 16 << 20,
            spare_segments_max: 4,
            salt: 0,
            begun: false,
            owner: Incarnation::NONE,
        }
    }
}

/// The log of a node. One thread writes it.
#[derive(Debug)]
pub struct Wal {
    files: Arc<dyn Files>,
    reader: LogReader,
    options: WalOptions,
    live: LiveLog,
    /// The state at the last sync, which the next segment starts with.
    synced: LogState,
    /// The full segments, oldest first.
    full: VecDeque<Segment>,
    tail: Tail,
    spares: Vec<Spare>,
    /// Space for the batch's header, then the records since the last sync.
    buffer: Vec<u8>,
    /// The index of the last entry in the buffer; 0 if it has none.
    buffered: LogIndex,
    /// The first index of each append in the buffer.
    first_indexes: Vec<LogIndex>,
    durable: SegmentOffset,
    /// Up to where the last batch on disk proves the log to be durable.
    proven: SegmentOffset,
    /// Whether there are records that no later batch proves to be durable yet.
    unproven: bool,
    /// Whether the last batch may have entries.
    ends_with_entries: bool,
    recycled: u64,
    /// The number of the last wipe, and the last segment that it deletes.
    wipe: Option<(u64, u64)>,
    failed: Option<String>,
}

impl Wal {
    /// Opens or creates the log of a directory, and returns its content. A torn tail
    /// is cut, and the cut is synced; everything returned is durable.
    ///
    /// # Errors
    /// If something is corrupt, missing or of an unknown version, or if the disk fails.
    pub fn open(
        files: impl Files + 'static,
        options: WalOptions,
    ) -> Result<(Self, RecoveredLog), Error> {
        Self::open_loading(files, options, Loaded::default())
    }

    /// Like [`Wal::open`], but leaves old entries on the disk. They are still verified.
    ///
    /// # Errors
    /// As [`Wal::open`].
    pub fn open_loading(
        files: impl Files + 'static,
        options: WalOptions,
        loaded: Loaded,
    ) -> Result<(Self, RecoveredLog), Error> {
        Self::open_shared(Arc::new(files), options, loaded)
    }

    /// Like [`Wal::open_loading`], but first rewrites a damaged log without its damaged part if that
    /// loses no term, vote or entry after `state`, the last entry in the durable state. The log then
    /// starts after that part. Also returns the damage that it has repaired.
    ///
    /// # Errors
    /// As [`Wal::open`]. After an error that [is damage](Error::is_damage), the files are unchanged.
    pub fn open_repairing(
        files: impl Files + 'static,
        options: WalOptions,
        loaded: Loaded,
        state: LogStart,
    ) -> Result<(Self, RecoveredLog, Option<Error>), Error> {
        let files: Arc<dyn Files> = Arc::new(files);
        let damage = match Self::open_shared(Arc::clone(&files), options, loaded) {
            Err(damage) if damage.is_damage() => damage,
            opened => return opened.map(|(wal, log)| (wal, log, None)),
        };
        let spare_bytes = options.segment_bytes.next_multiple_of(SECTOR);
        let target = salvage::Target { owner: options.owner, spare_bytes };
        if !salvage::rewrite(files.as_ref(), &damage, state, loaded, target)? {
            return Err(damage);
        }
        let (wal, log) = Self::open_shared(files, options, loaded)?;
        Ok((wal, log, Some(damage)))
    }

    fn open_shared(
        files: Arc<dyn Files>,
        options: WalOptions,
        loaded: Loaded,
    ) -> Result<(Self, RecoveredLog), Error> {
        let recovered = recover::read(files.as_ref(), options.begun, loaded)?;
        let live = LiveLog::recovered(&recovered.log);
        let tail = match recovered.tail {
            Some(tail) => tail,
            None => first_segment(files.as_ref(), options)?,
        };
        let mut wal = Self {
            reader: LogReader::new(Arc::clone(&files), recovered.extents),
            first_indexes: Vec::new(),
            files,
            options,
            synced: live.state,
            live,
            full: recovered.full,
            durable: SegmentOffset { sequence: tail.segment.sequence, offset: tail.offset },
            tail,
            spares: recovered.spares,
            buffer: vec![0; BATCH_HEADER],
            buffered: LogIndex::ZERO,
            proven: SegmentOffset::default(),
            unproven: true,
            ends_with_entries: true,
            recycled: 0,
            wipe: None,
            failed: None,
        };
        // Another size means that the setting has changed, or that the file is damaged.
        wal.remove_spares(|spare| spare.bytes != options.segment_bytes.next_multiple_of(SECTOR))?;
        wal.free_segments()?;
        Ok((wal, recovered.log.finish()))
    }

    /// Whether it keeps unused segments for recycling.
    #[must_use]
    pub fn has_spares(&self) -> bool {
        !self.spares.is_empty()
    }

    /// Returns the space of those segments to the file system. Call it when the log has been idle for long.
    ///
    /// # Errors
    /// If the disk fails; the process must end.
    pub fn release_spares(&mut self) -> Result<(), Error> {
        self.remove_spares(|_| true)
    }

    fn remove_spares(&mut self, which: impl Fn(&Spare) -> bool) -> Result<(), Error> {
        for Spare { name, .. } in self.spares.extract_if(.., |spare| which(spare)) {
            match self.files.remove(&name) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(Error::io("remove", self.files.path_of(&name), error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// A reader of the synced entries, for another thread.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// A summary of the entries before an index.
    #[must_use]
    pub fn stored(&self, before: LogIndex) -> Stored {
        let kept = self.live.state.start.index.next();
        if before <= kept {
            return Stored::default();
        }
        let terms = self.live.terms.iter().filter(|&&(first, _)| first < before);
        let terms = terms.map(|&(first, term)| (first.max(kept), term)).collect();
        Stored { terms, sizes: self.reader.extents().sizes(before) }
    }

    /// Adds a write to the buffer; [`Wal::sync`] makes it durable.
    ///
    /// # Errors
    /// If an earlier write failed.
    ///
    /// # Panics
    /// If the entries do not follow the log.
    pub fn append(&mut self, append: &Append) -> Result<(), Error> {
        self.check()?;
        let hard = append.hard;
        plant!(VoteNotPersisted => let hard = quorate_raft::HardState { vote: None, ..hard });
        let leader_term = append.log_mark.leader_term;
        let mut reset_to = append.reset_to;
        // If the log has the snapshot's last entry, the entries after it stay (Raft §7).
        if let Some(start) = reset_to.take_if(|start| self.live.connects(*start)) {
            self.live.purge(start);
            format::put_purge(&mut self.buffer, start);
        }
        self.live.append(hard, leader_term, append.truncate_from, reset_to, &append.entries);
        format::put_append(
            &mut self.buffer,
            hard,
            leader_term,
            append.truncate_from,
            reset_to,
            &append.entries,
        );
        let invalid_from = reset_to.map(|_| LogIndex::ZERO).or(append.truncate_from);
        if let Some(from) = invalid_from {
            self.full.iter_mut().for_each(|segment| segment.record_truncation(from));
            self.tail.segment.record_truncation(from);
            self.buffered = self.buffered.min(from.previous());
        }
        if let Some(entry) = append.entries.last() {
            self.buffered = entry.index;
            self.first_indexes.push(append.entries[0].index);
        }
        Ok(())
    }

    /// Removes the entries up to and including `index`. Disk space that only they used is
    /// freed by the [`Wal::sync`] that makes this durable.
    ///
    /// # Errors
    /// If an earlier write failed.
    pub fn purge(&mut self, index: LogIndex, term: Term, time: LogTime) -> Result<(), Error> {
        self.check()?;
        let start = LogStart { index, term, time };
        self.live.purge(start);
        format::put_purge(&mut self.buffer, start);
        Ok(())
    }

    /// Makes everything appended since the last sync durable, with one write and one sync, and
    /// frees unused segments. Does nothing if nothing was appended. The first write in a segment
    /// also closes the one before it.
    ///
    /// # Errors
    /// If the disk fails. It is unknown then whether the data since the last sync is durable, and
    /// every later call fails: the process must end.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.check()?;
        if self.buffer.len() == BATCH_HEADER {
            return Ok(());
        }
        self.unproven = true;
        self.write_batch(None).inspect_err(|error| self.failed = Some(error.to_string()))
    }

    /// Syncs, and does a step towards files that have no byte of what was appended before the first call
    /// with this `number`. That call deletes the spare files and begins a new segment; the older ones are
    /// then deleted instead of recycled. Returns the index through which the log must be
    /// [purged](Wal::purge) for that, or `None` once they are durably gone.
    ///
    /// # Errors
    /// Like [`Wal::sync`].
    pub fn wipe(&mut self, number: u64) -> Result<Option<LogIndex>, Error> {
        self.sync()?;
        let step = match self.wipe {
            Some((begun, _)) if begun == number => self.free_segments(),
            _ => self.begin_wipe(number),
        };
        step.inspect_err(|error| self.failed = Some(error.to_string()))?;
        Ok(self.full.iter().filter(|file| self.is_wiped(file)).map(|file| file.last).max())
    }

    fn begin_wipe(&mut self, number: u64) -> Result<(), Error> {
        self.wipe = Some((number, self.tail.segment.sequence));
        self.remove_spares(|_| true)?;
        // The creation of the segment syncs the directory.
        self.write_batch(Some(self.options.segment_bytes.min(WIPE_SEGMENT_BYTES)))
    }

    fn is_wiped(&self, segment: &Segment) -> bool {
        self.wipe.is_some_and(|(_, last)| segment.sequence <= last)
    }

    /// Syncs, and writes a batch that changes nothing if the last one is not proven durable yet.
    /// After a crash, damage in a proven batch is corruption; in an unproven one it is a torn tail,
    /// which is cut. Call it when the log becomes idle and when it is closed.
    ///
    /// # Errors
    /// Like [`Wal::sync`].
    pub fn prove(&mut self) -> Result<(), Error> {
        self.sync()?;
        if self.is_proven() {
            return Ok(());
        }
        if self.ends_with_entries {
            // Term, vote and the log's end then survive damage in the last entries (`salvage.rs`).
            let LogState { hard, leader_term, last, .. } = self.synced;
            format::put_append(&mut self.buffer, hard, leader_term, Some(last.next()), None, &[]);
        }
        self.write_batch(None).inspect_err(|error| self.failed = Some(error.to_string()))?;
        self.unproven = false;
        Ok(())
    }

    /// Whether the log itself proves that all synced records are durable.
    #[must_use]
    pub const fn is_proven(&self) -> bool {
        !self.unproven
    }

    /// The size of the log's segments and spare files on the disk, in bytes.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        let full: u64 = self.full.iter().map(|segment| segment.bytes).sum();
        let spare: u64 = self.spares.iter().map(|spare| spare.bytes).sum();
        full + spare + self.tail.segment.bytes
    }

    /// The segment and offset below which the recovered log proves everything to be durable: damage
    /// there is corruption, not a torn tail. Zero before the first sync.
    #[must_use]
    pub const fn proven(&self) -> (u64, u64) {
        (self.proven.sequence, self.proven.offset)
    }

    /// How many segments were recycled since the log was opened.
    #[must_use]
    pub const fn recycled(&self) -> u64 {
        self.recycled
    }

    /// How many bytes were appended since the last sync.
    #[must_use]
    pub fn unsynced_bytes(&self) -> u64 {
        (self.buffer.len() - BATCH_HEADER) as u64
    }

    fn check(&self) -> Result<(), Error> {
        match &self.failed {
            None => Ok(()),
            Some(first) => Err(Error::Poisoned { first: first.clone() }),
        }
    }

    /// With `segment_bytes`, the batch begins a segment of that size even if it fits in this one.
    fn write_batch(&mut self, segment_bytes: Option<u64>) -> Result<(), Error> {
        let bytes = (self.buffer.len() as u64).next_multiple_of(SECTOR);
        let is_full =
            segment_bytes.is_some() || self.tail.offset + bytes > self.tail.segment.limit();
        if is_full {
            self.open_next_segment(bytes, segment_bytes.unwrap_or(self.options.segment_bytes))?;
        }
        let tail = &mut self.tail;
        let place = SegmentOffset { sequence: tail.segment.sequence, offset: tail.offset };
        assert!(place.offset + bytes <= tail.segment.limit(), "a batch spares the closing mark");
        assert!(self.durable <= place, "a batch never overwrites durable data");
        let id = SegmentId { sequence: place.sequence, salt: tail.salt };
        let chain = format::seal(&mut self.buffer, id, place.offset, tail.chain, self.durable);
        assert_eq!(self.buffer.len() as u64, bytes, "a batch fills whole sectors");
        let file =
            |error| Error::io("write", self.files.path_of(&segment_name(place.sequence)), error);
        write_durably(tail, &self.buffer).map_err(file)?;
        if let Some(previous) = self.full.back()
            && is_full
        {
            previous.close(self.files.as_ref(), tail.salt)?;
        }
        tail.chain = chain;
        self.proven = self.durable;
        self.durable = SegmentOffset { offset: tail.offset, ..place };
        tail.segment.note(std::mem::take(&mut self.buffered));
        let span = Span { id, start: place.offset, end: tail.offset };
        self.ends_with_entries = !self.first_indexes.is_empty();
        for first in self.first_indexes.drain(..) {
            self.reader.extents().note(first, span);
        }
        self.synced = self.live.state;
        self.buffer.truncate(BATCH_HEADER);
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
        self.free_segments()
    }

    /// Continues in a new segment with space for `bytes`. Everything in the old one is durable; the
    /// first batch of the new one becomes durable together with the next batch.
    fn open_next_segment(&mut self, bytes: u64, segment_bytes: u64) -> Result<(), Error> {
        let end = SegmentOffset { sequence: self.tail.segment.sequence, offset: self.tail.offset };
        assert_eq!(self.durable, end, "a segment is durable before the next one begins");
        let opening = SegmentStart {
            id: SegmentId { sequence: self.tail.segment.sequence + 1, salt: self.tail.salt },
            previous_end: self.tail.offset,
            chain: self.tail.chain,
            durable: self.durable,
            owner: self.options.owner,
        };
        let mut batch = vec![0; BATCH_HEADER];
        format::put_state(&mut batch, &self.synced);
        // The header and the closing mark take one sector each.
        let needed = 2 * SECTOR + (batch.len() as u64).next_multiple_of(SECTOR) + bytes;
        let (file, bytes) = self.take_file(opening.id.sequence, needed.max(segment_bytes))?;
        let next = opening.write(self.files.as_ref(), file, bytes, batch)?;
        self.full.push_back(std::mem::replace(&mut self.tail, next).segment);
        Ok(())
    }

    /// A file with the right name and at least `needed` bytes: a recycled or a new one.
    fn take_file(&mut self, sequence: u64, needed: u64) -> Result<(Box<dyn File>, u64), Error> {
        let name = segment_name(sequence);
        let Some(fit) = self.spares.iter().position(|spare| spare.bytes >= needed) else {
            let bytes = needed.next_multiple_of(SECTOR);
            return Ok((create(self.files.as_ref(), &name, bytes)?, bytes));
        };
        let spare = self.spares.swap_remove(fit);
        self.recycled += 1;
        let path = self.files.path_of(&name);
        let renamed = self.files.rename(&spare.name, &name).and_then(|()| self.files.sync_dir());
        renamed.map_err(|error| Error::io("rename a spare segment to", &path, error))?;
        let file = self.files.open(&name).map_err(|error| Error::io("open", &path, error))?;
        Ok((file, spare.bytes))
    }

    /// Whether the oldest full segment has no live entries.
    #[must_use]
    pub fn has_unused_segments(&self) -> bool {
        self.full.front().is_some_and(|oldest| oldest.last <= self.synced.start.index)
    }

    /// Frees some unused segments, as each sync does. Each change is synced separately, so that a
    /// crash never leaves a gap.
    ///
    /// # Errors
    /// If the disk fails; the process must end.
    pub fn free_segments(&mut self) -> Result<(), Error> {
        let mut freed_bytes = 0;
        while freed_bytes < FREED_BYTES_MAX && self.has_unused_segments() {
            let oldest = &self.full[0];
            assert!(oldest.sequence < self.tail.segment.sequence, "the tail is never freed");
            let next = self.full.get(1).unwrap_or(&self.tail.segment);
            assert_eq!(oldest.sequence + 1, next.sequence, "the segments of a log have no gap");
            let name = segment_name(oldest.sequence);
            let spare = spare_name(oldest.sequence);
            let standard = oldest.bytes == self.options.segment_bytes.next_multiple_of(SECTOR);
            let known = self.spares.iter().any(|kept| kept.name == spare);
            let is_recyclable = standard && !known && !self.is_wiped(oldest);
            let keep = is_recyclable && self.spares.len() < self.options.spare_segments_max;
            // First, so that a reader does not take the missing file for damage.
            self.reader.extents().forget(oldest.sequence);
            let freed =
                if keep { self.files.rename(&name, &spare) } else { self.files.remove(&name) };
            // The segment was to be discarded anyway.
            let is_gone =
                freed.as_ref().is_err_and(|why| why.kind() == std::io::ErrorKind::NotFound);
            let keep = keep && !is_gone;
            (if is_gone { Ok(()) } else { freed })
                .and_then(|()| self.files.sync_dir())
                .map_err(|error| Error::io("free", self.files.path_of(&name), error))?;
            if keep {
                self.spares.push(Spare { name: spare, bytes: oldest.bytes });
            }
            freed_bytes += oldest.bytes;
            self.full.pop_front();
        }
        Ok(())
    }
}

fn create(files: &dyn Files, name: &str, bytes: u64) -> Result<Box<dyn File>, Error> {
    let file = files.create(name, bytes);
    file.and_then(|file| files.sync_dir().map(|()| file))
        .map_err(|error| Error::io("create", files.path_of(name), error))
}

/// Creates the log in an empty directory.
fn first_segment(files: &dyn Files, options: WalOptions) -> Result<Tail, Error> {
    let bytes = options.segment_bytes.next_multiple_of(SECTOR).max(4 * SECTOR);
    let file = create(files, &segment_name(1), bytes)?;
    let id = SegmentId { sequence: 1, salt: options.salt };
    let opening = SegmentStart {
        id,
        previous_end: 0,
        chain: 0,
        durable: SegmentOffset::default(),
        owner: options.owner,
    };
    let mut tail = opening.write(files, file, bytes, vec![0; BATCH_HEADER])?;
    tail.file
        .sync_data()
        .map_err(|error| Error::io("write", files.path_of(&segment_name(1)), error))?;
    Ok(tail)
}

/// The first batch of a new segment.
struct SegmentStart {
    id: SegmentId,
    previous_end: u64,
    chain: u32,
    durable: SegmentOffset,
    owner: Incarnation,
}

impl SegmentStart {
    /// Writes the header and the first batch, without a sync.
    fn write(
        &self,
        files: &dyn Files,
        file: Box<dyn File>,
        bytes: u64,
        mut batch: Vec<u8>,
    ) -> Result<Tail, Error> {
        let Self { id, previous_end, chain, durable, owner } = *self;
        let sequence = id.sequence;
        let mut start =
            SegmentHeader { id, previous_end, chain, file_bytes: bytes, owner }.encode();
        let chain = format::seal(&mut batch, id, SECTOR, chain, durable);
        start.extend_from_slice(&batch);
        assert!(bytes.is_multiple_of(SECTOR), "a segment has whole sectors");
        assert!(start.len() as u64 + SECTOR <= bytes, "the first batch spares the closing mark");
        let segment = Segment { sequence, bytes, last: LogIndex::ZERO };
        let mut tail = Tail { segment, salt: id.salt, file, offset: 0, chain, page: Vec::new() };
        tail.write(&start)
            .map_err(|error| Error::io("write", files.path_of(&segment_name(sequence)), error))?;
        Ok(tail)
    }
}

fn write_durably(tail: &mut Tail, batch: &[u8]) -> std::io::Result<()> {
    tail.write(batch)?;
    plant!(AcknowledgedBeforeSync => return Ok(()));
    tail.file.sync_data()
}
