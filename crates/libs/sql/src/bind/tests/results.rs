//! Runs the plans that a wrong rewrite would change. The expected rows were worked out by hand.

use super::catalog;
use crate::{Engine, Event, Limits, Query, RunError, Value};

/// In the order of the log: the stream, `k`, `v` or `w`, and `ts` in seconds.
const EVENTS: [(&str, i64, i64, i64); 8] = [
    ("b", 1, 100, 0),
    ("a", 1, 10, 2),
    ("a", 1, 30, 1),
    ("a", 2, 20, 3),
    ("a", 1, 5, 4),
    ("b", 1, 200, 3),
    ("b", 3, 300, 11),
    ("a", 1, 40, 12),
];

/// The rows as sorted text, with `-` for NULL.
pub(super) fn try_rows(query: &Query) -> Result<String, RunError> {
    let mut engine = Engine::new(query, Limits::default());
    for ((stream, k, v, seconds), position) in EVENTS.into_iter().zip(1_u64..) {
        let data = format!(r#"{{"k":{k},"v":{v},"w":{v},"ts":{}}}"#, seconds * 1000);
        let record_time = position.cast_signed() * 1000;
        engine.push(&Event {
            stream,
            position,
            record_time,
            data: data.as_bytes(),
            ..Event::default()
        })?;
    }
    engine.finish()?;
    let mut rows = Vec::new();
    while let Some(change) = engine.pop() {
        assert!(change.kind.adds() || query.is_updating());
        let text =
            |value: &Value| if let Value::Int(n) = value { n.to_string() } else { "-".into() };
        rows.push(change.row.iter().map(text).collect::<Vec<_>>().join(" "));
    }
    rows.sort();
    Ok(rows.join(", "))
}

#[track_caller]
fn gives(sql: &str, expected: &str) {
    assert_eq!(try_rows(&catalog().query(sql).unwrap()).unwrap(), expected);
}

#[test]
fn a_filter_never_passes_an_operator_whose_other_rows_it_would_change() {
    gives("SELECT v, n FROM ranked WHERE n <= 2 AND v < 40", "20 1, 30 2");
    gives("SELECT s FROM (SELECT v, SUM(v) OVER (ORDER BY ts) s FROM a) WHERE v = 20", "60");
    gives("SELECT v FROM a LEFT JOIN b ON a.k = b.k WHERE w IS NULL", "20");
    gives(
        "SELECT w, v FROM a RIGHT JOIN b ON a.k = b.k AND w = 100 AND v = 5",
        "100 5, 200 -, 300 -",
    );
    gives("SELECT COUNT(*) FROM a HAVING 1 = 0", "");
    gives("SELECT v FROM a JOIN b FOR SYSTEM_TIME AS OF a.ts ON a.k = b.k WHERE w = 100", "10, 30");
    gives(
        "SELECT COUNT(*) FROM SESSION(TABLE a, DESCRIPTOR(ts), INTERVAL '2' SECOND)
         WHERE v IN (30, 5) GROUP BY k, window_start, window_end",
        "2",
    );
}

#[test]
fn a_final_result_evaluates_no_padded_row_that_finds_a_partner_later() {
    for join in ["a LEFT JOIN b", "b RIGHT JOIN a", "a FULL JOIN b"] {
        let (a, b) = ("(SELECT * FROM a WHERE v = 10) a", "(SELECT * FROM b WHERE w = 200) b");
        let join = join.replace('a', "@").replace('b', b).replace('@', a);
        gives(&format!("SELECT 400 / COALESCE(w, 0) FROM {join} USING (k)"), "2");
    }
}

#[test]
fn limits_of_row_numbers_keep_their_meaning() {
    gives("SELECT v FROM ranked WHERE n = 2", "30");
    gives("SELECT v, n FROM ranked WHERE 2 > n", "20 1, 40 1");
    gives("SELECT v FROM ranked WHERE n < 1", "");
    gives("SELECT * FROM (SELECT v FROM a ORDER BY ts LIMIT 2 OFFSET 1)", "10, 20");
    gives("SELECT * FROM (SELECT v FROM a LIMIT 0)", "");
    for (order, sums) in [("ts", "50"), ("p", "30")] {
        let first = format!(
            "SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY {order}) = 1"
        );
        gives(
            &format!("SELECT SUM(v) FROM ({first}) GROUP BY TUMBLE(ts, INTERVAL '1' HOUR)"),
            sums,
        );
    }
}

#[test]
fn windows_can_be_aggregated_and_joined_again() {
    gives("SELECT s, e, MAX(n) FROM counts GROUP BY e, s", "0 10000 3, 10000 20000 1");
    gives("SELECT SUM(n) FROM counts GROUP BY TUMBLE(t, INTERVAL '20' SECOND)", "5");
    gives(
        "SELECT COUNT(*), COUNT(w) FROM wa LEFT JOIN wb USING (k, window_start, window_end)
         GROUP BY window_start, window_end",
        "1 0, 7 6",
    );
    gives(
        "SELECT w, n FROM b, counts c WHERE b.k = c.k AND ts >= e - INTERVAL '10' SECOND AND ts < e",
        "100 3, 200 3",
    );
}

#[test]
fn joins_keep_their_columns_and_bounds() {
    gives("SELECT DISTINCT k, a.k, b.k FROM a FULL JOIN b USING (k)", "1 1 1, 2 2 -, 3 - 3");
    gives("SELECT v, w FROM a JOIN b ON w = v * 10 AND a.k <= b.k", "10 100, 30 300");
    gives("SELECT v FROM a, b WHERE a.ts < b.ts AND b.ts - INTERVAL '2' SECOND < a.ts", "10");
    gives("SELECT v FROM b JOIN newest FOR SYSTEM_TIME AS OF b.ts USING (k)", "10");
    gives("SELECT w FROM a JOIN b FOR SYSTEM_TIME AS OF a.p USING (k) WHERE v = 5", "100");
    gives(
        "SELECT COUNT(*) FROM (SELECT k FROM a UNION SELECT k FROM b UNION ALL VALUES 1), b",
        "12",
    );
}

#[test]
fn keys_can_be_named_by_alias_or_number_and_a_column_has_priority() {
    gives("SELECT v / 20 AS size, COUNT(*) AS n FROM a GROUP BY size HAVING n > 1", "0 2, 1 2");
    gives("SELECT v / 20, COUNT(*) FROM a GROUP BY 1", "0 2, 1 2, 2 1");
    gives("SELECT k * 0 AS k, COUNT(*) FROM a GROUP BY k", "0 1, 0 4");
    gives(
        "SELECT (SELECT MAX(w) FROM b WHERE b.k = a.k) AS m, COUNT(*) FROM a GROUP BY m",
        "- 1, 200 4",
    );
}

#[test]
fn the_empty_grouping_set_has_a_row_without_input() {
    gives("SELECT k, COUNT(*) FROM a WHERE v < 0 GROUP BY ROLLUP (k)", "- 0");
    gives("SELECT COUNT(*), GROUP_ID() FROM a GROUP BY GROUPING SETS ((), ())", "5 0, 5 1");
    gives("SELECT COUNT(*) FROM a GROUP BY ()", "5");
}

#[test]
fn a_row_of_values_is_in_a_subquery_by_the_rules_for_null() {
    gives("SELECT v FROM a WHERE (k, v * 10) IN (SELECT k, w FROM b)", "10");
    gives("SELECT v FROM a WHERE (k, v) NOT IN (SELECT k, NULLIF(w, 100) FROM b)", "20");
    gives("SELECT v FROM a WHERE (k, v * 10) IN (SELECT (k, w) FROM b)", "10");
    gives("SELECT v FROM a WHERE (k, v) NOT IN (SELECT (k, NULLIF(w, 100)) FROM b)", "20");
    gives("SELECT v FROM a WHERE (k, NULLIF(v, v)) IN (SELECT (k, NULLIF(w, w)) FROM b)", "");
    gives("SELECT 1 WHERE ((1, 2) IN (SELECT (k, NULLIF(w, w)) FROM b)) IS NULL", "1");
    gives("SELECT v FROM a WHERE ROW(k) NOT IN (SELECT ROW(NULLIF(k, 3)) FROM b)", "");
    gives("SELECT v FROM a WHERE v IN ((SELECT 5) UNION (SELECT 40))", "40, 5");
}

#[test]
fn a_scalar_subquery_fails_only_for_a_row_that_finds_several() {
    let sql = "SELECT (SELECT v FROM a WHERE a.k = b.k - 1) FROM b";
    gives(sql, "-, -, 20");
    let error = try_rows(&catalog().query(&sql.replace(" - 1", "")).unwrap()).unwrap_err();
    assert!(error.to_string().contains("a scalar subquery has 4 rows"), "{error}");
}

#[test]
fn a_lookup_without_a_key_meets_all_rows_that_were_recorded_before() {
    let sql = "SELECT w, v FROM b LEFT JOIN a FOR SYSTEM_TIME AS OF b.p ON a.k = b.k";
    gives(sql, "100 -, 200 10, 200 30, 200 5, 300 -");
    gives(
        "SELECT w, n FROM b JOIN (SELECT k, COUNT(*) n FROM a GROUP BY k) FOR SYSTEM_TIME AS OF b.p c USING (k)",
        "200 3",
    );
    gives("SELECT x.v, y.v FROM a x JOIN a FOR SYSTEM_TIME AS OF x.p y ON x.v = y.v", "");
}

#[test]
fn the_current_time_is_that_of_the_query_if_it_ends_and_else_that_of_the_event() {
    let mut catalog = catalog();
    catalog.set_now(10_000);
    catalog
        .define("CREATE SOURCE s (v INT, at AS NOW() + INTERVAL '1' SECOND) FROM STREAM a")
        .unwrap();
    let rows = |sql: &str| try_rows(&catalog.query(sql).unwrap()).unwrap();
    let recent = "SELECT v, CURRENT_TIMESTAMP FROM a WHERE ts > now() - INTERVAL '1' SECOND";
    assert_eq!(rows(recent), "40 10000");
    assert_eq!(rows("SELECT at FROM s WHERE v = 40"), "9000");
    // Each retraction has the time of its row.
    let counts = "SELECT COUNT(*), NOW() FROM b GROUP BY k HAVING k = 1 EMIT CHANGES";
    assert_eq!(rows(counts), "1 1000, 1 1000, 2 6000");
}

#[test]
fn natural_joins_fields_of_rows_and_hints_are_accepted() {
    gives(
        "SELECT * FROM (SELECT k, v FROM a WHERE v = 5) NATURAL JOIN (SELECT w, k FROM b)",
        "1 5 100, 1 5 200",
    );
    gives("SELECT t.r.* FROM (SELECT ROW(k, v) AS r FROM a WHERE k = 2) t", "2 20");
    let query = catalog().query("SELECT /*+ STATE_TTL('a' = '1d') */ k FROM a").unwrap();
    assert_eq!(query.notes(), ["the hint STATE_TTL has no effect"]);
}

#[test]
fn a_variance_survives_a_large_mean_and_a_value_that_has_left() {
    let exact = "SELECT VAR_SAMP(v + 9000000000000000000), STDDEV_POP(v * 100000000000000000 / 4) FROM a WHERE v <= 30 AND v >= 10";
    gives(exact, "100 204124145231931508");
    gives("SELECT CAST(VAR_SAMP(v + 1e15) AS INT) FROM a WHERE v IN (10, 20, 30)", "100");
    gives(
        "SELECT CAST(VAR_POP(IF(v = 30, 1e9, v)) OVER (ORDER BY ts ROWS 1 PRECEDING) AS BIGINT) AS x FROM a QUALIFY x < 1000",
        "0, 25, 306, 56",
    );
}

#[test]
fn a_query_that_ends_has_windows_over_dates_and_timestamps_of_any_precision() {
    let fine = "(SELECT CAST(ts AS TIMESTAMP(9)) AS t, CAST(ts AS DATE) AS d FROM a)";
    let windows = format!("TUMBLE({fine}, DESCRIPTOR(t), INTERVAL '10' SECOND)");
    gives(
        &format!("SELECT window_end, COUNT(*) FROM {windows} GROUP BY window_start, window_end"),
        "10000 4, 20000 1",
    );
    gives(
        &format!(
            "SELECT COUNT(*), TUMBLE_END(d, INTERVAL '1' DAY) FROM {fine} GROUP BY TUMBLE(d, INTERVAL '1' DAY)"
        ),
        "5 86400000",
    );
}

#[test]
fn a_constant_key_is_null_in_the_sets_that_lack_it() {
    gives("SELECT 7 AS c, COUNT(*) + 7 FROM a GROUP BY ROLLUP (c)", "- 12, 7 12");
}

#[test]
fn a_correlated_subquery_is_refused_rather_than_lose_its_total() {
    for group in ["()", "ROLLUP (w)"] {
        let sql =
            format!("SELECT (SELECT COUNT(*) FROM b WHERE b.k = a.k GROUP BY {group}) FROM a");
        let error = catalog().query(&sql).unwrap_err();
        assert!(error.line > 0 && error.message.contains("empty grouping set"), "{error}");
    }
}

#[test]
fn unnest_repeats_the_elements_of_a_multiset_and_names_the_columns_of_a_map() {
    let bag = |of: &str| format!("(SELECT COLLECT({of}) AS c FROM a WHERE v <= 20)");
    gives(&format!("SELECT u.* FROM {}, UNNEST(c) u", bag("k")), "1, 1, 2");
    gives(
        &format!("SELECT x, n, c[x] FROM {}, UNNEST(c) WITH ORDINALITY u (x, n)", bag("k")),
        "1 1 2, 1 2 2, 2 3 1",
    );
    gives(&format!("SELECT x, y FROM {}, UNNEST(c) u (x, y)", bag("(k, 7)")), "1 7, 1 7, 2 7");
    gives(&format!("SELECT x FROM {} LEFT JOIN UNNEST(c) x ON TRUE", bag("NULLIF(k, k)")), "-");
    gives(&format!("SELECT u.* FROM {}, UNNEST(CAST(c AS MAP<INT, INT>)) u", bag("k")), "1 2, 2 1");
    gives("SELECT * FROM UNNEST(CAST(MAP[5, 2, 6, 0, 7, NULL] AS MULTISET<INT>))", "5, 5");
    gives("SELECT `KEY`, `VALUE` FROM a, UNNEST(MAP[k, v]) WHERE k = 2", "2 20");
}

#[test]
fn an_aggregate_of_inner_and_outer_columns_belongs_to_the_subquery() {
    gives("SELECT (SELECT SUM(w + a.v) FROM b) FROM a WHERE k = 2", "660");
    gives("SELECT (SELECT SUM(IF(w IN (SELECT 100), a.v, 0)) FROM b) FROM a WHERE k = 2", "20");
}

#[test]
fn a_text_of_many_values_is_limited_in_size() {
    for call in
        ["LISTAGG(t)", "JSON_ARRAYAGG(t)", "JSON_ARRAYAGG(JSON_ARRAY(t))", "STR_TO_MAP(MIN(t))"]
    {
        let sql = format!("SELECT {call} FROM (SELECT REPEAT(',', 300000 + k) AS t FROM a)");
        let error = try_rows(&catalog().query(&sql).unwrap()).unwrap_err();
        assert!(error.to_string().contains("larger than 1048576 bytes"), "{call}: {error}");
    }
}

#[test]
fn a_percentile_can_count_from_the_greatest_value() {
    let of = |call: &str| format!("CAST(PERCENTILE_{call} WITHIN GROUP (ORDER BY v DESC) AS INT)");
    let calls = ["DISC(0)", "DISC(0.4)", "DISC(0.5)", "CONT(0.125)", "CONT(1)"].map(of);
    gives(&format!("SELECT {} FROM a", calls.join(", ")), "40 30 20 35 5");
}

#[test]
fn a_key_needs_no_not_enforced_and_may_have_a_name() {
    for columns in [
        "k BIGINT PRIMARY KEY NOT NULL",
        "k BIGINT, PRIMARY KEY (k)",
        "k BIGINT, CONSTRAINT c PRIMARY KEY (k) NOT ENFORCED",
    ] {
        let mut catalog = catalog();
        let position = "n BIGINT METADATA FROM `position`";
        catalog
            .define(&format!("CREATE SOURCE s ({position}, {columns}) COMMENT '' FROM STREAM b"))
            .unwrap();
        let sql = "SELECT n FROM a JOIN s FOR SYSTEM_TIME AS OF a.p USING (k) WHERE v = 40";
        assert_eq!(try_rows(&catalog.query(sql).unwrap()).unwrap(), "6");
    }
}

#[test]
fn the_rarer_forms_of_limits_are_accepted() {
    gives("SELECT w FROM (TABLE b) LIMIT ALL", "100, 200, 300");
    gives("SELECT * FROM (SELECT w FROM b ORDER BY w OFFSET 1 LIMIT 1)", "200");
    gives("SELECT * FROM (SELECT w FROM b ORDER BY w FETCH FIRST ROWS ONLY)", "100");
}
