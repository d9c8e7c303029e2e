//! The part of a commit that concerns materialized views: its own changes, and its cursors in others.
//!
//! Each commit with changes trims the changelog. That keeps the commit itself and a little more for live
//! readers, and much more for stored queries that have yet to read it.
//!
//! A view is always the result of one position: a commit of several entries waits in an overlay, which
//! its last entry reveals (decision 78).

use std::collections::BTreeMap;

use super::{
    query_row::QueryRow,
    roster::{Assignment, Roster},
    view_log,
    view_rows::{VIEW_CHANGES_MAX, VIEW_KEY_BYTES_MAX, ViewMeta},
    view_state::settled,
};
use crate::core::{
    Error, WriteBuffer, invalid,
    limits::{check_size, too_many},
    tenant::rows::NamespaceRow,
};
use quorate_proto::command::v1::{CommitQuery, Refusal};
use quorate_store::StoreError;

/// How much of its changelog a view keeps, in bytes, and at most which part of its namespace's quota.
const VIEW_LOG_KEPT: (u64, u64) = (4 << 20, 32);
/// The bounds that replace [`VIEW_LOG_KEPT`] for changes that a stored query has not read.
const VIEW_LOG_HELD: (u64, u64) = (256 << 20, 4);

/// Checks what does not depend on the state.
pub(super) fn check_form(part: &CommitQuery) -> Result<(), Refusal> {
    if part.changes.len() > VIEW_CHANGES_MAX {
        return Err(too_many("`changes`", part.changes.len(), VIEW_CHANGES_MAX));
    }
    if part.state_changes.len() > VIEW_CHANGES_MAX {
        return Err(too_many("`state_changes`", part.state_changes.len(), VIEW_CHANGES_MAX));
    }
    if part.log.len() > VIEW_CHANGES_MAX || !part.log.iter().all(view_log::is_valid) {
        return Err(invalid("`log` has too many chunks, or one that is empty or malformed"));
    }
    for change in &part.changes {
        check_size("the key of a change", change.key.len(), VIEW_KEY_BYTES_MAX)?;
        if (change.before.is_empty() && change.after.is_empty())
            || core::str::from_utf8(&change.after).is_err()
        {
            return Err(invalid("a change needs an old or a new row, as UTF-8"));
        }
    }
    let mut keys = part.cursors.iter().filter_map(|cursor| cursor.backfill_from.as_ref());
    // The key after the longest one has a further zero.
    keys.try_for_each(|key| check_size("`backfill_from`", key.len(), VIEW_KEY_BYTES_MAX + 1))
}

/// Checks a part against its query.
fn check(buffer: &WriteBuffer<'_>, query: &Assignment, part: &CommitQuery) -> Result<(), Error> {
    for (at, cursor) in part.cursors.iter().enumerate() {
        let id = cursor.view_id;
        let is_input = query.streams.input_views.contains(&id)
            && part.cursors[..at].iter().all(|earlier| earlier.view_id != id);
        let view = if is_input { ViewMeta::find(buffer, id)? } else { None };
        if view.is_none_or(|view| cursor.next_change > view.totals.next_change) {
            let message = format!("the cursor of view {id} is repeated, or not within an input");
            return Err(invalid(message).into());
        }
    }
    let position = part.progress.as_ref().map_or(0, |progress| progress.position);
    if query.is_view() {
        if part.events.iter().any(|event| event.stream.is_empty()) {
            return Err(invalid("the events of a materialized view must name their stream").into());
        }
        if position > buffer.head.position.value() {
            return Err(invalid("`position` is after the last event").into());
        }
    } else if !part.changes.is_empty() || !part.log.is_empty() {
        return Err(invalid("only a materialized view has `changes`").into());
    }
    Ok(())
}

/// Stores the changes in a part. Returns `false` if the part has to be repeated, because changes of a
/// former owner are left; some of those are deleted instead.
pub(super) fn store(
    buffer: &mut WriteBuffer<'_>,
    roster: &Roster,
    query: &Assignment,
    row: &mut QueryRow,
    part: &CommitQuery,
) -> Result<bool, Error> {
    check(buffer, query, part)?;
    if !query.is_view() {
        return Ok(true);
    }
    if row.staged.is_some_and(|staged| staged.epoch != part.epoch) {
        row.discard_staged(buffer, query.id)?;
    }
    let mut view = ViewMeta::load(buffer, query.id)?;
    let is_clear = view.sweep(buffer, query.id)?;
    if is_clear {
        let first = view.totals.next_change;
        let last = buffer.head.position.value();
        let reached = settled(buffer, &view, row, last, &mut BTreeMap::new())?;
        view.write(buffer, query.id, part, reached)?;
        if let Some(progress) = &part.progress {
            view.pass_input(progress.position);
            let has_cursor = |id: &u64| part.cursors.iter().any(|cursor| cursor.view_id == *id);
            view.lacks_cursor = !query.streams.input_views.iter().all(has_cursor);
            view.is_whole = !part.partial;
            row.is_folding = view.is_folding;
        }
        if view.totals.next_change > first {
            trim(buffer, roster, query, &mut view, first)?;
        }
    }
    view.save(buffer, query.id);
    Ok(is_clear)
}

/// Trims the changes before the number `before`.
fn trim(
    buffer: &mut WriteBuffer<'_>,
    roster: &Roster,
    query: &Assignment,
    view: &mut ViewMeta,
    before: u64,
) -> Result<(), StoreError> {
    let namespace = NamespaceRow::containing(buffer, &query.name)?;
    let quota = namespace.map(|(_, row)| row.share_bytes()).filter(|bytes| *bytes > 0);
    let [kept, held] = [VIEW_LOG_KEPT, VIEW_LOG_HELD]
        .map(|(bytes, parts)| bytes.min(quota.unwrap_or(u64::MAX) / parts));
    if view.totals.log_bytes <= kept {
        return Ok(());
    }
    let mut read = before;
    for reader in
        roster.queries.iter().filter(|other| other.streams.input_views.contains(&query.id))
    {
        let cursors = QueryRow::load(buffer, reader.id)?.cursors;
        // A query without a cursor may have begun anywhere.
        let cursor = cursors.iter().find(|cursor| cursor.view_id == query.id);
        read = read.min(cursor.map_or(0, |cursor| cursor.next_change));
    }
    // Changes that all queries have read are trimmed to the smaller limit, others to the larger.
    view.trim(buffer, query.id, read, kept)?;
    view.trim(buffer, query.id, before, held)
}

/// Folds a part of the last commit into the rows of a view.
pub(super) fn fold(
    buffer: &mut WriteBuffer<'_>,
    row: &mut QueryRow,
    id: u64,
) -> Result<(), StoreError> {
    let mut view = ViewMeta::load(buffer, id)?;
    view.fold(buffer, id)?;
    row.is_folding = view.is_folding;
    view.save(buffer, id);
    Ok(())
}
