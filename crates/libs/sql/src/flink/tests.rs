//! The text of scripts, and the refusals. `tests/conformance/flink` runs such scripts on Flink.

use super::scalar::interval;
use crate::bind::{Catalog, Statement};

const SOURCES: &str = "
    CREATE SOURCE a (k STRING, n INT, f DOUBLE, d DECIMAL(38, 10), ts TIMESTAMP(3),
      pos BIGINT METADATA FROM 'position', WATERMARK FOR ts AS ts) FROM STREAM 'a';
    CREATE SOURCE b (k STRING PRIMARY KEY NOT ENFORCED, event_time TIMESTAMP(3) METADATA,
      WATERMARK FOR event_time AS event_time - INTERVAL '2' SECOND) FROM STREAM PREFIX 'b:';
    CREATE SOURCE many (ts TIMESTAMP(3), WATERMARK FOR ts AS ts) FROM STREAM PREFIX 'm.';
    CREATE SOURCE typed (n INT) FROM STREAM 'shop/typed' WITH ('types' = 'Paid');
    CREATE SOURCE lax (n INT) FROM STREAM 'lax' WITH ('on-error' = 'skip');
    CREATE SOURCE changing (n INT) FROM STREAM 'c' WITH ('format' = 'changes');
    CREATE SOURCE latest (k STRING, n INT, PRIMARY KEY (k)) FROM STREAM 'l' WITH ('format' = 'upsert');
    CREATE SOURCE single (f FLOAT) FROM STREAM 'single';
    CREATE SOURCE odd (n INT) FROM STREAM 'a b';
    CREATE VIEW hours AS SELECT * FROM TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '1' HOUR)";

fn translated(sql: &str) -> Result<String, String> {
    let mut catalog = Catalog::default();
    for piece in crate::parse::split(SOURCES) {
        catalog.define(piece.text).expect("the definition is valid");
    }
    let options = [("properties.bootstrap.servers".into(), "n:1".into())];
    let script = match catalog.statement(sql).expect(sql) {
        Statement::Insert { stream, query, .. } => query.to_flink(Some(&stream), &options),
        Statement::CreateMaterialized { query, .. } => query.to_flink(Some("out"), &options),
        _ => catalog.query(sql).expect(sql).to_flink(None, &options),
    };
    script.map_err(|error| error.to_string())
}

#[track_caller]
fn assert_has(sql: &str, parts: &[&str]) {
    let script = translated(sql).expect(sql);
    for part in parts {
        assert!(script.contains(part), "{part} is missing in:\n{script}");
    }
}

#[test]
fn a_script_has_its_sources_and_its_sink() {
    assert_has(
        "INSERT INTO STREAM 'out' SELECT k, window_end AS `end`, COUNT(*) AS n
        FROM TUMBLE(TABLE b, DESCRIPTOR(event_time), INTERVAL '100' MINUTE)
        GROUP BY k, window_start, window_end",
        &[
            "SET 'table.local-time-zone' = 'UTC';",
            "`event_time` TIMESTAMP(3) METADATA FROM 'timestamp'",
            "WATERMARK FOR `event_time_` AS `event_time_` - INTERVAL '2' SECOND",
            "'topic' = 'b',",
            "'properties.bootstrap.servers' = 'n:1'",
            "INTERVAL '100' MINUTE(3)))\nGROUP BY `k`, window_start, window_end",
            "`end` STRING,",
            "'sink.delivery-guarantee' = 'at-least-once'",
            "INSERT INTO `out`\nSELECT `k`, CAST(`window_end_` AS STRING), `COUNT`, MAP[",
        ],
    );
}

#[test]
fn what_flink_spells_differently_is_rewritten() {
    assert_has(
        "SELECT IF(n != 1, 'it''s', k) AS `value` FROM a",
        &[
            "CASE WHEN (`n` <> 1) THEN CAST('it''s' AS STRING) ELSE `k` END",
            "'scan.bounded.mode' = 'latest-offset'",
        ],
    );
    assert_has("SELECT * FROM many EMIT CHANGES", &[r"'topic-pattern' = 'm\..*'"]);
    assert_has("SELECT * FROM typed", &["'topic' = 'typed'", "'Record') IN ('Paid');"]);
    assert_eq!(interval(-500), "INTERVAL '-0.500' SECOND");
    assert_eq!(interval(100_500), "INTERVAL '100.500' SECOND(3, 3)");
}

#[test]
fn a_top_1_does_not_look_like_a_deduplication() {
    assert_has(
        "SELECT k, n FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY n) = 1",
        &["WHERE `#` BETWEEN 0 AND 1;"],
    );
    assert_has(
        "SELECT k, n FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY n) = 2",
        &["WHERE `#` <= 2;"],
    );
}

#[test]
fn an_offset_is_kept_where_flink_loses_no_rows() {
    assert_has(
        "SELECT k, window_end FROM TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '5' HOUR, INTERVAL '2' HOUR)",
        &["INTERVAL '5' HOUR, INTERVAL '2' HOUR))"],
    );
    assert_has(
        "SELECT COUNT(*)
        FROM CUMULATE(TABLE a, DESCRIPTOR(ts), INTERVAL '1' HOUR, INTERVAL '5' HOUR, INTERVAL '2' HOUR)
        GROUP BY window_start, window_end",
        &["INTERVAL '5' HOUR, INTERVAL '2' HOUR))"],
    );
}

#[test]
fn each_view_of_the_test_on_flink_is_written_as_upserts_and_read_back_with_its_columns() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/conformance/flink/views.sql");
    let mut catalog = Catalog::default();
    for piece in crate::parse::split(&std::fs::read_to_string(file).unwrap()) {
        let Statement::CreateMaterialized { name, query, .. } =
            catalog.statement(piece.text).expect(piece.text)
        else {
            catalog.define(piece.text).unwrap();
            continue;
        };
        let script = query.to_flink(Some("out"), &[]).expect(&name);
        assert!(script.contains("'connector' = 'upsert-kafka'"), "{script}");
        let statements = query.to_view_of_flink(&name, &format!("{name}-flink"));
        let (source, view) = statements.split_once(";\n").unwrap();
        catalog.define(source).expect(source);
        let Ok(Statement::CreateMaterialized { query: reader, .. }) = catalog.statement(view)
        else {
            panic!("{view}")
        };
        assert_eq!((reader.columns(), reader.key()), (query.columns(), query.key()), "{name}");
    }
}

#[test]
fn a_refusal_names_the_construct() {
    const CASES: &str = "
        SELECT TO_TIMESTAMP(k) FROM a → TO_TIMESTAMP of (STRING)
        SELECT CAST(k AS INT) FROM a → CAST of (STRING) to INT
        SELECT d * d FROM a → * of (DECIMAL(38, 10), DECIMAL(38, 10))
        SELECT k LIKE 'a_' FROM a → LIKE of
        SELECT SUBSTRING(k, n) FROM a → SUBSTRING of
        SELECT CAST(f AS FLOAT) FROM a → CAST of (DOUBLE) to FLOAT
        SELECT CAST(ts AS TIMESTAMP(0)) FROM a → CAST of (TIMESTAMP(3)) to TIMESTAMP(0)
        SELECT TIME '12:00:00' FROM a → the type TIME(0)
        SELECT MAP[k, n]['x'] FROM a → [] of (MAP<STRING, INT>, STRING)
        SELECT (n, k) IN ((1, 'x')) FROM a → IN of (ROW<
        SELECT k SIMILAR TO 'x' FROM a → SIMILAR TO of
        SELECT TO_TIMESTAMP_LTZ(k) FROM a → TO_TIMESTAMP_LTZ of (STRING)
        SELECT pos FROM a → the column `pos` of `a`
        SELECT PROCTIME() FROM a → PROCTIME()
        SELECT NOW() FROM a → CURRENT_TIMESTAMP, NOW()
        SELECT n FROM a WHERE k IN (SELECT k FROM b) → a subquery
        SELECT (SELECT COUNT(*) FROM b WHERE b.k = a.k) FROM a → a subquery
        SELECT x FROM a, UNNEST(ARRAY[n, 1]) AS x → UNNEST
        SELECT k, COUNT(*) FROM a GROUP BY GROUPING SETS (k, (k, n)) → UNNEST, GROUPING SETS
        SELECT RANK() OVER (ORDER BY n) FROM a → OVER in another order
        SELECT LISTAGG(k) FROM a GROUP BY n → ARRAY_AGG
        SELECT STDDEV(n) FROM a GROUP BY k → STDDEV_SAMP
        SELECT * FROM a MATCH_RECOGNIZE (ORDER BY ts MEASURES n AS n PATTERN (A)) → MATCH_RECOGNIZE
        SELECT k FROM TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '1' DAY, ZONE => 'CET') → ZONE of a window
        SELECT CONVERT_TZ(k, 'UTC', 'CET') FROM a → CONVERT_TZ of
        SELECT * FROM lax → 'on-error' = 'skip' of `lax`
        SELECT * FROM changing → 'format' = 'changes' of `changing`
        SELECT * FROM odd → the stream 'a b'
        INSERT INTO STREAM 'out' SELECT * FROM typed → the stream 'out'
        INSERT INTO STREAM 'out' SELECT COUNT(*) FROM a GROUP BY k → a view, or a result that updates, without a visible key
        CREATE MATERIALIZED VIEW v AS SELECT n FROM a → a view, or a result that updates, without a visible key
        CREATE MATERIALIZED VIEW v AS SELECT c, COUNT(*) FROM (SELECT COUNT(*) AS c FROM a GROUP BY k) GROUP BY c → the key `c`
        CREATE MATERIALIZED VIEW v AS SELECT k FROM a GROUP BY k HAVING SUM(n) > 9 → a condition on an aggregate
        CREATE MATERIALIZED VIEW v AS SELECT k FROM a GROUP BY k HAVING COUNT(*) < 9 → a condition on an aggregate
        CREATE MATERIALIZED VIEW v AS SELECT a.k, COUNT(*) FROM a JOIN latest USING (n) GROUP BY a.k → a FULL JOIN, or an inner join
        CREATE MATERIALIZED VIEW v (PRIMARY KEY (r)) AS SELECT k, ROW_NUMBER() OVER (ORDER BY s, k) AS r FROM (SELECT k, SUM(n) AS s FROM a GROUP BY k) QUALIFY r <= 3 → EXCEPT or INTERSECT that updates, or a top-N
        CREATE MATERIALIZED VIEW v AS SELECT l.n, COUNT(*) FROM a LEFT JOIN latest l USING (k) GROUP BY l.n → the key `n`
        SELECT * FROM HOP(TABLE many, DESCRIPTOR(ts), INTERVAL '1' DAY, INTERVAL '2' DAY) EMIT CHANGES → event time
        SELECT k FROM a ORDER BY k → ORDER BY
        SELECT COUNT(*) FROM a → an aggregate without GROUP BY
        SELECT SUM(f) FROM single → the type FLOAT
        SELECT AVG(CAST(n AS FLOAT)) > 0 FROM a → CAST of (INT) to FLOAT
        SELECT SUM(f) FROM a GROUP BY k → SUM of a DOUBLE
        SELECT SUM(n) OVER (ORDER BY ts) FROM a → OVER
        SELECT k FROM a ORDER BY n LIMIT 3 EMIT CHANGES → a top-N or LIMIT that does not sort by `k`
        SELECT n, ROW_NUMBER() OVER (ORDER BY n) AS r FROM a QUALIFY r <= 3 AND r IN (1) → this condition on ROW_NUMBER()
        SELECT n, ROW_NUMBER() OVER (ORDER BY n) AS r FROM a QUALIFY r <= 3 AND r <> 2 → this condition on ROW_NUMBER()
        SELECT DISTINCT window_start, window_end FROM TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '1' DAY, INTERVAL '-1' HOUR) → GROUP BY or DISTINCT
        SELECT DISTINCT window_start, window_end FROM HOP(TABLE a, DESCRIPTOR(ts), INTERVAL '1' DAY, INTERVAL '2' DAY, INTERVAL '1' HOUR) → GROUP BY or DISTINCT
        SELECT SUM(n) FROM CUMULATE(TABLE a, DESCRIPTOR(ts), INTERVAL '1' DAY, INTERVAL '2' DAY, INTERVAL '1' HOUR) GROUP BY window_start, window_end → GROUP BY or DISTINCT
        SELECT n FROM a JOIN b FOR SYSTEM_TIME AS OF a.ts ON a.k = b.k → FOR SYSTEM_TIME
        SELECT COUNT(*) FROM hours WHERE ts > window_start GROUP BY window_start, window_end → GROUP BY of";
    for case in CASES.trim().lines() {
        let (sql, construct) = case.split_once(" → ").unwrap();
        let error = translated(sql).expect_err(sql);
        assert!(error.starts_with(&format!("cannot translate {construct}")), "{sql}: {error}");
    }
}
