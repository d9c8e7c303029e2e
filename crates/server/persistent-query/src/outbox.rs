//! The output of a query as events, and the division of a commit into log entries.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message as _;

use quorate_proto::{
    command::v1::CommitQuery,
    event::v1::{Event, RecordedEvent},
};
use quorate_sql::{Change, ChangeKind, Column, Row, write_row};

/// How much of a commit one log entry holds. A single event may exceed it.
#[derive(Clone, Copy, Debug)]
pub struct EntrySize {
    /// Bytes of checkpoint and events; from 1 byte to 2 MiB.
    pub bytes: usize,
    /// Events; from 1 to 1,000.
    pub events: usize,
}

/// Applying such an entry delays other writes by a few milliseconds.
impl Default for EntrySize {
    fn default() -> Self {
        Self { bytes: 512 << 10, events: 1_000 }
    }
}

/// The events and the checkpoint that are not proposed yet.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    state: Bytes,
    /// The size of the checkpoint's allocation, which its parts share.
    state_bytes: usize,
    events: VecDeque<Event>,
    event_bytes: usize,
}

impl Outbox {
    pub(crate) fn set_state(&mut self, checkpoint: Vec<u8>) {
        (self.state_bytes, self.state) = (checkpoint.len(), checkpoint.into_boxed_slice().into());
    }

    /// Adds a change of the result, and returns the size of its data.
    pub(crate) fn add_result(&mut self, columns: &[Column], change: &Change<Row>) -> usize {
        let mut data = Vec::new();
        write_row(columns, &change.row, &mut data, quorate_state_machine::DATA_BYTES_MAX);
        let bytes = data.len();
        let kind = match change.kind {
            ChangeKind::Insert => "INSERT",
            ChangeKind::UpdateBefore => "UPDATE_BEFORE",
            ChangeKind::UpdateAfter => "UPDATE_AFTER",
            ChangeKind::Delete => "DELETE",
        };
        self.add(Event {
            r#type: kind.to_owned(),
            data: Some(data.into_boxed_slice().into()),
            content_type: "application/json".to_owned(),
            ..Event::default()
        });
        bytes
    }

    /// Adds a copy of a late event. The copy has no tags: conditions of appends and reads by tag
    /// span all streams, and would find the event twice.
    pub(crate) fn add_late(&mut self, stream: &str, event: RecordedEvent) {
        self.add(Event {
            stream: stream.to_owned(),
            r#type: event.r#type,
            data: event.data,
            metadata: event.metadata,
            content_type: event.content_type,
            key: event.key,
            headers: event.headers,
            event_time: event.event_time.or(event.record_time),
            ..Event::default()
        });
    }

    fn add(&mut self, event: Event) {
        self.event_bytes += event.encoded_len();
        self.events.push_back(event);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.is_empty() && self.events.is_empty()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.state_bytes + self.event_bytes + self.events.len() * size_of::<Event>()
    }

    /// Whether the outbox fills half an entry, together with a checkpoint of this size. The other
    /// half is for the effects of the last event, so that a commit rarely needs a second entry.
    pub(crate) fn is_half_full(&self, size: EntrySize, checkpoint_bytes: usize) -> bool {
        2 * self.events.len() >= size.events
            || 2 * (self.event_bytes + checkpoint_bytes) >= size.bytes
    }

    /// Removes as much as fits into one entry.
    pub(crate) fn take_part(&mut self, size: EntrySize) -> CommitQuery {
        let state = self.state.split_to(self.state.len().min(size.bytes));
        let (mut bytes, mut events) = (state.len(), Vec::new());
        while bytes < size.bytes
            && events.len() < size.events
            && let Some(event) = self.events.pop_front()
        {
            bytes += event.encoded_len();
            events.push(event);
        }
        self.event_bytes -= bytes - state.len();
        if self.is_empty() {
            // Releases the memory of a large commit.
            *self = Self::default();
        }
        CommitQuery { state, events, ..CommitQuery::default() }
    }
}
