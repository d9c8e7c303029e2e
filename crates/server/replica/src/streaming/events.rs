//! A source of events, of one stream or of all.
//!
//! History is read by versions of the stream, the feed by positions; an [`EventPosition`] holds both.
//! If a stream was trimmed beyond a reader's position, the reader gets a refusal. For a reader of
//! all streams, removed events are visible as gaps between positions. If filters select few events,
//! the reader still learns its progress.

use std::sync::Arc;

use crate::{
    FeedHead, Handle, Published, Sleeper,
    feed::Topic,
    streaming::steps::{CursorCore, Local, Piece, Source},
};
use quorate_metrics::ReaderKind;
use quorate_proto::{command::v1::Reason, event::v1::EventFilter, refusal};
use quorate_state_machine::{Block, Error, Selection, StoredEvent, View};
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
pub struct EventPosition {
    /// The last position that was delivered or skipped.
    pub position: Position,
    /// The last version of the stream that was delivered or is before the start; unused for all
    /// streams.
    pub version: u64,
    /// Whether to start with the first event that is kept.
    pub at_first: bool,
    /// Whether the stream had `version` at `position`. A later event with a lower version then shows
    /// that the stream was erased.
    pub is_reached: bool,
}

impl EventPosition {
    /// The position before a version of a stream, or before a position if the name is empty; 0 is
    /// the first that is kept.
    #[must_use]
    pub fn before(stream: &str, from: u64) -> Self {
        let before = from.saturating_sub(1);
        if stream.is_empty() {
            Self { position: Position::new(before), ..Self::default() }
        } else {
            Self { version: before, at_first: from == 0, ..Self::default() }
        }
    }

    /// Whether a stream that had this version at this position was erased since: it lacks the
    /// version, or its first event has a version that it had passed before that event's append.
    ///
    /// # Errors
    /// If its rows cannot be read.
    pub fn is_erased(&self, view: &View, stream: &str) -> Result<bool, StoreError> {
        if view.stream_bounds(stream)?.last < self.version {
            return Ok(true);
        }
        let first = view.stored_page(&Selection { stream, ..Selection::default() }, 0, 1, 0)?;
        let is_new = |event: &StoredEvent| event.position > self.position.value();
        Ok(first.events.iter().any(|event| event.version <= self.version && is_new(event)))
    }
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

    pub(super) const fn node(&self) -> &N {
        &self.node
    }

    pub(super) fn selection(&self) -> Selection<'_> {
        Selection { stream: &self.stream, filters: &self.filters, backwards: false }
    }

    /// Starts with a version (of a stream) or position (of all streams); 0 is the first that is
    /// kept.
    #[must_use]
    pub fn core_starting_at(self, from: u64) -> CursorCore<Self> {
        let after = EventPosition::before(&self.stream, from);
        let head = self.node.feed().head();
        CursorCore::catching_up(self, &head, after)
    }

    /// Starts after a position that the reader already knows to be the live end.
    #[must_use]
    pub fn core_caught_up(self, after: EventPosition) -> CursorCore<Self> {
        let head = self.node.feed().head();
        CursorCore::caught_up(self, &head, after)
    }

    /// The next piece of one stream.
    fn read_stream(&self, view: &View, mut after: EventPosition) -> Result<Piece<Self>, Error> {
        let bounds = view.stream_bounds(&self.stream)?;
        if after.is_reached && after.is_erased(view, &self.stream)? {
            let message = format!(
                "stream {:?} was erased: delete its copies, and subscribe again from its first event",
                self.stream
            );
            return Err(refusal(Reason::StreamNotFound, message)
                .with("stream", &self.stream)
                .into());
        }
        let from = if core::mem::take(&mut after.at_first) { 0 } else { after.version + 1 };
        let from = bounds.start(&self.stream, from)?;
        after.version = from - 1;
        let page = view.stored_page(&self.selection(), from, HISTORY_EVENTS_MAX, HISTORY_BYTES)?;
        let position = page.position.max(after.position);
        let is_reached = page.through <= bounds.last && (!page.more || !page.events.is_empty());
        let read_position = EventPosition { position, version: page.through, is_reached, ..after };
        Ok(self.piece(view, page.events, read_position, page.more)?)
    }

    /// The next piece of all streams.
    fn read_all(&self, view: &View, after: EventPosition) -> Result<Piece<Self>, StoreError> {
        let from = after.position.value() + 1;
        let page = view.stored_page(&self.selection(), from, HISTORY_EVENTS_MAX, HISTORY_BYTES)?;
        let read_position = EventPosition { position: Position::new(page.through), ..after };
        self.piece(view, page.events, read_position, page.more)
    }

    /// If `more` is false, everything up to the view's head was delivered or skipped.
    fn piece(
        &self,
        view: &View,
        items: Vec<StoredEvent>,
        mut read_position: EventPosition,
        more: bool,
    ) -> Result<Piece<Self>, StoreError> {
        if !more {
            read_position.position = read_position.position.max(view.head()?.position);
        }
        Ok(Piece { items, read_position, more })
    }
}

impl<N: Local> Source for Events<N> {
    type Item = StoredEvent;
    type Position = EventPosition;

    const KIND: ReaderKind = ReaderKind::Events;

    fn number(read_position: EventPosition) -> u64 {
        read_position.position.value()
    }

    fn history(&self, after: EventPosition) -> Result<Piece<Self>, Error> {
        let view = self.node.view();
        if self.stream.is_empty() {
            return Ok(self.read_all(&view, after)?);
        }
        self.read_stream(&view, after)
    }

    fn live(&self, after: EventPosition) -> Option<Piece<Self>> {
        let batches = self.node.feed().after_position(after.position, LIVE_BATCHES_MAX)?;
        let (items, read_position, more) =
            gather(&batches, &self.selection(), after, LIVE_BYTES_MAX)?;
        Some(Piece { items, read_position, more })
    }

    fn sleep(&self, after: EventPosition) -> Option<Sleeper> {
        let streams = if self.stream.is_empty() || self.reports_progress() {
            KeyRange::prefix(b"")
        } else {
            KeyRange::single(self.stream.as_bytes())
        };
        self.node.feed().sleep(Topic::Events, &streams, after.position.value())
    }

    fn skip(read_position: EventPosition, position: u64) -> EventPosition {
        EventPosition { position: Position::new(position), ..read_position }
    }

    fn is_behind(&self, read_position: EventPosition, head: &FeedHead) -> bool {
        read_position.position < head.position
    }

    fn reports_progress(&self) -> bool {
        !self.filters.is_empty()
    }
}

/// The selected events after a position, the new position, and whether there were more than fit.
/// The first event is included whatever its size. `None` if the stream's versions have started again.
fn gather(
    batches: &[Arc<Published>],
    of: &Selection<'_>,
    after: EventPosition,
    bytes_max: usize,
) -> Option<(Vec<StoredEvent>, EventPosition, bool)> {
    let mut items = Vec::new();
    let mut read_position = after;
    let mut bytes = 0;
    let is_all = of.stream.is_empty();
    let passed = after.position.value();
    let is_wanted = |block: &&Block| {
        *block.positions().end() > passed && (is_all || block.stream() == of.stream)
    };
    for batch in batches {
        for event in batch.events.iter().filter(is_wanted).flat_map(Block::events) {
            if event.position <= passed {
                continue;
            }
            if !is_all && event.version <= read_position.version {
                if read_position.is_reached {
                    return None;
                }
                continue;
            }
            let is_selected = event.is_selected(of.filters);
            bytes += if is_selected { event.size() } else { 0 };
            if is_selected && bytes > bytes_max && !items.is_empty() {
                read_position.position = Position::new(event.position).previous();
                return Some((items, read_position, true));
            }
            if !is_all {
                read_position.version = event.version;
                read_position.is_reached = true;
            }
            if is_selected {
                items.push(event);
            }
        }
        read_position.position = read_position.position.max(batch.position);
    }
    Some((items, read_position, false))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::{
        command::v1::command::Op,
        event::v1::{AppendRequest, Event},
    };
    use quorate_state_machine::testing::Harness;

    /// Five events at the positions 1 to 5.
    fn batches() -> [Arc<Published>; 2] {
        let mut harness = Harness::new();
        [&["a", "b", "a"][..], &["a", "b"]].map(|streams| {
            let event = |stream: &&str| Event {
                stream: (*stream).to_owned(),
                r#type: "T".to_owned(),
                data: Some(vec![0; 100].into()),
                ..Event::default()
            };
            let events = streams.iter().map(event).collect();
            let position_before = harness.machine.head().position;
            let applied = harness.apply(Op::Append(AppendRequest { events, ..Default::default() }));
            let (position, events) = (applied.head.position, applied.events);
            Arc::new(Published { position_before, position, events, ..Default::default() })
        })
    }

    fn gathered(
        stream: &str,
        position: u64,
        version: u64,
        bytes_max: usize,
    ) -> (Vec<u64>, u64, bool) {
        let after =
            EventPosition { position: Position::new(position), version, ..Default::default() };
        let of = Selection { stream, ..Selection::default() };
        let (items, read_position, more) =
            gather(&batches(), &of, after, bytes_max).expect("no erasure");
        (items.iter().map(|event| event.position).collect(), read_position.position.value(), more)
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
    fn a_version_that_comes_again_is_not_passed_over() {
        let of = Selection { stream: "a", ..Selection::default() };
        let after = EventPosition { version: 2, is_reached: true, ..EventPosition::default() };
        assert!(gather(&batches(), &of, after, 10_000).is_none());
    }

    #[test]
    fn pieces_follow_each_other_without_gap() {
        let of = Selection { stream: "a", ..Selection::default() };
        for bytes_max in [0, 150, 250, 350] {
            let (mut after, mut seen) = (EventPosition::default(), Vec::new());
            loop {
                let (items, read_position, more) =
                    gather(&batches(), &of, after, bytes_max).unwrap();
                assert!(!items.is_empty() || !more);
                seen.extend(items.iter().map(|event| event.version));
                after = read_position;
                if !more {
                    break;
                }
            }
            assert_eq!((seen, after.version), (vec![1, 2, 3], 3), "{bytes_max}");
        }
    }
}
