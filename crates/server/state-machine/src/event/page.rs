//! Reads events in pages: of one stream or of all, forwards or backwards, all or those that match
//! filters.

use core::ops::ControlFlow;

use uuid::Uuid;

use crate::{
    core::{
        Error, Fields, View,
        rows::{
            block::StoredEvent,
            page::{page_size, page_start},
            write_buffer,
        },
    },
    event::{
        cursor::{Cursor, CursorItem, Selection},
        limits::describe,
        span::find_id,
        stream::{StreamRow, Trims, load_stream, stream_key},
    },
};
use quorate_proto::{
    auth::v1::Kind,
    event::v1::{ListStreamsRequest, ListStreamsResponse, RecordedEvent},
};
use quorate_store::{Reader, StoreError};
use quorate_types::Position;

/// The maximum number of events or blocks that a page skips because they do not match. Tests reach
/// it with few events.
const SKIPPED_ROWS_MAX: u64 = if cfg!(test) { 5 } else { 10_000 };
/// The approximate maximum size of the skipped events, in bytes.
const SKIPPED_BYTES_MAX: usize = 4 << 20;

/// A page of events, and its end.
#[derive(Clone, Debug, PartialEq)]
pub struct EventPage<E = RecordedEvent> {
    /// The events, in order.
    pub events: Vec<E>,
    /// The last version that was returned or skipped; for all streams, the last position.
    pub through: u64,
    /// The position of that event; of a stream 0 if there was none.
    pub position: Position,
    /// Whether more may follow.
    pub more: bool,
}

impl<E> Default for EventPage<E> {
    fn default() -> Self {
        Self { events: Vec::new(), through: 0, position: Position::default(), more: false }
    }
}

impl EventPage<StoredEvent> {
    /// The page with decoded events.
    ///
    /// # Errors
    /// If an event is malformed.
    pub fn decode(self) -> Result<EventPage, StoreError> {
        let Self { events, through, position, more } = self;
        let events = events.iter().map(StoredEvent::decode).collect::<Result<_, _>>()?;
        Ok(EventPage { events, through, position, more })
    }
}

impl View {
    /// Whether a stream retains an event with this id.
    pub fn has_event(&self, stream: &str, id: Uuid) -> Result<bool, StoreError> {
        let reader = self.reader().as_ref();
        Ok(find_id(reader, &load_stream(reader, stream)?, id)?.is_some())
    }

    /// Events of a stream from a version on, or of all streams (`stream` empty) from a position on,
    /// read like [`View::event_page`].
    pub fn events(
        &self,
        stream: &str,
        from: u64,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<RecordedEvent>, StoreError> {
        let of = Selection { stream, ..Selection::default() };
        Ok(self.event_page(&of, from, count_max, bytes_max)?.events)
    }

    /// Reads the selected events from a version (of one stream) or position (of all streams) on.
    /// Backwards, 0 is the last. Stops after `count_max` events or about `bytes_max` bytes, but not
    /// before one event, and after too many that do not match. Deleted events that are still stored
    /// are skipped but count too. So a page may be empty although more follows. An unknown stream
    /// has no events; [`View::stream_bounds`] returns the first version of a stream.
    pub fn event_page(
        &self,
        of: &Selection<'_>,
        from: u64,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<EventPage, StoreError> {
        self.stored_page(of, from, count_max, bytes_max)?.decode()
    }

    /// Like [`View::event_page`], without decoding the events.
    pub fn stored_page(
        &self,
        of: &Selection<'_>,
        from: u64,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<EventPage<StoredEvent>, StoreError> {
        read_page(self.reader().as_ref(), of, from, count_max, bytes_max)
    }

    /// `event.v1.EventService/ListStreams`.
    pub fn streams(&self, request: &ListStreamsRequest) -> Result<ListStreamsResponse, Error> {
        let range = stream_key(&request.prefix).prefix();
        let start = page_start(range.start, &stream_key(&request.page_token));
        let size = page_size(request.page_size);
        let mut response = ListStreamsResponse {
            last_position: self.head()?.position.value(),
            removals: self.removals(&request.prefix)?,
            ..ListStreamsResponse::default()
        };
        for row in self.scan_visible(
            Kind::Stream,
            stream_key(""),
            quorate_types::KeyRange { start, end: range.end },
        ) {
            let (key, value) = row?;
            let row: StreamRow = write_buffer::decode(value)?;
            let is_listed =
                if request.deleted { row.deleted } else { row.exists() || row.is_limited() };
            if !is_listed {
                continue;
            }
            if response.streams.len() == size {
                let last = response.streams.last().map(|stream| stream.name.clone());
                response.next_page_token = last.unwrap_or_default();
                break;
            }
            let name = write_buffer::text(Fields::of_key(&key).rest())?;
            response.streams.push(describe(self.reader().as_ref(), &name, &row)?);
        }
        Ok(response)
    }
}

/// Reads a page, as [`View::stored_page`]; also from a state that is being changed.
pub(crate) fn read_page(
    reader: &dyn Reader,
    of: &Selection<'_>,
    from: u64,
    count_max: usize,
    bytes_max: usize,
) -> Result<EventPage<StoredEvent>, StoreError> {
    let from = if of.backwards && from == 0 { u64::MAX } else { from.max(1) };
    let through = if of.backwards { from } else { from - 1 };
    let mut filling = PageBuilder {
        of: *of,
        trims: if of.stream.is_empty() { Trims::of(reader)? } else { None },
        page: EventPage { through, ..EventPage::default() },
        count: 0,
        count_max,
        bytes: 0,
        bytes_max,
        skipped_rows: 0,
        skipped_bytes: 0,
    };
    let stream =
        if of.stream.is_empty() { StreamRow::default() } else { load_stream(reader, of.stream)? };
    let first = stream.first_version()?;
    let places = if of.backwards { first..=from } else { from.max(first)..=u64::MAX };
    if places.is_empty() {
        return Ok(filling.page);
    }
    let start = if of.backwards { from } else { *places.start() };
    let mut cursor = Cursor::new(reader, *of, &stream, start)?;
    while let Some(step) = cursor.next()? {
        let next = match step {
            CursorItem::Block(block) => {
                let mut events = block.events().filter(|event| places.contains(&of.place(event)));
                if of.backwards {
                    filling.offer_all(&mut Vec::from_iter(events).into_iter().rev())?
                } else {
                    filling.offer_all(&mut events)?
                }
            }
            CursorItem::Skip(span) => {
                let place = if of.backwards { span.first().clamp(first, from) } else { span.last };
                filling.skip(place, span.position_of(place), 0)
            }
        };
        // Compaction may have left the first block no event after the start, and a page must advance.
        if next.is_break() || (cursor.is_interrupted && filling.page.through != through) {
            filling.page.more = true;
            break;
        }
    }
    Ok(filling.page)
}

/// A page that is being filled.
struct PageBuilder<'a> {
    of: Selection<'a>,
    /// Removed events that are still stored; unused for one stream.
    trims: Option<Trims<'a>>,
    page: EventPage<StoredEvent>,
    count: usize,
    count_max: usize,
    bytes: usize,
    bytes_max: usize,
    skipped_rows: u64,
    skipped_bytes: usize,
}

impl PageBuilder<'_> {
    /// Adds the events that are selected. Breaks if the page is full.
    fn offer_all(
        &mut self,
        events: &mut dyn Iterator<Item = StoredEvent>,
    ) -> Result<ControlFlow<()>, StoreError> {
        for event in events {
            let place = self.of.place(&event);
            let bytes = event.size();
            if !event.is_selected(self.of.filters) {
                if self.skip(place, event.position, bytes).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                continue;
            }
            self.bytes += bytes;
            if self.count == self.count_max || (self.bytes > self.bytes_max && self.count > 0) {
                return Ok(ControlFlow::Break(()));
            }
            self.count += 1;
            self.page.through = place;
            self.page.position = Position::new(event.position);
            if self.trims.as_mut().map(|trims| trims.hide(&event)).transpose()? != Some(true) {
                // An event would keep its whole block in memory, although the page's size does not
                // count what the filters have skipped.
                let is_sparse = !self.of.filters.is_empty();
                self.page.events.push(if is_sparse { event.detached() } else { event });
            }
            if self.count == self.count_max && !self.of.filters.is_empty() {
                // The next match may be far away.
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Skips an event or a block that is not selected. Breaks after too many.
    fn skip(&mut self, place: u64, position: u64, bytes: usize) -> ControlFlow<()> {
        self.page.through = place;
        self.page.position = Position::new(position);
        self.skipped_rows += 1;
        self.skipped_bytes += bytes;
        if self.skipped_rows < SKIPPED_ROWS_MAX && self.skipped_bytes < SKIPPED_BYTES_MAX {
            return ControlFlow::Continue(());
        }
        ControlFlow::Break(())
    }
}

#[cfg(test)]
mod tests;
