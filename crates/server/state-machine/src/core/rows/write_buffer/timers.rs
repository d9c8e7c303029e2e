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
        self.put(timer_key(Table::Timer, deadline, kind, key), Bytes::new());
    }

    /// Clears a timer, also if it was set aside.
    pub(crate) fn clear_timer(&mut self, deadline: LogTime, kind: TimerKind, key: &[u8]) {
        self.timers_moved = true;
        self.delete(timer_key(Table::Timer, deadline, kind, key));
        if self.counters.holds.has_timers && kind.deletes_by_age() {
            self.delete(timer_key(Table::HeldTimer, deadline, kind, key));
        }
    }

    /// Keeps a timer from firing. For its area it stays set.
    pub(crate) fn set_timer_aside(&mut self, deadline: LogTime, kind: TimerKind, key: &[u8]) {
        self.clear_timer(deadline, kind, key);
        self.put(timer_key(Table::HeldTimer, deadline, kind, key), Bytes::new());
    }

    /// Lets at most so many of those timers fire. Returns whether none are left.
    pub(crate) fn put_timers_back(&mut self, count: usize) -> Result<bool, StoreError> {
        let rows = self.scan_prefix(Key::of(Table::HeldTimer)).take(count);
        let rows = rows.collect::<Result<Vec<_>, _>>()?;
        for (row, _) in &rows {
            let timer = Timer::parse(row)?;
            self.delete(row);
            self.set_timer(timer.deadline, timer.known_kind()?, &timer.key);
        }
        Ok(rows.len() < count)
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

impl Timer {
    /// The timer with this row.
    pub(crate) fn parse(row: &[u8]) -> Result<Self, StoreError> {
        let mut fields = Fields::of_key(row);
        let deadline = LogTime::from_millis(fields.u64()?);
        let kind = fields.u8()?;
        Ok(Self { deadline, kind, key: Bytes::copy_from_slice(fields.rest()) })
    }

    /// The timer's kind, which must be one of this program.
    pub(crate) fn known_kind(&self) -> Result<TimerKind, StoreError> {
        let Self { deadline, kind, .. } = *self;
        TimerKind::from_byte(kind).ok_or_else(|| {
            StoreError::Corrupt(format!("timer {deadline:?} is of the unknown kind {kind}"))
        })
    }
}

/// The earliest timer, given that none is due before `from`. The store keeps deleted rows for a
/// while, and a search from the beginning would have to skip all of them.
pub(crate) fn first_timer(reader: &dyn Reader, from: LogTime) -> Result<Option<Timer>, StoreError> {
    let end = Key::of(Table::Timer).prefix().end;
    let start = Key::of(Table::Timer).u64(from.as_millis());
    let Some(row) = reader.scan(&start, end.as_deref()).next() else {
        return Ok(None);
    };
    Timer::parse(&row?.0).map(Some)
}

fn timer_key(table: Table, deadline: LogTime, kind: TimerKind, key: &[u8]) -> Bytes {
    Key::of(table).u64(deadline.as_millis()).u8(kind as u8).raw(key).bytes()
}
