//! Plays the owners of materialized views, since random commits seldom fit the rows of a view.

use std::collections::BTreeMap;

use crate::{
    member::Error,
    requests::{NAMES, PAYLOAD_MARK, PERSONAL_STREAM, chance, pick},
};
use quorate_proto::{
    command::v1::{
        AssignQueries, CommitQuery, CreateDefinition, DropDefinition, QueryStreams, StateChange,
        ViewChange, ViewCursor, command::Op,
    },
    sql::v1::{Definition, ObjectKind, Progress},
};
use quorate_state_machine::{Assignment, View};
use quorate_types::{NodeId, Rng, SessionId};

/// What a client or an owner does next. `offers` has the sessions of the nodes.
pub(crate) fn next(view: &View, offers: &BTreeMap<u64, u64>, rng: &mut Rng) -> Result<Op, Error> {
    // Node 1 plays the owner of all views.
    let session = SessionId::new(offers.get(&1).copied().unwrap_or_default());
    let mut share = view.query_share(NodeId::new(1), session)?;
    share.queries.retain(Assignment::is_view);
    if let Some(assign) = share.assign {
        return Ok(assign.into());
    }
    let name = pick(rng, &NAMES);
    let kind = ObjectKind::MaterializedView.into();
    let request_id = String::new();
    // Without a view, only the first three arms are drawn. With one, most commands are commits.
    match rng.below(if share.queries.is_empty() { 4 } else { 30 }) {
        0 => Ok(DropDefinition { name: name.into(), kind, if_exists: true, request_id }.into()),
        1 => Ok(AssignQueries { node_id: 1, ..Default::default() }.into()),
        2 | 3 => create(view, name, rng),
        _ => commit(view, &share.queries[rng.below(share.queries.len() as u64) as usize], rng),
    }
}

/// Creates or replaces a view of the personal stream, or of the view with the first name.
fn create(view: &View, name: &str, rng: &mut Rng) -> Result<Op, Error> {
    let input = view.definition(NAMES[0])?.filter(|input| input.name != name && chance(rng, 70));
    let (uses, used_ids): (Vec<_>, Vec<_>) =
        input.map(|input| (input.name, input.id)).into_iter().unzip();
    let inputs = Vec::from_iter(uses.is_empty().then(|| PERSONAL_STREAM.to_owned()));
    let streams =
        Some(QueryStreams { inputs, input_views: used_ids.clone(), ..Default::default() });
    let kind = ObjectKind::MaterializedView.into();
    let sql = rng.below(3).to_string();
    let definition = Some(Definition { name: name.into(), kind, sql, uses, ..Default::default() });
    Ok(CreateDefinition { definition, streams, used_ids, or_replace: true, ..Default::default() }
        .into())
}

/// The next command of a view's owner. It changes each key once, so that it knows the old rows.
fn commit(view: &View, query: &Assignment, rng: &mut Rng) -> Result<Op, Error> {
    let query_id = query.id;
    let epoch = query.epoch;
    let row = view.owned_query(query_id, epoch)?.ok_or("the query has another owner")?;
    let mut part = CommitQuery { query_id, epoch, sequence: row.sequence, ..Default::default() };
    if row.has_pending_output() {
        return Ok(part.into());
    }
    let position = view.head()?.position.value();
    let is_personal = query.streams.inputs.iter().any(|stream| stream == PERSONAL_STREAM);
    let value = if is_personal { PERSONAL_STREAM } else { PAYLOAD_MARK };
    for number in 0..rng.below(40) {
        // An unfinished commit has at most a few parts, which then have different keys.
        let key = format!("{PAYLOAD_MARK}{}-{number}", row.sequence % 8).into_bytes();
        let before = view.view_row(query_id, &key)?.unwrap_or_default();
        let deletes = !before.is_empty() && chance(rng, 50);
        let after = if deletes { String::new() } else { format!("[{value:?}]") }.into();
        part.state_changes
            .push(StateChange { key: key.clone().into(), value: (!deletes).then(|| value.into()) });
        part.changes.push(ViewChange { key: key.into(), before, after, position });
    }
    part.log = quorate_state_machine::testing::changelog(&part.changes);
    if chance(rng, 60) {
        part.progress =
            Some(Progress { position, caught_up: chance(rng, 50), ..Default::default() });
        for &view_id in &query.streams.input_views {
            let input = view.view_state(view_id)?.ok_or("a view that a query reads is gone")?;
            let next_change = rng.below(input.next_change + 1);
            part.cursors.push(ViewCursor { view_id, next_change, backfill_from: None });
        }
    }
    Ok(part.into())
}

/// Checks that the status of each view can be read, and that none is ahead of the log.
pub(crate) fn check(view: &View) -> Result<(), Error> {
    let page = view.queries(&Default::default())?;
    let mut views = page.queries.iter().filter_map(|query| query.view);
    match views.find(|status| status.position > page.last_position) {
        Some(status) => Err(format!("{status:?} includes events that do not exist").into()),
        None => Ok(()),
    }
}
