//! Compares the results of generated queries with those that DuckDB computes from the final data.

use std::env;

use crate::duck::DuckDb;
use crate::events::Events;
use crate::expressions::{Dice, dialects};
use crate::queries::{Generated, generate};
use crate::run::{Checked, Log, report, rounded, same_rows};

const SEEDS: u64 = 600;

/// So many consecutive seeds share their events.
const QUERIES_PER_LOG: u64 = 25;

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn generated_queries_give_the_results_of_duckdb() {
    let Some(mut duckdb) = DuckDb::start() else { return };
    let setting = |name, default| env::var(name).map_or(default, |n| n.parse().expect("a number"));
    let first = setting("QUORATE_SQL_FIRST", 0);
    let seeds: Vec<u64> = (first..first + setting("QUORATE_SQL_SEEDS", SEEDS)).collect();
    let mut failures = Vec::new();
    let mut sizes = Vec::new();
    for seeds in seeds.chunk_by(|a, b| a / QUERIES_PER_LOG == b / QUERIES_PER_LOG) {
        let events = Events::generate(seeds[0] / QUERIES_PER_LOG);
        duckdb.run(&events.tables).expect("the events can be loaded");
        for &seed in seeds {
            let Generated { select, order, must_end } = generate(&Dice::new(seed), events.late);
            let [ours, theirs] = dialects(&select);
            match check(&events.log, &mut duckdb, [&ours, &theirs], order, must_end) {
                Ok(rows) => sizes.push(rows),
                Err(error) => failures
                    .push(format!("QUORATE_SQL_FIRST={seed} QUORATE_SQL_SEEDS=1\n{ours}\n{error}")),
            }
            if seeds.len() == 1 {
                println!("For DuckDB:\n{}\n{theirs}", events.tables);
            }
        }
    }
    report(failures);
    let empty = sizes.iter().filter(|rows| **rows == 0).count();
    println!("{} queries, {empty} empty, {} rows", sizes.len(), sizes.iter().sum::<usize>());
    assert!(empty <= 5 + sizes.len() / 6, "{empty} results are empty, which proves little");
}

#[test]
fn joins_in_any_written_order_and_subqueries_over_them_give_the_results_of_duckdb() {
    let Some(mut duckdb) = DuckDb::start() else { return };
    let events = Events::first(24, 1, 0);
    duckdb.run(&events.tables).expect("the events can be loaded");
    let mut rows = 0;
    for seed in 0..48 {
        let dice = Dice::new(seed);
        let mut tables = vec!["a w", "b x", "a y", "b z"];
        let from =
            [3, 2, 1, 0].map(|last| tables.remove(dice.between(0, last) as usize)).join(", ");
        let joins = dice.pick(&[
            "w.k = x.k AND x.ok = y.ok AND y.k = z.k",
            "w.k = x.k AND w.k + x.k = y.k AND z.ok = w.ok AND z.n < y.n",
            "w.k = x.k AND y.k = z.k AND w.n < z.n",
        ]);
        let subquery = dice.pick(&[
            "TRUE",
            "w.n >= (SELECT MIN(c.n) FROM b c WHERE c.k = w.k)",
            "x.k > 0 AND (SELECT COUNT(*) FROM a c WHERE c.n < x.n + z.n) > 2",
        ]);
        let sql = format!("SELECT w.pos, x.n, y.s, z.pos FROM {from} WHERE {joins} AND {subquery}");
        let checked = check(&events.log, &mut duckdb, [&sql, &sql], None, false);
        rows += checked.unwrap_or_else(|error| panic!("{sql}\n{error}"));
    }
    assert!(rows > 500, "{rows} rows prove little");
}

#[test]
fn the_default_seeds_have_each_construct() {
    const CONSTRUCTS: &str = "UNNEST, LATERAL, GROUPING SETS, ROLLUP, CUBE, NOT IN (SELECT, NOT EXISTS, ALL (SELECT, \
        ANY (SELECT, INTERSECT ALL, INTERSECT SELECT, EXCEPT ALL, EXCEPT SELECT, DENSE_RANK, NTILE, PERCENT_RANK, \
        CUME_DIST, FIRST_VALUE, LAST_VALUE, STDDEV, VAR_, PERCENTILE(, PERCENTILE_DISC, LISTAGG, ARRAY_AGG, COLLECT, \
        FOLLOWING, GROUPS, SIMILAR TO, CURRENT_TIMESTAMP, CURRENT_WATERMARK, b FOR SYSTEM_TIME";
    let ours = |seed| dialects(&generate(&Dice::new(seed), false).select)[0].clone();
    let all: String = (0..SEEDS).map(ours).collect();
    let missing: Vec<_> =
        CONSTRUCTS.split(", ").filter(|construct| !all.contains(construct)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn a_row_that_updates_is_retracted_with_the_time_that_it_was_given() {
    let log = Events::generate(0).log;
    let rows = |time| {
        log.folded_changes(&format!("SELECT k, COUNT(*), {time} FROM a GROUP BY k")).unwrap()
    };
    assert_eq!(rows("NOW()"), rows("MAX(pt)"));
}

/// Returns the number of rows.
fn check(
    log: &Log,
    duckdb: &mut DuckDb,
    [ours, theirs]: [&str; 2],
    order: Option<String>,
    must_end: bool,
) -> Checked<usize> {
    // DuckDB has other rules for the types of numbers; ours are compared with Flink's.
    let round = |table| rounded(table, |_| true);
    let expected = round(duckdb.run(theirs)?);
    same_rows("final rows", &round(log.final_rows(ours)?), &expected)?;
    if !must_end {
        same_rows("changes", &round(log.folded_changes(ours)?), &expected)?;
    }
    if let Some(order) = order {
        let ours = round(log.final_rows(&format!("{ours} {order}"))?);
        let theirs = round(duckdb.run(&format!("{theirs} {order}"))?);
        if ours != theirs {
            return Err(format!("{order} gives {ours:?} instead of {theirs:?}").into());
        }
    }
    Ok(expected.len())
}
