//! Checkpoints: the list of all segments, and the two superblocks that point to it.
//!
//! ```text
//! superblock   "QUORATES", format (u32), sequence (u64), length (u16), a pointer to the root,
//!              zeroes, the owner (16 bytes), XXH3 of all that (u64); one page, little endian
//! root         for each run: its table, and its parts; the same for each retained checkpoint
//! part         for some segments: their description and pieces
//! ```
//!
//! Every pointer has the checksum of what it points to. A part that has not changed is not written
//! again. The superblocks are equal copies that are written in turn, so a torn write or a flipped bit
//! leaves one that is not older than the last finished checkpoint.

use core::ops::Bound;
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Weak},
};

use bytes::{Buf as _, BufMut as _};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    run::{Run, Tables, all_segments},
    segment::{Context, Description, Segment},
    space::{DATA_START, Extent, LIST_SEARCH_MAX, PAGE, Piece, Result, Space, correct_bit},
};
use crate::{StoreError, files::File};
use quorate_types::{Incarnation, plant};

const MAGIC: &[u8] = b"QUORATES";
const FORMAT: u32 = 2;
/// The bytes of a superblock before its checksum.
const BODY_BYTES: usize = PAGE as usize - 8;
/// The offset of the owner in a superblock.
const OWNER_OFFSET: usize = BODY_BYTES - 16;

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
    #[prost(message, repeated, tag = "2")]
    retained: Vec<Self>,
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

    fn read(&self) -> Result<Vec<u8>> {
        self.extent.read_verified(0..self.extent.len(), self.checksum)
    }

    fn pointer(&self) -> Pointer {
        Pointer { pieces: self.extent.pieces.clone(), checksum: self.checksum }
    }
}

/// A retained checkpoint.
#[derive(Clone)]
pub(super) struct Retained {
    pub(super) tables: Arc<Tables>,
    /// How many purges of this process had ended their merges when it was taken.
    pub(super) purges: u64,
}

/// The last checkpoint and the retained ones. It keeps their space from being reused.
#[derive(Default)]
pub(super) struct Manifest {
    sequence: u64,
    pub(super) tables: Arc<Tables>,
    pub(super) retained: Vec<Retained>,
    parts: Parts,
    root: Option<Arc<Stored>>,
    /// The damage in the stored manifest. If there is any, the next checkpoint writes all parts again.
    pub(super) flaws: Vec<String>,
}

/// The stored parts, by the offsets of the segments that each lists.
type Parts = BTreeMap<Arc<[u64]>, Listed>;

/// A part in the file.
#[derive(Clone)]
struct Listed {
    stored: Arc<Stored>,
    /// The part's segments. A checkpoint compares only the pointers, so it recognises an unchanged
    /// part without visiting its segments.
    segments: Arc<[Weak<Segment>]>,
}

impl Listed {
    fn new(stored: Arc<Stored>, segments: &[Arc<Segment>]) -> Self {
        Self { stored, segments: segments.iter().map(Arc::downgrade).collect() }
    }

    /// Whether these are its segments, followed by at least one more.
    fn begins(&self, segments: &[Arc<Segment>]) -> bool {
        let mut pairs = self.segments.iter().zip(segments);
        self.segments.len() < segments.len()
            && pairs.all(|(own, other)| core::ptr::eq(own.as_ptr(), Arc::as_ptr(other)))
    }
}

/// Reads a manifest. Several checkpoints may have a part or a segment, so it remembers them by offset.
struct Loader<'a> {
    context: &'a Arc<Context>,
    segments: BTreeMap<u64, Arc<Segment>>,
    lists: BTreeMap<u64, Arc<Stored>>,
    manifest: Manifest,
}

impl Loader<'_> {
    /// Reads the root or a part, and claims its space. A flipped bit is corrected, and recorded as
    /// a flaw.
    fn list<M: Message + Default>(&mut self, at: Pointer) -> Result<(Arc<Stored>, M)> {
        let Pointer { pieces, checksum } = at;
        let known = pieces.first().and_then(|piece| self.lists.get(&piece.offset)).cloned();
        let claim = || Ok(Stored { extent: self.context.space.claim(pieces)?, checksum }.into());
        let stored: Arc<Stored> = known.map_or_else(claim, Ok::<_, StoreError>)?;
        let bytes = stored.read().or_else(|error| {
            let bytes = stored.extent.read(0..stored.extent.len())?;
            self.manifest.flaws.push(error.message().into());
            correct_bit(bytes, checksum, LIST_SEARCH_MAX).ok_or(error)
        })?;
        self.lists.insert(stored.extent.offset(), Arc::clone(&stored));
        Ok((stored, M::decode(&*bytes).map_err(|error| self.context.space.corrupt(error))?))
    }

    fn segments(&mut self, part: Part) -> Result<Vec<Arc<Segment>>> {
        let claim = |SegmentRecord { meta, pieces }| {
            if let Some(known) = pieces.first().and_then(|piece| self.segments.get(&piece.offset)) {
                return Ok(Arc::clone(known));
            }
            let segment = Segment::new(self.context, meta, self.context.space.claim(pieces)?);
            self.segments.insert(segment.extent.offset(), Arc::clone(&segment));
            Ok(segment)
        };
        part.segments.into_iter().map(claim).collect()
    }

    fn tables(&mut self, runs: Vec<RunRecord>) -> Result<Arc<Tables>> {
        let mut tables = Tables::new();
        for run in runs {
            let mut segments = Vec::new();
            for pointer in run.parts {
                let (stored, part) = self.list(pointer)?;
                let part = self.segments(part)?;
                self.manifest.parts.insert(offsets(&part), Listed::new(stored, &part));
                segments.extend(part);
            }
            segments.extend(self.segments(run.tail)?);
            let table = tables.entry(run.table as u8).or_default();
            table.runs.push(Run { segments: segments.into(), ..Run::default() });
        }
        Ok(tables.into())
    }
}

fn offsets(segments: &[Arc<Segment>]) -> Arc<[u64]> {
    segments.iter().map(|segment| segment.extent.offset()).collect()
}

fn part(segments: &[Arc<Segment>]) -> Part {
    let record = |segment: &Arc<Segment>| SegmentRecord {
        meta: segment.meta.clone(),
        pieces: segment.extent.pieces.clone(),
    };
    Part { segments: segments.iter().map(record).collect() }
}

impl Manifest {
    /// Reads the last checkpoint, or writes the first into a file that never had one.
    pub(super) fn open(context: &Arc<Context>) -> Result<Self> {
        let space = &context.space;
        let pages = [space.read_page(0)?, space.read_page(PAGE)?];
        let Some(manifest) = Self::read(context, &pages)? else {
            let mut first = Self::default();
            space.file(|file| file.set_len(DATA_START))?;
            first.advance(context, Arc::default(), Vec::new())?;
            return Ok(first);
        };
        // After kill -9 or a failed sync, what was read may not be durable. Both copies must be, before
        // the space of the checkpoint before is reused. A good copy is overwritten last.
        let newest = manifest.superblock(context);
        let second_is_valid = decode_superblock(space, &pages[1])?.is_some();
        let second_first = !second_is_valid || (pages[0] == newest && pages[1] == newest);
        write_superblocks(space, &newest, if second_first { &[PAGE, 0] } else { &[0, PAGE] })?;
        Ok(manifest)
    }

    /// Reads the last checkpoint of these superblocks; `None` if the file never had one.
    pub(super) fn read(context: &Arc<Context>, pages: &[Vec<u8>; 2]) -> Result<Option<Self>> {
        let space = &context.space;
        let len = space.file(|file| file.len())?;
        let copies = [decode_superblock(space, &pages[0])?, decode_superblock(space, &pages[1])?];
        let Some((sequence, root)) = copies.into_iter().flatten().max_by_key(|copy| copy.0) else {
            // A crash during the creation leaves one of these lengths.
            return match len {
                0 | DATA_START => Ok(None),
                _ => Err(space.corrupt("both superblocks fail their checksums")),
            };
        };
        let (segments, lists, manifest) = Default::default();
        let mut loader = Loader { context, segments, lists, manifest };
        let (root, Root { runs, retained: roots }) = loader.list(root)?;
        let tables = loader.tables(runs)?;
        let mut retained = Vec::new();
        for root in roots {
            match loader.tables(root.runs) {
                Err(StoreError::Corrupt(flaw)) => loader.manifest.flaws.push(flaw),
                tables => retained.push(Retained { tables: tables?, purges: 0 }),
            }
        }
        // Record the segments beyond the end of a truncated file as flawed now, before new data
        // extends the file and hides the truncation.
        for segment in all_segments(&tables).filter(|segment| segment.extent.end() > len) {
            segment.find_flaws()?;
        }
        Ok(Some(Self { sequence, tables, retained, root: Some(root), ..loader.manifest }))
    }

    fn superblock(&self, context: &Context) -> Vec<u8> {
        let root = self.root.as_ref().expect("it is stored").pointer();
        encode_superblock(self.sequence, &root, context.options.owner)
    }

    /// All space that it keeps, except for the segments of retained checkpoints.
    pub(super) fn extents(&self) -> impl Iterator<Item = &Extent> {
        let lists = self.parts.values().map(|part| &part.stored).chain(&self.root);
        all_segments(&self.tables)
            .map(|segment| &segment.extent)
            .chain(lists.map(|stored| &stored.extent))
    }

    /// Whether the disk fails all reads, not only those of some sectors. Such an outage may end.
    pub(super) fn is_disk_down(&self, space: &Space) -> bool {
        let root = self.root.as_ref().map(|root| root.extent.offset());
        [0, PAGE].into_iter().chain(root).all(|offset| space.is_unreadable(offset))
    }

    /// Reads the superblocks and the lists from the disk. It rewrites a damaged superblock, and records
    /// the flaws of the lists.
    pub(super) fn verify(&mut self, context: &Context) -> Result<()> {
        let space = &context.space;
        let page = self.superblock(context);
        for offset in [0, PAGE] {
            if space.read_page(offset)? != page {
                write_superblocks(space, &page, &[offset])?;
                let flaw =
                    space.corrupt(format_args!("the superblock at offset {offset} is damaged"));
                context.report_rewritten([flaw.message().into()]);
            }
        }
        for stored in self.parts.values().map(|part| &part.stored).chain(&self.root) {
            stored.extent.drop_cache();
            match stored.read() {
                Err(StoreError::Corrupt(flaw)) if self.flaws.contains(&flaw) => {}
                Err(StoreError::Corrupt(flaw)) => self.flaws.push(flaw),
                read => drop(read?),
            }
        }
        Ok(())
    }

    /// Makes these checkpoints durable, and then releases what only those before needed.
    pub(super) fn advance(
        &mut self,
        context: &Context,
        tables: Arc<Tables>,
        retained: Vec<Retained>,
    ) -> Result<()> {
        let space = &context.space;
        let mut parts = Parts::new();
        let mut root = self.describe(context, &tables, &mut parts)?;
        for Retained { tables, .. } in &retained {
            root.retained.push(self.describe(context, tables, &mut parts)?);
        }
        let root = Some(Stored::write(space, &root)?);
        let sequence = self.sequence + 1;
        let next = Self { sequence, tables, retained, parts, root, flaws: Vec::new() };
        space.file(|file| {
            plant!(CheckpointBeforeSync => return Ok(()));
            file.sync_data()
        })?;
        write_superblocks(space, &next.superblock(context), &[0, PAGE])?;
        context.report_rewritten(core::mem::replace(self, next).flaws);
        Ok(())
    }

    /// The runs of a checkpoint. It adds their parts to `parts`, and writes the new ones.
    fn describe(&self, context: &Context, tables: &Tables, parts: &mut Parts) -> Result<Root> {
        let mut root = Root::default();
        for (id, table) in tables {
            for run in &table.runs {
                let mut rest = &*run.segments;
                let mut pointers = Vec::new();
                while let Some((offsets, listed)) = self.first_part(context, rest, parts)? {
                    pointers.push(listed.stored.pointer());
                    rest = &rest[offsets.len()..];
                    parts.insert(offsets, listed);
                }
                root.runs.push(RunRecord {
                    table: (*id).into(),
                    parts: pointers,
                    tail: part(rest),
                });
            }
        }
        Ok(root)
    }

    /// The part with which the rest of a run begins; `None` if that rest is its tail. The part is
    /// written unless it is in the last checkpoint or among the `new` ones.
    fn first_part(
        &self,
        context: &Context,
        rest: &[Arc<Segment>],
        new: &Parts,
    ) -> Result<Option<(Arc<[u64]>, Listed)>> {
        let Some(first) = rest.first() else { return Ok(None) };
        let intact = self.flaws.is_empty().then_some(&self.parts);
        let start = [first.extent.offset()];
        let from: (Bound<&[u64]>, Bound<&[u64]>) = (Bound::Included(&start[..]), Bound::Unbounded);
        let nearest = intact.and_then(|parts| parts.range::<[u64], _>(from).next());
        if let Some((offsets, listed)) = nearest.filter(|(_, listed)| listed.begins(rest)) {
            return Ok(Some((Arc::clone(offsets), listed.clone())));
        }
        // Where a part ends depends on the content, so a change does not move later parts.
        let is_long = |segment: &Arc<Segment>| segment.long_key_bytes() > 0;
        let ends = |segment: &Arc<Segment>| {
            is_long(segment) || segment.meta.checksum.is_multiple_of(context.options.part)
        };
        let slice = rest.split_inclusive(ends).next().unwrap_or_default();
        // Each checkpoint writes the root again, so that has no long key.
        if slice.len() == rest.len() && !slice.last().is_some_and(is_long) {
            return Ok(None);
        }
        let offsets = offsets(slice);
        let listed = match new.get(&offsets).or_else(|| intact?.get(&offsets)) {
            Some(known) => known.clone(),
            None => Listed::new(Stored::write(&context.space, &part(slice))?, slice),
        };
        Ok(Some((offsets, listed)))
    }
}

fn write_superblocks(space: &Space, page: &[u8], offsets: &[u64]) -> Result<()> {
    offsets.iter().try_for_each(|&offset| {
        plant!(CheckpointNotSynced => return space.file(|file| file.write_at(page, offset)));
        space.file(|file| file.write_at(page, offset).and_then(|()| file.sync_data()))
    })
}

fn encode_superblock(sequence: u64, root: &Pointer, owner: Incarnation) -> Vec<u8> {
    let mut page = MAGIC.to_vec();
    page.put_u32_le(FORMAT);
    page.put_u64_le(sequence);
    page.put_u16_le(root.encoded_len() as u16);
    page.extend(root.encode_to_vec());
    assert!(page.len() <= OWNER_OFFSET, "an extent has few pieces");
    page.resize(OWNER_OFFSET, 0);
    page.extend(owner.to_bytes());
    page.put_u64_le(xxh3_64(&page));
    page
}

/// The fields of a superblock after its magic; `None` if the page is damaged.
fn verified_fields(page: &[u8]) -> Option<&[u8]> {
    let (body, mut checksum) = page.split_at(BODY_BYTES);
    if xxh3_64(body) == checksum.get_u64_le() { body.strip_prefix(MAGIC) } else { None }
}

/// The owner that an engine's file names; `None` if both superblocks are damaged or were never written.
/// It only reads.
///
/// # Errors
/// If no superblock is valid, and the disk fails to read one.
pub fn owner_of(file: &dyn File) -> io::Result<Option<Incarnation>> {
    let mut failure = None;
    let mut page = vec![0; PAGE as usize];
    for offset in [0, PAGE] {
        match file.read_at(&mut page, offset) {
            Ok(()) if verified_fields(&page).is_some() => {
                let owner = page[OWNER_OFFSET..BODY_BYTES].try_into().expect("16 bytes");
                return Ok(Some(Incarnation::from_bytes(owner)));
            }
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => failure = Some(error),
            Ok(()) | Err(_) => {}
        }
    }
    failure.map_or(Ok(None), Err)
}

/// The sequence and the root; `None` if the page is damaged.
fn decode_superblock(space: &Space, page: &[u8]) -> Result<Option<(u64, Pointer)>> {
    let Some(mut fields) = verified_fields(page) else { return Ok(None) };
    let format = fields.get_u32_le();
    let sequence = fields.get_u64_le();
    let len = fields.get_u16_le();
    if format != FORMAT {
        let advice = "use the version of Quorate that wrote it";
        return Err(space.error(format_args!("unknown format version {format}: {advice}")));
    }
    let root = Pointer::decode(fields.take(len.into())).map_err(|error| space.corrupt(error))?;
    Ok(Some((sequence, root)))
}
