//! The first phase of an erasure: removes from the state what the stream no longer retains, and the
//! name of a deleted stream. A timer runs its stages; all erasures share the work of one entry.
//!
//! A stream whose name is being erased takes no events and no limits, so no stage has to return to
//! rows that it has passed. Only the audit log still grows, which is why it comes last.

use core::cell::Cell;

use bytes::Bytes;

use super::{
    mentions::{audit_without, contains, outcome_names},
    remainders::{list_objects, list_role, mask_remainders},
    rows::{ErasureRow, Stage},
    share,
};
use crate::{
    core::{Fields, Key, Table, TimerKind, WriteBuffer, miscounted, rows::block::StoredEvent},
    dedup,
    event::{
        audit::is_of_namespace,
        notices, prefixes,
        span::{Span, spans},
        stream::{StreamRow, load_stream, save_stream, stream_key},
        sweep::{is_spent, resume_time, spend, spend_all},
        write::{Edit, rewrite},
    },
    group, kafka, sql, transaction,
};
use quorate_proto::{
    AUDIT_STREAM,
    command::v1::Outcome,
    event::v1::{ErasureState, Event},
};
use quorate_store::StoreError;
use quorate_types::{LogTime, plant};

/// How many rows one scan reads.
const SCANNED_MAX: usize = 32;

/// Handles the timer of an erasure.
pub(crate) fn continue_erasure(
    buffer: &mut WriteBuffer<'_>,
    timer: &[u8],
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::Erasure, timer);
    let key = ErasureRow::key(Fields::of_value(timer).u64()?);
    let next = resume_time(buffer);
    let mut row: ErasureRow = buffer.load(&key)?.ok_or_else(|| miscounted("erasures"))?;
    while !row.is_purging() && !is_spent(buffer) && run_stage(buffer, &mut row)? {
        row.next_key = Bytes::new();
        row.next_number = 0;
        // The later stages only remove the name.
        let continues = row.summary.erases_name || row.stage() != Stage::Objects;
        match row.stage().next() {
            Some(next) if continues => row.set_stage(next),
            _ => finish(buffer, &mut row)?,
        }
        // A group, role or rule that was removed before the list may have left outcomes until now.
        if row.stage() == Stage::Requests {
            row.outcomes_until_ms = buffer.now.as_millis();
        }
    }
    if !row.is_purging() {
        buffer.set_timer(next, TimerKind::Erasure, timer);
    }
    buffer.save(key, &row);
    Ok(())
}

/// Continues the current stage. Returns whether it is complete.
fn run_stage(buffer: &mut WriteBuffer<'_>, row: &mut ErasureRow) -> Result<bool, StoreError> {
    match row.stage() {
        Stage::Events => Ok(load_stream(buffer, &row.stream)?.swept >= row.trimmed),
        // The rows of a group that was deleted or moved may have keys of events too.
        Stage::Groups => {
            let is_complete =
                group::drop_swept(buffer, &row.stream, &mut row.next_key, &mut row.next_number)?;
            Ok(is_complete && !group::is_behind(buffer))
        }
        // A query that was dropped before the list is not in it, so its rows must be gone. The count of
        // a new namespace may store the key of one.
        Stage::Objects => {
            // The objects are listed once. `next_number` then records the entry that listed them.
            if row.next_number == 0 {
                list_objects(buffer, row)?;
                row.next_number = buffer.entry_number();
            }
            let is_counting = buffer.counters.counting_namespaces > 0;
            Ok(!is_counting && !sql::has_dropped_rows(buffer, row.next_number)?)
        }
        Stage::Roles => visit(buffer, row, Table::Role),
        Stage::Requests => visit(buffer, row, Table::Request),
        Stage::Sequences => visit(buffer, row, Table::Sequence),
        Stage::Decisions => visit(buffer, row, Table::Decision),
        Stage::Erasures => visit(buffer, row, Table::Erasure),
        Stage::Notices => {
            let hash = &row.summary.stream_hash;
            let next = notices::erase_name(buffer, &row.stream, hash, row.next_number)?;
            spend_all(buffer);
            row.next_number = next.unwrap_or_default();
            Ok(next.is_none())
        }
        // The count of a new namespace and the pass of a prefix store the next stream's name.
        Stage::Audit => Ok(mask_audit(buffer, row)?
            && buffer.counters.counting_namespaces == 0
            && !prefixes::is_next(buffer, &row.stream)?),
    }
}

/// Continues a pass over a table whose rows may have the name. Returns whether it is complete.
fn visit(
    buffer: &mut WriteBuffer<'_>,
    row: &mut ErasureRow,
    table: Table,
) -> Result<bool, StoreError> {
    plant!(ErasureKeepsOutcomes if matches!(table, Table::Request | Table::Sequence) => return Ok(true));
    let all = Key::of(table).prefix();
    let until = LogTime::from_millis(row.outcomes_until_ms);
    row.next_key = all.start.clone().max(row.next_key.clone());
    while !is_spent(buffer) {
        let rows = buffer.scan(&row.next_key, all.end.as_deref()).take(SCANNED_MAX);
        let rows: Vec<(Bytes, Bytes)> = rows.collect::<Result<_, _>>()?;
        if rows.is_empty() {
            return Ok(true);
        }
        for (key, value) in rows {
            spend(buffer, value.len());
            row.next_key = [&key[..], &[0]].concat().into();
            match table {
                Table::Role => list_role(row, value)?,
                Table::Request | Table::Sequence => {
                    let unwanted = |outcome: &Outcome| outcome_names(outcome, &row.stream);
                    row.next_key = dedup::drop_outcomes(buffer, &key, value, until, &unwanted)?;
                }
                _ if !contains(&value, &row.stream) => {}
                Table::Decision => {
                    let hash = &row.summary.stream_hash;
                    transaction::rename_stream_in_reason(buffer, key, value, &row.stream, hash)?;
                }
                _ => mask_remainders(buffer, row, key, value)?,
            }
        }
    }
    Ok(false)
}

/// Continues to replace the name in the audit log. Returns whether it has reached the end.
fn mask_audit(buffer: &mut WriteBuffer<'_>, row: &mut ErasureRow) -> Result<bool, StoreError> {
    let name = &row.stream;
    let hash = &row.summary.stream_hash;
    // A prefix such as `shop/` or `order-` names a kind of streams, even if a stream has that name.
    let may_be_prefix = name.ends_with(char::is_alphanumeric);
    let has_left_name = Cell::new(false);
    let is_edited = Cell::new(false);
    let namespace = row.namespace.as_str();
    plant!(ForeignAuditEventEdited => let namespace = "");
    let edit = |event: &StoredEvent| {
        let stored = event.data().unwrap_or_default();
        let without = |prefixes| audit_without(event.kind(), stored, name, hash, prefixes);
        let mut data = without(may_be_prefix);
        if data.is_some() && !namespace.is_empty() {
            // A tenant changes only its own events, and no prefix: that applies to other streams too.
            let allowed = if is_of_namespace(stored, namespace) { without(false) } else { None };
            has_left_name.set(has_left_name.get() || allowed != data);
            data = allowed;
        }
        data.map_or(Edit::Keep, |data| {
            is_edited.set(true);
            Edit::Replace(Box::new(Event {
                r#type: event.kind().to_owned(),
                data: Some(data.into()),
                content_type: "application/json".to_owned(),
                ..Event::default()
            }))
        })
    };
    let before = load_stream(buffer, AUDIT_STREAM)?;
    let mut audit = before.clone();
    let mut is_complete = false;
    while !is_complete && !is_spent(buffer) {
        let next = spans(buffer, &audit, row.next_number.max(audit.swept) + 1).take(SCANNED_MAX);
        let next: Vec<Span> = next.collect::<Result<_, _>>()?;
        is_complete = next.len() < SCANNED_MAX;
        for span in next {
            let block = span.block(buffer)?;
            spend(buffer, block.stored_bytes());
            rewrite(buffer, &mut audit, &span, &block, edit)?;
            row.next_number = span.last;
        }
    }
    row.is_unaudited &= !is_edited.get();
    if has_left_name.get() {
        row.list_records();
    }
    if audit != before {
        save_stream(buffer, AUDIT_STREAM, &audit)?;
    }
    Ok(is_complete)
}

/// Releases the stream or deletes its row, and asks the members for a purge.
fn finish(buffer: &mut WriteBuffer<'_>, row: &mut ErasureRow) -> Result<(), StoreError> {
    let name = core::mem::take(&mut row.stream);
    let mut stream = StreamRow::default();
    if row.summary.erases_name {
        kafka::erase(buffer, &name)?;
        group::rewind(buffer, &name)?;
        spend_all(buffer);
    } else {
        stream = StreamRow { erasure: 0, ..load_stream(buffer, &name)? };
    }
    save_stream(buffer, &name, &stream)?;
    if stream == StreamRow::default() {
        buffer.delete(stream_key(&name));
    }
    row.purge = share::end_removal(buffer, &row.namespace)?;
    row.summary.set_state(ErasureState::Purging);
    Ok(())
}
