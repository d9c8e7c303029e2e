//! Tests of inferred sources, and of notes.

use quorate_types::Rng;

use crate::{Catalog, Engine, Event, Inspector, Limits, Pushed, Sample, write_row};

fn inferred(events: &[impl AsRef<[u8]>]) -> String {
    let mut sample = Sample::default();
    events.iter().for_each(|data| sample.add(data.as_ref()));
    sample.source("t")
}

/// The rows of a query as JSON, and its notes.
fn run(
    source: &str,
    is_inferred: bool,
    sql: &str,
    events: &[impl AsRef<[u8]>],
) -> [Vec<String>; 2] {
    let mut catalog = Catalog::default();
    catalog.define(source).expect(source);
    let query = catalog.query(sql).expect(sql);
    let mut inspector = Inspector::new(&query, |_| is_inferred);
    let mut engine = Engine::new(&query, Limits::default());
    for (position, data) in (1..).zip(events) {
        let event = Event { stream: "t", position, data: data.as_ref(), ..Event::default() };
        inspector.inspect(&event);
        let pushed = engine.push(&event).expect(source);
        assert!(pushed == Pushed::Accepted || source.contains("'skip'"));
    }
    engine.finish().unwrap();
    let rows = std::iter::from_fn(|| engine.pop()).map(|change| {
        let mut json = Vec::new();
        write_row(query.columns(), &change.row, &mut json, usize::MAX);
        String::from_utf8(json).unwrap()
    });
    [rows.collect(), inspector.take_notes(true)]
}

fn events(values: &str) -> Vec<String> {
    values.split(" | ").map(|value| format!(r#"{{"x": {value}}}"#)).collect()
}

#[test]
fn a_field_gets_the_narrowest_type_that_loses_nothing() {
    for (values, ty) in [
        ("true | null | false", "BOOLEAN"),
        ("1 | -9223372036854775808", "BIGINT"),
        ("1 | 2.50 | 1e300 | 0.30000000000000004 | 0.10000000000000001", "DOUBLE"),
        ("9223372036854775809 | 1", "DECIMAL(38, 0)"),
        ("9007199254740993 | 0.5", "DECIMAL(38, 1)"),
        ("12345678901234567.8901", "DECIMAL(38, 4)"),
        ("1e999", "STRING"),
        ("1e-99999999999", "STRING"),
        (r#""2026-01-31""#, "DATE"),
        (r#""2026-01-31" | "2026-01-31T12:00:00+01:00" | "2026-02-01""#, "TIMESTAMP(3)"),
        (r#""2026-02-31""#, "STRING"),
        (r#"7 | "007""#, "STRING"),
        ("1 | [1] | true", "STRING"),
        ("null", "STRING"),
        ("{}", "STRING"),
        ("[] | [1, null] | [1.5]", "ARRAY<DOUBLE>"),
        (
            r#"{"a": [{"b": 1}]} | {"a b": true, "a": null}"#,
            "ROW<a ARRAY<ROW<b BIGINT>>, `a b` BOOLEAN>",
        ),
        (r#"{"": 1}"#, "STRING"),
    ] {
        let source = inferred(&events(values));
        assert_eq!(source, format!("CREATE SOURCE t (\n  x {ty}\n) FROM STREAM 't'"), "{values}");
        assert_eq!(run(&source, true, "SELECT * FROM t", &events(values))[1], [""; 0], "{values}");
    }
}

#[test]
fn any_name_of_a_field_or_stream_is_accepted_as_printed() {
    let data =
        r#"{"order":1,"a`b":2,"Start Time":3,"primary":4,"watermark":5,"é\n":6,"1":7,"as":8}"#;
    assert_eq!(run(&inferred(&[data]), true, "SELECT * FROM t", &[data])[0], [data]);
    let (stream, mut catalog) = (r"it's `a`-1\", Catalog::default());
    catalog.define(&Sample::default().source(stream)).unwrap();
    let query = catalog.query(r"SELECT * FROM `it's ``a``-1\`").unwrap();
    assert_eq!(query.selections()[0].stream, stream);
}

#[test]
fn events_that_are_no_objects_are_skipped_or_shown_by_their_metadata() {
    let mixed = ["[1]", r#"{"n":1}"#, "text", ""];
    assert_eq!(
        run(&inferred(&mixed), true, "SELECT n FROM t", &mixed)[0],
        [r#"{"n":1}"#, r#"{"n":null}"#]
    );
    let [rows, _] = run(&inferred(&["text"]), true, "SELECT position FROM t", &["text"]);
    assert_eq!(rows, [r#"{"position":1}"#]);
}

#[test]
fn the_source_of_the_widest_and_deepest_events_is_within_the_limits() {
    let object = |count: usize, padding: usize, value: &str| {
        let fields = (0..count).map(|n| format!(r#""{}{n}":{value}"#, "`".repeat(padding)));
        format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
    };
    let decimal = "12345678901234567.8901";
    let deep = format!("{}1{}", "[".repeat(100), "]".repeat(100));
    for data in [
        object(2_000, 0, decimal),
        object(2_000, 120, decimal),
        object(600, 0, &object(3, 0, decimal)),
        object(600, 120, &object(3, 120, decimal)),
        object(600, 0, &deep),
    ] {
        let [rows, notes] = run(&inferred(&[&data]), true, "SELECT * FROM t", &[&data]);
        assert_eq!((rows.len(), notes.len()), (1, 11));
        assert!(notes[0].contains("has no column") && notes[10].starts_with("further fields"));
    }
}

#[test]
fn every_sampled_event_fits_its_source() {
    fn value(rng: &mut Rng, depth: u64) -> String {
        let scalars = [
            "null",
            "null",
            "true",
            "7",
            "0.5",
            "1e40",
            "123456789012345678901",
            "\"a\"",
            "\"2026-01-31\"",
        ];
        match rng.below(2 + depth) {
            0 | 1 => scalars[rng.below(scalars.len() as u64) as usize].into(),
            2 => format!("[{}]", value(rng, depth - 1)),
            _ => format!(r#"{{"f{}":{}}}"#, rng.below(2), value(rng, depth - 1)),
        }
    }
    let mut rng = Rng::new(1);
    for _ in 0..500 {
        let events = events(&[(); 3].map(|()| value(&mut rng, 4)).join(" | "));
        let [rows, notes] = run(&inferred(&events), true, "SELECT * FROM t", &events);
        assert_eq!((rows.len(), notes), (3, vec![]), "{events:?}");
    }
}

#[test]
fn what_an_inferred_source_loses_of_a_later_event_is_noted_once() {
    for (values, note) in [
        (r#"1 | 1, "y": 2 | 1, "y": 3"#, "`y` of the event at position 2 has no column"),
        (r#"[{"a": 1}] | [{"b": 1}]"#, "`x.b` of the event at position 2 has no column"),
        ("0.5 | 0.1234567890123456789", "is rounded to a DOUBLE"),
        ("12345678901234567.89 | 0.125", "is rounded to DECIMAL(38, 2)"),
        (r#""2026-01-31" | "2026-01-31 12:00""#, "loses its time of day"),
        (
            r#""2026-01-31 12:00:00.123000" | "2026-01-31 12:00:00.1234""#,
            "2 is cut to milliseconds",
        ),
    ] {
        let events = events(values);
        let [_, notes] = run(&inferred(&events[..1]), true, "SELECT * FROM t", &events);
        assert!(
            matches!(&notes[..], [only] if only.contains(note) && only.contains("DESCRIBE STREAM t")),
            "{notes:?}"
        );
    }
}

#[test]
fn a_column_is_noted_if_it_is_read_and_no_event_has_it() {
    let source = "CREATE SOURCE t (fair DOUBLE, Station STRING, rare INT, unread INT, \
        twice AS fair * 2, position BIGINT METADATA) FROM STREAM 't'";
    let mut events = vec![r#"{"fare": 1, "station": "Station"}"#; 200];
    events.push(r#"{"r\u0061re": null}"#);
    let [_, notes] = run(source, false, "SELECT twice, Station, rare, position FROM t", &events);
    let note = |column, near| {
        format!(
            "the column `{column}` of `t` was absent in every event (201 read); did you mean `{near}`?"
        )
    };
    assert_eq!(notes, [note("Station", "station"), note("fair", "fare")]);
    assert!(run(source, false, "SELECT * FROM t", &events[..0])[1].is_empty());
}

#[test]
fn changes_that_are_read_as_plain_rows_are_noted_once_with_the_format_that_reads_them() {
    for (options, column, event_type, is_inferred, expected) in [
        ("", "n", "UPDATE_AFTER", false, "add WITH ('format' = 'changes') to its CREATE SOURCE"),
        ("", "n", "DELETE", true, "'changes') to the CREATE SOURCE that DESCRIBE STREAM t prints"),
        ("", "n", "Record", false, "has tombstones"),
        ("", "n", "INSERT", false, ""),
        ("", "type", "UPDATE_AFTER", false, ""),
        ("WITH ('format' = 'changes')", "n", "UPDATE_AFTER", false, ""),
    ] {
        let mut catalog = Catalog::default();
        let source = "CREATE SOURCE t (n INT, type STRING METADATA) FROM STREAM 't'";
        catalog.define(&format!("{source} {options}")).unwrap();
        let query = catalog.query(&format!("SELECT {column} FROM t")).unwrap();
        let mut inspector = Inspector::new(&query, |_| is_inferred);
        let (data, is_tombstone) = (br#"{"n":1}"#, event_type == "Record");
        let event = Event { stream: "t", event_type, data, is_tombstone, ..Event::default() };
        (0..2).for_each(|_| inspector.inspect(&event));
        let notes = inspector.take_notes(true);
        assert_eq!(notes.len(), usize::from(!expected.is_empty()), "{notes:?}");
        assert!(notes.concat().contains(expected), "{notes:?}");
    }
}

#[test]
fn an_offset_of_whole_hours_is_inferred_and_decoded() {
    let events = events(r#""2026-03-29 10:00:00+00" | "2026-03-29 10:00:00.5-02""#);
    let [rows, _] = run(&inferred(&events), true, "SELECT x FROM t", &events);
    assert_eq!(rows, [r#"{"x":"2026-03-29 10:00:00.000"}"#, r#"{"x":"2026-03-29 12:00:00.500"}"#]);
}

#[test]
fn a_source_gets_a_free_name() {
    let source = Sample::default().free_source("t", |name| ["t", "t_source"].contains(&name));
    assert!(source.starts_with("CREATE SOURCE t_source2 (") && source.ends_with("STREAM 't'"));
}

#[test]
fn the_own_fields_of_events_can_be_named_but_are_not_part_of_a_star() {
    let mut catalog = Catalog::default();
    catalog.define(&inferred(&[r#"{"n": 1}"#])).unwrap();
    catalog.define("CREATE SOURCE own (n INT, event_time STRING) FROM STREAM 'own'").unwrap();
    catalog.define("CREATE VIEW typed AS SELECT n FROM own WHERE type = 'A'").unwrap();
    for (sql, expected) in [
        ("SELECT *, key, data FROM typed JOIN t USING (n)", "n INT, key STRING, data STRING"),
        ("SELECT stream, MAX(position) AS p FROM own GROUP BY stream", "stream STRING, p BIGINT"),
        ("SELECT *, t.* FROM t WHERE record_time > event_time", "n BIGINT, n0 BIGINT"),
        ("SELECT x.event_time FROM t AS x (m)", "event_time TIMESTAMP(3)"),
        ("SELECT event_time FROM t JOIN own USING (n)", "event_time STRING"),
        ("SELECT record_time FROM t JOIN own USING (record_time)", "record_time TIMESTAMP(3)"),
        ("SELECT * FROM t NATURAL JOIN own", "n BIGINT, event_time STRING"),
    ] {
        let query = catalog.query(sql).expect(sql);
        let columns = query.columns().iter().map(|column| format!("{} {}", column.name, column.ty));
        assert_eq!(Vec::from_iter(columns).join(", "), expected, "{sql}");
    }
    for (sql, hint) in [
        ("SELECT eventtime FROM t", "select `event_time`"),
        ("SELECT position FROM typed", "select `position` directly from its source"),
        ("SELECT record_time FROM t, own", "write `t.record_time` or `own.record_time`"),
    ] {
        let error = catalog.query(sql).unwrap_err();
        assert!(error.message.contains(hint), "{error}");
    }
}

#[test]
fn a_string_in_an_inferred_column_of_another_type_gets_a_note() {
    for (sample, other, what) in [("1", "\"007\"", "number"), ("true", "\"no\"", "truth value")] {
        let all = events(&format!("{sample} | {other}"));
        let [_, notes] = run(&inferred(&all[..1]), true, "SELECT x FROM t", &all);
        let note = format!("the field `x` of the event at position 2 is a string, not a {what};");
        assert!(matches!(&notes[..], [only] if only.starts_with(&note)), "{notes:?}");
    }
}

#[test]
fn an_average_of_inferred_integers_gets_a_note() {
    let all = events("1 | 2");
    for (sql, is_inferred, is_noted) in [
        ("SELECT AVG(x) FROM t", true, true),
        ("SELECT STDDEV_POP(x * 2) OVER () FROM t", true, true),
        (
            "SELECT AVG(s) FROM (SELECT SUM(b.x) AS s FROM t a JOIN t b USING (x) GROUP BY a.x)",
            true,
            true,
        ),
        ("SELECT AVG(x) FROM t", false, false),
        (
            "SELECT AVG(CAST(x AS DOUBLE)), AVG(CAST(x AS INT)), AVG(x * 1.0), SUM(x) FROM t",
            true,
            false,
        ),
    ] {
        let [_, notes] = run(&inferred(&all), is_inferred, sql, &all);
        assert_eq!(notes.len(), usize::from(is_noted), "{sql}: {notes:?}");
        assert!(notes.iter().all(|note| note.ends_with("write CAST(`x` AS DOUBLE)")));
    }
}

#[test]
fn an_undeclared_field_with_the_name_of_metadata_gets_a_note() {
    let source = "CREATE SOURCE t (x INT) FROM STREAM 't'";
    let [_, notes] =
        run(source, false, "SELECT type, version FROM t", &events(r#"1, "type": "refund""#));
    assert!(
        matches!(&notes[..], [only] if only.starts_with("`type` is the event's own")),
        "{notes:?}"
    );
}
