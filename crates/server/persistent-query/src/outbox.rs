//! The output of a query as events, and the division of a commit into log entries.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message as _;

use crate::view_changes::ViewChanges;
use quorate_proto::{
    command::v1::{CommitQuery, StateChange, ViewChange},
    event::v1::{Event, RecordedEvent},
};
use quorate_sql::{Change, ChangeKind, Column, KeyedChange, Row, RowChange, Value, write_row};
use quorate_state_machine::{DATA_BYTES_MAX, EVENT_KEY_BYTES_MAX, VIEW_KEY_BYTES_MAX};

/// The largest row of state, in bytes. With the rest of a part, it fits into a command.
const STATE_ROW_BYTES_MAX: usize = 3 << 20;

/// The sizes of a [`StateChange`] and of an [`Event`] on a 64-bit machine. They decide when a commit is
/// staged, and a simulation must have the same history in a browser (decision 82).
const STATE_CHANGE_BYTES: usize = 64;
const EVENT_BYTES: usize = 256;
#[cfg(target_pointer_width = "64")]
const _: () =
    assert!(size_of::<StateChange>() == STATE_CHANGE_BYTES && size_of::<Event>() == EVENT_BYTES);

/// How much of a commit one log entry holds. A single event or row may exceed it.
#[derive(Clone, Copy, Debug)]
pub struct EntrySize {
    /// Bytes of state and output; from 1 byte to 2 MiB.
    pub bytes: usize,
    /// Events; from 1 to 1,000.
    pub events: usize,
}

impl EntrySize {
    /// The changed rows of views. Each costs less to apply than an event.
    #[must_use]
    pub const fn rows(self) -> usize {
        self.events * 5 / 2
    }

    /// The changed rows of state. Each costs less than the row of a view, which is read first.
    #[must_use]
    pub const fn state_rows(self) -> usize {
        self.events * 5
    }
}

/// Applying such an entry delays other writes by a few milliseconds.
impl Default for EntrySize {
    fn default() -> Self {
        Self { bytes: 512 << 10, events: 1_000 }
    }
}

/// The output and the state that are not proposed yet.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    state: VecDeque<StateChange>,
    state_bytes: usize,
    events: VecDeque<Event>,
    pub(crate) changes: ViewChanges,
    event_bytes: usize,
}

impl Outbox {
    /// Completes a commit with the changes of its state. Fails if no entry can hold one.
    pub(crate) fn set_state(&mut self, rows: Vec<RowChange>) -> Result<(), String> {
        self.changes.seal();
        for (key, value) in rows {
            let change = StateChange { key: key.into(), value: value.map(Bytes::from) };
            if change.encoded_len() > STATE_ROW_BYTES_MAX {
                return Err(format!(
                    "one row, group or session of its state has more than the {STATE_ROW_BYTES_MAX} bytes that are allowed"
                ));
            }
            self.state_bytes += change.encoded_len();
            self.state.push_back(change);
        }
        Ok(())
    }

    /// Adds a change of a result without a key. Fails if no event can hold it.
    pub(crate) fn add_result(
        &mut self,
        columns: &[Column],
        change: &Change<Row>,
    ) -> Result<(), String> {
        let kind = match change.kind {
            ChangeKind::Insert => "INSERT",
            ChangeKind::UpdateBefore => "UPDATE_BEFORE",
            ChangeKind::UpdateAfter => "UPDATE_AFTER",
            ChangeKind::Delete => "DELETE",
        };
        self.add_row(kind, None, columns, Some(&change.row))
    }

    /// Adds a change as one event with the row's key. A deletion is a tombstone.
    pub(crate) fn add_keyed(
        &mut self,
        columns: &[Column],
        key: &[usize],
        change: &KeyedChange,
    ) -> Result<(), String> {
        let (kind, row) = match (&change.before, &change.after) {
            (None, None) => return Ok(()),
            (None, Some(row)) => ("INSERT", row),
            (Some(_), Some(row)) => ("UPDATE_AFTER", row),
            (Some(row), None) => ("DELETE", row),
        };
        let (names, values): (Vec<_>, Vec<_>) =
            key.iter().map(|&at| (columns[at].clone(), row[at].clone())).unzip();
        let key = to_json("the key of a result", &names, &values, EVENT_KEY_BYTES_MAX)?;
        self.add_row(kind, Some(key), columns, change.after.as_ref())
    }

    fn add_row(
        &mut self,
        kind: &str,
        key: Option<Bytes>,
        columns: &[Column],
        row: Option<&Row>,
    ) -> Result<(), String> {
        self.add(Event {
            r#type: kind.to_owned(),
            key,
            data: row.map(|row| to_json("a result", columns, row, DATA_BYTES_MAX)).transpose()?,
            content_type: "application/json".to_owned(),
            ..Event::default()
        });
        Ok(())
    }

    /// Adds a copy of a late event. The copy has no tags: conditions of appends and reads by tag
    /// span all streams, and would find the event twice.
    pub(crate) fn add_late(&mut self, stream: &str, event: RecordedEvent) {
        self.add(Event {
            stream: stream.to_owned(),
            r#type: event.r#type,
            // The copy of a redacted event must not be a tombstone.
            data: if event.redacted { Some(Bytes::new()) } else { event.data },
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
        self.state.is_empty() && self.events.is_empty() && self.changes.is_empty()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.state_bytes
            + self.state.len() * STATE_CHANGE_BYTES
            + self.event_bytes
            + self.events.len() * EVENT_BYTES
            + self.changes.memory_bytes()
    }

    /// Whether the outbox fills half an entry, together with state of this size. The other
    /// half is for the effects of the last step, so that a commit rarely needs a second entry.
    pub(crate) fn is_half_full(&self, size: EntrySize, state_bytes: usize) -> bool {
        2 * self.events.len() >= size.events
            || 2 * self.changes.rows() >= size.rows()
            || 2 * (self.event_bytes + self.changes.bytes() + state_bytes) >= size.bytes
    }

    /// Removes as much as fits into one entry.
    pub(crate) fn take_part(&mut self, size: EntrySize) -> CommitQuery {
        let mut state = Vec::new();
        let mut bytes = 0;
        while bytes < size.bytes
            && state.len() < size.state_rows()
            && let Some(change) = self.state.pop_front()
        {
            bytes += change.encoded_len();
            self.state_bytes -= change.encoded_len();
            state.push(change);
        }
        let mut events = Vec::new();
        while bytes < size.bytes
            && events.len() < size.events
            && let Some(event) = self.events.pop_front()
        {
            bytes += event.encoded_len();
            self.event_bytes -= event.encoded_len();
            events.push(event);
        }
        let (changes, log) = self.changes.take(size.rows(), size.bytes.saturating_sub(bytes));
        if self.is_empty() {
            // Releases the memory of a large commit.
            let writer = core::mem::take(&mut self.changes.writer);
            *self = Self::default();
            self.changes.writer = writer;
        }
        CommitQuery { state_changes: state, events, changes, log, ..CommitQuery::default() }
    }
}

/// The change of a materialized view by the step at `position`. Fails if no view can hold it.
pub(crate) fn view_change(
    columns: &[Column],
    change: KeyedChange,
    position: u64,
) -> Result<ViewChange, String> {
    let KeyedChange { key, before, after } = change;
    if key.len() > VIEW_KEY_BYTES_MAX {
        return Err(format!("a key has more than the {VIEW_KEY_BYTES_MAX} bytes that are allowed"));
    }
    let json = |row: Option<Row>| match row {
        Some(row) => to_json("a row", columns, &row, DATA_BYTES_MAX),
        None => Ok(Bytes::new()),
    };
    Ok(ViewChange {
        key: key.into_boxed_slice().into(),
        before: json(before)?,
        after: json(after)?,
        position,
    })
}

fn to_json(
    what: &str,
    columns: &[Column],
    row: &[Value],
    bytes_max: usize,
) -> Result<Bytes, String> {
    let mut json = Vec::with_capacity(24 * columns.len());
    write_row(columns, row, &mut json, bytes_max);
    if json.len() > bytes_max {
        return Err(format!("{what} has more than the {bytes_max} bytes that are allowed"));
    }
    Ok(json.into_boxed_slice().into())
}
