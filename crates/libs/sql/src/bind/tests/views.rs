//! Tests of materialized views: their statements, their keys, and queries that read them.

use crate::engine::tests::Store;
use crate::{
    Argument, Catalog, ChangeKind, Engine, Event, Limits, Query, Row, Statement, StoredView, Value,
    encode_key, is_read_only, is_stored, write_row,
};

fn catalog() -> Catalog {
    let mut catalog = super::catalog();
    let source = "CREATE SOURCE e (id BIGINT METADATA FROM 'position', k INT, v INT, l ARRAY<INT>) \
        FROM STREAM e";
    catalog.define(source).expect("valid");
    let columns = [("n", "BIGINT"), ("s", "STRING"), ("k", "INT"), ("d", "DECIMAL(5, 1)")];
    let columns = columns.map(|(name, ty)| (name.to_owned(), ty.to_owned())).to_vec();
    let key = ["k", "s", "d"].map(String::from).to_vec();
    catalog.insert_view("m", StoredView { id: 7, columns, key: Some(key) });
    for view in [
        "sums AS SELECT k, SUM(v) s FROM e GROUP BY k",
        "plain AS SELECT k AS c, s, n + 1 AS n FROM m",
    ] {
        catalog.define(&format!("CREATE VIEW {view}")).expect("valid");
    }
    catalog
}

fn names(query: &Query) -> Option<String> {
    let names = query.key()?.iter().map(|n| query.columns()[*n].name.as_str());
    Some(names.collect::<Vec<_>>().join(" "))
}

fn rows(engine: &mut Engine) -> Vec<Row> {
    std::iter::from_fn(|| engine.pop()).map(|change| change.row).collect()
}

fn json(query: &Query, row: &[Value]) -> Vec<u8> {
    let mut json = Vec::new();
    write_row(query.columns(), row, &mut json, usize::MAX);
    json
}

#[test]
fn a_key_is_derived_only_if_it_is_unique() {
    let cases = "
        - SELECT k, v FROM e
        id SELECT k, id, v FROM e WHERE v > 1
        - SELECT k, w FROM b
        . SELECT COUNT(*) FROM e
        v,k SELECT SUM(id), v, k FROM e GROUP BY k, v
        - SELECT v, SUM(id) FROM e GROUP BY k, v
        v SELECT k, v, SUM(id) FROM e WHERE k = 1 GROUP BY k, v
        c SELECT CAST(k AS BIGINT) c, s FROM sums
        - SELECT k / 2, s FROM sums
        - SELECT CAST(k AS FLOAT), s FROM sums
        k,v SELECT DISTINCT k, v FROM e
        k,s SELECT * FROM counts
        k,e SELECT k, e, n FROM counts
        - SELECT k, n FROM counts
        s SELECT s, e, SUM(n) FROM counts GROUP BY s, e
        e SELECT window_start s, window_end e, COUNT(*) FROM CUMULATE(TABLE a, DESCRIPTOR(ts), INTERVAL '1' HOUR, INTERVAL '1' DAY) GROUP BY window_start, window_end
        k SELECT * FROM newest
        k SELECT id, k FROM e QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v) = 1
        k SELECT k, v FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) = 1
        k SELECT k, v FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) <= 1
        k,n SELECT k, v, n FROM ranked WHERE n <= 3
        - SELECT k, v FROM ranked WHERE n <= 3
        - SELECT k, RANK() OVER (PARTITION BY k ORDER BY v) r FROM e QUALIFY r = 1
        k SELECT * FROM sums ORDER BY s LIMIT 3
        id SELECT id, sums.k, s FROM e JOIN sums ON e.k = sums.k
        id SELECT id, s FROM e LEFT JOIN sums ON e.k = sums.k
        id SELECT id, s FROM sums RIGHT JOIN e ON e.k = sums.k
        - SELECT sums.k, s FROM e JOIN sums ON e.k = sums.k
        - SELECT y.k FROM sums x LEFT JOIN sums y ON x.k = y.k
        - SELECT x.k, y.k FROM sums x FULL JOIN sums y ON x.k = y.k
        id,id0 SELECT x.id, y.id FROM e x JOIN e y ON x.k = y.k
        - SELECT x.id FROM e x LEFT JOIN e y ON x.k = y.k
        id SELECT id, (SELECT MAX(v) FROM a WHERE a.k = e.k) FROM e
        id SELECT id FROM e WHERE k IN (SELECT k FROM a)
        - SELECT id, x FROM e CROSS JOIN UNNEST(l) AS u (x)
        id,i SELECT id, x, i FROM e CROSS JOIN UNNEST(l) WITH ORDINALITY AS u (x, i)
        - SELECT id FROM e UNION ALL SELECT id FROM e
        t,id SELECT 'x' t, id FROM e UNION ALL SELECT 'y', id FROM e
        k,v SELECT k, v FROM e UNION SELECT v, k FROM e
        k SELECT k FROM e EXCEPT SELECT v FROM e
        - SELECT k FROM e INTERSECT ALL SELECT v FROM e
        - SELECT k, COUNT(*) FROM e GROUP BY ROLLUP (k)
        s,k,d SELECT * FROM m";
    let catalog = catalog();
    let mut wrong = Vec::new();
    for (key, sql) in cases.lines().filter_map(|line| line.trim().split_once(' ')) {
        let found = catalog.query(&format!("{sql} EMIT CHANGES")).map(|query| names(&query));
        let expected = (key != "-").then(|| key.replace(',', " ").replace('.', ""));
        if found.as_ref().ok() != Some(&expected) {
            wrong.push(format!("{sql}: {found:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_declared_key_has_its_order_and_is_checked_unless_it_is_proven() {
    let sql = "CREATE OR REPLACE MATERIALIZED VIEW v (a, b, c, PRIMARY KEY (b, a)) \
        WITH ('max-memory' = '1MiB') AS SELECT k, v, COUNT(*) FROM e GROUP BY k, v";
    let Ok(Statement::CreateMaterialized { query, or_replace: true, options, uses, .. }) =
        catalog().statement(sql)
    else {
        panic!("{:?}", catalog().statement(sql))
    };
    assert_eq!((names(&query).unwrap().as_str(), query.key_is_declared), ("b a", false));
    assert_eq!((options.len(), uses), (1, vec!["e".to_owned()]));
    assert!(is_stored(sql) && !is_read_only(sql).unwrap());
    let sql = "EXPLAIN CREATE MATERIALIZED VIEW v (PRIMARY KEY (k)) AS SELECT k, v FROM e";
    let Ok(Statement::Explain(query)) = catalog().statement(sql) else { panic!("{sql}") };
    assert!(query.explain().starts_with("Inserts [k, v] key=[k] declared\n"));
    assert!(!is_stored(sql) && is_read_only(sql).unwrap());
}

#[test]
fn the_statements_of_queries_also_apply_to_materialized_views() {
    for (sql, start) in [
        ("DROP MATERIALIZED VIEW IF EXISTS m", "Drop { object: MaterializedView"),
        ("SHOW MATERIALIZED VIEWS", "Show(MaterializedView)"),
        ("SHOW CREATE MATERIALIZED VIEW m", "ShowCreate"),
        ("DESCRIBE MATERIALIZED VIEW m", r#"Describe("m")"#),
        ("PAUSE MATERIALIZED VIEW m", "Pause"),
        ("RESUME MATERIALIZED VIEW m WITH ('a' = 'b')", "Resume"),
    ] {
        assert!(format!("{:?}", catalog().statement(sql).unwrap()).starts_with(start), "{sql}");
    }
    let remarks = catalog().describe("m").unwrap();
    assert_eq!([&remarks[0].1, &remarks[1].1], ["", "PRIMARY KEY, column 2 of 3"]);
    assert!(Catalog::words().contains(&"MATERIALIZED"));
    for sql in ["SELECT * FROM plain", "CREATE MATERIALIZED VIEW v AS SELECT * FROM m"] {
        let refusal = catalog().query(sql).unwrap().to_flink(None, &[]).unwrap_err().to_string();
        assert!(refusal.to_lowercase().contains("materialized view"), "{refusal}");
    }
}

#[test]
fn a_view_that_cannot_be_kept_is_refused_with_what_to_write() {
    for (rest, advice) in [
        ("v AS SELECT * FROM sums ORDER BY s", "write ORDER BY in the SELECT that reads it"),
        ("v AS SELECT * FROM sums EMIT CHANGES", "leave EMIT CHANGES out"),
        (
            "v (PRIMARY KEY (x)) AS SELECT DISTINCT MAP[k, v] x FROM e",
            "select JSON_STRING(x) instead",
        ),
        ("v (PRIMARY KEY (kk)) AS SELECT k FROM e", "unknown column `kk`"),
        ("v (PRIMARY KEY (k, k)) AS SELECT k FROM e", "names `k` twice"),
        ("m AS SELECT * FROM plain", "`m` would read itself"),
    ] {
        let sql = format!("CREATE OR REPLACE MATERIALIZED VIEW {rest}");
        let message = catalog().statement(&sql).expect_err(rest).message;
        assert!(message.contains(advice), "{rest}: {message}");
    }
}

#[test]
fn the_keys_that_the_reference_advises_for_grouping_sets_and_full_joins_are_unique() {
    let side = "(SELECT * FROM sums WHERE k IS NOT NULL)";
    let full =
        format!("SELECT x.k a, y.k b, x.s FROM {side} x FULL JOIN {side} y ON x.k = y.k + 1");
    let rollup = "SELECT k a, GROUPING(k) b, COUNT(*) FROM e GROUP BY ROLLUP (k)";
    for (select, count) in [(full.as_str(), 3), (rollup, 4)] {
        let sql = format!("CREATE MATERIALIZED VIEW v (PRIMARY KEY (a, b)) AS {select}");
        let mut engine = Engine::new(&catalog().query(&sql).unwrap(), Limits::default());
        let mut counts = std::collections::BTreeMap::new();
        for data in [r#"{"v":1}"#, r#"{"k":1,"v":1}"#, r#"{"k":2,"v":1}"#, r#"{"k":1,"v":2}"#] {
            engine.push(&Event { stream: "e", data: data.as_bytes(), ..Event::default() }).unwrap();
            while let Some(change) = engine.pop() {
                let copies: &mut i32 = counts.entry(encode_key(&[0, 1], &change.row)).or_default();
                *copies += if change.kind.adds() { 1 } else { -1 };
            }
            counts.retain(|_, copies| *copies != 0);
            assert!(counts.values().all(|copies| *copies == 1), "{select}");
        }
        assert_eq!(counts.len(), count, "{select}");
    }
}

#[test]
fn values_of_every_type_are_read_back_from_a_view() {
    let scalars = [
        "TRUE",
        "CAST(-128 AS TINYINT)",
        "CAST(32767 AS SMALLINT)",
        "-7",
        "9223372036854775807",
        "CAST(0.1 AS FLOAT)",
        "1e-1 + 2e-1",
        "1.7e308",
        "CAST('-1234567890123456789012345678.0123456789' AS DECIMAL(38, 10))",
        "'null'",
        r#"'é"\' || CHR(10)"#,
        "x'00ff80'",
        "DATE '0001-02-03'",
        "CAST(TIME '01:02:03.456' AS TIME(3))",
        "TIME '23:59:59'",
        "TIMESTAMP '1969-12-31 23:59:59.999'",
        "CAST('2026-01-02 03:04:05' AS TIMESTAMP(0)) + INTERVAL '0.25' SECOND",
        "CAST('1969-01-02 03:04:05.123456789' AS TIMESTAMP(9))",
        "INTERVAL '-1.5' SECOND",
    ];
    let nested = |x| {
        format!("{x}, ARRAY[{x}, NULL], MAP[{x}, {x}], ROW({x}, 1), MAP[ARRAY[ROW({x}, 2)], NULL]")
    };
    let others = [
        "NULL, COLLECT('a'), ARRAY[ARRAY[ARRAY[1]]]",
        "CAST(ROW(1, 2) AS ROW<`a ``b` INT, `null` INT>) AS `x\"y`",
    ];
    for items in scalars.map(nested).into_iter().chain(others.map(String::from)) {
        let mut catalog = Catalog::default();
        let sql = format!("CREATE MATERIALIZED VIEW v AS SELECT {items}");
        let query = catalog.query(&sql).expect(&sql);
        let mut engine = Engine::new(&query, Limits::default());
        engine.finish().unwrap();
        let row = rows(&mut engine).pop().unwrap();
        let columns = query.columns().iter().map(|of| (of.name.clone(), of.ty.to_sql())).collect();
        catalog.insert_view("v", StoredView { id: 1, columns, key: Some(Vec::new()) });
        let reader = catalog.query("SELECT * FROM v").unwrap();
        assert_eq!(reader.columns(), query.columns());
        let mut engine = Engine::new(&reader, Limits::default());
        engine.push_view(1, 1, b"", &json(&query, &row)).expect(&sql);
        assert_eq!(rows(&mut engine), [row], "{sql}");
    }
}

#[test]
fn a_live_query_follows_the_changes_of_a_view_across_a_restart() {
    let query = catalog().query("SELECT SUM(n) FROM plain EMIT CHANGES").unwrap();
    assert_eq!(
        (query.uses(), query.selections().len()),
        (&["m", "plain"].map(String::from)[..], 0)
    );
    let store = Store::default();
    let mut engine = store.open(Engine::new(&query, Limits::default()));
    engine.push_view(7, 1, b"", br#"{"k":1,"n":4}"#).unwrap();
    engine.push_view(7, 2, b"", br#"{"k":2,"n":1}"#).unwrap();
    store.save(&mut engine);
    let mut engine = store.open(Engine::new(&query, Limits::default()));
    engine.push_view(7, 3, br#"{"k":1,"n":4}"#, br#"{"k":1,"n":9}"#).unwrap();
    engine.push_view(7, 4, br#"{"k":2,"n":1}"#, b"").unwrap();
    let last = std::iter::from_fn(|| engine.pop()).last().unwrap();
    assert_eq!((last.kind, last.row), (ChangeKind::UpdateAfter, vec![Value::Int(10)]));
    assert_eq!(engine.counts().events, 4);
}

#[test]
fn a_lookup_reads_the_rows_that_meet_its_conditions_on_the_key() {
    let catalog = catalog();
    let all = "SELECT CAST(0 AS BIGINT) n, s, k, CAST(d AS DECIMAL(5, 1)) d
        FROM (VALUES (NULL), (-1), (0), (1), (255), (256)) AS a (k),
        (VALUES (NULL), (''), ('a'), ('ab')) AS b (s), (VALUES (1.2), (1.3)) AS c (d)";
    let all = catalog.query(all).unwrap();
    let mut engine = Engine::new(&all, Limits::default());
    engine.finish().unwrap();
    let stored = rows(&mut engine);
    // How many rows are selected, and how many are read.
    for (rest, counts) in [
        ("m", (48, 48)),
        ("m WHERE k = 1", (8, 8)),
        ("plain WHERE c = 255 AND s = 'a'", (2, 2)),
        ("m WHERE k IN (256, -1, NULL) AND s > 'a'", (4, 4)),
        ("m WHERE k BETWEEN 0 AND 255 AND s = 'a'", (6, 24)),
        ("m WHERE 1 > k OR k IS NULL", (24, 24)),
        ("m WHERE k <= 0.5", (16, 16)),
        ("m WHERE k = 1 AND k = 0", (0, 0)),
        ("m WHERE k = 9999999999", (0, 0)),
        ("m WHERE k = 0 AND s = '' AND d = 1.20", (1, 1)),
        ("m WHERE k = 0 AND s IS NULL AND d >= 1.25", (1, 1)),
        ("m WHERE k = 0 AND s = 'ab' AND d < 2", (2, 2)),
        ("m WHERE k = 0 OR s = 'a'", (18, 48)),
        ("m WHERE k <> 0", (32, 48)),
        ("m x, m y WHERE x.k = 0 AND y.k = 1 AND y.s = 'a'", (16, 10)),
    ] {
        let query = catalog.query(&format!("SELECT * FROM {rest}")).unwrap();
        let ranges = query.views().remove(0).ranges;
        let mut engine = Engine::new(&query, Limits::default());
        for row in &stored {
            let key = encode_key(&[2, 1, 3], row);
            if ranges.iter().any(|(start, end)| *start <= key && end.iter().all(|end| key < *end)) {
                engine.push_view(7, 1, b"", &json(&all, row)).unwrap();
            }
        }
        engine.finish().unwrap();
        assert_eq!((engine.counts().rows, engine.counts().events), counts, "{rest}");
    }
}

#[test]
fn parameters_and_the_values_of_a_get_give_the_stored_key() {
    let mut catalog = catalog();
    let values = [Argument::Int(256), Argument::String("a".into())];
    catalog.set_parameters(["k", "s"].map(String::from).into_iter().zip(values.clone()).collect());
    let query = catalog.query("SELECT n FROM m WHERE s = :s AND k = :k").unwrap();
    // Stored rows have these bytes.
    let prefix = vec![0x82, 1, 0, b'a' + 4, 3];
    assert_eq!(query.views()[0].ranges, [(prefix.clone(), Some([&prefix[..], &[255]].concat()))]);
    assert!(query.explain().ends_with("View m key=[k, s, d] lookup ranges=1"));
    let columns = [("s", "STRING"), ("k", "INT")].map(|(name, ty)| (name.into(), ty.into()));
    let view =
        StoredView { id: 7, columns: columns.to_vec(), key: Some(vec!["k".into(), "s".into()]) };
    assert_eq!(view.key_prefix(&values), Ok(prefix));
    assert!(
        view.key_prefix(&values[1..]).unwrap_err().to_string().starts_with("the key's column `k`")
    );
    assert!(
        view.key_prefix(&vec![Argument::Null; 3])
            .unwrap_err()
            .to_string()
            .contains("the key is (k, s)")
    );
}
