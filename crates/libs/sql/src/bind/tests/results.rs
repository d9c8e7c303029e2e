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
