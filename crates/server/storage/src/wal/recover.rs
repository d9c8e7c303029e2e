//! Recovers the log at the start.
//!
//! Segments are read in order until a checksum fails. Later batches and headers decide whether that
//! is the torn end of the last write or damage to durable data, because each states up to where the
//! log was known to be durable before it (rule 27). Damage below the largest of these positions is
//! reported with file and offset. Anything after it was never acknowledged and is cut. A file that
//! is shorter than its header states, and a closed segment without a successor, are damage too.

use std::collections::VecDeque;

use crate::{
    Error,
    wal::{
        format::{
            BATCH_HEADER, BatchHeader, HeaderRead, Record, SECTOR, SegmentHeader, SegmentId,
            SegmentOffset, check_record,
        },
        reader::{Extents, Span},
        segment::{PAGE, Segment, Spare, Tail, segment_name},
        state::{Loaded, Replay},
    },
};
use quorate_store::files::Files;
use quorate_types::{LogIndex, plant};

/// The result of the recovery.
#[derive(Debug, Default)]
pub(super) struct Recovered {
    pub(super) log: Replay,
    pub(super) full: VecDeque<Segment>,
    /// The segment to continue in; `None` if there is no log yet.
    pub(super) tail: Option<Tail>,
    pub(super) spares: Vec<Spare>,
    pub(super) extents: Extents,
}

/// Reads all segments, cuts a torn tail and makes the rest durable.
///
/// If the log is known to have begun, its first segment must be complete. Otherwise an unfinished
/// first segment means that there is no log yet.
pub(super) fn read(files: &dyn Files, begun: bool, loaded: Loaded) -> Result<Recovered, Error> {
    let (reader, end) = scan(files, begun, loaded)?;
    reader.finish(end)
}

/// Reads all segments of a log that has begun, and writes nothing. The entries stay on the disk.
/// Also returns whether a damaged write follows them.
pub(super) fn inspect(files: &dyn Files) -> Result<(Recovered, bool), Error> {
    let loaded = Loaded { from: LogIndex::new(u64::MAX), bytes: 0 };
    let (reader, end) = scan(files, true, loaded)?;
    Ok((reader.out, end.last.is_some_and(|(_, reached)| reached.damage.is_some())))
}

/// Reads the valid part of the log, and checks that nothing is missing.
fn scan(files: &dyn Files, begun: bool, loaded: Loaded) -> Result<(Reader<'_>, LogEnd), Error> {
    let names = files.list().map_err(|error| Error::io("list", files.path_of(""), error))?;
    let sequences = sequences(&names);
    if begun && sequences.is_empty() {
        return Err(Error::Missing { what: format!("the log {}", files.path_of("")) });
    }
    if let Some(gap) = sequences.windows(2).find(|pair| pair[0] + 1 != pair[1]) {
        return Err(missing_segment(files, gap[0] + 1));
    }
    let mut reader = Reader { files, begun, loaded, out: Recovered::default() };
    let spares = names.into_iter().filter(|name| name.ends_with(".spare"));
    reader.out.spares = spares.map(|name| reader.spare(name)).collect::<Result<_, _>>()?;

    let mut left = sequences.as_slice();
    let mut next = match left.split_first() {
        Some((&first, later)) => {
            left = later;
            reader.first(first, later)?
        }
        None => None,
    };
    let mut end = None;
    while let Some(opened) = next {
        let reached = reader.segment(&opened)?;
        next = reader.next(&opened, &reached, left)?;
        if next.is_some() {
            left = &left[1..];
            reader.out.full.push_back(reached.segment);
        } else {
            end = Some((opened, reached));
        }
    }
    if let Some((first, last)) = reader.out.log.missing() {
        let what = format!("entries {first} to {last} of the log {}", files.path_of(""));
        return Err(Error::Missing { what });
    }
    Ok((reader, LogEnd { last: end, unfinished: left.to_vec() }))
}

fn missing_segment(files: &dyn Files, sequence: u64) -> Error {
    Error::Missing { what: format!("the log segment {}", files.path_of(&segment_name(sequence))) }
}

/// The sequence numbers of the segments, ascending.
pub(super) fn sequences(names: &[String]) -> Vec<u64> {
    let number = |name: &String| u64::from_str_radix(name.strip_suffix(".wal")?, 16).ok();
    let mut sequences: Vec<u64> = names.iter().filter_map(number).collect();
    sequences.sort_unstable();
    sequences
}

/// A segment whose header and first batch are valid.
struct OpenedSegment {
    header: SegmentHeader,
    bytes: Vec<u8>,
}

/// Up to where a segment is valid.
struct ValidPrefix {
    segment: Segment,
    /// The offset of the next batch, whether or not it exists.
    offset: u64,
    chain: u32,
    /// Up to where the last valid batch proves the log to be durable.
    proven: SegmentOffset,
    damage: Option<Damage>,
}

/// Where the valid part of the log ends.
struct LogEnd {
    /// The log's last segment; `None` if there is no log yet.
    last: Option<(OpenedSegment, ValidPrefix)>,
    /// The sequence numbers of the segments after the last one.
    unfinished: Vec<u64>,
}

/// A batch with a valid header and damaged records.
pub(super) struct Damage {
    offset: u64,
    batch_end: u64,
}

/// The records of a valid batch, as ranges of the segment, and the CRC of the last one.
pub(super) struct Batch {
    pub(super) records: Vec<std::ops::Range<usize>>,
    pub(super) chain: u32,
    durable: SegmentOffset,
    pub(super) end: u64,
}

struct Reader<'a> {
    files: &'a dyn Files,
    begun: bool,
    loaded: Loaded,
    out: Recovered,
}

impl Reader<'_> {
    /// Opens the oldest segment. An unfinished first segment is not a log.
    fn first(&self, sequence: u64, later: &[u64]) -> Result<Option<OpenedSegment>, Error> {
        let bytes = self.load(sequence)?;
        match self.header(sequence, &bytes)? {
            Some(header) if opening(&header, &bytes).is_some() => {
                Ok(Some(OpenedSegment { header, bytes }))
            }
            _ if self.begun
                || sequence > 1
                || self.proven(&bytes, sequence, None, later)? > SegmentOffset::default() =>
            {
                Err(self.corrupt(sequence, 0, "the start of the oldest segment is damaged"))
            }
            _ => Ok(None),
        }
    }

    /// Opens the segment after `opened`, if the log continued there.
    fn next(
        &self,
        opened: &OpenedSegment,
        reached: &ValidPrefix,
        later: &[u64],
    ) -> Result<Option<OpenedSegment>, Error> {
        let id = opened.header.id;
        let place = SegmentOffset { sequence: id.sequence, offset: reached.offset };
        let broken = reached.damage.as_ref().map_or(reached.offset, |damage| damage.offset);
        let corrupt =
            || self.corrupt(place.sequence, broken, "data that was known to be durable is damaged");
        if let Some((&sequence, rest)) = later.split_first() {
            let bytes = self.load(sequence)?;
            let header = self.header(sequence, &bytes)?;
            if let Some(header) = header {
                let fits = header.previous_end == place.offset && header.chain == reached.chain;
                if !fits || reached.damage.is_some() {
                    return Err(corrupt());
                }
                if opening(&header, &bytes).is_some() {
                    return Ok(Some(OpenedSegment { header, bytes }));
                }
            }
            let proven = self.proven(&bytes, sequence, Some(id.salt), rest)?;
            if proven.sequence > place.sequence {
                let offset = header.map_or(0, |_| SECTOR);
                return Err(self.corrupt(sequence, offset, "the segment's start is damaged"));
            }
            if proven > place {
                return Err(corrupt());
            }
        }
        if proven_position(&opened.bytes, id, place.offset) > place {
            return Err(corrupt());
        }
        plant!(LostSegmentAccepted => return Ok(None));
        if !opened.bytes.ends_with(&id.closing_mark()) {
            return Ok(None);
        }
        Err(match later.first() {
            Some(&sequence) => self.corrupt(sequence, 0, "the segment's start is damaged"),
            None => missing_segment(self.files, id.sequence.saturating_add(1)),
        })
    }

    /// The last position that a segment without a valid start, and those after it, prove to be
    /// durable. `salt` is that of the segment before it, because a log keeps its salt.
    fn proven(
        &self,
        bytes: &[u8],
        sequence: u64,
        mut salt: Option<u32>,
        later: &[u64],
    ) -> Result<SegmentOffset, Error> {
        let header = self.header(sequence, bytes)?;
        salt = header
            .map(|header| header.id.salt)
            .or_else(|| BatchHeader::salt_at(bytes, sequence, SECTOR))
            .or(salt);
        let known = |sequence, salt: Option<u32>| salt.map(|salt| SegmentId { sequence, salt });
        let mut proven = known(sequence, salt)
            .map_or(SegmentOffset::default(), |id| proven_position(bytes, id, 0));
        for &sequence in later {
            let bytes = self.load(sequence)?;
            let header = self.header(sequence, &bytes)?;
            if let Some(header) = header {
                proven = proven.max(SegmentOffset { sequence, offset: 0 });
                salt = Some(header.id.salt);
            } else {
                salt = BatchHeader::salt_at(&bytes, sequence, SECTOR).or(salt);
            }
            if let Some(id) = known(sequence, salt) {
                proven = proven.max(proven_position(&bytes, id, 0));
            }
        }
        Ok(proven)
    }

    /// Replays all batches of a segment.
    fn segment(&mut self, opened: &OpenedSegment) -> Result<ValidPrefix, Error> {
        let OpenedSegment { header, bytes } = opened;
        let sequence = header.id.sequence;
        let segment = Segment { sequence, bytes: bytes.len() as u64, last: LogIndex::ZERO };
        let proven = SegmentOffset::default();
        let offset = SECTOR;
        let chain = header.chain;
        let mut reached = ValidPrefix { segment, offset, chain, proven, damage: None };
        loop {
            match batch(bytes, header.id, reached.offset, reached.chain) {
                None => return Ok(reached),
                Some(Err(damage)) => {
                    reached.damage = Some(damage);
                    return Ok(reached);
                }
                Some(Ok(batch)) => {
                    if batch.durable > (SegmentOffset { sequence, offset: reached.offset }) {
                        let what = "a batch claims that later data is durable";
                        return Err(self.corrupt(sequence, reached.offset, what));
                    }
                    let span = Span { id: header.id, start: reached.offset, end: batch.end };
                    for range in batch.records {
                        let offset = range.start as u64;
                        self.apply(&bytes[range], &mut reached.segment, span)
                            .map_err(|what| self.corrupt(sequence, offset, what))?;
                    }
                    reached.offset = batch.end;
                    reached.chain = batch.chain;
                    reached.proven = batch.durable;
                }
            }
        }
    }

    fn apply(
        &mut self,
        record: &[u8],
        segment: &mut Segment,
        span: Span,
    ) -> Result<(), &'static str> {
        match Record::decode(record).ok_or("the record is whole but unknown")? {
            Record::Append { hard, leader_term, truncate_from, reset_to, entries } => {
                let invalid_from = reset_to.map(|_| LogIndex::ZERO).or(truncate_from);
                if let Some(from) = invalid_from {
                    let full = self.out.full.iter_mut();
                    full.chain([&mut *segment]).for_each(|s| s.record_truncation(from));
                }
                if let Some(entry) = entries.last() {
                    segment.note(entry.index);
                    self.out.extents.note(entries[0].index, span);
                }
                let log = &mut self.out.log;
                if !log.append(hard, leader_term, truncate_from, reset_to, entries) {
                    return Err("the entries do not follow those before them");
                }
                log.unload(self.loaded);
            }
            Record::Purge(start) => self.out.log.purge(start),
            Record::State(state) if state.last < state.start.index => {
                return Err("the log ends before it starts");
            }
            Record::State(state) if self.out.full.is_empty() => {
                self.out.log = Replay::opened(state);
            }
            Record::State(state) => {
                if self.out.log.state != state {
                    return Err("the log's state differs from the end of the segment before it");
                }
            }
        }
        Ok(())
    }

    /// Cuts a torn tail, and opens the last segment.
    fn finish(mut self, LogEnd { last: end, unfinished }: LogEnd) -> Result<Recovered, Error> {
        if end.is_none() {
            // An unfinished first segment; nothing in it was ever acknowledged.
            self.remove(&[1])?;
        }
        self.remove(&unfinished)?;
        if let Some((opened, reached)) = end {
            self.out.tail = Some(self.tail(&opened, reached)?);
            // The last process may have ended before the mark was durable.
            if let Some(previous) = self.out.full.back() {
                previous.close(self.files, opened.header.id.salt)?;
            }
        }
        self.files.sync_dir().map_err(|error| Error::io("sync", self.files.path_of(""), error))?;
        Ok(self.out)
    }

    /// Removes unfinished segments, because recycled ones could pass for complete.
    fn remove(&self, sequences: &[u64]) -> Result<(), Error> {
        for &sequence in sequences.iter().rev() {
            let name = segment_name(sequence);
            match self.files.remove(&name).and_then(|()| self.files.sync_dir()) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                result => {
                    result.map_err(|error| Error::io("remove", self.files.path_of(&name), error))?
                }
            }
        }
        Ok(())
    }

    /// Writes data again that is valid but not proven durable, overwrites the torn batch with
    /// zeroes, and syncs. After a killed process such data may still be in flight; after a failed
    /// sync it may be only in memory but marked as written.
    fn tail(&self, opened: &OpenedSegment, reached: ValidPrefix) -> Result<Tail, Error> {
        let id = opened.header.id;
        let sequence = id.sequence;
        let path = self.files.path_of(&segment_name(sequence));
        let torn_end = reached.damage.as_ref().map_or(0, |damage| damage.batch_end);
        if reached.damage.is_some() {
            tracing::warn!(file = path, offset = reached.offset, "cut the log's torn tail");
        }
        let SegmentOffset { sequence: proven_in, offset: proven_to } = reached.proven;
        let start = if proven_in == sequence { proven_to } else { 0 };
        let end = torn_end.max(reached.offset + SECTOR).min(reached.segment.bytes);
        let index = |offset| usize::try_from(offset).expect("segments fit memory");
        let mut bytes = opened.bytes[index(start)..index(reached.offset)].to_vec();
        bytes.resize(index(end - start), 0);
        let open = || {
            let mut file = self.files.open(&segment_name(sequence))?;
            file.write_at(&bytes, start)?;
            file.sync_data()?;
            Ok(file)
        };
        let file = open().map_err(|error| Error::io("cut the torn tail of", path, error))?;
        let ValidPrefix { segment, offset, chain, .. } = reached;
        let page = opened.bytes[index(offset - offset % PAGE)..index(offset)].to_vec();
        Ok(Tail { segment, salt: id.salt, file, offset, chain, page })
    }

    fn load(&self, sequence: u64) -> Result<Vec<u8>, Error> {
        let name = segment_name(sequence);
        let load = || {
            let file = self.files.open(&name)?;
            let len = usize::try_from(file.len()?).map_err(std::io::Error::other)?;
            let mut bytes = vec![0; len];
            file.read_at(&mut bytes, 0)?;
            Ok(bytes)
        };
        load().map_err(|error| Error::io("read", self.files.path_of(&name), error))
    }

    /// The header of a segment; `None` if it was never written or is damaged. No crash changes the
    /// length of a file that has one.
    fn header(&self, sequence: u64, bytes: &[u8]) -> Result<Option<SegmentHeader>, Error> {
        match SegmentHeader::decode(bytes) {
            HeaderRead::Header(header) if header.id.sequence == sequence => {
                let found = bytes.len() as u64;
                let stated = header.file_bytes;
                let is_complete = found == stated;
                plant!(ShortSegmentAccepted => let is_complete = true);
                if is_complete && found.is_multiple_of(SECTOR) {
                    return Ok(Some(header));
                }
                let what = format!("the file has {found} bytes instead of {stated}");
                Err(self.corrupt(sequence, found.min(stated), &what))
            }
            HeaderRead::UnknownVersion(version) => Err(Error::UnknownVersion {
                file: self.files.path_of(&segment_name(sequence)),
                version: version.into(),
            }),
            HeaderRead::Header(_) | HeaderRead::Invalid => Ok(None),
        }
    }

    fn spare(&self, name: String) -> Result<Spare, Error> {
        let bytes = self.files.open(&name).and_then(|file| file.len());
        let bytes = bytes.map_err(|error| Error::io("open", self.files.path_of(&name), error))?;
        Ok(Spare { name, bytes })
    }

    fn corrupt(&self, sequence: u64, offset: u64, what: &str) -> Error {
        let file = self.files.path_of(&segment_name(sequence));
        Error::Corrupt { file, offset, what: what.into() }
    }
}

/// The first batch of a segment, with the state of the log.
fn opening(header: &SegmentHeader, bytes: &[u8]) -> Option<Batch> {
    batch(bytes, header.id, SECTOR, header.chain)?.ok()
}

/// The batch at an offset, with every record verified; `None` if the log does not continue there.
pub(super) fn batch(
    bytes: &[u8],
    id: SegmentId,
    offset: u64,
    chain: u32,
) -> Option<Result<Batch, Damage>> {
    let header = BatchHeader::decode(bytes, id, offset)?;
    let continues = header.chain == chain;
    plant!(RecycledSegmentReadAsNew => let continues = true);
    if !continues {
        return None;
    }
    let mut start = usize::try_from(offset).ok()? + BATCH_HEADER;
    let records_end = start + header.records_bytes;
    let mut batch = Batch {
        records: Vec::new(),
        chain: header.crc,
        durable: header.durable,
        end: header.end(offset),
    };
    while start < records_end {
        let rest = bytes.get(start..records_end).unwrap_or_default();
        let Some((length, crc)) = check_record(rest, batch.chain) else {
            return Some(Err(Damage { offset: start as u64, batch_end: batch.end }));
        };
        batch.records.push(start..start + length);
        start += length;
        batch.chain = crc;
    }
    Some(Ok(batch))
}

/// The last position that the batches from an offset to the end of a segment prove to be durable.
fn proven_position(bytes: &[u8], id: SegmentId, from: u64) -> SegmentOffset {
    let offsets = (from..bytes.len() as u64).step_by(SECTOR as usize);
    let headers = offsets.filter_map(|at| BatchHeader::decode(bytes, id, at));
    headers.map(|header| header.durable).max().unwrap_or_default()
}
