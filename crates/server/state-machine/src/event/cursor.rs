//! Finds the blocks that may have the events of a selection, in its direction.
//!
//! Of one stream, the spans exclude most blocks without a match. Of all streams, filters by types or
//! tags use the index (`index.rs`), so that the cost follows the matches.

use crate::{
    core::rows::{
        block::{Block, StoredEvent, block_key},
        tables::last_number,
    },
    event::{
        filter::is_indexed,
        index::{IndexMatch, Search, may_match},
        span::{Span, span_key, span_rows, spans},
        stream::StreamRow,
    },
};
use quorate_proto::event::v1::EventFilter;
use quorate_store::{Reader, Rows, StoreError};

/// The events that a read selects.
#[derive(Clone, Copy, Debug, Default)]
pub struct Selection<'a> {
    /// The stream; empty for all, in the global order.
    pub stream: &'a str,
    /// Events that match one of these filters; all if there are none.
    pub filters: &'a [EventFilter],
    /// Whether the newest event comes first.
    pub backwards: bool,
}

impl Selection<'_> {
    /// The *place* of an event: its version, or its position among all streams.
    pub(crate) const fn place(&self, event: &StoredEvent) -> u64 {
        if self.stream.is_empty() { event.position } else { event.version }
    }
}

/// What a cursor finds next.
#[derive(Debug)]
pub(crate) enum CursorItem {
    /// A block. Its events may lie before the start, and need not match.
    Block(Block),
    /// A block of the stream without a match.
    Skip(Span),
}

/// A search among the stored blocks, including those of removed events.
pub(crate) struct Cursor<'a> {
    reader: &'a dyn Reader,
    of: Selection<'a>,
    source: Source<'a>,
    /// Whether the index took too many steps to reach the last block. The caller should pause after it.
    pub(crate) is_interrupted: bool,
}

enum Source<'a> {
    Spans(Rows<'a>),
    Blocks(Rows<'a>),
    /// With the last position of the next block to consider.
    Index(Search<'a>, u64),
}

impl<'a> Cursor<'a> {
    /// Starts at a place. `stream` is the row of the selection's stream; unused for all streams.
    pub(crate) fn new(
        reader: &'a dyn Reader,
        of: Selection<'a>,
        stream: &StreamRow,
        from: u64,
    ) -> Result<Self, StoreError> {
        let source = if of.stream.is_empty() {
            let around = if of.backwards { Block::around(reader, from)? } else { None };
            let from = around.map_or(from, |block| *block.positions().end());
            if is_indexed(of.filters) {
                Source::Index(Search::new(reader, of.filters, of.backwards), from)
            } else if of.backwards {
                Source::Blocks(reader.scan_back(&block_key(1), Some(&block_key(from).u8(0))))
            } else {
                Source::Blocks(reader.scan(&block_key(from), Some(&block_key(u64::MAX))))
            }
        } else if of.backwards {
            let around = spans(reader, stream, from).next().transpose()?;
            let last = around.map_or(stream.version, |span| span.last);
            let first = stream.first_version()?;
            let end = last.saturating_add(1);
            let start = span_key(stream, first.min(end));
            let end = span_key(stream, end);
            Source::Spans(reader.scan_back(&start, Some(&end)))
        } else {
            Source::Spans(span_rows(reader, stream, from))
        };
        Ok(Self { reader, of, source, is_interrupted: false })
    }

    /// The next step; `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<CursorItem>, StoreError> {
        let block = match &mut self.source {
            Source::Spans(rows) => {
                let Some(row) = rows.next() else { return Ok(None) };
                let span = Span::parse(row?)?;
                if !may_match(span.labels, self.of.stream, self.of.filters) {
                    return Ok(Some(CursorItem::Skip(span)));
                }
                span.block(self.reader)?
            }
            Source::Blocks(rows) => {
                let Some((key, row)) = rows.next().transpose()? else { return Ok(None) };
                Block::parse(last_number(&key)?, &row)?
            }
            Source::Index(search, from) => {
                let found = search.next(*from)?;
                let (IndexMatch::At(last) | IndexMatch::Interrupted(last)) = found else {
                    return Ok(None);
                };
                self.is_interrupted = found != IndexMatch::At(last);
                *from = if self.of.backwards { last - 1 } else { last.saturating_add(1) };
                Block::load(self.reader, last)?
            }
        };
        Ok(Some(CursorItem::Block(block)))
    }

    /// How many rows of the index of types and tags the cursor has read.
    pub(crate) const fn steps(&self) -> u64 {
        if let Source::Index(search, _) = &self.source { search.steps() } else { 0 }
    }
}
