//! Adds and removes persistent queries, and replaces a materialized view by its next version.
//!
//! A replacement is a second query with the view's name and an id of its own. Its definition waits in a
//! row of its own, so readers keep the old version until a commit of the new one swaps them.

use std::collections::BTreeSet;

use super::{
    inputs,
    query_row::{self, QueryRow, query_key},
    roster::{Assignment, Roster},
    view_rows::ViewMeta,
};
use crate::core::{
    Error, Key, Table, WriteBuffer, invalid, miscounted,
    tenant::{payers, share::prefix_namespace},
};
use quorate_proto::{
    command::v1::{CreateDefinition, Reason},
    refusal,
    sql::v1::Definition,
};
use quorate_store::StoreError;

pub(super) fn definition_key(name: &str) -> Key {
    Key::of(Table::Definition).raw(name.as_bytes())
}

pub(super) fn replacement_key(name: &str) -> Key {
    Key::of(Table::Replacement).raw(name.as_bytes())
}

/// Refuses a new reader of a view if the swap would break it.
pub(super) fn check_stays(
    buffer: &WriteBuffer<'_>,
    used: &Definition,
    is_query: bool,
) -> Result<(), Error> {
    match buffer.load::<Definition>(&replacement_key(&used.name))? {
        Some(next) if is_query || next.columns != used.columns => {
            let message = format!(
                "materialized view \"{}\" is being replaced: try again once its new version has \
                 caught up",
                used.name
            );
            Err(refusal(Reason::DefinitionInUse, message).with("name", &used.name).into())
        }
        _ => Ok(()),
    }
}

/// These views, and all that they read, directly or not.
fn lineage(roster: &Roster, mut pending: Vec<u64>) -> BTreeSet<u64> {
    let mut found = BTreeSet::new();
    while let Some(id) = pending.pop() {
        if found.insert(id)
            && let Some(view) = roster.queries.iter().find(|query| query.id == id)
        {
            pending.extend(&view.streams.input_views);
        }
    }
    found
}

/// Refuses a new version of a view that could not read the events that the old one has counted.
pub(super) fn check_retained(
    buffer: &WriteBuffer<'_>,
    roster: &Roster,
    old: &Definition,
    new: &CreateDefinition,
) -> Result<(), Error> {
    // A view that the new version still reads keeps its totals.
    let kept = lineage(
        roster,
        new.streams.iter().flat_map(|streams| streams.input_views.clone()).collect(),
    );
    let mut trimmed = 0;
    for id in lineage(roster, vec![old.id]).difference(&kept) {
        trimmed = trimmed.max(inputs::load_trimmed(buffer, *id)?);
    }
    if trimmed <= new.start_after || new.options.is_some_and(|options| options.skip_trimmed()) {
        return Ok(());
    }
    let message = format!(
        "input events of materialized view \"{}\" up to position {trimmed} were removed, so a new \
         version may lack their totals: create a second view, or accept the loss by WITH \
         ('on-trimmed' = 'skip') before AS",
        old.name
    );
    Err(refusal(Reason::QueryFailed, message).with("position", trimmed).into())
}

/// Adds the query of a command to the roster, which the caller stores.
pub(super) fn add(
    buffer: &mut WriteBuffer<'_>,
    roster: &mut Roster,
    query: Assignment,
    command: &CreateDefinition,
) -> Result<(), Error> {
    let id = query.id;
    let start_after = command.start_after;
    let last = buffer.head.position.value();
    if start_after > last {
        let message = format!("`start_after` is {start_after}, but the last position is {last}");
        return Err(invalid(message).into());
    }
    // The grants and the protection of what a query reads follow `uses`.
    let is_used_view = |id: &u64| {
        command.used_ids.contains(id)
            && roster.queries.iter().any(|view| view.id == *id && view.is_view())
    };
    if let Some(id) = query.streams.input_views.iter().find(|id| !is_used_view(id)) {
        let message = format!("`input_views` has {id}, which is no materialized view in `uses`");
        return Err(invalid(message).into());
    }
    if query.is_view() {
        let mut view = ViewMeta::default();
        if !(query.streams.inputs.is_empty() && query.streams.input_prefixes.is_empty()) {
            view.add_input(start_after + 1, last);
        }
        view.save(buffer, id);
    }
    payers::record(buffer, Table::QueryState, id, prefix_namespace(&query.name));
    let mut row = QueryRow::new(command.options.unwrap_or_default(), start_after, last);
    // A replacement must not lose what is removed before its first read either.
    row.has_started = roster.queries.iter().any(|old| old.name == query.name);
    buffer.save(query_key(id), &row);
    let at = roster.queries.partition_point(|other| other.name <= query.name);
    roster.queries.insert(at, query);
    Ok(inputs::index(buffer, roster, &roster.queries[at])?)
}

/// Removes a query from the roster, which the caller stores, and schedules the deletion of its rows.
pub(super) fn remove(
    buffer: &mut WriteBuffer<'_>,
    roster: &mut Roster,
    id: u64,
) -> Result<(), StoreError> {
    if let Some(at) = roster.queries.iter().position(|query| query.id == id) {
        let query = roster.queries.remove(at);
        inputs::index(buffer, roster, &query)?;
    }
    query_row::remove(buffer, id);
    Ok(())
}

/// Makes the query at this place of the roster the current version of its view, if it is a replacement
/// that has caught up with the commit in `row`. Returns whether the roster has changed.
pub(super) fn swap_if_due(
    buffer: &mut WriteBuffer<'_>,
    roster: &mut Roster,
    at: usize,
    row: &QueryRow,
) -> Result<bool, StoreError> {
    let [.., old, new] = &roster.queries[..=at] else { return Ok(false) };
    let position = row.progress.position;
    let is_due = old.name == new.name
        && position >= row.created_after
        && ViewMeta::load(buffer, new.id)?.is_whole
        && (row.progress.caught_up
            || position >= QueryRow::load(buffer, old.id)?.progress.position);
    if is_due {
        let key = replacement_key(&new.name);
        let old_id = old.id;
        let definition = buffer.get(&key)?.ok_or_else(|| miscounted("replacements"))?;
        buffer.put(definition_key(&new.name), definition);
        buffer.delete(key);
        remove(buffer, roster, old_id)?;
    }
    Ok(is_due)
}
