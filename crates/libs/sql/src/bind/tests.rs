//! Tests of the front end.
//!
//! In `plans.sql` and `errors.sql`, the lines that begin with `--|` are the expected outcome of the
//! statement above them. A failure prints the actual outcome in the same form.

mod limits;
mod parameters;
mod results;
mod semantics;
mod statements;
mod views;

use crate::{Catalog, Object, Statement, split};

const PLANS: &str = include_str!("tests/plans.sql");
const ERRORS: &str = include_str!("tests/errors.sql");

fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    let script = "
        CREATE SOURCE a (k INT, v BIGINT, ts TIMESTAMP(3), note STRING, p AS PROCTIME(),
            WATERMARK FOR ts AS ts - INTERVAL '5' SECOND) FROM STREAM a;
        CREATE SOURCE b (k BIGINT PRIMARY KEY NOT ENFORCED, w INT, ts TIMESTAMP(3), p AS PROCTIME())
            FROM STREAM 'b' WATERMARK FOR ts AS ts - INTERVAL '5' SECOND;
        CREATE SOURCE orders (twice AS amount * 2, amount DECIMAL(10, 2) NOT NULL,
            customer ROW<name STRING, tags ARRAY<STRING>> COMMENT 'nested',
            ts TIMESTAMP(3) WITH LOCAL TIME ZONE METADATA FROM 'event_time' VIRTUAL, WATERMARK FOR ts AS ts)
            FROM STREAM PREFIX 'order-' WITH ('types' = 'A, B', 'allowed-lateness' = '1 min');
        CREATE VIEW wa AS SELECT * FROM TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '10' SECOND);
        CREATE VIEW wb AS SELECT * FROM TUMBLE(TABLE b, DESCRIPTOR(ts), INTERVAL '10' SECOND);
        CREATE VIEW counts (k, s, e, t, n) AS SELECT k, window_start, window_end, window_time, COUNT(*)
            FROM wa GROUP BY k, window_start, window_end, window_time;
        CREATE VIEW ranked AS SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) n FROM a;
        CREATE VIEW newest AS SELECT k, v, ts FROM a
            QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) = 1";
    split(script).iter().for_each(|piece| catalog.define(piece.text).unwrap());
    catalog
}

fn compare(script: &str, outcome: impl Fn(&str) -> String) {
    let mut wrong = String::new();
    for piece in split(script) {
        let after = script[piece.offset + piece.text.len()..].lines().skip(1);
        let actual = outcome(piece.text);
        if !after.map_while(|line| line.strip_prefix("--| ")).eq(actual.lines()) {
            wrong += &format!("{};\n--| {}\n\n", piece.text, actual.replace('\n', "\n--| "));
        }
    }
    assert!(wrong.is_empty(), "these outcomes differ:\n\n{wrong}");
}

#[test]
fn queries_get_the_expected_plans() {
    let catalog = catalog();
    for plans in [PLANS, include_str!("tests/plans-2.sql")] {
        compare(plans, |sql| {
            catalog.query(sql).map_or_else(|error| error.to_string(), |query| query.explain())
        });
    }
}

#[test]
fn patterns_get_the_expected_plans_and_errors() {
    let catalog = catalog();
    compare(include_str!("tests/patterns.sql"), |sql| {
        catalog.query(sql).map_or_else(|error| error.to_string(), |query| query.explain())
    });
}

#[test]
fn errors_name_the_position_and_what_was_expected() {
    let catalog = catalog();
    compare(ERRORS, |sql| {
        catalog.statement(sql).map_or_else(|error| error.to_string(), |_| "accepted".into())
    });
}

#[test]
fn scripts_are_split_only_outside_of_quotes_and_comments() {
    let script = "; é 'a;''b' `;` -- c;\n x /* ; */ ;\n-- only a comment\n; y 'open; ";
    let pieces: Vec<_> =
        split(script).iter().map(|piece| (piece.text, piece.offset, piece.complete)).collect();
    let last = script.find("y '").unwrap();
    assert_eq!(pieces, [("é 'a;''b' `;` -- c;\n x", 2, true), ("y 'open; ", last, false)]);
    assert!(split(" -- nothing").is_empty());
    assert!(!split("/* open;")[0].complete);
}

#[test]
fn statements_without_a_query_keep_their_arguments() {
    for (sql, expected) in [
        (
            "drop view if exists v;",
            r#"Drop { object: View, name: "v", if_exists: true, temporary: false }"#,
        ),
        ("show streams", "ShowStreams"),
        ("SHOW QUERIES", "Show(Query)"),
        ("SHOW CREATE SOURCE `a b`", r#"ShowCreate("a b")"#),
        ("DESC a", r#"Describe("a")"#),
        ("DESCRIBE stream;", r#"Describe("stream")"#),
        ("DESCRIBE STREAM 'a-1'", r#"DescribeStream("a-1")"#),
        ("PAUSE QUERY 'out-1'", r#"Pause("out-1")"#),
        ("RESUME QUERY q WITH ('a' = 'b')", r#"Resume { name: "q", options: [("a", "b")] }"#),
    ] {
        assert_eq!(format!("{:?}", Catalog::default().statement(sql).unwrap()), expected);
    }
}

#[test]
fn a_query_can_be_planned_again_from_its_definitions() {
    let sql = "INSERT INTO STREAM 'out' SELECT n FROM counts, orders, a";
    let Ok(Statement::Insert { name, query, uses, .. }) = catalog().statement(sql) else {
        panic!()
    };
    assert_eq!(name, "out");
    assert_eq!(uses, ["a", "wa", "counts", "orders"]);
    let [first, second] = &query.selections()[..] else { panic!("one selection for each source") };
    assert!(first.matches("a", None, "C") && second.matches("order-1", None, "B"));
    assert!(!second.matches("order-1", None, "C"));
    let mut fresh = Catalog::default();
    query.definitions().iter().for_each(|sql| fresh.define(sql).unwrap());
    assert_eq!(fresh.query(sql).unwrap().plan, query.plan);
}

#[test]
fn a_plain_create_replaces_no_definition() {
    let mut catalog = catalog();
    let sql = "CREATE VIEW orders AS SELECT 1";
    assert!(matches!(catalog.statement(sql), Ok(Statement::Create { object: Object::View, .. })));
    assert_eq!(catalog.define(sql).unwrap_err().message, "`orders` already exists");
    catalog.define("CREATE VIEW IF NOT EXISTS orders AS SELECT 1").unwrap();
    let remarks: Vec<_> =
        catalog.describe("orders").unwrap().into_iter().map(|column| column.1).collect();
    let time = "METADATA FROM 'event_time', WATERMARK with a delay of 0ms";
    assert_eq!(remarks, ["AS amount * 2", "NOT NULL", "", time]);
}

#[test]
fn the_examples_of_the_reference_are_valid() {
    let reference = std::fs::read_to_string("../../../docs/reference/sql.md").unwrap();
    let blocks = reference.split("```sql\n").skip(1).filter_map(|rest| rest.split("```").next());
    let pieces: Vec<_> = blocks.flat_map(split).collect();
    assert!(pieces.len() > 10);
    let mut catalog = Catalog::default();
    for piece in pieces {
        if let Statement::Create { .. } = catalog.statement(piece.text).expect(piece.text) {
            catalog.define(piece.text).unwrap();
        }
    }
}
