//! The results of SHOW and DESCRIBE.

use quorate_persistent_query::Definitions;
use quorate_proto::{
    command::v1::Refusal,
    sql::v1::{self as pb, ObjectKind, execute_response::Part},
};
use quorate_replica::from_store_error;
use quorate_sql::{Column, Row, SqlError, Type, Value, write_row};
use quorate_state_machine::{View, definition_not_found};

/// The most rows in one response. A row has at most about the size of a statement.
const RESPONSE_ROWS_MAX: usize = 32;

/// SHOW SOURCES or SHOW VIEWS.
pub(crate) fn names(definitions: &Definitions, kind: ObjectKind) -> Vec<Part> {
    let rows = definitions.all().iter().filter(|found| found.kind() == kind);
    table(&[("name", Type::String)], rows.map(|found| vec![text(&found.name)]))
}

/// SHOW QUERIES.
pub(crate) fn queries(view: &View) -> Result<Vec<Part>, Refusal> {
    let listed = view.queries(&pb::ListQueriesRequest::default());
    let listed = listed.map_err(|error| from_store_error(&error))??;
    let number = |number: u64| Value::Int(i64::try_from(number).unwrap_or(i64::MAX));
    let rows = listed.queries.into_iter().map(|query| {
        let state = query.state().as_str_name().trim_start_matches("QUERY_STATE_").to_lowercase();
        let pb::Progress { position, events, late, skipped, rows, state_bytes, watermark, .. } =
            query.progress.unwrap_or_default();
        let node = if query.node_id == 0 { Value::Null } else { number(query.node_id) };
        let mut row = vec![text(&query.name), text(&state), text(&query.stream), node];
        row.extend([position, events, late, skipped, rows, state_bytes].map(number));
        let millis = watermark.map(|at| at.seconds * 1_000 + i64::from(at.nanos) / 1_000_000);
        row.push(millis.map_or(Value::Null, Value::Int));
        row.push(text(&query.reason));
        row
    });
    let numbers = ["node", "position", "events", "late", "skipped", "rows", "state_bytes"];
    let mut columns = ["name", "state", "stream"].map(|name| (name, Type::String)).to_vec();
    columns.extend(numbers.map(|name| (name, Type::BigInt)));
    columns.extend([("watermark", Type::Timestamp), ("reason", Type::String)]);
    Ok(table(&columns, rows))
}

/// SHOW CREATE.
pub(crate) fn create(definitions: &Definitions, name: &str) -> Result<Vec<Part>, Refusal> {
    Ok(vec![Part::Text(find(definitions, name)?.sql.trim().to_owned())])
}

/// DESCRIBE.
pub(crate) fn describe(
    definitions: &Definitions,
    name: &str,
    refuse: impl FnOnce(SqlError) -> Refusal,
) -> Result<Vec<Part>, Refusal> {
    let header = ["name", "type", "remark"].map(|name| (name, Type::String));
    let row = |cells: [&str; 3]| cells.map(text).to_vec();
    let found = find(definitions, name)?;
    if found.kind() == ObjectKind::Query {
        return Ok(table(&header, found.columns.iter().map(|of| row([&of.name, &of.r#type, ""]))));
    }
    let columns = definitions.catalog().describe(name).map_err(refuse)?;
    let rows = columns.iter().map(|(of, remark)| row([&of.name, &of.ty.to_string(), remark]));
    Ok(table(&header, rows))
}

fn find<'a>(definitions: &'a Definitions, name: &str) -> Result<&'a pb::Definition, Refusal> {
    definitions.get(name).ok_or_else(|| definition_not_found(name))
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
