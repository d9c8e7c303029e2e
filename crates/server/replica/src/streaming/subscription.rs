//! The source of a subscription: events, and on request the notices of deletions among them.
//!
//! A notice follows the events that it concerns, and precedes the events that its stream got after a
//! deletion. Notices are always read from the state, so an erased name never comes from the feed.

use crate::{
    FeedHead, Handle, Sleeper,
    streaming::{
        cursor::Cursor,
        events::{EventPosition, Events},
        steps::{CursorCore, Local, Piece, Source},
    },
};
use quorate_metrics::ReaderKind;
use quorate_proto::event::v1::Deletion;
use quorate_state_machine::{Error, Selection, StoredEvent};
use quorate_types::Position;

/// The most notices that one step reads.
const NOTICES_MAX: u64 = 256;

/// The events of a source with the notices that concern them.
#[derive(Clone, Debug)]
pub struct Subscription<N = Handle>(Events<N>);

/// The position of a subscriber.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SubscriptionPosition {
    /// Its position among the events.
    pub events: EventPosition,
    /// The number of the next notice; 0 if the subscriber wants none.
    pub next_notice: u64,
}

/// The content of one response. An update has at most one.
#[derive(Debug, Default)]
pub struct Delivered {
    /// The events in order.
    pub events: Vec<StoredEvent>,
    /// The notices, which follow the events.
    pub notices: Vec<Deletion>,
}

impl Subscription {
    /// A cursor that starts after a position. If `is_live`, the reader knows that to be the live end.
    #[must_use]
    pub fn cursor(events: Events, after: SubscriptionPosition, is_live: bool) -> Cursor<Self> {
        let node = events.node().clone();
        let start = if is_live { CursorCore::caught_up } else { CursorCore::catching_up };
        Cursor::of(start(Self(events), &node.feed().head(), after), &node)
    }
}

impl<N: Local> Subscription<N> {
    /// The notices from a number on. A reader that wants none does not touch the state.
    fn notices(&self, next: u64) -> Result<Vec<Deletion>, Error> {
        if next == 0 {
            return Ok(Vec::new());
        }
        self.0.node().view().notices(&self.0.selection(), next, NOTICES_MAX)
    }

    /// Joins a piece of events with the notices that were read after it.
    fn join(
        &self,
        after: SubscriptionPosition,
        piece: Piece<Events<N>>,
        read: Vec<Deletion>,
    ) -> Piece<Self> {
        let Piece { items: mut events, mut read_position, mut more } = piece;
        let of = self.0.selection();
        let mut end = read_position.position.value();
        if let Some(last) = read.last()
            && read.len() as u64 == NOTICES_MAX
        {
            // Unread notices may precede the later events.
            more |= last.position <= end;
            end = end.min(last.position);
        }
        let mut next_notice = after.next_notice;
        let mut notices = Vec::new();
        for notice in read {
            if notice.position > end {
                break;
            }
            next_notice = notice.number + 1;
            let Some(notice) = selected(&of, notice) else { continue };
            // A response has its notices last, so it must end before the deleted stream's next
            // event. An erased stream has no name any more, and could be any.
            if !notice.redacted {
                let later =
                    &events[events.partition_point(|event| event.position <= notice.position)..];
                let is_same = |event: &&StoredEvent| {
                    notice.stream.is_empty() || event.stream() == notice.stream
                };
                end = later.iter().find(is_same).map_or(end, |event| end.min(event.position - 1));
            }
            notices.push(notice);
        }
        // The events after `end` are left for the next piece.
        if end < read_position.position.value() {
            let kept = events.partition_point(|event| event.position <= end);
            if let Some(first) = events.get(kept)
                && !of.stream.is_empty()
            {
                read_position.version = first.version - 1;
            }
            events.truncate(kept);
            // The event with that version may have a later position now.
            read_position.is_reached = false;
            read_position.position = Position::new(end).max(after.events.position);
            more = true;
        }
        let is_empty = events.is_empty() && notices.is_empty();
        let items = if is_empty { Vec::new() } else { vec![Delivered { events, notices }] };
        Piece {
            items,
            read_position: SubscriptionPosition { events: read_position, next_notice },
            more,
        }
    }
}

/// The notice as a reader of these streams gets it, if at all.
fn selected(of: &Selection<'_>, notice: Deletion) -> Option<Deletion> {
    if !of.stream.is_empty() {
        return (notice.stream == of.stream).then_some(notice);
    }
    let is_read = |prefix: &str| notice.stream.starts_with(prefix);
    if of.filters.is_empty() || of.filters.iter().any(|filter| is_read(&filter.stream_prefix)) {
        return Some(notice);
    }
    // An erased name may have had another prefix, also one that this reader must learn nothing about.
    notice.stream.is_empty().then(|| Deletion { version: 0, stream_hash: String::new(), ..notice })
}

impl<N: Local> Source for Subscription<N> {
    type Item = Delivered;
    type Position = SubscriptionPosition;

    const KIND: ReaderKind = ReaderKind::Events;

    fn number(read_position: SubscriptionPosition) -> u64 {
        read_position.events.position.value()
    }

    fn history(&self, after: SubscriptionPosition) -> Result<Piece<Self>, Error> {
        let piece = self.0.history(after.events)?;
        Ok(self.join(after, piece, self.notices(after.next_notice)?))
    }

    fn live(&self, after: SubscriptionPosition) -> Option<Piece<Self>> {
        let piece = self.0.live(after.events)?;
        // History reports a failure, and whether an erased name was that of this reader's stream.
        let read = self.notices(after.next_notice).ok()?;
        let has_erased = read.iter().any(|notice| notice.stream.is_empty());
        (!has_erased || self.0.selection().stream.is_empty()).then(|| self.join(after, piece, read))
    }

    /// A reader of notices does not sleep: it has to pass those of other streams while they are kept.
    fn sleep(&self, after: SubscriptionPosition) -> Option<Sleeper> {
        if after.next_notice == 0 { self.0.sleep(after.events) } else { None }
    }

    fn skip(read_position: SubscriptionPosition, position: u64) -> SubscriptionPosition {
        SubscriptionPosition {
            events: Events::<N>::skip(read_position.events, position),
            ..read_position
        }
    }

    fn is_behind(&self, read_position: SubscriptionPosition, head: &FeedHead) -> bool {
        self.0.is_behind(read_position.events, head)
            || (1..=head.notices).contains(&read_position.next_notice)
    }

    fn reports_progress(&self) -> bool {
        self.0.reports_progress()
    }
}
