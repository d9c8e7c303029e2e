//! The rows of a session's numbered requests, which end with the session. `dedup.rs` fills them.

use bytes::Bytes;

use crate::core::{Fields, Key, Table, WriteBuffer, tenant::payers};
use quorate_store::StoreError;
use quorate_types::SessionId;

pub(crate) fn sequence_key(session: SessionId, sequence: u64) -> Key {
    Key::of(Table::Sequence).u64(session.value()).u64(sequence)
}

fn low_water_key(session: SessionId) -> Key {
    Key::of(Table::LowWater).u64(session.value())
}

pub(crate) fn low_water(buffer: &WriteBuffer<'_>, session: SessionId) -> Result<u64, StoreError> {
    let row = buffer.get(&low_water_key(session))?;
    row.map_or(Ok(0), |row| Fields::of_value(&row).u64())
}

/// Forgets the sequence numbers below a mark. A session has at most [`SEQUENCES_MAX`] open ids, so
/// the work is bounded.
pub(crate) fn raise_low_water(
    buffer: &mut WriteBuffer<'_>,
    session: SessionId,
    mark: u64,
) -> Result<(), StoreError> {
    let before = low_water(buffer, session)?;
    if mark <= before {
        return Ok(());
    }
    // Below the previous mark there are only deleted rows, which the store would skip one by one.
    let keys: Vec<Bytes> = buffer
        .scan(&sequence_key(session, before), Some(&sequence_key(session, mark)))
        .map(|row| row.map(|(key, _)| key))
        .collect::<Result<_, _>>()?;
    for key in keys {
        buffer.delete(key);
    }
    buffer.put_copy(low_water_key(session), &mark.to_be_bytes());
    Ok(())
}

/// Forgets the outcomes of an ended session's sequence, as many as the entry may. Returns whether
/// all are forgotten.
pub(super) fn forget_all(
    buffer: &mut WriteBuffer<'_>,
    session: SessionId,
) -> Result<bool, StoreError> {
    let start = sequence_key(session, low_water(buffer, session)?);
    let end = Key::of(Table::Sequence).u64(session.value()).prefix().end;
    let (keys, all) = buffer.scan_within_budget(&start, end.as_deref(), |key, _| Ok(key))?;
    for key in keys {
        buffer.delete(key);
    }
    if all {
        buffer.delete(low_water_key(session));
        payers::forget(buffer, Table::Sequence, session.value())?;
    }
    Ok(all)
}
