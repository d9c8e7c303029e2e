//! The bytes of a segment, version 2. All numbers are little endian.
//!
//! A segment is sectors of 512 bytes: the header in the first, then batches, each from the start
//! of a sector to the end of one, so that no write touches a sector that holds durable bytes. The
//! last sector is for the closing mark, which states that the log continues in the next segment.
//!
//! ```text
//! header   magic 8 · version u32 · crc u32 · sequence u64 · previous end u64 · previous crc u32
//!          · salt u32 · length of the file u64 · owner 16
//! batch    length u32 = 40 · crc u32 · kind u8 = 1 · 0 0 0 · previous crc u32 · offset u64
//!          · durable sequence u64 · durable offset u64 · bytes of records u32 · salt u32
//! record   length of body u32 · crc u32 · kind u8 · body
//! closing  magic 8 · sequence u64 · salt u32
//! ```
//!
//! The CRC32C of a record continues the one of the record before it; the first one continues that
//! of its batch. The CRC of a batch covers only the segment's sequence number and the batch's own
//! header, so that a batch can be recognised after damaged data; the header contains the CRC of the
//! record before it. So old records of a recycled segment never pass for new ones (rule 25), and a
//! batch proves what was durable before it (rule 27).
//!
//! Clients choose the bytes of their values, and everything else in a batch header can be guessed.
//! The salt is random and never leaves the node, so no value can imitate a batch.

use bytes::Bytes;
use crc32c::{crc32c, crc32c_append};

use crate::wal::state::LogState;
use quorate_raft::{Entry, HardState, LogStart, Membership, Payload};
use quorate_types::{Incarnation, LogIndex, LogTime, NodeId, Term, plant};

pub(super) const SECTOR: u64 = 512;
pub(super) const BATCH_HEADER: usize = 48;
const RECORD_HEADER: usize = 9;
const SEGMENT_HEADER: usize = 64;
const VERSION: u32 = 2;
const MAGIC: [u8; 8] = *b"QUORWAL\n";
const CLOSING_MAGIC: [u8; 8] = *b"QUOREND\n";

const KIND_BATCH: u8 = 1;
const KIND_APPEND: u8 = 2;
const KIND_PURGE: u8 = 3;
const KIND_STATE: u8 = 4;

const PAYLOAD_NOOP: u8 = 1;
const PAYLOAD_COMMAND: u8 = 2;
const PAYLOAD_MEMBERSHIP: u8 = 3;

/// A position in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentOffset {
    pub(super) sequence: u64,
    pub(super) offset: u64,
}

/// The part of a segment's identity that each of its batches contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentId {
    pub(super) sequence: u64,
    /// A random number that clients cannot know.
    pub(super) salt: u32,
}

impl SegmentId {
    /// The last sector of this segment once the start of the next one is durable (rule 23).
    pub(super) fn closing_mark(self) -> Vec<u8> {
        let mut bytes =
            [&CLOSING_MAGIC[..], &self.sequence.to_le_bytes(), &self.salt.to_le_bytes()].concat();
        bytes.resize(SECTOR as usize, 0);
        bytes
    }
}

/// The first sector of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) id: SegmentId,
    /// The end of the previous segment, all of which was durable at that time.
    pub(super) previous_end: u64,
    /// The CRC of the last record in the previous segment.
    pub(super) chain: u32,
    /// The length of this file. It is durable before the header is written, and never changes.
    pub(super) file_bytes: u64,
    /// The data directory that the log belongs to.
    pub(super) owner: Incarnation,
}

/// The result of reading a segment's first sector.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HeaderRead {
    Header(SegmentHeader),
    UnknownVersion(u32),
    Invalid,
}

impl SegmentHeader {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(SECTOR as usize);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&self.id.sequence.to_le_bytes());
        bytes.extend_from_slice(&self.previous_end.to_le_bytes());
        bytes.extend_from_slice(&self.chain.to_le_bytes());
        bytes.extend_from_slice(&self.id.salt.to_le_bytes());
        bytes.extend_from_slice(&self.file_bytes.to_le_bytes());
        bytes.extend_from_slice(&self.owner.to_bytes());
        let crc = header_crc(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        bytes.resize(SECTOR as usize, 0);
        bytes
    }

    pub(super) fn decode(segment: &[u8]) -> HeaderRead {
        let Some(bytes) = segment.get(..SEGMENT_HEADER) else { return HeaderRead::Invalid };
        let mut rest = Cursor(&bytes[8..]);
        // Magic, version, checksum and length of the header have the same position in every
        // version.
        let version = rest.u32().expect("64 bytes");
        let crc = rest.u32().expect("64 bytes");
        if bytes[..8] != MAGIC || crc != header_crc(bytes) {
            return HeaderRead::Invalid;
        }
        if version != VERSION {
            return HeaderRead::UnknownVersion(version);
        }
        let sequence = rest.u64().expect("64 bytes");
        let previous_end = rest.u64().expect("64 bytes");
        let chain = rest.u32().expect("64 bytes");
        let salt = rest.u32().expect("64 bytes");
        let file_bytes = rest.u64().expect("64 bytes");
        let owner = Incarnation::from_bytes(rest.0.try_into().expect("64 bytes"));
        HeaderRead::Header(Self {
            id: SegmentId { sequence, salt },
            previous_end,
            chain,
            file_bytes,
            owner,
        })
    }
}

fn header_crc(bytes: &[u8]) -> u32 {
    crc32c_append(crc32c(&bytes[..12]), &bytes[16..SEGMENT_HEADER])
}

/// The header of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchHeader {
    pub(super) crc: u32,
    /// The CRC of the record before the batch.
    pub(super) chain: u32,
    /// Up to where the log was known to be durable when the batch was written.
    pub(super) durable: SegmentOffset,
    pub(super) records_bytes: usize,
}

impl BatchHeader {
    /// Decodes the batch at an offset of a segment; `None` if this segment has none there.
    pub(super) fn decode(segment: &[u8], id: SegmentId, offset: u64) -> Option<Self> {
        Self::decode_first(segment.get(usize::try_from(offset).ok()?..)?, id, offset)
    }

    /// Like [`BatchHeader::decode`], for bytes that begin at the offset.
    pub(super) fn decode_first(bytes: &[u8], id: SegmentId, offset: u64) -> Option<Self> {
        let bytes = bytes.get(..BATCH_HEADER)?;
        let mut rest = Cursor(bytes);
        let length = rest.u32()?;
        let crc = rest.u32()?;
        let kind = rest.u32()?;
        let chain = rest.u32()?;
        let place = rest.u64()?;
        let known = length == (BATCH_HEADER - 8) as u32 && kind == u32::from(KIND_BATCH);
        if !known || place != offset || crc != batch_crc(bytes, id.sequence) {
            return None;
        }
        let durable = SegmentOffset { sequence: rest.u64()?, offset: rest.u64()? };
        let records_bytes = rest.u32()? as usize;
        (rest.u32()? == id.salt).then_some(Self { crc, chain, durable, records_bytes })
    }

    /// The salt in a batch of a segment whose header is damaged; `None` if the segment has no batch
    /// there. Only at the offset of the first batch can it never be a part of a client's value.
    pub(super) fn salt_at(segment: &[u8], sequence: u64, offset: u64) -> Option<u32> {
        let end = usize::try_from(offset).ok()? + BATCH_HEADER;
        let salt = segment.get(end - 4..end)?.try_into().expect("four bytes");
        let id = SegmentId { sequence, salt: u32::from_le_bytes(salt) };
        Self::decode(segment, id, offset).map(|_| id.salt)
    }

    /// The offset of the next batch.
    pub(super) fn end(self, offset: u64) -> u64 {
        (offset + (BATCH_HEADER + self.records_bytes) as u64).next_multiple_of(SECTOR)
    }
}

fn batch_crc(header: &[u8], sequence: u64) -> u32 {
    plant!(RecycledSegmentReadAsNew => let sequence = 0_u64);
    let crc = crc32c_append(crc32c(&sequence.to_le_bytes()), &header[..4]);
    crc32c_append(crc, &header[8..BATCH_HEADER])
}

/// Turns a buffer of [`BATCH_HEADER`] free bytes and records into a batch of whole sectors; returns
/// the CRC of its last record.
pub(super) fn seal(
    buffer: &mut Vec<u8>,
    id: SegmentId,
    offset: u64,
    chain: u32,
    durable: SegmentOffset,
) -> u32 {
    assert!(offset.is_multiple_of(SECTOR), "a batch begins at the start of a sector");
    let records_bytes =
        u32::try_from(buffer.len() - BATCH_HEADER).expect("batches are below 4 GiB");
    let mut header = [0; BATCH_HEADER];
    header[0..4].copy_from_slice(&((BATCH_HEADER - 8) as u32).to_le_bytes());
    header[8] = KIND_BATCH;
    header[12..16].copy_from_slice(&chain.to_le_bytes());
    header[16..24].copy_from_slice(&offset.to_le_bytes());
    header[24..32].copy_from_slice(&durable.sequence.to_le_bytes());
    header[32..40].copy_from_slice(&durable.offset.to_le_bytes());
    header[40..44].copy_from_slice(&records_bytes.to_le_bytes());
    header[44..48].copy_from_slice(&id.salt.to_le_bytes());
    let mut chain = batch_crc(&header, id.sequence);
    header[4..8].copy_from_slice(&chain.to_le_bytes());
    buffer[..BATCH_HEADER].copy_from_slice(&header);
    let mut start = BATCH_HEADER;
    while start < buffer.len() {
        let end = start + RECORD_HEADER + body_bytes(&buffer[start..]);
        chain = record_crc(chain, &buffer[start..end]);
        buffer[start + 4..start + 8].copy_from_slice(&chain.to_le_bytes());
        start = end;
    }
    buffer.resize(buffer.len().next_multiple_of(SECTOR as usize), 0);
    chain
}

fn body_bytes(record: &[u8]) -> usize {
    u32::from_le_bytes(record[..4].try_into().expect("four bytes")) as usize
}

fn record_crc(chain: u32, record: &[u8]) -> u32 {
    crc32c_append(crc32c_append(chain, &record[..4]), &record[8..])
}

/// Verifies the record at the start of `bytes`; returns its length and CRC.
pub(super) fn check_record(bytes: &[u8], chain: u32) -> Option<(usize, u32)> {
    let length = RECORD_HEADER.checked_add(body_bytes(bytes.get(..RECORD_HEADER)?))?;
    let record = bytes.get(..length)?;
    let crc = record_crc(chain, record);
    plant!(RecordChecksumIgnored => let crc = u32::from_le_bytes(record[4..8].try_into().ok()?));
    (record[4..8] == crc.to_le_bytes()).then_some((length, crc))
}

/// A record of the log.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Record {
    /// Hard state and entries were written.
    Append {
        hard: HardState,
        leader_term: Term,
        truncate_from: Option<LogIndex>,
        reset_to: Option<LogStart>,
        entries: Vec<Entry>,
    },
    /// Entries up to an index are no longer needed.
    Purge(LogStart),
    /// The state of the log when the segment was opened.
    State(LogState),
}

fn begin(buffer: &mut Vec<u8>, kind: u8) -> usize {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; 8]);
    buffer.push(kind);
    start
}

fn finish(buffer: &mut [u8], start: usize) {
    let body = buffer.len() - start - RECORD_HEADER;
    let body = u32::try_from(body).expect("records are below 4 GiB");
    buffer[start..start + 4].copy_from_slice(&body.to_le_bytes());
}

fn put(buffer: &mut Vec<u8>, value: u64) {
    buffer.extend_from_slice(&value.to_le_bytes());
}

fn put_hard(buffer: &mut Vec<u8>, hard: HardState, leader_term: Term) {
    put(buffer, hard.term.value());
    put(buffer, hard.vote.map_or(0, NodeId::value));
    put(buffer, hard.commit.value());
    put(buffer, leader_term.value());
}

fn put_start(buffer: &mut Vec<u8>, start: LogStart) {
    put(buffer, start.index.value());
    put(buffer, start.term.value());
    put(buffer, start.time.as_millis());
}

pub(super) fn put_append(
    buffer: &mut Vec<u8>,
    hard: HardState,
    leader_term: Term,
    truncate_from: Option<LogIndex>,
    reset_to: Option<LogStart>,
    entries: &[Entry],
) {
    let record = begin(buffer, KIND_APPEND);
    put_hard(buffer, hard, leader_term);
    put(buffer, truncate_from.map_or(0, LogIndex::value));
    buffer.push(u8::from(reset_to.is_some()));
    if let Some(start) = reset_to {
        put_start(buffer, start);
    }
    put(buffer, entries.first().map_or(0, |entry| entry.index.value()));
    put(buffer, entries.len() as u64);
    for entry in entries {
        put_entry(buffer, entry);
    }
    finish(buffer, record);
}

fn put_entry(buffer: &mut Vec<u8>, entry: &Entry) {
    put(buffer, entry.term.value());
    put(buffer, entry.time.as_millis());
    match &entry.payload {
        Payload::Noop => buffer.push(PAYLOAD_NOOP),
        Payload::Command(data) => {
            buffer.push(PAYLOAD_COMMAND);
            put(buffer, data.len() as u64);
            buffer.extend_from_slice(data);
        }
        Payload::Membership(membership) => {
            buffer.push(PAYLOAD_MEMBERSHIP);
            for part in [&membership.voters, &membership.outgoing, &membership.learners] {
                put(buffer, part.len() as u64);
                part.iter().for_each(|node| put(buffer, node.value()));
            }
        }
    }
}

pub(super) fn put_purge(buffer: &mut Vec<u8>, start: LogStart) {
    let record = begin(buffer, KIND_PURGE);
    put_start(buffer, start);
    finish(buffer, record);
}

pub(super) fn put_state(buffer: &mut Vec<u8>, state: &LogState) {
    let record = begin(buffer, KIND_STATE);
    put_hard(buffer, state.hard, state.leader_term);
    put_start(buffer, state.start);
    put(buffer, state.last.value());
    finish(buffer, record);
}

impl Record {
    /// Decodes a record whose checksum is valid; `None` if this version does not know its kind.
    pub(super) fn decode(record: &[u8]) -> Option<Self> {
        let kind = record[8];
        let mut rest = Cursor(&record[RECORD_HEADER..]);
        let record = match kind {
            KIND_APPEND => {
                let (hard, leader_term) = rest.hard()?;
                let truncate_from = Some(LogIndex::new(rest.u64()?)).filter(|from| !from.is_zero());
                let reset_to = match rest.u8()? {
                    0 => None,
                    1 => Some(rest.start()?),
                    _ => return None,
                };
                let entries = rest.entries()?;
                Self::Append { hard, leader_term, truncate_from, reset_to, entries }
            }
            KIND_PURGE => Self::Purge(rest.start()?),
            KIND_STATE => {
                let (hard, leader_term) = rest.hard()?;
                let start = rest.start()?;
                let last = LogIndex::new(rest.u64()?);
                Self::State(LogState { hard, leader_term, start, last })
            }
            _ => return None,
        };
        rest.0.is_empty().then_some(record)
    }
}

/// The bytes that are not decoded yet.
struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }

    fn u8(&mut self) -> Option<u8> {
        self.take(1).map(|byte| byte[0])
    }

    fn u32(&mut self) -> Option<u32> {
        self.take(4).map(|bytes| u32::from_le_bytes(bytes.try_into().expect("four bytes")))
    }

    fn u64(&mut self) -> Option<u64> {
        self.take(8).map(|bytes| u64::from_le_bytes(bytes.try_into().expect("eight bytes")))
    }

    fn hard(&mut self) -> Option<(HardState, Term)> {
        let term = Term::new(self.u64()?);
        let vote = Some(NodeId::new(self.u64()?)).filter(|node| !node.is_zero());
        let commit = LogIndex::new(self.u64()?);
        Some((HardState { term, vote, commit }, Term::new(self.u64()?)))
    }

    fn start(&mut self) -> Option<LogStart> {
        Some(LogStart {
            index: LogIndex::new(self.u64()?),
            term: Term::new(self.u64()?),
            time: LogTime::from_millis(self.u64()?),
        })
    }

    fn entries(&mut self) -> Option<Vec<Entry>> {
        let mut index = LogIndex::new(self.u64()?);
        let count = self.u64()?;
        let mut entries = Vec::new();
        for _ in 0..count {
            let term = Term::new(self.u64()?);
            let time = LogTime::from_millis(self.u64()?);
            entries.push(Entry { index, term, time, payload: self.payload()? });
            index = index.next();
        }
        Some(entries)
    }

    fn payload(&mut self) -> Option<Payload> {
        Some(match self.u8()? {
            PAYLOAD_NOOP => Payload::Noop,
            PAYLOAD_COMMAND => {
                let len = usize::try_from(self.u64()?).ok()?;
                Payload::Command(Bytes::copy_from_slice(self.take(len)?))
            }
            PAYLOAD_MEMBERSHIP => Payload::Membership(Membership {
                voters: self.nodes()?,
                outgoing: self.nodes()?,
                learners: self.nodes()?,
            }),
            _ => return None,
        })
    }

    fn nodes<C: FromIterator<NodeId>>(&mut self) -> Option<C> {
        let count = self.u64()?;
        (0..count).map(|_| self.u64().map(NodeId::new)).collect()
    }
}
