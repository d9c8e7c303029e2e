//! What a statement learns from streams themselves: inferred sources, and notes on wrong names.
//!
//! Nothing here depends on a stream that the view's viewer may not read.

use std::collections::BTreeMap;

use quorate_proto::{auth::v1::Kind, event::v1::ListStreamsRequest};
use quorate_sql::{Inspector, Query, Sample, Selection, suggest};
use quorate_state_machine::{StoredEvent, View, catch_refusal};
use quorate_store::StoreError;

/// A sample has at most this many events, and about this many bytes, from each end of its stream.
const SAMPLE_EVENTS: usize = 5_000;
const SAMPLE_BYTES: usize = 2 << 20;
/// The approximate size of the events that are read at once.
const PAGE_BYTES: usize = 128 << 10;
/// The maximum number of streams in one statement whose names or columns are checked thoroughly.
const CHECKED_STREAMS_MAX: usize = 8;
/// Lets the state machine choose the size of a page of streams.
const DEFAULT_PAGE_SIZE: u32 = 0;

/// The streams of one state.
pub(super) struct Streams<'a> {
    pub(super) view: &'a View,
    /// Yields to other jobs. Returns false if the statement has ended.
    pub(super) proceed: &'a dyn Fn() -> bool,
}

impl Streams<'_> {
    fn may_read(&self, stream: &str) -> bool {
        self.view.viewer().is_none_or(|rights| rights.may_read(Kind::Stream, stream))
    }

    /// The streams that a name selects; none unless the viewer may read all.
    fn readable(&self, name: &str) -> Result<Vec<String>, StoreError> {
        let streams = self.view.source_streams(name)?;
        Ok(if streams.iter().all(|stream| self.may_read(stream)) { streams } else { Vec::new() })
    }

    /// Whether the stream or topic exists, as far as the viewer may know.
    pub(super) fn has(&self, name: &str) -> Result<bool, StoreError> {
        Ok(match &self.readable(name)?[..] {
            [stream] => self.view.stream_bounds(stream)?.exists,
            partitions => !partitions.is_empty(),
        })
    }

    /// The sample of a stream that [`Streams::has`], from which its CREATE SOURCE is inferred.
    pub(super) fn infer(&self, stream: &str) -> Result<Sample, StoreError> {
        let mut sample = Sample::default();
        self.sample(stream, &mut |event| sample.add(event.data().unwrap_or_default()))?;
        Ok(sample)
    }

    /// Visits some events of a stream, or of the first partitions of a topic.
    fn sample(&self, name: &str, visit: &mut dyn FnMut(&StoredEvent)) -> Result<(), StoreError> {
        let mut streams = Vec::new();
        for stream in self.readable(name)? {
            if streams.len() < SAMPLE_BYTES / PAGE_BYTES && self.view.stream_bounds(&stream)?.exists
            {
                streams.push(stream);
            }
        }
        streams
            .iter()
            .try_for_each(|stream| self.sample_stream(stream, SAMPLE_BYTES / streams.len(), visit))
    }

    /// Visits the first events of a stream, then the last ones backwards, each up to `bytes_max`.
    fn sample_stream(
        &self,
        stream: &str,
        bytes_max: usize,
        visit: &mut dyn FnMut(&StoredEvent),
    ) -> Result<(), StoreError> {
        let mut first_part_ends = 0;
        for backwards in [false, true] {
            let of = quorate_state_machine::Selection { stream, backwards, ..Default::default() };
            let mut from = 0;
            let mut count = 0;
            let mut bytes = 0;
            while count < SAMPLE_EVENTS && bytes < bytes_max && (self.proceed)() {
                let page = self.view.stored_page(&of, from, SAMPLE_EVENTS - count, PAGE_BYTES)?;
                page.events
                    .iter()
                    .filter(|event| event.version > first_part_ends)
                    .for_each(&mut *visit);
                count += page.events.len();
                bytes += PAGE_BYTES;
                if backwards {
                    from = page.through.saturating_sub(1);
                } else {
                    first_part_ends = page.through;
                    from = page.through + 1;
                }
                if !page.more || (backwards && from <= first_part_ends) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// The first names with a prefix.
    fn names(&self, prefix: &str, page_size: u32) -> Result<Vec<String>, StoreError> {
        let request = ListStreamsRequest { prefix: prefix.into(), page_size, ..Default::default() };
        let streams =
            catch_refusal(self.view.streams(&request))?.unwrap_or_default().streams.into_iter();
        Ok(streams
            .filter(|stream| stream.version > 0 && !stream.deleted)
            .map(|stream| stream.name)
            .collect())
    }

    /// The end of a message that proposes a stream; empty if no name is similar. Among many
    /// streams, it compares the first ones, and those with the same beginning.
    pub(super) fn nearest(&self, name: &str) -> Result<String, StoreError> {
        let mut names = self.names("", DEFAULT_PAGE_SIZE)?;
        names.extend(
            self.names(&name[..name.floor_char_boundary(name.len() / 2)], DEFAULT_PAGE_SIZE)?,
        );
        // This only yields to other jobs before the names are compared.
        (self.proceed)();
        Ok(suggest(name, names.iter().map(String::as_str)))
    }

    /// A note if a prefix misses the first partition of a topic that has grown, or if a selection by name
    /// reads the same partitions again.
    fn topic_note(&self, prefix: &str, all: &[Selection]) -> Result<Option<String>, StoreError> {
        let Some(topic) = prefix.strip_suffix(':') else { return Ok(None) };
        if !self.view.source_topics(topic, false)?.iter().any(|topic| topic.grown) {
            return Ok(None);
        }
        let is_named = all.iter().any(|of| of.stream == topic);
        let what =
            if is_named { "most partitions of a topic twice" } else { "only a part of a topic" };
        Ok(Some(format!(
            "this reads {what}; a source FROM STREAM '{topic}' reads all its partitions"
        )))
    }

    /// A note for each selection without a stream, or with only a part of a topic.
    pub(super) fn missing_notes(
        &self,
        selections: &[Selection],
    ) -> Result<Vec<String>, StoreError> {
        let mut notes = Vec::new();
        let distinct = BTreeMap::from_iter(
            selections.iter().map(|selection| (&selection.stream, selection.prefix)),
        );
        for (stream, prefix) in distinct.into_iter().filter(|(stream, _)| self.may_read(stream)) {
            if prefix && let Some(note) = self.topic_note(stream, selections)? {
                notes.push(note);
            } else if prefix && self.names(stream, 100)?.is_empty() {
                notes.push(format!("no stream begins with `{stream}` yet"));
            } else if !prefix && !self.has(stream)? {
                let is_early = notes.len() < CHECKED_STREAMS_MAX;
                let hint = if is_early { self.nearest(stream)? } else { String::new() };
                notes.push(format!("the stream `{stream}` does not exist yet{hint}"));
            }
        }
        Ok(notes)
    }

    /// The size of the streams that a source reads, in bytes. Of a prefix, a full page of streams counts as
    /// larger than anything else.
    pub(super) fn stored_bytes(&self, selection: &Selection) -> Result<u64, StoreError> {
        let names = if selection.prefix {
            self.names(&selection.stream, DEFAULT_PAGE_SIZE)?
        } else {
            self.readable(&selection.stream)?
        };
        if selection.prefix && names.len() >= DEFAULT_PAGE_SIZE as usize {
            return Ok(u64::MAX);
        }
        names.iter().map(|name| self.view.stream_bytes(name)).sum()
    }

    /// A stream of which a query counts each event, although compaction has removed some. Of a prefix,
    /// only one page of streams is checked.
    pub(super) fn first_compacted(&self, query: &Query) -> Result<Option<String>, StoreError> {
        for Selection { stream, prefix, .. } in query.appending_selections() {
            let names = if *prefix {
                self.names(stream, DEFAULT_PAGE_SIZE)?
            } else {
                self.readable(stream)?
            };
            for name in names {
                if (self.proceed)() && self.view.stream_has_gaps(&name)? {
                    return Ok(Some(name));
                }
            }
        }
        Ok(None)
    }

    /// The notes for a persistent query. No client sees it run, so samples represent its events.
    pub(super) fn preview(&self, query: &Query) -> Result<Vec<String>, StoreError> {
        let mut inspector = Inspector::new(query, |_| false);
        let selections = query.selections();
        let named = selections.iter().filter(|read| !read.prefix);
        for Selection { stream, .. } in named.take(CHECKED_STREAMS_MAX) {
            self.sample(stream, &mut |event| {
                quorate_persistent_query::with_event(event, Some(stream), |event| {
                    inspector.inspect(event)
                });
            })?;
        }
        Ok([query.notes().to_vec(), self.missing_notes(&selections)?, inspector.take_notes(true)]
            .concat())
    }
}
