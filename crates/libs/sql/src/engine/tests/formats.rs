//! Sources whose events change rows. Each event is processed by a new engine, from the stored state.

use quorate_types::Rng;

use super::Store;
use crate::{Catalog, ChangeKind, Engine, Event, Limits, write_row};

const KEYED: &str = "k INT, v INT, PRIMARY KEY (k)";

/// Runs a query of `t`, and of `o` for events of the type `O`. An event is `type key data`, where `-`
/// is no key or no data, and `?` redacted data. Its number is also its time. Returns the changes.
fn run(columns: &str, format: &str, select: &str, events: &[&str]) -> Result<String, String> {
    let mut catalog = Catalog::default();
    let t = format!("CREATE SOURCE t ({columns}) FROM STREAM 't' WITH ('format' = '{format}')");
    catalog.define(&t).map_err(|error| error.message)?;
    let o = "CREATE SOURCE o (k INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) FROM STREAM 'o'";
    catalog.define(o).expect(o);
    let query = catalog.query(select).map_err(|error| error.message)?;
    let (store, mut output) = (Store::default(), Vec::new());
    for at in 0..=events.len() {
        let mut engine = store.open(Engine::new(&query, Limits::default()));
        if let Some(line) = events.get(at) {
            let parts: Vec<_> = line.splitn(3, ' ').collect();
            let event = Event {
                stream: if parts[0] == "O" { "o" } else { "t" },
                event_type: parts[0],
                key: (parts[1] != "-").then_some(parts[1].as_bytes()),
                data: parts[2].trim_matches(['-', '?']).as_bytes(),
                is_tombstone: parts[1] != "-" && parts[2] == "-",
                is_redacted: parts[2] == "?",
                record_time: at as i64,
                ..Event::default()
            };
            engine.push(&event).map_err(|error| error.to_string())?;
        } else {
            engine.finish().expect("it ends");
        }
        while let Some(change) = engine.pop() {
            output.extend(match change.kind {
                ChangeKind::Insert => b" +",
                ChangeKind::UpdateBefore => b" <",
                ChangeKind::UpdateAfter => b" >",
                ChangeKind::Delete => b" -",
            });
            write_row(query.columns(), &change.row, &mut output, usize::MAX);
        }
        store.save(&mut engine);
    }
    Ok(String::from_utf8_lossy(&output).trim().replace('"', ""))
}

#[track_caller]
fn changes(columns: &str, format: &str, events: &[&str]) -> String {
    run(columns, format, "SELECT * FROM t EMIT CHANGES", events).expect("it runs")
}

#[test]
fn a_tombstone_deletes_by_a_key_in_any_form_and_a_redacted_event_does_not() {
    for key in [r#"{"k":7,"x":1}"#, "7", r#""7""#, r#"{"schema":{},"payload":{"k":7}}"#] {
        let events = [r#"E - {"k":7,"v":1}"#, r#"E $ {"v":2}"#, "E $ ?", "E $ -", "E $ -"];
        let events = events.map(|event| event.replace('$', key));
        assert_eq!(
            changes(KEYED, "upsert", &events.each_ref().map(String::as_str)),
            "+{k:7,v:1} <{k:7,v:1} >{k:7,v:2} <{k:7,v:2} >{k:7,v:null} -{k:7,v:null}"
        );
    }
    let events = ["E 007 {}", "E null {}", r#"E "007" -"#, "E null -"];
    let texts = changes("k STRING NOT NULL, PRIMARY KEY (k)", "upsert", &events);
    assert_eq!(texts, "+{k:007} +{k:null} -{k:007} -{k:null}");
    let columns = "id STRING METADATA FROM 'key', v INT NOT NULL, w AS 6 / v, PRIMARY KEY (id)";
    let computed = changes(columns, "upsert", &[r#"E a {"v":2}"#, "E a -"]);
    assert_eq!(computed, "+{id:a,v:2,w:3} -{id:a,v:2,w:3}");
}

#[test]
fn debezium_needs_no_old_row_and_may_repeat_its_events() {
    let history = [
        r#"E {"k":1} {"op":"r","before":null,"after":{"k":1,"v":1}}"#,
        r#"E {"k":2} {"schema":{},"payload":{"op":"c","after":{"k":2,"v":2}}}"#,
        r#"E {"k":1} {"op":"u","before":null,"after":{"k":1,"v":3}}"#,
        r#"E - {"op":"u","before":{"k":2,"v":2},"after":{"k":3,"v":2}}"#,
        r#"E {"k":3} {"op":"d","before":null,"after":null}"#,
        r#"E {"k":3} -"#,
        r#"E Struct{k=3} -"#,
        r#"E - {"op":"d","before":{"k":9}}"#,
    ];
    assert_eq!(
        changes(KEYED, "debezium-json", &history),
        "+{k:1,v:1} +{k:2,v:2} <{k:1,v:1} >{k:1,v:3} -{k:2,v:2} +{k:3,v:2} -{k:3,v:2}"
    );
    for from in 0..history.len() {
        let repeated = [&history[..], &history[from..]].concat();
        let rows = run(KEYED, "debezium-json", "SELECT * FROM t", &repeated);
        assert_eq!(rows.unwrap(), "+{k:1,v:3}");
    }
}

#[test]
fn an_unchanged_large_value_is_kept_or_else_an_error() {
    let text = r#""__debezium_unavailable_value""#;
    let update = |v: &str| {
        format!(r#"E {{"k":1}} {{"before":null,"after":{{"k":1,"n":1,"v":{v}}},"op":"u"}}"#)
    };
    for (ty, old, placeholder) in [
        ("STRING", r#""long""#, text),
        ("BYTES", r#""AP8=""#, r#""X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==""#),
        ("ARRAY<STRING>", r#"["long"]"#, r#"["__debezium_unavailable_value"]"#),
    ] {
        let columns = format!("k INT, n INT, v {ty}, PRIMARY KEY (k)");
        let events = [update(old), update(placeholder)];
        let events = events.each_ref().map(String::as_str);
        let rows = run(&columns, "debezium-json", "SELECT v FROM t", &events);
        assert_eq!(rows.unwrap(), format!("+{{v:{}}}", old.replace('"', "")));
        let error = run(&columns, "debezium-json", "SELECT v FROM t", &events[1..]).unwrap_err();
        assert!(error.contains("REPLICA IDENTITY FULL"), "{error}");
    }
    let join = "SELECT v FROM o JOIN t FOR SYSTEM_TIME AS OF PROCTIME() ON o.k = t.k EMIT CHANGES";
    let events = [update(r#""long""#), update(text)];
    for (computed, select) in [("", join), ("w AS UPPER(v),", "SELECT w FROM t")] {
        let columns = format!("k INT, v STRING, {computed} PRIMARY KEY (k)");
        let rows = run(&columns, "debezium-json", select, &events.each_ref().map(String::as_str));
        assert!(rows.unwrap_err().contains("REPLICA IDENTITY FULL"));
    }
}

#[test]
fn values_and_keys_with_a_schema_are_read_by_their_logical_types() {
    let micros = r#""io.debezium.time.MicroTimestamp""#;
    let decimal = r#""org.apache.kafka.connect.data.Decimal","parameters":{"scale":"2"}"#;
    let variable = r#""io.debezium.data.VariableScaleDecimal""#;
    for (ty, name, value, expected) in [
        ("TIMESTAMP(6)", micros, "63072000000001", "1972-01-01 00:00:00.000001"),
        ("TIMESTAMP(6)", micros, "-1", "1969-12-31 23:59:59.999999"),
        ("BIGINT", micros, "63072000000001", "63072000000001"),
        ("DATE", r#""io.debezium.time.Date""#, "20484", "2026-01-31"),
        ("TIME(3)", r#""io.debezium.time.MicroTime""#, "3600500000", "01:00:00.5"),
        ("DECIMAL(10, 2)", decimal, r#""BBo=""#, "10.50"),
        ("DECIMAL(10, 2)", decimal, r#""1234""#, "-26588.24"),
        ("DECIMAL(10, 2)", variable, r#"{"scale":3,"value":"BBo="}"#, "1.05"),
    ] {
        let columns = format!("v {ty}, PRIMARY KEY (v)");
        let fields = format!(r#""type":"struct","fields":[{{"name":{name},"field":"v"}}]"#);
        let row = format!(r#"{{"schema":{{{fields}}},"payload":{{"v":{value}}}}}"#);
        let schema = format!(r#"{{"type":"struct","fields":[{{{fields},"field":"after"}}]}}"#);
        let payload = format!(r#"{{"before":null,"after":{{"v":{value}}},"op":"c"}}"#);
        let envelope = format!(r#"{{"schema":{schema},"payload":{payload}}}"#);
        let deletion = format!(r#"E {row} {{"schema":{{{fields}}},"payload":null}}"#);
        for (format, data) in [("upsert", &row), ("debezium-json", &envelope)] {
            let seen = changes(&columns, format, &[&format!("E {row} {data}"), &deletion]);
            assert_eq!(seen, format!("+{{v:{expected}}} -{{v:{expected}}}"));
        }
    }
    let columns = "k INT, payload ROW<v INT>, PRIMARY KEY (k)";
    let wrapper = changes(columns, "upsert", &[r#"E 1 {"schema":{},"payload":{"v":2}}"#]);
    assert_eq!(wrapper, "+{k:1,payload:{v:2}}");
}

#[test]
fn debezium_needs_the_old_row_if_the_declared_key_is_not_that_of_the_table() {
    let columns = "id INT, email STRING, PRIMARY KEY (email)";
    let full = [
        r#"E {"id":1} {"before":null,"after":{"id":1,"email":"a"},"op":"c"}"#,
        r#"E {"id":1} {"before":{"id":1,"email":"a"},"after":{"id":1,"email":"c"},"op":"u"}"#,
        // A table without a primary key, and its tombstone.
        r#"E - {"before":{"id":1,"email":"c"},"after":null,"op":"d"}"#,
        "E - -",
    ];
    assert_eq!(run(columns, "debezium-json", "SELECT * FROM t", &full).unwrap(), "");
    for event in [
        r#"E {"id":1} {"before":null,"after":{"id":1,"email":"c"},"op":"u"}"#,
        r#"E {"id":1} {"before":{"id":1,"email":""},"after":null,"op":"d"}"#,
    ] {
        let error = run(columns, "debezium-json", "SELECT * FROM t", &[event]).unwrap_err();
        assert!(error.contains("REPLICA IDENTITY FULL"), "{error}");
    }
}

#[test]
fn results_of_a_query_are_read_with_and_without_keys_and_without_their_history() {
    let unkeyed = [
        r#"DELETE - {"k":9,"v":1}"#,
        r#"INSERT - {"k":1,"v":10}"#,
        r#"INSERT - {"k":2,"v":1}"#,
        r#"UPDATE_BEFORE - {"k":1,"v":10}"#,
        r#"UPDATE_AFTER - {"k":1,"v":15}"#,
        // A top-N may add the new row of a key first.
        r#"UPDATE_AFTER - {"k":2,"v":1}"#,
        r#"UPDATE_BEFORE - {"k":2,"v":1}"#,
    ];
    let keyed = [
        r#"DELETE {"k":9} -"#,
        r#"INSERT {"k":null} {"k":null,"v":10}"#,
        r#"UPDATE_AFTER {"k":2} {"k":2,"v":1}"#,
        r#"UPDATE_AFTER {"k":null} {"k":null,"v":15}"#,
        r#"INSERT {"k":3} {"k":3,"v":7}"#,
        r#"DELETE {"k":3} -"#,
    ];
    for columns in [KEYED, "k INT, v INT, record_time TIMESTAMP(3) METADATA"] {
        for events in [&unkeyed[..], &keyed] {
            let sum = run(columns, "changes", "SELECT SUM(v) AS n FROM t", events);
            assert_eq!(sum.unwrap(), "+{n:16}", "{columns}: {events:?}");
        }
    }
}

#[test]
fn a_temporal_join_stops_using_a_deleted_row() {
    let events = [
        r#"INSERT 1 {"v":5,"ts":0}"#,
        r#"O - {"k":1,"ts":1}"#,
        r#"INSERT 2 {"v":9,"ts":2}"#,
        "DELETE 1 -",
        r#"O - {"k":1,"ts":4}"#,
        r#"INSERT 1 {"v":6,"ts":5}"#,
        r#"O - {"k":1,"ts":6}"#,
    ];
    for (time, format, as_of) in [
        ("", "upsert", "PROCTIME()"),
        ("", "changes", "PROCTIME()"),
        ("", "upsert", "o.ts"),
        ("METADATA FROM 'event_time'", "upsert", "o.ts"),
    ] {
        let columns = format!("{KEYED}, ts TIMESTAMP(3) {time}, WATERMARK FOR ts AS ts");
        let join = format!(
            "SELECT v FROM o LEFT JOIN t FOR SYSTEM_TIME AS OF {as_of} ON o.k = t.k EMIT CHANGES"
        );
        assert_eq!(run(&columns, format, &join, &events).unwrap(), "+{v:5} +{v:null} +{v:6}");
    }
}

#[test]
fn a_join_as_of_log_time_frees_the_state_of_a_deleted_row() {
    let mut catalog = Catalog::default();
    let t = format!("CREATE SOURCE t ({KEYED}) FROM STREAM 't' WITH ('format' = 'upsert')");
    catalog.define(&t).unwrap();
    catalog.define("CREATE SOURCE o (k INT) FROM STREAM 'o'").unwrap();
    let sql = "SELECT v FROM o JOIN t FOR SYSTEM_TIME AS OF PROCTIME() ON o.k = t.k EMIT CHANGES";
    let mut engine = Engine::new(&catalog.query(sql).unwrap(), Limits::default());
    for data in [r#"{"v":5}"#, ""] {
        let event = Event {
            stream: "t",
            key: Some("1".as_bytes()),
            data: data.as_bytes(),
            is_tombstone: data.is_empty(),
            ..Event::default()
        };
        engine.push(&event).unwrap();
        assert_eq!(engine.state_bytes() == 0, event.is_tombstone);
    }
}

#[test]
fn a_version_of_which_no_column_is_read_is_no_deletion() {
    let join = "SELECT o.k FROM o JOIN (SELECT v FROM t QUALIFY ROW_NUMBER() OVER (ORDER BY p DESC) = 1) \
        FOR SYSTEM_TIME AS OF PROCTIME() b ON TRUE EMIT CHANGES";
    let events = [r#"E - {"v":5}"#, r#"O - {"k":1,"ts":1}"#];
    assert_eq!(run("v INT, p AS PROCTIME()", "json", join, &events).unwrap(), "+{k:1}");
}

#[test]
fn an_older_version_that_arrives_late_does_not_revive_a_deleted_row() {
    let events = [
        r#"E 1 {"v":5,"ts":5}"#,
        "E 1 -",
        r#"E 2 {"v":9,"ts":7}"#,
        r#"O - {"k":2,"ts":7}"#,
        r#"E 1 {"v":4,"ts":4}"#,
        r#"O - {"k":1,"ts":8}"#,
    ];
    let columns = format!("{KEYED}, ts TIMESTAMP(3), WATERMARK FOR ts AS ts");
    let join = "SELECT v FROM o LEFT JOIN t FOR SYSTEM_TIME AS OF o.ts ON o.k = t.k EMIT CHANGES";
    assert_eq!(run(&columns, "upsert", join, &events).unwrap(), "+{v:9} +{v:null}");
}

#[test]
fn a_query_of_upserts_equals_the_query_of_the_rows_that_remain() {
    for seed in 0..20 {
        let (mut rng, mut events) = (Rng::new(seed), Vec::new());
        let mut remaining = std::collections::BTreeMap::new();
        for _ in 0..20 {
            let (k, v) = (rng.below(5), rng.below(6));
            let data = format!(r#"{{"k":{k},"v":{v}}}"#);
            events.push(format!("E {k} {}", if v == 5 { "-" } else { &data }));
            remaining.insert(k, (v < 5).then(|| format!("E - {data}")));
        }
        let events: Vec<_> = events.iter().map(String::as_str).collect();
        let remaining: Vec<_> = remaining.values().flatten().map(String::as_str).collect();
        for select in [
            "SELECT COUNT(*), MAX(v) FROM t WHERE v < 4",
            "SELECT a.k, b.k AS j FROM t a FULL JOIN t b ON a.v = b.k ORDER BY 1, 2",
            "SELECT k FROM t WHERE k NOT IN (SELECT v FROM t) ORDER BY v, k LIMIT 2",
        ] {
            let expected = run(KEYED, "json", select, &remaining).unwrap();
            assert_eq!(
                run(KEYED, "upsert", select, &events).unwrap(),
                expected,
                "{seed}: {select}"
            );
        }
    }
}

#[test]
fn a_wrong_source_or_change_is_refused_with_its_reason() {
    let pair = "k INT, v INT, PRIMARY KEY (k, v)";
    for (columns, format, event, reason) in [
        (KEYED, "avro", "", "unknown format `avro`"),
        ("k INT", "upsert", "", "add PRIMARY KEY"),
        ("v INT, k AS v + 1, PRIMARY KEY (k)", "upsert", "", "cannot compute the key `k`"),
        (KEYED, "upsert", "E - {}", "the key `k` is null or missing, and the event has no key"),
        (KEYED, "upsert", r#"E {"id":1} -"#, "the event's key: it has no field `k`"),
        (KEYED, "upsert", "E x -", "the event's key: field `k`"),
        (KEYED, "upsert", "E 1 ", "the data is empty; a row is a JSON object"),
        (KEYED, "upsert", "E 1 null", "a deletion is a tombstone"),
        (KEYED, "debezium-json", "E 1 ", "a deletion is a tombstone"),
        (pair, "upsert", "E 1 -", "expected a JSON object"),
        (KEYED, "debezium-json", r#"E - {"op":"t"}"#, r#"`op` is "t""#),
        (KEYED, "debezium-json", r#"E - {"k":1}"#, "use 'upsert'"),
        ("k DECIMAL(9, 2), PRIMARY KEY (k)", "upsert", r#"E - {"k":"BBo="}"#, "mode=string"),
        ("k TIMESTAMP(6), PRIMARY KEY (k)", "upsert", "E 1664267577140960 -", "TO_TIMESTAMP_LTZ"),
        (KEYED, "changes", "Sold - {}", "its type is Sold"),
        (KEYED, "changes", "INSERT - ?", "neither a key nor data"),
    ] {
        let error = run(columns, format, "SELECT 1 FROM t", &[event]).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}
