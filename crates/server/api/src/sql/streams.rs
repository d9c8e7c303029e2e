//! What a statement learns from streams themselves: inferred sources, and notes on wrong names.
//!
//! Nothing here depends on a stream that the view's viewer may not read.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::{
    auth::v1::Kind,
    event::v1::{ListStreamsRequest, RecordedEvent},
};
use quorate_sql::{Inspector, Query, Sample, Selection, suggest};
use quorate_state_machine::{View, catch_refusal};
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

    /// Whether the stream exists, as far as the viewer may know.
    pub(super) fn has(&self, stream: &str) -> Result<bool, StoreError> {
        Ok(self.may_read(stream) && self.view.stream_bounds(stream)?.exists)
    }

    /// The sample of a stream that [`Streams::has`], from which its CREATE SOURCE is inferred.
    pub(super) fn infer(&self, stream: &str) -> Result<Sample, StoreError> {
        let mut sample = Sample::default();
        self.sample(stream, &mut |event| sample.add(event.data()))?;
        Ok(sample)
    }

    /// Visits the first events of a stream, then the last ones backwards.
    fn sample(
        &self,
        stream: &str,
        visit: &mut dyn FnMut(&RecordedEvent),
    ) -> Result<(), StoreError> {
        let mut first_part_ends = 0;
        for backwards in [false, true] {
            let of = quorate_state_machine::Selection { stream, backwards, ..Default::default() };
            let mut from = 0;
            let mut count = 0;
            let mut bytes = 0;
            while count < SAMPLE_EVENTS && bytes < SAMPLE_BYTES && (self.proceed)() {
                let page = self.view.event_page(&of, from, SAMPLE_EVENTS - count, PAGE_BYTES)?;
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

    /// The end of a message that proposes a stream or a topic; empty if no name is similar. Among many
    /// streams, it compares the first ones, and those with the same beginning.
    pub(super) fn nearest(&self, name: &str) -> Result<String, StoreError> {
        if let Some((_, advice)) = self.topic_advice(name)? {
            return Ok(format!("; {advice}"));
        }
        let mut names = self.names("", DEFAULT_PAGE_SIZE)?;
        names.extend(
            self.names(&name[..name.floor_char_boundary(name.len() / 2)], DEFAULT_PAGE_SIZE)?,
        );
        // This only yields to other jobs before the names are compared.
        (self.proceed)();
        Ok(suggest(name, names.iter().map(String::as_str)))
    }

    /// If this is a topic with several partitions: whether the first is the stream of that name, and how
    /// to read them all.
    fn topic_advice(&self, topic: &str) -> Result<Option<(bool, String)>, StoreError> {
        let found = catch_refusal(self.view.topics(&[topic.to_owned()]))?.unwrap_or_default();
        let found = found.into_iter().flatten().find(|info| info.topic.bases.len() > 1);
        Ok(found.map(|info| {
            let prefix = format!("FROM STREAM PREFIX '{topic}:'");
            let sources = if info.topic.grown {
                format!("a source FROM STREAM '{topic}' and one {prefix}, combined with UNION ALL")
            } else {
                format!("a source {prefix}")
            };
            let count = info.topic.bases.len();
            let advice =
                format!("the topic `{topic}` has {count} partitions: read them with {sources}");
            (info.topic.grown, advice)
        }))
    }

    /// A note if a selection names a topic, but the selections miss some or all of its partitions.
    fn topic_note(
        &self,
        stream: &str,
        prefix: bool,
        all: &[Selection],
    ) -> Result<Option<String>, StoreError> {
        let topic = if prefix { stream.strip_suffix(':') } else { Some(stream) };
        let Some(topic) = topic else { return Ok(None) };
        let is_read = |name: &str| {
            all.iter().any(|of| of.stream == name || (of.prefix && name.starts_with(&of.stream)))
        };
        Ok(self.topic_advice(topic)?.and_then(|(is_grown, advice)| {
            let is_whole = is_read(&format!("{topic}:")) && (!is_grown || is_read(topic));
            let what = if is_grown { "only a part of a topic" } else { "no partition" };
            (!is_whole).then(|| format!("this reads {what}; {advice}"))
        }))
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
            if let Some(note) = self.topic_note(stream, prefix, selections)? {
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

    /// The notes for the new version of a view, on streams whose first events were removed. Of a prefix,
    /// only one page of streams is checked.
    pub(super) fn removed_notes(
        &self,
        selections: &[Selection],
    ) -> Result<Vec<String>, StoreError> {
        let mut notes = Vec::new();
        let distinct = BTreeSet::from_iter(selections.iter().map(|of| (&of.stream, of.prefix)));
        for (stream, is_prefix) in distinct {
            let mut names = vec![stream.clone()];
            if is_prefix {
                let request = ListStreamsRequest { prefix: stream.clone(), ..Default::default() };
                let listed = catch_refusal(self.view.streams(&request))?.unwrap_or_default();
                names = listed.streams.into_iter().map(|stream| stream.name).collect();
            }
            for name in names.iter().filter(|name| self.may_read(name) && (self.proceed)()) {
                let first = self.view.stream_bounds(name)?.first;
                if first > 1 {
                    notes.push(format!(
                        "the events of `{name}` before version {first} were removed; the new version \
                         of the view lacks them, so its rows may differ from those of the old one"
                    ));
                    break;
                }
            }
        }
        Ok(notes)
    }

    /// The notes for a persistent query. No client sees it run, so samples represent its events.
    pub(super) fn preview(&self, query: &Query) -> Result<Vec<String>, StoreError> {
        let mut inspector = Inspector::new(query, |_| false);
        let selections = query.selections();
        let named = selections.iter().filter(|read| !read.prefix && self.may_read(&read.stream));
        for Selection { stream, .. } in named.take(CHECKED_STREAMS_MAX) {
            self.sample(stream, &mut |event| {
                inspector.inspect(&quorate_persistent_query::event(event, &[]))
            })?;
        }
        Ok([query.notes().to_vec(), self.missing_notes(&selections)?, inspector.take_notes(true)]
            .concat())
    }
}
