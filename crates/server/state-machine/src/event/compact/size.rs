//! The limit of bytes of a compacted stream. Its spans count the events that compaction has removed,
//! so the blocks are read instead.

use crate::{
    core::WriteBuffer,
    event::{
        limits::LimitsRow,
        span::span_at,
        stream::StreamRow,
        sweep::{is_spent, spend},
    },
};
use quorate_store::StoreError;

/// Whether a stream's limit of bytes must be enforced by reading its blocks: while it is compacted,
/// and afterwards until its gaps are trimmed.
pub(in crate::event) fn measures(row: &StreamRow, limits: LimitsRow) -> bool {
    limits.compact || (row.has_gaps() && limits.max_count == 0)
}

/// Whether a stream exceeds its limit of bytes, and has more than its newest event.
pub(in crate::event) fn is_too_large(row: &StreamRow, limits: LimitsRow) -> bool {
    limits.max_bytes > 0 && row.bytes() > limits.max_bytes && row.events_stored > 1
}

/// The last version to remove for that limit, as far as the entry's share of work reaches. The size is
/// exact only after the sweep, so nothing is removed before that.
pub(in crate::event) fn trim_point(
    buffer: &mut WriteBuffer<'_>,
    row: &StreamRow,
    limits: LimitsRow,
) -> Result<u64, StoreError> {
    let mut to = row.trimmed;
    let mut bytes = row.bytes_stored;
    if !is_too_large(row, limits) || row.has_unswept_rows() {
        return Ok(to);
    }
    let mut next = to + 1;
    while next < row.version && bytes > limits.max_bytes && !is_spent(buffer) {
        let span = span_at(buffer, row, next)?;
        let block = span.block(buffer)?;
        spend(buffer, block.stored_bytes());
        // The newest event stays, however large it is.
        for event in block.events().filter(|event| event.version < row.version) {
            if bytes > limits.max_bytes {
                to = event.version;
                bytes = bytes.saturating_sub(event.size() as u64);
            }
        }
        next = span.last + 1;
    }
    Ok(to)
}
