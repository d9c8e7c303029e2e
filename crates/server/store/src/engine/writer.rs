//! Writes sorted rows as segments.

use core::mem;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    block::{self, Row},
    compression, filter,
    run::Segments,
    segment::{Context, Description, Segment},
    space::Result,
    summary::Summary,
};
use crate::{EVENT_TABLE, HEAD_TABLE, changes::Change};
use quorate_types::{KeyRange, plant};

/// The largest segment of which the manifest has a copy, in bytes.
const COPY_BYTES_MAX: usize = 2 << 10;

/// The segments of a run that is being written.
pub(super) struct Writer<'a> {
    context: &'a Arc<Context>,
    /// What is left of the table's oldest run. `None` if this is that run, which has no deletions.
    base: Option<&'a [Arc<Segment>]>,
    segments: Vec<Arc<Segment>>,
    meta: Description,
    summary: Summary,
    bytes: Vec<u8>,
    /// The hash and offset of each row of the open segment.
    rows: Vec<(u64, u32)>,
    block_start: usize,
    offsets: Vec<u16>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(context: &'a Arc<Context>, base: Option<&'a [Arc<Segment>]>) -> Self {
        let (segments, meta, summary, bytes, rows, block_start, offsets) = Default::default();
        Self { context, base, segments, meta, summary, bytes, rows, block_start, offsets }
    }

    /// Whether there are rows that are in no segment yet.
    pub(super) fn is_open(&self) -> bool {
        !self.rows.is_empty()
    }

    /// Adds a change whose key is above all earlier ones.
    #[inline]
    pub(super) fn push(&mut self, (key, value): Change<'_>) -> Result<()> {
        plant!(DeletionNotWritten if value.is_none() => return Ok(()));
        if value.is_none() && self.base.is_none() {
            return Ok(());
        }
        let options = &self.context.options;
        let len = value.map_or(0, <[u8]>::len);
        // The summary repeats a key of each block, so long keys get longer blocks.
        let block_bytes = options.block.max(options.block / 128 * key.len()).min(block::OFFSET_MAX);
        if self.bytes.len() - self.block_start + key.len() + len > block_bytes {
            self.end_block();
            // The margin keeps a segment within a size class of the allocator.
            if self.bytes.len() + options.segment / 64 >= options.segment {
                self.end_segment()?;
            }
        }
        if value.is_none() {
            self.meta.hidden_bytes += self.hidden_by(key)?;
        }
        self.meta.largest = self.meta.largest.max(len as u64);
        self.rows.push((filter::hash(key), self.bytes.len() as u32));
        assert!(self.bytes.len() - self.block_start <= block::OFFSET_MAX, "an offset has 16 bits");
        self.offsets.push((self.bytes.len() - self.block_start) as u16);
        block::push_row(&mut self.bytes, (key, value));
        Ok(())
    }

    /// The estimated bytes that a deletion will free.
    fn hidden_by(&mut self, key: &[u8]) -> Result<u64> {
        let Some(base) = &mut self.base else { return Ok(0) };
        while base.first().is_some_and(|segment| segment.ends_below(key)) {
            *base = &base[1..];
        }
        let covering = base.first().filter(|segment| *segment.meta.first <= *key);
        covering.map_or(Ok(0), |segment| segment.row_bytes(key))
    }

    /// Adds segments without rewriting them.
    pub(super) fn reuse(&mut self, segments: &[Arc<Segment>]) -> Result<()> {
        if !segments.is_empty() {
            self.end_segment()?;
            self.segments.extend_from_slice(segments);
        }
        Ok(())
    }

    /// Adds a range whose rows are lost. Reads of it fail until it is replaced.
    pub(super) fn push_lost(&mut self, range: &KeyRange) -> Result<()> {
        plant!(ReplaceDropsOtherDamage => return Ok(()));
        // A segment needs an extent, so it gets one byte. The inverted checksum keeps that byte
        // from ever passing as intact.
        let mut bytes = vec![0];
        let meta = Description {
            first: range.start.to_vec(),
            last: range.end.as_ref().expect("a segment has a last key").to_vec(),
            rows: 1,
            checksum: !xxh3_64(&bytes),
            is_lost: true,
            ..Description::default()
        };
        self.reuse(&[Segment::new(self.context, meta, self.context.space.write(&mut bytes)?)])
    }

    pub(super) fn finish(mut self) -> Result<Segments> {
        self.end_segment()?;
        Ok(self.segments.into())
    }

    fn end_block(&mut self) {
        let Some(&last) = self.offsets.last() else { return };
        block::push_offsets(&mut self.bytes, &self.offsets);
        let block = &self.bytes[self.block_start..];
        self.summary.push(block, self.offsets.len(), Row::at(block, last.into()).of(block).0);
        self.offsets.clear();
        self.block_start = self.bytes.len();
    }

    /// Replaces the blocks of the open segment with compressed ones, unless no block gains.
    fn compress(&mut self) {
        let row = |(_, offset): &(u64, u32)| Row::at(&self.bytes, *offset as usize).of(&self.bytes);
        let rows = Vec::from_iter(self.rows.iter().map(row));
        let mut bytes = Vec::new();
        let mut summary = Summary::default();
        let mut saved = 0;
        compression::pack(&rows, &self.context.options, |stored, size, rows| {
            summary.push(stored, rows.len(), rows[rows.len() - 1].0);
            summary.sizes.push(size as u32);
            bytes.extend_from_slice(stored);
            saved += (size - stored.len()) as u64;
        });
        if saved > 0 {
            self.bytes.clear();
            self.bytes.extend_from_slice(&bytes);
            self.summary = summary;
            self.meta.saved_bytes = saved;
        }
    }

    fn end_segment(&mut self) -> Result<()> {
        self.end_block();
        let Some(&(_, last)) = self.rows.last() else { return Ok(()) };
        assert_eq!(self.block_start, self.bytes.len(), "a segment ends with a complete block");
        let key = |offset| Row::at(&self.bytes, offset).of(&self.bytes).0.to_vec();
        self.meta.first = key(0);
        self.meta.last = key(last as usize);
        if self.meta.first.starts_with(&[EVENT_TABLE]) {
            self.compress();
        }
        let end = self.bytes.len();
        let rows: u32 = self.summary.rows.iter().sum();
        assert_eq!(rows as usize, self.rows.len(), "each row is in one block");
        let summary =
            Summary { filter: filter::filter(&self.rows), ..mem::take(&mut self.summary) };
        summary.encode(&mut self.bytes).expect("a vector takes everything");
        let is_copied =
            self.meta.first.starts_with(&[HEAD_TABLE]) && self.bytes.len() <= COPY_BYTES_MAX;
        let meta = Description {
            copy: if is_copied { self.bytes.clone() } else { Vec::new() },
            rows: self.rows.len() as u64,
            bytes: end as u64,
            checksum: xxh3_64(&self.bytes[end..]),
            ..mem::take(&mut self.meta)
        };
        let segment = Segment::new(self.context, meta, self.context.space.write(&mut self.bytes)?);
        if segment.may_stay() {
            assert!(last < (1 << 24) - 1, "an offset in the index has 24 bits");
            segment.keep(summary, Bytes::copy_from_slice(&self.bytes[..end]), &self.rows);
        }
        self.segments.push(segment);
        self.bytes.clear();
        self.rows.clear();
        self.block_start = 0;
        Ok(())
    }
}
