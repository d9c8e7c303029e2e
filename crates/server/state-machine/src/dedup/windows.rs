//! The windows of remembered requests: one for each namespace, and window 0 for all other callers.
//!
//! The windows share one limit. Once it is reached, only a window above its share forgets early:
//! half of the limit for window 0, and the other half divided among the rest. So one tenant's
//! requests never push out another's. The blocks of a window are numbered, with the window in the
//! highest bits.

use crate::core::{Key, Table, WriteBuffer, decode, rows::tables::last_number};
use quorate_store::StoreError;

/// The bits of a block's number that count within its window.
const SEQUENCE_BITS: u32 = 48;

/// The extent of a window. That of window 0 is among the counters of the head.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Window {
    #[prost(uint32, tag = "1")]
    pub(super) id: u32,
    /// The sequence of the oldest block that may exist.
    #[prost(uint64, tag = "2")]
    pub(super) first: u64,
    /// The sequence for the next one.
    #[prost(uint64, tag = "3")]
    pub(super) next: u64,
    /// How many requests its blocks have.
    #[prost(uint64, tag = "4")]
    pub(super) count: u64,
    /// The size of the window's outcomes, in bytes; not kept for window 0.
    #[prost(uint64, tag = "5")]
    pub(super) bytes: u64,
    /// The latest time in a UUIDv7 that the window forgot early, in milliseconds since 1970.
    #[prost(uint64, tag = "6")]
    pub(super) forgotten_ms: u64,
}

fn key(id: u32) -> Key {
    Key::of(Table::RequestWindow).u64(id.into())
}

/// The id of the window that has the block with this number.
pub(super) const fn id_of(number: u64) -> u32 {
    (number >> SEQUENCE_BITS) as u32
}

impl Window {
    pub(super) fn load(buffer: &WriteBuffer<'_>, id: u32) -> Result<Self, StoreError> {
        if id != 0 {
            return Ok(buffer.load(&key(id))?.unwrap_or(Self { id, ..Self::default() }));
        }
        let counters = &buffer.counters;
        Ok(Self {
            first: counters.request_first,
            next: counters.request_next,
            count: counters.request_count.saturating_sub(counters.namespace_requests),
            ..Self::default()
        })
    }

    /// The window of a block's number.
    pub(super) fn of(buffer: &WriteBuffer<'_>, number: u64) -> Result<Self, StoreError> {
        Self::load(buffer, id_of(number))
    }

    /// The window after `id`, in a circle.
    pub(super) fn after(buffer: &WriteBuffer<'_>, id: u64) -> Result<Self, StoreError> {
        let table = Key::of(Table::RequestWindow);
        let start = table.clone().u64(id.saturating_add(1));
        let end = table.prefix().end;
        let next = buffer.scan(&start, end.as_deref()).next().transpose()?;
        Self::load(buffer, next.map_or(Ok(0), |(key, _)| last_number(&key))? as u32)
    }

    pub(super) fn save(&self, buffer: &mut WriteBuffer<'_>) {
        if self.id != 0 {
            return buffer.save(key(self.id), self);
        }
        let counters = &mut buffer.counters;
        counters.request_first = self.first;
        counters.request_next = self.next;
        counters.forgotten_ms = counters.forgotten_ms.max(self.forgotten_ms);
    }

    pub(super) fn number(&self, sequence: u64) -> u64 {
        u64::from(self.id) << SEQUENCE_BITS | sequence
    }

    /// The first number of the next window.
    pub(super) fn end(&self) -> u64 {
        (u64::from(self.id) + 1) << SEQUENCE_BITS
    }

    /// Counts a request that is added (1) or removed (-1), with an outcome of this many bytes.
    pub(super) fn count(&mut self, buffer: &mut WriteBuffer<'_>, change: i64, bytes: u64) {
        let add = |sum: &mut u64, change| *sum = sum.saturating_add_signed(change);
        let counters = &mut buffer.counters;
        let was_empty = self.count == 0;
        for sum in [&mut self.count, &mut counters.request_count] {
            add(sum, change);
        }
        add(&mut counters.request_bytes, change * bytes.cast_signed());
        if self.id != 0 {
            add(&mut self.bytes, change * bytes.cast_signed());
            add(&mut counters.namespace_requests, change);
            add(&mut counters.request_windows, i64::from(was_empty) - i64::from(self.count == 0));
        }
    }

    /// Whether the window must forget so many requests although they are not old.
    pub(super) fn is_over_share(&self, buffer: &WriteBuffer<'_>, by: u64) -> bool {
        let limit = buffer.config.remembered_requests;
        let counters = &buffer.counters;
        let sharers = if self.id == 0 { 1 } else { counters.request_windows.max(1) };
        counters.request_count >= limit + by && self.count >= limit / 2 / sharers + by
    }
}

/// Lowers the times of forgotten requests after a repair of the clocks.
pub(crate) fn lower_forgotten(buffer: &mut WriteBuffer<'_>, ms: u64) -> Result<(), StoreError> {
    buffer.counters.forgotten_ms = buffer.counters.forgotten_ms.min(ms);
    let windows = buffer.scan_prefix(Key::of(Table::RequestWindow)).map(|row| decode(row?.1));
    for window in windows.collect::<Result<Vec<Window>, _>>()? {
        Window { forgotten_ms: window.forgotten_ms.min(ms), ..window }.save(buffer);
    }
    Ok(())
}
