//! A source of events, of one stream or of all.
//!
//! History is read by versions of the stream, the feed by positions; an [`EventPlace`] holds both.
//! If a stream was trimmed beyond a reader's position, the reader gets a refusal. For a reader of
//! all streams, removed events are visible as gaps between positions. If filters select few events,
//! the reader still learns how far it has come.

use std::sync::Arc;

use prost::Message as _;

use crate::{
    FeedHead, Handle, Published, Sleeper,
    feed::Topic,
    streaming::{
        cursor::Cursor,
        steps::{CursorCore, Local, Piece, Source},
    },
};
use quorate_metrics::ReaderKind;
use quorate_proto::event::v1::{EventFilter, RecordedEvent};
use quorate_state_machine::{Decision, Selection, View, selects};
use quorate_store::StoreError;
use quorate_types::{KeyRange, Position};

/// The most events that one step of history reads.
const HISTORY_EVENTS_MAX: usize = 1_000;

/// The approximate number of bytes that one step of history reads.
const HISTORY_BYTES: usize = 256 * 1024;

/// The most bytes of events in a live piece, unless a single event is larger.
const LIVE_BYTES_MAX: usize = 768 * 1024;

/// The most batches of the feed that one step reads.
const LIVE_BATCHES_MAX: usize = 64;

/// The position of a reader of events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventPlace {
    /// The last position that was delivered or skipped.
    pub position: Position,
    /// The last version of the stream that was delivered or is before the start; unused for all
    /// streams.
    pub version: u64,
    /// Whether to start with the first event that is kept.
    pub at_first: bool,
}

/// The events of one stream, or of all.
#[derive(Clone, Debug)]
pub struct Events<N = Handle> {
    node: N,
    /// Empty for all streams.
    stream: Arc<str>,
    /// Selects events; empty for all.
    filters: Arc<[EventFilter]>,
}

impl<N: Local> Events<N> {
    /// The events of a stream, or of all if the name is empty, in the order in which this node
    /// applies them. If there are filters, only events that match one of them.
    #[must_use]
    pub fn new(node: N, stream: &str, filters: Vec<EventFilter>) -> Self {
        Self { node, stream: stream.into(), filters: filters.into() }
    }

    fn selection(&self) -> Selection<'_> {
        Selection { stream: &self.stream, filters: &self.filters, backwards: false }
    }

    /// Starts with a version (of a stream) or position (of all streams); 0 is the first that is
    /// kept.
    #[must_use]
    pub fn core_starting_at(self, from: u64) -> CursorCore<Self> {
        let before = from.saturating_sub(1);
        let after = if self.stream.is_empty() {
            EventPlace { position: Position::new(before), ..EventPlace::default() }
        } else {
            EventPlace { position: Position::ZERO, version: before, at_first: from == 0 }
        };
        let head = self.node.feed().head();
        CursorCore::catching_up(self, &head, after)
    }

    /// Starts after a position that the reader already knows to be the live end.
    #[must_use]
    pub fn core_caught_up(self, after: EventPlace) -> CursorCore<Self> {
        let head = self.node.feed().head();
        CursorCore::caught_up(self, &head, after)
    }

    /// The next piece of one stream.
    fn read_stream(&self, view: &View, mut after: EventPlace) -> Decision<Piece<Self>> {
        let bounds = view.stream_bounds(&self.stream)?;
        let from = if core::mem::take(&mut after.at_first) { 0 } else { after.version + 1 };
        let from = match bounds.start(&self.stream, from) {
            Ok(from) => from,
            Err(refusal) => return Ok(Err(refusal)),
        };
        after.version = from - 1;
        let page = view.event_page(&self.selection(), from, HISTORY_EVENTS_MAX, HISTORY_BYTES)?;
        let position = page.position.max(after.position);
        let place = EventPlace { position, version: page.through, ..after };
        Ok(Ok(self.piece(view, page.events, place, page.more)?))
    }

    /// The next piece of all streams.
    fn read_all(&self, view: &View, after: EventPlace) -> Result<Piece<Self>, StoreError> {
        let from = after.position.value() + 1;
        let page = view.event_page(&self.selection(), from, HISTORY_EVENTS_MAX, HISTORY_BYTES)?;
        let place = EventPlace { position: Position::new(page.through), ..after };
        self.piece(view, page.events, place, page.more)
    }

    /// Without more, everything up to the view's head was delivered or skipped.
    fn piece(
        &self,
        view: &View,
        items: Vec<RecordedEvent>,
        mut place: EventPlace,
        more: bool,
    ) -> Result<Piece<Self>, StoreError> {
        if !more {
            place.position = place.position.max(view.head()?.position);
        }
        Ok(Piece { items, place, more })
    }
}

impl Events {
    /// A cursor that starts with a version (of a stream) or position (of all streams); 0 is the
    /// first that is kept.
    #[must_use]
    pub fn starting_at(self, from: u64) -> Cursor<Self> {
        let node = self.node.clone();
        Cursor::of(self.core_starting_at(from), &node)
    }

    /// A cursor that starts after a position that the reader already knows to be the live end.
    #[must_use]
    pub fn caught_up(self, after: EventPlace) -> Cursor<Self> {
        let node = self.node.clone();
        Cursor::of(self.core_caught_up(after), &node)
    }
}

impl<N: Local> Source for Events<N> {
    type Item = RecordedEvent;
    type Place = EventPlace;

    const KIND: ReaderKind = ReaderKind::Events;

    fn number(place: EventPlace) -> u64 {
        place.position.value()
    }

    fn history(&self, after: EventPlace) -> Decision<Piece<Self>> {
        let view = self.node.view();
        if self.stream.is_empty() {
            return self.read_all(&view, after).map(Ok);
        }
        self.read_stream(&view, after)
    }

    fn live(&self, after: EventPlace) -> Option<Piece<Self>> {
        let batches = self.node.feed().after_position(after.position, LIVE_BATCHES_MAX)?;
        let (items, place, more) = gather(&batches, &self.selection(), after, LIVE_BYTES_MAX);
        Some(Piece { items, place, more })
    }

    fn sleep(&self, after: EventPlace) -> Option<Sleeper> {
        let streams = match self.stream.is_empty() || self.reports_progress() {
            true => KeyRange::prefix(b""),
            false => KeyRange::single(self.stream.as_bytes()),
        };
        self.node.feed().sleep(Topic::Events, &streams, after.position.value())
    }

    fn skip(place: EventPlace, position: u64) -> EventPlace {
        EventPlace { position: Position::new(position), ..place }
    }

    fn is_behind(&self, place: EventPlace, head: &FeedHead) -> bool {
        place.position < head.position
    }

    fn reports_progress(&self) -> bool {
        !self.filters.is_empty()
    }
}

/// The selected events after a position, the new position, and whether there were more than fit.
/// The first event is included whatever its size.
fn gather(
    batches: &[Arc<Published>],
    of: &Selection<'_>,
    after: EventPlace,
    bytes_max: usize,
) -> (Vec<RecordedEvent>, EventPlace, bool) {
    let mut items = Vec::new();
    let (mut place, mut bytes) = (after, 0);
    let version_of = |event: &RecordedEvent| if of.stream.is_empty() { 0 } else { event.version };
    for batch in batches {
        for event in &batch.events {
            let wanted = of.stream.is_empty()
                || (event.stream == of.stream && event.version > after.version);
            if event.position <= after.position.value() || !wanted {
                continue;
            }
            if !selects(of.filters, event) {
                place.version = version_of(event);
                continue;
            }
            bytes += event.encoded_len();
            if bytes > bytes_max && !items.is_empty() {
                place.position = Position::new(event.position).previous();
                return (items, place, true);
            }
            place.version = version_of(event);
            items.push(event.clone());
        }
        place.position = place.position.max(batch.position);
    }
    (items, place, false)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(stream: &str, version: u64, position: u64) -> RecordedEvent {
        RecordedEvent {
            stream: stream.to_owned(),
            version,
            position,
            data: Some(vec![0; 100].into()),
            ..Default::default()
        }
    }

    fn batches() -> [Arc<Published>; 2] {
        let batch = |before, position, events| {
            Arc::new(Published {
                position_before: Position::new(before),
                position: Position::new(position),
                events,
                ..Default::default()
            })
        };
        [
            batch(0, 3, vec![event("a", 1, 1), event("b", 1, 2), event("a", 2, 3)]),
            batch(3, 5, vec![event("a", 3, 4), event("b", 2, 5)]),
        ]
    }

    fn gathered(
        stream: &str,
        position: u64,
        version: u64,
        bytes_max: usize,
    ) -> (Vec<u64>, u64, bool) {
        let after = EventPlace { position: Position::new(position), version, at_first: false };
        let of = Selection { stream, ..Selection::default() };
        let (items, place, more) = gather(&batches(), &of, after, bytes_max);
        (items.iter().map(|event| event.position).collect(), place.position.value(), more)
    }

    #[test]
    fn a_stream_gets_its_own_events_and_all_get_all() {
        assert_eq!(gathered("", 0, 0, 10_000), (vec![1, 2, 3, 4, 5], 5, false));
        assert_eq!(gathered("", 2, 0, 10_000), (vec![3, 4, 5], 5, false));
        assert_eq!(gathered("a", 0, 0, 10_000), (vec![1, 3, 4], 5, false));
        assert_eq!(gathered("b", 2, 1, 10_000), (vec![5], 5, false));
        assert_eq!(gathered("c", 0, 0, 10_000), (vec![], 5, false), "passed over");
    }

    #[test]
    fn a_stream_starts_at_its_version_even_if_that_is_still_to_come() {
        assert_eq!(gathered("a", 0, 2, 10_000), (vec![4], 5, false));
        assert_eq!(gathered("a", 0, 9, 10_000), (vec![], 5, false));
    }

    #[test]
    fn pieces_follow_each_other_without_gap() {
        let of = Selection { stream: "a", ..Selection::default() };
        for bytes_max in [0, 150, 250, 350] {
            let (mut after, mut seen) = (EventPlace::default(), Vec::new());
            loop {
                let (items, place, more) = gather(&batches(), &of, after, bytes_max);
                assert!(!items.is_empty() || !more);
                seen.extend(items.iter().map(|event| event.version));
                after = place;
                if !more {
                    break;
                }
            }
            assert_eq!((seen, after.version), (vec![1, 2, 3], 3), "{bytes_max}");
        }
    }
}
