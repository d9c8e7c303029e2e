//! The semantics of subqueries, totals, OVER and joins in their edge cases.

use crate::engine::tests::Store;
use crate::{Catalog, Change, ChangeKind, Engine, Event, Limits, Query, RunError};

fn planned(sql: &str) -> Query {
    let mut catalog = Catalog::default();
    catalog.define("CREATE SOURCE t (k INT, v INT) FROM STREAM 't'").expect("it is valid");
    catalog.query(sql).expect(sql)
}

/// The changes for events with these values of `v`, and `k` from 1. The engine is restored before each.
fn run(sql: &str, values: &[i32]) -> Result<String, RunError> {
    let query = planned(sql);
    let (store, mut changes) = (Store::default(), Vec::new());
    let mut engine = store.open(Engine::new(&query, Limits::default()));
    engine.advance(i64::MIN)?;
    for (position, v) in (1..).zip(values) {
        changes.extend(std::iter::from_fn(|| engine.pop()));
        store.save(&mut engine);
        engine = store.open(Engine::new(&query, Limits::default()));
        let data = format!(r#"{{"k": {position}, "v": {v}}}"#);
        engine.push(&Event { stream: "t", position, data: data.as_bytes(), ..Event::default() })?;
    }
    if !query.is_continuous() {
        engine.finish()?;
    }
    changes.extend(std::iter::from_fn(|| engine.pop()));
    let show = |Change { kind, row }: &Change<crate::Row>| {
        let cells = row.iter().zip(query.columns()).map(|(value, of)| value.to_text(&of.ty));
        let sign =
            if matches!(kind, ChangeKind::Insert | ChangeKind::UpdateAfter) { '+' } else { '-' };
        format!("{sign}{}", cells.collect::<Vec<_>>().join(","))
    };
    Ok(changes.iter().map(show).collect::<Vec<_>>().join(" "))
}

#[test]
fn a_subquery_is_computed_only_for_the_outer_rows_that_where_accepts() {
    for sql in [
        "SELECT (SELECT SUM(c.v / a.v) FROM t c) FROM t a WHERE a.v <> 0",
        "SELECT s FROM t a, LATERAL (SELECT SUM(c.v / a.v) AS s FROM t c) WHERE a.v <> 0",
        "SELECT 1 FROM t a WHERE (a.v <> 0 AND EXISTS (SELECT MAX(c.v / a.v) FROM t c))",
        "SELECT (SELECT (SELECT SUM(c.v / a.v) FROM t c) FROM t b LIMIT 1) FROM t a WHERE a.v <> 0",
    ] {
        assert_eq!(run(sql, &[0, 2]).expect(sql), "+1", "{sql}");
    }
    let padded = "SELECT b.k FROM t a, LATERAL (SELECT COUNT(*) AS n FROM t c WHERE c.k < a.k) \
        RIGHT JOIN t b ON a.k = b.k WHERE a.k IS NULL";
    assert_eq!(run(padded, &[0, 2]).unwrap(), "");
}

#[test]
fn a_continuous_aggregate_without_group_by_always_has_its_row() {
    for (sql, expected) in [
        ("SELECT COUNT(*), MAX(v) FROM t WHERE v > 5", "+0,NULL"),
        ("SELECT COUNT(*) FROM t WHERE v > 1", "+0 -0 +1"),
        ("SELECT k FROM t, (SELECT COUNT(*) AS n FROM t WHERE v > 5) WHERE n = 0", "+1 +2"),
        ("SELECT v, COUNT(*) FROM t WHERE v > 5 GROUP BY ROLLUP (v)", "+NULL,0"),
        // The input loses its only row; or replaces it, which does not pass through 0.
        ("SELECT COUNT(*) FROM (SELECT SUM(v) AS s FROM t) WHERE s = 1", "+0 -0 +1 -1 +0"),
        // Neither fails before the first event.
        ("SELECT 6 / COUNT(*) FROM t", "+6 -6 +3"),
        ("SELECT 6 * v / n FROM t, (SELECT COUNT(*) AS n FROM t WHERE v = 1)", "+6 +12"),
    ] {
        assert_eq!(run(&format!("{sql} EMIT CHANGES"), &[1, 2]).expect(sql), expected, "{sql}");
    }
}

#[test]
fn another_over_does_not_change_the_order_of_arrival() {
    for other in
        ["ROW_NUMBER() OVER ()", "SUM(k) OVER (ORDER BY v DESC)", "COUNT(*) OVER (PARTITION BY -v)"]
    {
        let sql = format!(
            "SELECT DISTINCT f, l FROM (SELECT v, {other}, FIRST_VALUE(v) OVER () AS f, \
             ARRAY_AGG(v) OVER () AS l FROM t)"
        );
        assert_eq!(run(&sql, &[5, 9, 1]).expect(other), "+5,[5, 9, 1]", "{other}");
    }
}

#[test]
fn inner_joins_are_ordered_so_that_each_has_keys() {
    for (sql, expected) in [
        (
            "SELECT a.v, b.v, c.v FROM t a, t b, t c WHERE a.k = c.k AND b.k = c.k + 1 AND a.v < b.v",
            "+1,2,1 +2,4,2",
        ),
        (
            "SELECT * FROM t a, t b, t c, t d WHERE a.k = d.k AND b.k = c.k AND c.v = a.v + d.v",
            "+1,1,2,2,2,2,1,1 +1,1,4,2,4,2,1,1 +2,2,3,4,3,4,2,2 +4,2,3,4,3,4,4,2",
        ),
        (
            "SELECT * FROM (SELECT b.v, a.k, b.k AS j FROM t a, t b) JOIN t c USING (k) WHERE j = c.v",
            "+1,1,1,1 +2,2,2,2 +3,2,4,4 +4,2,2,2",
        ),
        (
            "SELECT COUNT(*) FROM t a, t b WHERE a.k = b.k AND a.v >= (SELECT AVG(v) FROM t c WHERE c.k = a.k)",
            "+4",
        ),
    ] {
        assert_eq!(planned(sql).keyless_join(), None, "{sql}");
        let changes = run(sql, &[1, 2, 4, 2]).expect(sql);
        let mut rows: Vec<_> = changes.split(' ').collect();
        rows.sort_unstable();
        assert_eq!(rows.join(" "), expected, "{sql}");
    }
    for sql in
        ["SELECT * FROM t a, t b, t c WHERE a.k = b.k", "SELECT * FROM t a, t b WHERE a.k < b.k"]
    {
        let cause = planned(sql).keyless_join().expect(sql);
        assert!(cause.starts_with("the join of `t` with `t` has no keys"), "{cause}");
    }
}
