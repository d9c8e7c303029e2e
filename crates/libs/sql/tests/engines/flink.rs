//! Compares with the results of Apache Flink that `flink/record` wrote into the files beside it.

use std::collections::BTreeMap;

use quorate_sql::{Type, split};

use crate::run::{Checked, Log, Table, report, rounded, same_rows};

const REFERENCE: &str = include_str!("../../../../../docs/reference/sql.md");
const REFUSED: &str = "refused: ";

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

#[test]
fn functions_of_patterns_collections_and_json_and_the_rarer_types_equal_those_of_flink() {
    check_file(include_str!("flink/functions.txt"));
}

#[test]
fn the_examples_of_the_reference_run_on_flink_unless_they_say_otherwise() {
    let recorded: BTreeMap<_, _> = cases(include_str!("flink/examples.txt")).collect();
    let blocks = REFERENCE.split("```sql\n").skip(1).filter_map(|rest| rest.split("```").next());
    let (log, mut count) = (log(), 0);
    for example in blocks.flat_map(|block| block.split(";\n")) {
        let Some(piece) = split(example).pop().filter(|piece| piece.text.starts_with("SELECT"))
        else {
            continue;
        };
        let sql = piece.text.trim_end_matches("EMIT CHANGES").trim_end();
        let result =
            recorded.get(sql).unwrap_or_else(|| panic!("add to flink/examples.txt:\n{sql}"));
        assert_eq!(
            result.starts_with(REFUSED),
            example.contains("Not on Flink"),
            "{sql}\n{result}"
        );
        if !result.starts_with(REFUSED) {
            check(&log, sql, result).unwrap_or_else(|error| panic!("{sql}\n{error}"));
        }
        count += 1;
    }
    assert_eq!(count, recorded.len());
}

/// Each case begins with a comment that has the first and the last cell of its row.
#[test]
fn the_reference_lists_the_queries_that_flink_refuses_or_answers_differently() {
    let log = log();
    let mut table = "| Construct | Flink | Instead |\n|---|---|---|\n".to_owned();
    for (case, result) in cases(include_str!("flink/differences.txt")) {
        let (comment, sql) = case.split_once('\n').expect("a query follows the comment");
        let (construct, instead) =
            comment["-- ".len()..].split_once(" |").expect("it has two cells");
        let ours = log.final_rows(sql).unwrap_or_else(|error| panic!("{sql}\n{error}"));
        let is_refused = result.starts_with(REFUSED);
        let differs = is_refused || same_rows("", &ours, &rows(result)[1..].to_vec()).is_err();
        assert!(differs, "this is no difference: {sql}");
        table += &format!(
            "| {construct} | {} |{instead} |\n",
            if is_refused { "refuses it" } else { "other rows" }
        );
    }
    assert!(
        REFERENCE.contains(&format!("\n{table}\n")),
        "docs/reference/sql.md must have:\n\n{table}"
    );
}

fn log() -> Log {
    let events = include_str!("flink/events").lines().map(|line| {
        let (stream, data) = line.split_once(' ').expect("a line has a stream and data");
        (stream.to_owned(), 0, data.to_owned())
    });
    Log::new(include_str!("flink/sources.sql"), events.collect())
}

fn cases(file: &str) -> impl Iterator<Item = (&str, &str)> {
    file.split("\n\n")
        .map(|case| case.split_once("\n----\n").expect("flink/record has added a result"))
}

/// The types, then the rows.
fn rows(result: &str) -> Table {
    result.lines().map(|line| line.split(" | ").map(str::to_owned).collect()).collect()
}

fn check_file(file: &str) {
    let log = log();
    let failures = cases(file).filter_map(|(sql, result)| {
        check(&log, sql, result).err().map(|error| format!("{sql}\n{error}"))
    });
    report(failures.collect());
}

fn check(log: &Log, sql: &str, result: &str) -> Checked<()> {
    let mut theirs = rows(result);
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
