//! Tests of OR REPLACE, statement sets, the forms of INSERT, and the statements of other systems.

use crate::{Catalog, Statement, is_read_only, is_stored, split};

fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    catalog.define("CREATE SOURCE t (n INT) FROM STREAM 'in'").unwrap();
    catalog.define("CREATE TEMPORARY VIEW v COMMENT 'all' AS SELECT * FROM t").unwrap();
    catalog
}

#[test]
fn a_view_reads_the_replaced_source_and_never_itself() {
    let mut catalog = catalog();
    catalog.define("CREATE OR REPLACE SOURCE t (m INT) FROM STREAM 'in'").unwrap();
    assert_eq!(catalog.query("SELECT * FROM v").unwrap().columns()[0].name, "m");
    catalog.define("CREATE VIEW w AS SELECT * FROM v").unwrap();
    let cycle = catalog.define("CREATE OR REPLACE VIEW v AS SELECT * FROM w").unwrap_err();
    assert_eq!(cycle.message, "`v` would read itself; choose another name");
}

#[test]
fn a_statement_set_stays_together_and_names_its_queries() {
    let members = [
        ("a", "INSERT INTO a SELECT 'é;' FROM v"),
        ("a_2", "insert into STREAM 'a'\r\n  SELECT CASE WHEN n > 0 THEN n END FROM t"),
        ("q", "CREATE QUERY q AS INSERT INTO a SELECT n FROM t"),
    ];
    let body = members.map(|(_, sql)| sql).join("; -- END;\n");
    for opening in ["EXECUTE STATEMENT SET\nBEGIN", "begin statement set;"] {
        let set = format!("{opening} {body}; end");
        let script = format!("SELECT 1; {set}; SELECT 2;");
        assert!(split(&script).iter().map(|piece| piece.text).eq(["SELECT 1", &set, "SELECT 2"]));
        assert!(split(&script).iter().all(|piece| piece.complete));
        assert!(!split(&format!("{opening} {body};"))[0].complete);
        assert!(is_stored(&set) && !is_read_only(&set).unwrap());
        let Ok(Statement::Set(found)) = catalog().statement(&set) else { panic!("{set}") };
        assert_eq!(found, members.map(|(name, sql)| (name.to_owned(), sql.to_owned())));
    }
    let wrong =
        "BEGIN STATEMENT SET;\nINSERT INTO a SELECT 1;\nINSERT INTO b SELECT m FROM t;\nEND";
    assert_eq!(
        catalog().statement(wrong).map(drop).map_err(|error| (error.line, error.column)),
        Err((3, 22))
    );
}

#[test]
fn an_insert_can_name_its_columns() {
    for (sql, name) in
        [("INSERT INTO s (k) SELECT n FROM t", "k"), ("INSERT INTO s (SELECT n FROM t)", "n")]
    {
        assert_eq!(catalog().query(sql).unwrap().columns()[0].name, name);
    }
}

#[test]
fn what_is_not_supported_is_refused_by_name() {
    for (sql, start) in [
        ("CREATE TEMPORARY TABLE x (n INT) WITH ('connector' = 'kafka')", "CREATE TABLE is not"),
        (
            "create or replace table x AS SELECT 1",
            "CREATE TABLE is not supported; use CREATE SOURCE",
        ),
        ("CREATE TEMPORARY SYSTEM FUNCTION f AS 'F'", "CREATE SYSTEM FUNCTION is not"),
        ("CREATE TRIGGER x", "CREATE TRIGGER is not"),
        ("CREATE OR REPLACE QUERY q AS INSERT INTO s SELECT 1", "CREATE OR REPLACE QUERY is not"),
        ("ALTER VIEW v RENAME TO w", "ALTER is not"),
        ("UPDATE t SET n = 1", "UPDATE is not"),
        ("DELETE FROM t", "DELETE is not"),
        ("SET 'table.local-time-zone' = 'UTC'", "SET is not"),
        ("USE CATALOG c", "USE is not"),
        ("SHOW TABLES", "SHOW TABLES is not supported; use SHOW STREAMS"),
        ("SHOW USER FUNCTIONS", "SHOW USER FUNCTIONS is not"),
        ("SHOW PARTITIONS t", "SHOW PARTITIONS is not"),
        ("BEGIN", "BEGIN is not"),
        ("SUBSCRIBE v", "SUBSCRIBE is not supported; use SELECT * FROM name EMIT CHANGES"),
        ("REFRESH MATERIALIZED VIEW v", "REFRESH is not supported; a materialized view is always"),
        ("SELECT * FROM t SINCE NOW() EMIT CHANGES", "SINCE needs EMIT CHANGES before it"),
        ("EXPLAIN ANALYZE SELECT 1", "EXPLAIN ANALYZE is not"),
        ("INSERT OVERWRITE s SELECT 1", "INSERT OVERWRITE is not"),
        ("INSERT INTO t SELECT 1", "INSERT INTO the source or view `t` is not"),
        ("INSERT INTO s (a, b) SELECT 1", "2 columns are named, but the query has 1"),
        ("INSERT INTO s (a, a) SELECT 1, 2", "the column `a` is named twice"),
        ("BEGIN STATEMENT SET; SELECT 1; END", "a STATEMENT SET contains only INSERT"),
        ("BEGIN STATEMENT SET; INSERT INTO s SELECT 1;", "the STATEMENT SET has no END"),
    ] {
        let message = catalog().statement(sql).expect_err(sql).message;
        assert!(message.starts_with(start), "{sql}: {message}");
    }
}

#[test]
fn a_persistent_query_without_a_source_is_noted() {
    let notes = |sql| catalog().query(sql).unwrap().notes().join("");
    assert!(notes("INSERT INTO m (a, b) VALUES (7, 'x')").contains("`quorate events append`"));
    assert_eq!(notes("INSERT INTO m SELECT * FROM v") + &notes("VALUES (7)"), "");
}

#[test]
fn an_insert_with_the_name_of_a_source_is_advised_to_append_or_to_name_its_query() {
    for sql in ["INSERT INTO t VALUES (1)", "INSERT INTO STREAM 't' (n) VALUES (1)"] {
        let message = catalog().statement(sql).expect_err(sql).message;
        assert!(message.contains("`quorate events append`"), "{message}");
        assert!(message.contains("CREATE QUERY name AS"), "{message}");
    }
    // The name of a temporary view is free in the cluster.
    for sql in
        ["CREATE QUERY q AS INSERT INTO STREAM 't' VALUES (1)", "INSERT INTO STREAM 'v' VALUES (1)"]
    {
        catalog().statement(sql).expect(sql);
    }
}
