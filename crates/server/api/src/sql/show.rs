//! The results of SHOW and DESCRIBE.

use crate::{node::Api, sql::notes};
use quorate_persistent_query::Definitions;
use quorate_proto::{
    command::v1::Refusal,
    event::v1::ListStreamsRequest,
    sql::v1::{self as pb, ObjectKind, execute_response::Part},
};
use quorate_replica::to_refusal;
use quorate_sql::{Column, Row, Type, Value, write_row};
use quorate_state_machine::View;
use quorate_types::Duration;

/// The maximum number of rows in one response. A row has at most about the size of a statement.
const RESPONSE_ROWS_MAX: usize = 32;

/// The streams that SHOW STREAMS reads at once.
const STREAMS_PER_PAGE: u32 = 256;

/// SHOW SOURCES or SHOW VIEWS, with the temporary ones last.
pub(crate) fn names(definitions: &Definitions, kind: ObjectKind) -> Vec<Part> {
    let rows = definitions.all().iter().filter(|found| definitions.local(&found.name).is_none());
    let rows = rows.chain(definitions.locals()).filter(|found| found.kind() == kind);
    table(&[("name", Type::String)], rows.map(|found| vec![text(&found.name)]))
}

/// SHOW QUERIES.
pub(crate) fn queries(view: &View) -> Result<Vec<Part>, Refusal> {
    let listed = view.queries(&pb::ListQueriesRequest::default());
    let listed = listed.map_err(to_refusal)?;
    let rows = listed.queries.into_iter().filter(|query| query.view.is_none()).map(|query| {
        let state = state(&query);
        let reason = reason(&query);
        let pb::Omissions { late, skipped, .. } = query.omissions.unwrap_or_default();
        let pb::Progress { position, events, rows, state_bytes, watermark, .. } =
            query.progress.unwrap_or_default();
        let node = if query.node_id == 0 { Value::Null } else { number(query.node_id) };
        let mut row = vec![text(&query.name), text(&state), text(&query.stream), node];
        row.extend([position, events, late, skipped, rows, state_bytes].map(number));
        let millis = watermark.map(|at| at.seconds * 1_000 + i64::from(at.nanos) / 1_000_000);
        row.push(millis.map_or(Value::Null, Value::Int));
        row.push(reason);
        row
    });
    let numbers = ["node", "position", "events", "late", "skipped", "rows", "state_bytes"];
    let mut columns = ["name", "state", "stream"].map(|name| (name, Type::String)).to_vec();
    columns.extend(numbers.map(|name| (name, Type::BigInt)));
    columns.extend([("watermark", Type::Timestamp), ("reason", Type::String)]);
    Ok(table(&columns, rows))
}

/// The materialized views and their replacements, each with its lag in milliseconds.
fn views(api: &Api, view: &View) -> Result<Vec<(pb::QueryStatus, pb::ViewStatus, u64)>, Refusal> {
    let mut views = Vec::new();
    for query in view.queries(&pb::ListQueriesRequest::default()).map_err(to_refusal)?.queries {
        let Some(status) = query.view else { continue };
        let logged = Duration::try_from(status.lag.unwrap_or_default()).unwrap_or_default();
        let lag = logged + api.unlogged_lag(view, status.position)?;
        views.push((query, status, u64::try_from(lag.as_millis()).unwrap_or(u64::MAX)));
    }
    Ok(views)
}

/// SHOW MATERIALIZED VIEWS. A replacement has a row of its own.
pub(crate) fn materialized(api: &Api, view: &View) -> Result<Vec<Part>, Refusal> {
    let listed = views(api, view)?;
    let rows = listed.iter().map(|(query, status, lag_ms)| {
        let mut row = vec![text(&query.name), text(&state(query))];
        row.extend([status.rows, status.bytes, status.position, *lag_ms].map(number));
        row.push(if query.node_id == 0 { Value::Null } else { number(query.node_id) });
        let omissions = query.omissions.clone().unwrap_or_default();
        row.extend([omissions.late, omissions.skipped, omissions.failed].map(number));
        row.push(Value::Bool(omissions.open_windows));
        row.push(reason(query));
        row
    });
    let mut columns = ["name", "state"].map(|name| (name, Type::String)).to_vec();
    let numbers = ["rows", "bytes", "position", "lag_ms", "node", "late", "skipped", "failed"];
    columns.extend(numbers.map(|name| (name, Type::BigInt)));
    columns.extend([("open_windows", Type::Boolean), ("reason", Type::String)]);
    Ok(table(&columns, rows))
}

/// The notes of DESCRIBE: the state, size and lag of a materialized view, and of its replacement.
pub(crate) fn materialized_notes(
    api: &Api,
    view: &View,
    name: &str,
) -> Result<Vec<String>, Refusal> {
    let listed = views(api, view)?;
    let versions = listed.iter().filter(|(query, ..)| query.name == name);
    let notes = versions.map(|(query, status, lag)| {
        let pb::ViewStatus { rows, bytes, position, .. } = status;
        let state = state(query);
        let note =
            format!("{state}: {rows} rows, {bytes} bytes, position {position}, lag {lag} ms");
        match delay(query) {
            Some(reason) => format!("{note}; {reason}"),
            None => note,
        }
    });
    let current = listed.iter().find(|(query, ..)| query.name == name);
    let omissions = current.and_then(|(query, ..)| query.omissions.clone()).unwrap_or_default();
    Ok(notes
        .chain(notes::of_omissions(name, &omissions).into_iter().map(|(_, note)| note))
        .collect())
}

/// The end of an error about a column, if the statement names a view whose new version may have it.
pub(crate) fn replacement_hint(view: &View, sql: &str) -> Result<String, Refusal> {
    let page = view.queries(&pb::ListQueriesRequest::default()).map_err(to_refusal)?;
    let found = page.queries.iter().find(|query| {
        query.view.as_ref().is_some_and(|status| status.replacement) && sql.contains(&query.name)
    });
    Ok(found.map_or_else(String::new, |query| {
        format!(
            "; the new version of `{}` has not taken over yet: see SHOW MATERIALIZED VIEWS",
            query.name
        )
    }))
}

/// Why a query is paused, or how far a view has filled.
fn delay(query: &pb::QueryStatus) -> Option<String> {
    if !query.reason.is_empty() {
        return Some(query.reason.clone());
    }
    let filling = query.view.filter(|view| !view.ready)?;
    Some(match filling.position {
        0 => "it starts, or copies the materialized views that it reads".to_owned(),
        _ => format!("it has read {} % of the log", filling.filled_percent),
    })
}

/// That, or else what the query's result lacks beyond the listed counts.
fn reason(query: &pb::QueryStatus) -> Value {
    let omissions = query.omissions.clone().unwrap_or_default();
    if let Some(reason) = delay(query) {
        text(&reason)
    } else if omissions.failed > 0 && query.view.is_none() {
        text("a materialized view that it reads uses NULL for failed expressions")
    } else if !omissions.slowest_partition.is_empty() {
        text(&notes::of_partition(&omissions.slowest_partition))
    } else {
        text("")
    }
}

fn state(query: &pb::QueryStatus) -> String {
    let state = query.state().as_str_name().trim_start_matches("QUERY_STATE_").to_lowercase();
    let is_running = query.state() == pb::QueryState::Running;
    match &query.view {
        Some(view) if view.replacement && is_running => "replacing".to_owned(),
        Some(view) if view.replacement => format!("replacing, {state}"),
        Some(view) if !view.ready && is_running => "filling".to_owned(),
        _ => state,
    }
}

/// DESCRIBE, with the name, the type and a remark for each column.
pub(crate) fn columns(columns: impl Iterator<Item = [String; 3]>) -> Vec<Part> {
    let header = ["name", "type", "remark"].map(|name| (name, Type::String));
    table(&header, columns.map(|cells| cells.iter().map(|cell| text(cell)).collect()))
}

/// The header and the rows of a page of SHOW STREAMS, and the token of the next page.
pub(crate) fn streams(view: &View, page_token: String) -> Result<(Vec<Part>, String), Refusal> {
    let request =
        ListStreamsRequest { page_token, page_size: STREAMS_PER_PAGE, ..Default::default() };
    let page = view.streams(&request).map_err(to_refusal)?;
    let rows =
        page.streams.iter().filter(|stream| stream.version > 0 && !stream.deleted).map(|stream| {
            vec![
                text(&stream.name),
                number((stream.version + 1).saturating_sub(stream.first_version)),
                number(stream.bytes),
            ]
        });
    let columns = [("name", Type::String), ("events", Type::BigInt), ("bytes", Type::BigInt)];
    Ok((table(&columns, rows), page.next_page_token))
}

/// A response with only a part.
pub(crate) fn response(part: Part) -> pb::ExecuteResponse {
    pb::ExecuteResponse { part: Some(part), ..Default::default() }
}

fn number(number: u64) -> Value {
    Value::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

fn text(text: &str) -> Value {
    Value::String(text.into())
}

fn table(columns: &[(&str, Type)], rows: impl Iterator<Item = Row>) -> Vec<Part> {
    let column = |(name, ty): &(&str, Type)| Column { name: (*name).to_owned(), ty: ty.clone() };
    let columns: Vec<_> = columns.iter().map(column).collect();
    let encode = |row: Row| {
        let mut json = Vec::new();
        write_row(&columns, &row, &mut json, usize::MAX);
        let json = String::from_utf8(json).expect("JSON is UTF-8");
        pb::Row { kind: pb::ChangeKind::Insert.into(), json }
    };
    let rows: Vec<_> = rows.map(encode).collect();
    let header =
        pb::Header { columns: quorate_persistent_query::columns(&columns), ..Default::default() };
    let parts =
        rows.chunks(RESPONSE_ROWS_MAX).map(|rows| Part::Rows(pb::Rows { rows: rows.into() }));
    [Part::Header(header)].into_iter().chain(parts).collect()
}
