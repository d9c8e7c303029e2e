//! Checkpoints: the list of all segments, and the two superblocks that point to it.
//!
//! ```text
//! superblock   "QUORATES", format (u32), sequence (u64), length (u16), a pointer to the root,
//!              zeroes, XXH3 of all that (u64); one page, little endian
//! root         for each run: its table, and its parts
//! part         for some segments: their description and pieces
//! ```
//!
//! Every pointer has the checksum of what it points to. A part that has not changed is not written
//! again. The superblocks are equal copies that are written in turn, so a torn write or a flipped bit
//! leaves one that is not older than the last finished checkpoint.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Buf as _, BufMut as _};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    run::{Run, Tables},
    segment::{Context, Description, Segment},
    space::{DATA_START, Extent, PAGE, Piece, Result, Space},
};
use quorate_types::plant;

const MAGIC: &[u8] = b"QUORATES";
const FORMAT: u32 = 1;
/// The bytes of a superblock before its checksum.
const BODY_BYTES: usize = PAGE as usize - 8;

#[derive(Clone, PartialEq, Message)]
struct Pointer {
    #[prost(message, repeated, tag = "1")]
    pieces: Vec<Piece>,
    #[prost(fixed64, tag = "2")]
    checksum: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Root {
    #[prost(message, repeated, tag = "1")]
    runs: Vec<RunRecord>,
}

#[derive(Clone, PartialEq, Message)]
struct RunRecord {
    #[prost(uint32, tag = "1")]
    table: u32,
    #[prost(message, repeated, tag = "2")]
    parts: Vec<Pointer>,
    /// The last part is in the root: it changes most often, and most runs have no other.
    #[prost(message, required, tag = "3")]
    tail: Part,
}

#[derive(Clone, PartialEq, Message)]
struct Part {
    #[prost(message, repeated, tag = "1")]
    segments: Vec<SegmentRecord>,
}

#[derive(Clone, PartialEq, Message)]
struct SegmentRecord {
    #[prost(message, required, tag = "1")]
    meta: Description,
    #[prost(message, repeated, tag = "2")]
    pieces: Vec<Piece>,
}

/// A message in the file.
struct Stored {
    extent: Extent,
    checksum: u64,
}

impl Stored {
    fn write(space: &Arc<Space>, message: &impl Message) -> Result<Arc<Self>> {
        let mut bytes = message.encode_to_vec();
        Ok(Arc::new(Self { checksum: xxh3_64(&bytes), extent: space.write(&mut bytes)? }))
    }

    fn read<M: Message + Default>(
        space: &Arc<Space>,
        at: Pointer,
        len: u64,
    ) -> Result<(Arc<Self>, M)> {
        let extent = space.claim(at.pieces, len)?;
        let message = extent.decode(0, at.checksum)?;
        Ok((Arc::new(Self { extent, checksum: at.checksum }), message))
    }

    fn pointer(&self) -> Pointer {
        Pointer { pieces: self.extent.pieces.clone(), checksum: self.checksum }
    }
}

/// The last checkpoint. It keeps its space from being reused.
#[derive(Default)]
pub(super) struct Checkpoint {
    sequence: u64,
    pub(super) tables: Arc<Tables>,
    /// By the offsets of their segments.
    parts: BTreeMap<Vec<u64>, Arc<Stored>>,
    root: Option<Arc<Stored>>,
}

fn offsets(segments: &[Arc<Segment>]) -> Vec<u64> {
    segments.iter().map(|segment| segment.extent.pieces[0].offset).collect()
}

fn part(segments: &[Arc<Segment>]) -> Part {
    let record = |segment: &Arc<Segment>| SegmentRecord {
        meta: segment.meta.clone(),
        pieces: segment.extent.pieces.clone(),
    };
    Part { segments: segments.iter().map(record).collect() }
}

impl Checkpoint {
    /// Reads the last checkpoint, or writes the first into a file that never had one.
    pub(super) fn open(context: &Arc<Context>) -> Result<Self> {
        let space = &context.space;
        let len = space.file(|file| file.len())?;
        let mut pages = vec![0; DATA_START as usize];
        space.file(|file| file.read_at(&mut pages[..len.min(DATA_START) as usize], 0))?;
        let mut copies = Vec::new();
        for page in pages.chunks(PAGE as usize) {
            copies.extend(decode_superblock(space, page)?.map(|decoded| (decoded, page)));
        }
        let Some(((sequence, root), newest)) = copies.into_iter().max_by_key(|copy| copy.0.0)
        else {
            // A crash during the creation leaves one of these lengths.
            if ![0, DATA_START].contains(&len) {
                return Err(space.corrupt("both superblocks fail their checksums"));
            }
            let mut first = Self::default();
            space.file(|file| file.set_len(DATA_START))?;
            first.advance(context, Arc::default())?;
            return Ok(first);
        };
        let checkpoint = Self::read(context, sequence, root, len)?;
        // After kill -9 or a failed sync, what was read may not be durable. Both copies must be, before
        // the space of the checkpoint before is reused. A good copy is overwritten last.
        let first_is_good = pages.starts_with(newest);
        let second_is_good = pages.ends_with(newest);
        let second_is_valid = decode_superblock(space, &pages[PAGE as usize..])?.is_some();
        let second_first = first_is_good && (second_is_good || !second_is_valid);
        write_superblocks(space, newest, if second_first { [PAGE, 0] } else { [0, PAGE] })?;
        Ok(checkpoint)
    }

    fn read(context: &Arc<Context>, sequence: u64, root: Pointer, len: u64) -> Result<Self> {
        let space = &context.space;
        let claim = |record: SegmentRecord| {
            Ok(Segment::new(context, record.meta, space.claim(record.pieces, len)?))
        };
        let claim = |part: Part| part.segments.into_iter().map(claim).collect::<Result<Vec<_>>>();
        let (root, Root { runs }) = Stored::read(space, root, len)?;
        let (mut tables, mut parts) = (Tables::new(), BTreeMap::new());
        for run in runs {
            let mut segments = Vec::new();
            for pointer in run.parts {
                let (stored, part) = Stored::read(space, pointer, len)?;
                let part = claim(part)?;
                parts.insert(offsets(&part), stored);
                segments.extend(part);
            }
            segments.extend(claim(run.tail)?);
            let table = tables.entry(run.table as u8).or_default();
            table.runs.push(Run { segments: segments.into(), ..Run::default() });
        }
        Ok(Self { sequence, tables: tables.into(), parts, root: Some(root) })
    }

    /// All space that the checkpoint keeps.
    pub(super) fn extents(&self) -> impl Iterator<Item = &Extent> {
        let segments = self.tables.values().flat_map(|table| table.segments());
        let lists = self.parts.values().chain(&self.root).map(|stored| &stored.extent);
        segments.map(|segment| &segment.extent).chain(lists)
    }

    /// Makes `tables` durable, and then releases what only the checkpoint before needed.
    pub(super) fn advance(&mut self, context: &Context, tables: Arc<Tables>) -> Result<()> {
        let (space, mut root, mut parts) = (&context.space, Root::default(), BTreeMap::new());
        // Where a part ends depends on the content, so a change does not move later parts.
        let ends =
            |segment: &Arc<Segment>| segment.meta.checksum.is_multiple_of(context.options.part);
        for (id, table) in &*tables {
            for run in &table.runs {
                let mut slices = run.segments.split_inclusive(ends);
                let tail = part(slices.next_back().unwrap_or_default());
                let mut record = RunRecord { table: (*id).into(), parts: Vec::new(), tail };
                for slice in slices {
                    let offsets = offsets(slice);
                    let known = self.parts.get(&offsets).cloned();
                    let stored = known.map_or_else(|| Stored::write(space, &part(slice)), Ok)?;
                    record.parts.push(stored.pointer());
                    parts.insert(offsets, stored);
                }
                root.runs.push(record);
            }
        }
        let (root, sequence) = (Stored::write(space, &root)?, self.sequence + 1);
        space.file(|file| {
            plant!(CheckpointBeforeSync => return Ok(()));
            file.sync_data()
        })?;
        write_superblocks(space, &encode_superblock(sequence, &root.pointer()), [0, PAGE])?;
        *self = Self { sequence, tables, parts, root: Some(root) };
        Ok(())
    }
}

fn write_superblocks(space: &Space, page: &[u8], offsets: [u64; 2]) -> Result<()> {
    offsets.into_iter().try_for_each(|offset| {
        plant!(CheckpointNotSynced => return space.file(|file| file.write_at(page, offset)));
        space.file(|file| file.write_at(page, offset).and_then(|()| file.sync_data()))
    })
}

fn encode_superblock(sequence: u64, root: &Pointer) -> Vec<u8> {
    let mut page = MAGIC.to_vec();
    page.put_u32_le(FORMAT);
    page.put_u64_le(sequence);
    page.put_u16_le(root.encoded_len() as u16);
    page.extend(root.encode_to_vec());
    assert!(page.len() <= BODY_BYTES, "an extent has few pieces");
    page.resize(BODY_BYTES, 0);
    page.put_u64_le(xxh3_64(&page));
    page
}

/// The sequence and the root; `None` if the page is damaged.
fn decode_superblock(space: &Space, page: &[u8]) -> Result<Option<(u64, Pointer)>> {
    let (body, mut checksum) = page.split_at(BODY_BYTES);
    let intact = xxh3_64(body) == checksum.get_u64_le();
    let Some(mut fields) = body.strip_prefix(MAGIC).filter(|_| intact) else { return Ok(None) };
    let (format, sequence, len) = (fields.get_u32_le(), fields.get_u64_le(), fields.get_u16_le());
    if format != FORMAT {
        let advice = "use a newer version of Quorate";
        return Err(space.error(format_args!("unknown format version {format}: {advice}")));
    }
    let root = Pointer::decode(fields.take(len.into())).map_err(|error| space.corrupt(error))?;
    Ok(Some((sequence, root)))
}
