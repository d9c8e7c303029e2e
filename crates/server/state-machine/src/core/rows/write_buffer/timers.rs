//! The rows of timers, in the order of their deadlines.

use bytes::Bytes;

use crate::core::{
    rows::{
        tables::{Fields, Key, Table},
        write_buffer::WriteBuffer,
    },
    timers::TimerKind,
};
use quorate_store::{Reader, StoreError};
use quorate_types::LogTime;

impl WriteBuffer<'_> {
    /// Sets a timer, which is handled at the first entry whose time is not before the
    /// deadline. Setting the same timer twice has no further effect.
    pub(crate) fn set_timer(&mut self, deadline: LogTime, kind: TimerKind, key: &[u8]) {
        self.timers_moved = true;
        self.timers_from = Some(self.timers_from.map_or(deadline, |from| from.min(deadline)));
        self.put(timer_key(deadline, kind, key), Bytes::new());
    }

    /// Clears a timer.
    pub(crate) fn clear_timer(&mut self, deadline: LogTime, kind: TimerKind, key: &[u8]) {
        self.timers_moved = true;
        self.delete(timer_key(deadline, kind, key));
    }

    /// The earliest timer that is due now; it stays until it is cleared.
    pub(crate) fn due_timer(&mut self) -> Result<Option<Timer>, StoreError> {
        let Some(from) = self.timers_from.filter(|from| *from <= self.now) else {
            return Ok(None);
        };
        let first = first_timer(self, from)?;
        self.timers_from = first.as_ref().map(|timer| timer.deadline);
        Ok(first.filter(|timer| timer.deadline <= self.now))
    }
}

/// A timer that is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Timer {
    /// The timer's deadline.
    pub(crate) deadline: LogTime,
    /// The timer's kind, defined in `timers.rs`.
    pub(crate) kind: u8,
    /// The timer's key within the kind.
    pub(crate) key: Bytes,
}

/// The earliest timer, given that none is due before `from`. The store keeps deleted rows for a
/// while, and a search from the beginning would have to skip all of them.
pub(crate) fn first_timer(reader: &dyn Reader, from: LogTime) -> Result<Option<Timer>, StoreError> {
    let end = Key::of(Table::Timer).prefix().end;
    let start = Key::of(Table::Timer).u64(from.as_millis());
    let Some(row) = reader.scan(&start, end.as_deref()).next() else {
        return Ok(None);
    };
    let (key, _) = row?;
    let mut fields = Fields::of_key(&key);
    let deadline = LogTime::from_millis(fields.u64()?);
    let kind = fields.u8()?;
    Ok(Some(Timer { deadline, kind, key: Bytes::copy_from_slice(fields.rest()) }))
}

fn timer_key(deadline: LogTime, kind: TimerKind, key: &[u8]) -> Bytes {
    Key::of(Table::Timer).u64(deadline.as_millis()).u8(kind as u8).raw(key).bytes()
}
