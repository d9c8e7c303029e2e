//! Runs the generated queries of `quorate-sql` as materialized views, across kills of their owner and
//! restores, and compares their rows with DuckDB's result at several positions.
//!
//! DuckDB has no open windows. While the end of the input would still change a result, the view must
//! equal the live query instead, whose end `quorate-sql` compares with DuckDB.

#[path = "../../../../libs/sql/tests/engines/duck.rs"]
mod duck;
#[path = "../../../../libs/sql/tests/engines/events.rs"]
mod events;
#[path = "../../../../libs/sql/tests/engines/expressions.rs"]
mod expressions;
mod node;
#[path = "../../../../libs/sql/tests/engines/queries/mod.rs"]
#[expect(dead_code, reason = "a view has no order")]
mod queries;
#[path = "../../../../libs/sql/tests/engines/run.rs"]
#[expect(dead_code, reason = "a view has no final rows")]
mod run;
#[path = "../../../../../tests/cluster/skip.rs"]
mod skip;

use std::{env, iter};

use duck::DuckDb;
use events::Events;
use expressions::{Dice, dialects};
use node::Node;
use queries::generate;
use quorate_sql::{Engine, Event, Limits};
use run::{Checked, Log, Table, fold, report, rounded, same_rows};

const SEEDS: u64 = 40;

/// The positions at which the rows are compared.
const CHECKED: [usize; 3] = [25, 50, 70];

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn generated_views_have_the_rows_of_duckdb_across_kills_and_restores() {
    let Some(mut duckdb) = DuckDb::start() else { return };
    let setting = |name, default| env::var(name).map_or(default, |n| n.parse().expect("a number"));
    let (first, count) = (setting("QUORATE_SQL_FIRST", 0), setting("QUORATE_SQL_SEEDS", SEEDS));
    let (mut failures, mut compared) = (Vec::new(), 0);
    for seed in first..first + count {
        let (dice, events) = (Dice::new(seed), Events::generate(seed));
        let generated = generate(&dice, events.late);
        if generated.must_end {
            continue;
        }
        let [ours, theirs] = dialects(&generated.select);
        match check(seed, &dice, &events.log, &mut duckdb, [&ours, &theirs]) {
            Ok(results) => compared += results,
            Err(error) => failures
                .push(format!("QUORATE_SQL_FIRST={seed} QUORATE_SQL_SEEDS=1\n{ours}\n{error}")),
        }
    }
    report(failures);
    println!("{compared} results with rows were compared with DuckDB");
    assert!(compared >= count / 2, "only {compared} results with rows, which proves little");
}

/// Returns how many results with rows were compared with DuckDB.
fn check(
    seed: u64,
    dice: &Dice,
    log: &Log,
    duckdb: &mut DuckDb,
    [ours, theirs]: [&str; 2],
) -> Checked<u64> {
    let mut node = Node::new();
    let query = log.catalog.query(&format!("{ours} EMIT CHANGES"))?;
    query.definitions().iter().try_for_each(|source| node.sql(source))?;
    let has_key = query.key().is_some();
    if has_key {
        node.sql(&format!("CREATE MATERIALIZED VIEW v AS {ours}"))?;
    } else {
        // Equal rows have no key, so the view counts them. A group of the bounds of a window would
        // wait for its end, and COALESCE hides them.
        let columns =
            query.columns().iter().map(|column| format!("COALESCE({0}, {0})", column.name));
        let columns = Vec::from_iter(columns).join(", ");
        node.sql(&format!(
            "CREATE MATERIALIZED VIEW v AS SELECT {columns}, COUNT(*) FROM ({ours}) GROUP BY {columns}"
        ))?;
    }
    let mut compared = 0;
    for (position, (stream, time, data)) in (1..).zip(&log.events) {
        node.append(stream, *time, data);
        for _ in 0..dice.between(0, 3) {
            node.step()?;
        }
        match dice.between(0, 30) {
            0..=3 => node.kill_owner(),
            4 => node.restore()?,
            _ => {}
        }
        if !CHECKED.contains(&position) {
            continue;
        }
        while node.step()? {}
        let mut rows = node.rows("v", position as u64)?;
        if !has_key {
            let copies = |mut row: Vec<String>| {
                let count = row.pop().and_then(|count| count.parse().ok()).expect("a count");
                vec![row; count]
            };
            rows = rows.into_iter().flat_map(copies).collect();
        }
        let (events, what) = (Events::first(position, seed), format!("rows at {position}"));
        let [live, ended] = live_rows(&events.log, ours)?;
        same_rows(&what, &rows, &live)?;
        if live == ended {
            duckdb.run(&events.tables)?;
            let [rows, expected] = [rows, duckdb.run(theirs)?].map(|rows| rounded(rows, |_| true));
            same_rows(&format!("DuckDB's {what}"), &rows, &expected)?;
            compared += u64::from(!rows.is_empty());
        }
    }
    Ok(compared)
}

/// The rows of the live query after the last event, and after the end of its input.
fn live_rows(log: &Log, select: &str) -> Checked<[Table; 2]> {
    let query = log.catalog.query(&format!("{select} EMIT CHANGES"))?;
    let mut engine = Engine::new(&query, Limits::default());
    engine.advance(i64::MIN)?;
    for (position, (stream, time, data)) in (1..).zip(&log.events) {
        let (record_time, data) = (*time, data.as_bytes());
        engine.push(&Event { stream, position, record_time, data, ..Event::default() })?;
        engine.advance(record_time)?;
    }
    let mut changes = Vec::from_iter(iter::from_fn(|| engine.pop()));
    let live = fold(&query, &changes)?;
    engine.finish()?;
    changes.extend(iter::from_fn(|| engine.pop()));
    Ok([live, fold(&query, &changes)?])
}
