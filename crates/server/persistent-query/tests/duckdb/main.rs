//! Runs the generated queries of `quorate-sql` as materialized views, across kills of their owner and
//! restores, and compares their rows with DuckDB's result at the end of each atomic write that they show.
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
mod steps;

use std::{env, iter};

use duck::DuckDb;
use events::Events;
use expressions::{Dice, dialects};
use node::{Node, event};
use queries::generate;
use quorate_sql::{Engine, Event, Limits};
use run::{Checked, Log, Table, fold, report, rounded, same_rows};

const SEEDS: u64 = 40;

const EVENTS: usize = 70;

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
        match check(seed, &dice, &mut duckdb, [&ours, &theirs]) {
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
fn check(seed: u64, dice: &Dice, duckdb: &mut DuckDb, [ours, theirs]: [&str; 2]) -> Checked<u64> {
    let write = dice.pick(&[2, 7, 14, 35]);
    let log = Events::first(EVENTS, write, seed).log;
    let mut node = Node::new();
    let query = log.catalog.query(&format!("{ours} EMIT CHANGES"))?;
    query.definitions().iter().try_for_each(|source| node.sql(source))?;
    node.sql(&format!("CREATE MATERIALIZED VIEW v AS {ours}"))?;
    let mut compared = 0;
    let mut writes = log.events.chunks(write);
    let mut last = None;
    while last.as_ref().is_none_or(|(position, _)| *position < EVENTS as u64) {
        if dice.one_in(2)
            && let Some(events) = writes.next()
        {
            let time = events[0].1;
            node.append(time, events.iter().map(|(stream, _, data)| event(stream, data)).collect());
        }
        node.step_or_fail(dice)?;
        let Some((position, rows)) = node.news("v", &mut last)? else { continue };
        let what = format!("rows at {position}");
        if !(position as usize).is_multiple_of(write) {
            return Err(format!("{what}, inside a write of {write}").into());
        }
        let events = Events::first(position as usize, write, seed);
        let [live, ended] = live_rows(&events.log, ours)?;
        same_rows(&what, &rows, &live)?;
        if live != ended && !node.omissions("v", position)?.open_windows {
            return Err(format!("{what} lack open windows silently").into());
        } else if live == ended && position > 0 {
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
