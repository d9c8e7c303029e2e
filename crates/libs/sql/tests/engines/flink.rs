//! Compares with the results of Apache Flink that `flink/record` wrote into the files beside it.

use quorate_sql::Type;

use crate::run::{Checked, Log, Table, report, rounded, same_rows};

#[test]
fn windows_equal_those_of_flink() {
    check_file(include_str!("flink/windows.txt"));
}

#[test]
fn windows_drop_the_same_late_rows_as_flink() {
    check_file(include_str!("flink/late.txt"));
}

#[test]
fn joins_equal_those_of_flink() {
    check_file(include_str!("flink/joins.txt"));
}

#[test]
fn ranks_and_over_windows_equal_those_of_flink() {
    check_file(include_str!("flink/ranks.txt"));
}

#[test]
fn times_in_other_zones_equal_those_of_flink() {
    check_file(include_str!("flink/zones.txt"));
}

#[test]
fn patterns_match_the_same_rows_as_in_flink() {
    check_file(include_str!("flink/patterns.txt"));
}

#[test]
fn aggregates_grouping_sets_and_subqueries_equal_those_of_flink() {
    check_file(include_str!("flink/aggregates.txt"));
}

#[test]
fn functions_and_casts_equal_those_of_flink() {
    check_file(include_str!("flink/scalars.txt"));
}

fn check_file(file: &str) {
    let events = include_str!("flink/events").lines().map(|line| {
        let (stream, data) = line.split_once(' ').expect("a line has a stream and data");
        (stream.to_owned(), 0, data.to_owned())
    });
    let log = Log::new(include_str!("flink/sources.sql"), events.collect());
    let failures = file.split("\n\n").filter_map(|case| {
        let (sql, result) = case.split_once("\n----\n").expect("flink/record has added a result");
        check(&log, sql, result).err().map(|error| format!("{sql}\n{error}"))
    });
    report(failures.collect());
}

fn check(log: &Log, sql: &str, result: &str) -> Checked<()> {
    let mut theirs: Table =
        result.lines().map(|line| line.split(" | ").map(str::to_owned).collect()).collect();
    let types = theirs.remove(0);
    assert!(!theirs.is_empty(), "an empty result proves little: {sql}");
    let query = log.catalog.query(sql)?;
    let round = |table| rounded(table, |column| query.columns()[column].ty == Type::Double);
    let theirs = round(theirs);
    same_rows("final rows", &round(log.final_rows(sql)?), &theirs)?;
    same_rows("changes", &round(log.folded_changes(sql)?), &theirs)?;
    let ours = query.columns().iter().map(|column| column.ty.to_string()).collect();
    same_rows("types", &vec![ours], &vec![types])
}
