//! Checks persistent queries: their output is that of a computation without the SQL engine, each
//! result once; so are the rows of materialized views at their positions; and the catalog has every
//! definition that another one uses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::invariants::Broken;
use quorate_persistent_query::Definitions;
use quorate_proto::{
    event::v1::RecordedEvent,
    sql::v1::{ListQueriesRequest, ObjectKind, QueryState, QueryStatus},
};
use quorate_state_machine::{View, catch_refusal};

const READABLE: &str = "memory is readable";

/// The stream that the queries read.
pub(crate) const SALES: &str = "sales";

/// The names and statements of the source and the queries. One statement creates both queries.
pub(crate) const DEFINITIONS: [(&str, &str); 2] = [
    (
        SALES,
        "CREATE SOURCE sales (k BIGINT, v BIGINT NOT NULL, ts TIMESTAMP(3), \
         WATERMARK FOR ts AS ts - INTERVAL '1' SECOND) FROM STREAM 'sales'",
    ),
    (
        "totals",
        "EXECUTE STATEMENT SET BEGIN \
         INSERT INTO STREAM 'totals' SELECT k, SUM(v) AS v FROM sales GROUP BY k; \
         CREATE QUERY `windows` WITH ('late-stream' = 'late') AS INSERT INTO STREAM 'windows' \
         SELECT k, SUM(v) AS v FROM TABLE(TUMBLE(TABLE sales, DESCRIPTOR(ts), INTERVAL '2' SECOND)) \
         GROUP BY k, window_start, window_end; END",
    ),
];

/// The materialized views. `shifted` reads `sales` twice, and a sale of key 0 changes all its rows.
pub(crate) const VIEWS: [(&str, &str); 2] = [
    (
        "sums",
        "CREATE MATERIALIZED VIEW sums WITH ('on-error' = 'skip') AS \
         SELECT k, SUM(v) AS v FROM sales GROUP BY k",
    ),
    (
        "shifted",
        "CREATE OR REPLACE MATERIALIZED VIEW shifted (PRIMARY KEY (k)) WITH ('on-error' = 'skip') AS \
         SELECT k, v + base AS v FROM sums, (SELECT SUM(v) AS base FROM sales WHERE k = 0) AS b \
         WHERE base > 0",
    ),
];

/// The data of an input event, or of a result. Without `v` it does not fit the source.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Sale {
    pub(crate) k: u64,
    pub(crate) v: Option<u64>,
    #[serde(default)]
    pub(crate) ts: u64,
    /// Whether a further event of the same append follows.
    #[serde(default)]
    pub(crate) more: bool,
}

/// The type of an event, with `k` and `v`.
type Line<'a> = (&'a str, u64, Option<u64>);

fn read(view: &View, stream: &str) -> Vec<(RecordedEvent, Sale)> {
    let events = view.events(stream, 0, usize::MAX, usize::MAX).expect(READABLE);
    let sale = |event: &RecordedEvent| serde_json::from_slice(event.data()).expect("it is JSON");
    events.iter().map(|event| (event.clone(), sale(event))).collect()
}

/// The status of all queries.
pub(crate) fn statuses(view: &View) -> Vec<QueryStatus> {
    catch_refusal(view.queries(&ListQueriesRequest::default()))
        .expect(READABLE)
        .unwrap_or_default()
        .queries
}

/// Checks the output of the queries. Returns whether they have processed all their input.
pub(crate) fn check_output(view: &View) -> Result<bool, Broken> {
    let input = read(view, SALES);
    let mut finished = 0;
    for query in statuses(view) {
        if query.state() == QueryState::Paused
            && !(query.reason.contains("by PAUSE") || query.reason.contains("does not fit"))
        {
            return Err(Broken::new("query-runs", format!("{}: {}", query.name, query.reason)));
        }
        let progress = query.progress.unwrap_or_default();
        let read = input.partition_point(|(event, _)| event.position <= progress.position);
        let sales = input[..read].iter().map(|(_, sale)| *sale).filter(|sale| sale.v.is_some());
        // Otherwise a part of the output may still be staged.
        let complete = progress.caught_up;
        match query.name.as_str() {
            "totals" => {
                compare(view, "totals", totals(&input[..read]), complete)?;
                for (event, Sale { k, .. }) in self::read(view, "totals") {
                    let key = format!(r#"{{"k":{k}}}"#);
                    if event.key.as_deref() != Some(key.as_bytes()) {
                        let message = format!("totals: {event:?} lacks the key {key:?}");
                        return Err(Broken::new("query-exactly-once", message));
                    }
                }
            }
            "windows" => {
                let (results, late) = windows(sales);
                compare(view, "windows", results, complete)?;
                compare(view, "late", late, complete)?;
            }
            _ => continue,
        }
        finished += usize::from(complete && read == input.len());
    }
    Ok(check_views(view, &input)? && finished == 2)
}

/// Checks the rows of the views. Returns whether they include all input.
fn check_views(view: &View, input: &[(RecordedEvent, Sale)]) -> Result<bool, Broken> {
    let mut finished = 0;
    for definition in VIEWS.iter().filter_map(|(name, _)| view.definition(name).expect(READABLE)) {
        let state = view.view_state(definition.id).expect(READABLE);
        let Some(state) = state.filter(|state| state.is_ready) else { continue };
        let read = input.partition_point(|(event, _)| event.position <= state.position);
        if input[..read].last().is_some_and(|(_, sale)| sale.more) {
            let message = format!("{} is at {}, inside an append", definition.name, state.position);
            return Err(Broken::new("query-exactly-once", message));
        }
        let mut sums = BTreeMap::new();
        for (k, v) in input[..read].iter().filter_map(|(_, sale)| Some((sale.k, sale.v?))) {
            *sums.entry(k).or_insert(0) += v;
        }
        let base = if definition.name == "sums" { Some(&0) } else { sums.get(&0) };
        let expected = Vec::from_iter(sums.iter().filter_map(|(k, v)| Some((*k, Some(v + base?)))));
        let page =
            view.view_rows(definition.id, &[], None, usize::MAX, usize::MAX).expect(READABLE);
        let sale = |json| serde_json::from_slice::<Sale>(json).expect("it is JSON");
        let rows = Vec::from_iter(page.rows.iter().map(|row| sale(&row.1)).map(|of| (of.k, of.v)));
        if rows != expected || state.rows != rows.len() as u64 {
            let name = &definition.name;
            let at = state.position;
            let count = state.rows;
            let message = format!("{name} has {count} rows {rows:?} at {at}, not {expected:?}");
            return Err(Broken::new("query-exactly-once", message));
        }
        finished += usize::from(read == input.len());
    }
    Ok(finished == VIEWS.len())
}

/// Compares a stream with groups of results; those of one group may come in any order.
fn compare(
    view: &View,
    stream: &str,
    groups: Vec<Vec<Line<'_>>>,
    complete: bool,
) -> Result<(), Broken> {
    let broken = |message| Err(Broken::new("query-exactly-once", format!("{stream}: {message}")));
    let mut groups = groups.into_iter();
    let mut due = Vec::new();
    for (event, sale) in read(view, stream) {
        if due.is_empty() {
            due = groups.next().unwrap_or_default();
        }
        let line = (event.r#type.as_str(), sale.k, sale.v);
        let Some(at) = due.iter().position(|expected| *expected == line) else {
            return broken(format!("version {} is {line:?}, not one of {due:?}", event.version));
        };
        due.remove(at);
    }
    match due.into_iter().chain(groups.flatten()).next() {
        Some(missing) if complete => broken(format!("{missing:?} is missing")),
        _ => Ok(()),
    }
}

/// The net changes of each append.
fn totals(input: &[(RecordedEvent, Sale)]) -> Vec<Vec<Line<'static>>> {
    let mut sums = BTreeMap::new();
    let mut steps = Vec::new();
    for append in input.split_inclusive(|(_, sale)| !sale.more) {
        let before = sums.clone();
        for (k, v) in append.iter().filter_map(|(_, sale)| Some((sale.k, sale.v?))) {
            *sums.entry(k).or_insert(0) += v;
        }
        let changed = sums.iter().filter(|(k, sum)| before.get(k) != Some(sum));
        let kind = |k| if before.contains_key(k) { "UPDATE_AFTER" } else { "INSERT" };
        steps.push(Vec::from_iter(changed.map(|(k, sum)| (kind(k), *k, Some(*sum)))));
    }
    steps.retain(|step| !step.is_empty());
    steps
}

/// The results of the closed windows, and the late events.
fn windows(
    sales: impl Iterator<Item = Sale>,
) -> (Vec<Vec<Line<'static>>>, Vec<Vec<Line<'static>>>) {
    let mut sums: BTreeMap<u64, BTreeMap<u64, u64>> = BTreeMap::new();
    let mut watermark = 0;
    let mut late = Vec::new();
    for Sale { k, v, ts, .. } in sales {
        let last = ts - ts % 2_000 + 1_999;
        if last <= watermark {
            late.push(vec![("Sold", k, v)]);
        } else {
            *sums.entry(last).or_default().entry(k).or_default() += v.unwrap_or(0);
        }
        watermark = ts.saturating_sub(1_000).max(watermark);
    }
    let closed = sums.range(..=watermark).map(|(_, sums)| sums.iter());
    (closed.map(|sums| sums.map(|(k, v)| ("INSERT", *k, Some(*v))).collect()).collect(), late)
}

/// Checks that no definition has outlived one that it uses, that views have their current columns, and
/// that no statement set took effect in part.
pub(crate) fn check_catalog(definitions: &Definitions) -> Result<(), Broken> {
    let exists = |name| definitions.get(name).is_some();
    if exists("partial") || exists("totals") != exists("windows") {
        return Err(Broken::new(
            "statement-set-atomic",
            "a set has created only some queries".to_owned(),
        ));
    }
    for user in definitions.all() {
        for name in &user.uses {
            if definitions.get(name).is_none_or(|used| used.id > user.id) {
                let message = format!("{} reads {name}, which was dropped or replaced", user.name);
                return Err(Broken::new("catalog-complete", message));
            }
        }
        if user.kind() == ObjectKind::View {
            let planned = definitions.catalog().describe(&user.name).unwrap_or_default();
            if !planned
                .iter()
                .map(|(column, _)| &column.name)
                .eq(user.columns.iter().map(|column| &column.name))
            {
                let message = format!("{} is broken, or has outdated columns", user.name);
                return Err(Broken::new("catalog-complete", message));
            }
        }
    }
    Ok(())
}
