//! Pauses a persistent query at its last commit.

use super::{
    query_row::{QueryRow, query_key, trimmed_key},
    roster::Roster,
};
use crate::core::WriteBuffer;
use quorate_store::StoreError;

/// How a query is paused.
#[derive(Clone, Copy)]
pub(crate) enum Pause {
    /// The query loses its owner.
    AtOnce,
    /// The query keeps an owner until its committed output is appended.
    Draining,
    /// The query keeps an owner, which waits for this many bytes of memory.
    ForMemory(u64),
}

pub(crate) fn pause(
    buffer: &mut WriteBuffer<'_>,
    id: u64,
    reason: &str,
    how: Pause,
) -> Result<(), StoreError> {
    let mut roster = Roster::load(buffer)?;
    let mut row = QueryRow::load(buffer, id)?;
    if !row.has_started {
        // The query starts with the oldest event that is retained now.
        row.has_started = true;
        buffer.delete(trimmed_key(id));
    }
    reason.clone_into(&mut row.reason);
    buffer.save(query_key(id), &row);
    for query in roster.queries.iter_mut().filter(|query| query.id == id) {
        query.paused = matches!(how, Pause::AtOnce | Pause::Draining);
        query.draining = matches!(how, Pause::Draining) && row.has_pending_output();
        query.awaited_bytes = if let Pause::ForMemory(bytes) = how { bytes } else { 0 };
        query.disown();
    }
    roster.save(buffer)
}
