//! Reads events in pages: of one stream or of all, forwards or backwards, all or those that match
//! filters.
//!
//! A filter by types or tags uses the index (`index.rs`), so that its cost follows the matches.
//! Within one stream, the rows of its versions have types and tags too, and only matching events
//! are read.

use core::ops::ControlFlow;

use bytes::Bytes;
use uuid::Uuid;

use crate::{
    event::{
        filter::{is_indexed, matches, selects},
        index::{Found, Search},
        limits::describe,
        stream::{
            Labels, StreamRow, Trims, VersionRow, event_key, id_key, load_event, read_number,
            stream_key, version_key, versions_key,
        },
    },
    rows::{
        page::{page_size, page_start},
        tables::{Fields, last_number},
        view::View,
        write_buffer,
    },
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::Refusal,
    event::v1::{EventFilter, ListStreamsRequest, ListStreamsResponse, RecordedEvent},
};
use quorate_store::{Reader, Rows, StoreError};
use quorate_types::Position;

/// The most rows that a page passes over because they do not match. Tests reach it with few events.
const SKIPPED_ROWS_MAX: u64 = if cfg!(test) { 5 } else { 10_000 };
/// The most bytes of such rows, approximately.
const SKIPPED_BYTES_MAX: usize = 4 << 20;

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

/// A page of events, and its end.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EventPage {
    /// The events, in order.
    pub events: Vec<RecordedEvent>,
    /// The last version that was returned or passed over; for all streams, the last position.
    pub through: u64,
    /// The position of that event; of a stream 0 if there was none.
    pub position: Position,
    /// Whether more may follow.
    pub more: bool,
}

impl View {
    /// Whether a stream retains an event with this id.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn has_event(&self, stream: &str, id: Uuid) -> Result<bool, StoreError> {
        let Some(version) = self.reader().get(&id_key(stream, id))? else { return Ok(false) };
        Ok(read_number(&version)? >= self.stream_bounds(stream)?.first)
    }

    /// Events of a stream from a version on, or of all streams (`stream` empty) from a position on,
    /// read like [`View::event_page`].
    ///
    /// # Errors
    /// If the store cannot be read.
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
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn event_page(
        &self,
        of: &Selection<'_>,
        from: u64,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<EventPage, StoreError> {
        read_page(self.reader().as_ref(), of, from, count_max, bytes_max)
    }

    /// `event.v1.EventService/ListStreams`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn streams(
        &self,
        request: &ListStreamsRequest,
    ) -> Result<Result<ListStreamsResponse, Refusal>, StoreError> {
        let range = stream_key(&request.prefix).prefix();
        let start = page_start(range.start, &stream_key(&request.page_token));
        let size = page_size(request.page_size);
        let mut response = ListStreamsResponse {
            last_position: self.head()?.position.value(),
            ..ListStreamsResponse::default()
        };
        for row in self.scan_visible(
            Kind::Stream,
            stream_key(""),
            quorate_types::KeyRange { start, end: range.end },
        ) {
            let (key, value) = row?;
            let row: StreamRow = write_buffer::decode(value)?;
            if !row.exists() && !row.is_limited() {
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
        Ok(Ok(response))
    }
}

/// Reads a page, as [`View::event_page`]; also from a state that is being changed.
pub(crate) fn read_page(
    reader: &dyn Reader,
    of: &Selection<'_>,
    from: u64,
    count_max: usize,
    bytes_max: usize,
) -> Result<EventPage, StoreError> {
    let from = if of.backwards && from == 0 { u64::MAX } else { from.max(1) };
    let through = if of.backwards { from } else { from - 1 };
    let mut filling = Filling {
        of: *of,
        reader,
        trims: None,
        page: EventPage { through, ..EventPage::default() },
        count: 0,
        count_max,
        bytes: 0,
        bytes_max,
        skipped_rows: 0,
        skipped_bytes: 0,
    };
    if of.stream.is_empty() {
        filling.trims = Trims::of(reader)?;
        filling.read_all(from)?;
    } else {
        let stream = write_buffer::load::<StreamRow>(reader, &stream_key(of.stream))?;
        filling.read_stream(from, stream.unwrap_or_default().first_version()?)?;
    }
    Ok(filling.page)
}

/// A page that is being filled.
struct Filling<'a> {
    of: Selection<'a>,
    reader: &'a dyn Reader,
    /// Removed events that are still stored; unused for one stream.
    trims: Option<Trims<'a>>,
    page: EventPage,
    count: usize,
    count_max: usize,
    bytes: usize,
    bytes_max: usize,
    skipped_rows: u64,
    skipped_bytes: usize,
}

impl<'a> Filling<'a> {
    /// Reads a stream, whose first retained version is `first`.
    fn read_stream(&mut self, from: u64, first: u64) -> Result<(), StoreError> {
        if self.of.backwards && from < first {
            return Ok(());
        }
        let (stream, filters) = (self.of.stream, self.of.filters);
        let versions = versions_key(stream).prefix().end;
        let (start, end) = (version_key(stream, first), version_key(stream, from.max(first)));
        for row in self.rows(&start, &end, from, versions.as_deref()) {
            let (key, value) = row?;
            let version = last_number(&key)?;
            let differs = !filters.is_empty() && {
                let Labels { kind, tags } = VersionRow::labels_in(&value)?;
                !filters.iter().any(|filter| matches(filter, stream, &kind, &tags))
            };
            let position = Position::new(read_number(&value)?);
            let next = if differs {
                self.skip(version, position, key.len() + value.len())
            } else {
                self.offer(version, position, load_event(self.reader, position)?)?
            };
            if next.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Reads all streams, with the index if the filters can use it.
    fn read_all(&mut self, from: u64) -> Result<(), StoreError> {
        if !is_indexed(self.of.filters) {
            return self.read_positions(from);
        }
        let mut search = Search::new(self.reader, self.of.filters, self.of.backwards);
        let mut at = from;
        loop {
            match search.next(at)? {
                Found::At(position) => {
                    let event = load_event(self.reader, Position::new(position))?;
                    if self.offer(position, Position::new(position), event)?.is_break() {
                        return Ok(());
                    }
                    at = if self.of.backwards { position - 1 } else { position.saturating_add(1) };
                }
                Found::Interrupted(next) => {
                    let before = if self.of.backwards { next + 1 } else { next - 1 };
                    (self.page.through, self.page.more) = (before, true);
                    return Ok(());
                }
                Found::Nothing => return Ok(()),
            }
        }
    }

    /// Reads the events in the order of their positions, starting at `from`.
    fn read_positions(&mut self, from: u64) -> Result<(), StoreError> {
        let key = |position| event_key(Position::new(position));
        for row in self.rows(&key(1), &key(from), from, Some(&key(u64::MAX))) {
            let (key, value) = row?;
            let position = last_number(&key)?;
            if self.offer(position, Position::new(position), value)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// The rows from `from` on: up to `end`, or backwards down to `start`.
    fn rows(&self, start: &[u8], from_key: &[u8], from: u64, end: Option<&[u8]>) -> Rows<'a> {
        if !self.of.backwards {
            return self.reader.scan(from_key, end);
        }
        if from == u64::MAX {
            return self.reader.scan_back(start, end);
        }
        // The key right after `from_key`.
        let mut after = from_key.to_vec();
        after.push(0);
        self.reader.scan_back(start, Some(&after))
    }

    /// Adds an event if it is selected. Breaks if the page is full.
    fn offer(
        &mut self,
        place: u64,
        position: Position,
        row: Bytes,
    ) -> Result<ControlFlow<()>, StoreError> {
        let bytes = row.len();
        let event: RecordedEvent = write_buffer::decode(row)?;
        if !selects(self.of.filters, &event) {
            return Ok(self.skip(place, position, bytes));
        }
        self.bytes += bytes;
        if self.count == self.count_max || (self.bytes > self.bytes_max && self.count > 0) {
            self.page.more = true;
            return Ok(ControlFlow::Break(()));
        }
        self.count += 1;
        (self.page.through, self.page.position) = (place, position);
        let hidden = self.trims.as_mut().map(|trims| trims.hide(&event)).transpose()?;
        if hidden != Some(true) {
            self.page.events.push(event);
        }
        if self.count == self.count_max && !self.of.filters.is_empty() {
            // The next match may be far away.
            self.page.more = true;
            return Ok(ControlFlow::Break(()));
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Passes over an event that is not selected. Breaks after too many.
    fn skip(&mut self, place: u64, position: Position, bytes: usize) -> ControlFlow<()> {
        (self.page.through, self.page.position) = (place, position);
        self.skipped_rows += 1;
        self.skipped_bytes += bytes;
        if self.skipped_rows < SKIPPED_ROWS_MAX && self.skipped_bytes < SKIPPED_BYTES_MAX {
            return ControlFlow::Continue(());
        }
        self.page.more = true;
        ControlFlow::Break(())
    }
}

#[cfg(test)]
mod tests;
