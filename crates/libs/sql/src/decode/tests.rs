//! Decoding and writing of JSON.

use sqlparser::dialect::GenericDialect;
use sqlparser::parser::Parser;

use super::*;
use crate::expr::parse_type;
use crate::write_row;

const COLUMNS: &str = "i INT, b BOOLEAN, f DOUBLE, d DECIMAL(25, 2), s STRING, t TIMESTAMP(3), \
    day DATE, a ARRAY<ROW<x BIGINT, y ARRAY<STRING>>>, tiny TINYINT, short FLOAT, bytes BYTES, \
    clock TIME, fine TIMESTAMP(6), m MAP<INT, DATE>, bag MULTISET<ROW<x STRING>>";
const FULL: &str = concat!(
    r#"{"i":-1,"b":true,"f":0.30000000000000004,"d":12345678901234567890123.40,"s":"é\n\"","#,
    r#""t":"1969-12-31 23:59:59.999","day":"2024-02-29","a":[{"x":9007199254740993,"y":["z"]},null],"#,
    r#""tiny":-128,"short":1.1,"bytes":"AP8=","clock":"23:59:59.5","fine":"1969-12-31 23:59:59.9999991","#,
    r#""m":{"9":null,"10":"2024-02-29"},"bag":{"{\"x\":\"y\"}":2}}"#
);

/// The field `i` is NOT NULL.
fn fields(columns: &str) -> Vec<Field> {
    let mut parser = Parser::new(&GenericDialect).try_with_sql(&format!("ROW<{columns}>")).unwrap();
    let Ok(Type::Row(columns)) = parse_type(&mut parser) else { panic!("{columns}") };
    let field = |c: &Column| Field {
        is_implicit: false,
        column: c.clone(),
        origin: Origin::Data,
        not_null: c.name == "i",
    };
    columns.iter().map(field).collect()
}

/// Decodes and writes an event, and checks that the verdict is the same if no field is used,
/// and the row is the same without the shortcut.
fn rewrite_event(fields: &[Field], event: &Event<'_>) -> Result<String, String> {
    let mut row = vec![PRESENT];
    let unused = Decoder::new(fields, &vec![false; fields.len()]).decode(event, &mut row);
    assert!(unused.is_err() || row == vec![Value::Null; fields.len()]);
    assert_eq!(Decoder::new(fields, &vec![true; fields.len()]).decode(event, &mut row), unused);
    let general = Decoder { plain: false, ..Decoder::new(fields, &vec![true; fields.len()]) };
    let mut expected = Row::new();
    assert_eq!(general.decode(event, &mut expected), unused);
    unused.map_err(|error| error.message)?;
    assert_eq!(row, expected);
    let columns: Vec<_> = fields.iter().map(|field| field.column.clone()).collect();
    let mut out = Vec::new();
    write_row(&columns, &row, &mut out, usize::MAX);
    Ok(String::from_utf8(out).unwrap())
}

fn rewrite(fields: &[Field], data: impl AsRef<[u8]>) -> Result<String, String> {
    rewrite_event(fields, &Event { data: data.as_ref(), ..Event::default() })
}

#[test]
fn every_type_is_written_as_it_was_read() {
    assert_eq!(rewrite(&fields(COLUMNS), FULL).unwrap(), FULL);
}

#[test]
fn fields_may_be_missing_undeclared_repeated_and_in_any_order() {
    let data = r#" {"c": 3, "other": [{"a": 9}], "a": 0, "\u0061": 1} "#;
    assert_eq!(
        rewrite(&fields("a INT, bb INT, c INT"), data).unwrap(),
        r#"{"a":1,"bb":null,"c":3}"#
    );
}

#[test]
fn other_spellings_of_a_value_are_read() {
    for (ty, given, written) in [
        ("BIGINT", r#""7""#, "7"),
        ("INT", "7.0", "7"),
        ("BIGINT", "9007199254740993.0", "9007199254740993"),
        ("BIGINT", "-9.223372036854775808e18", "-9223372036854775808"),
        ("INT", "-0.0", "0"),
        ("DOUBLE", "-0.0", "0.0"),
        ("DECIMAL(5, 2)", "1005e-3", "1.01"),
        ("DECIMAL(5, 2)", &format!("0.{}", "9".repeat(100_000)), "1.00"),
        ("STRING", "[1, {}]", r#""[1, {}]""#),
        ("FLOAT", "16777217", "16777216.0"),
        ("TIMESTAMP(0)", "1000", r#""1970-01-01 00:00:01""#),
        ("TIMESTAMP(4)", "1500", r#""1970-01-01 00:00:01.5000""#),
        ("MAP<STRING, INT>", r#"{"b": 1, "a": 2, "b": 3}"#, r#"{"a":2,"b":3}"#),
        ("TIMESTAMP", "1500", r#""1970-01-01 00:00:01.500""#),
        ("TIMESTAMP", r#""2026-01-01T00:00:00.123999+01:30""#, r#""2025-12-31 22:30:00.123""#),
    ] {
        let found = rewrite(&fields(&format!("v {ty}")), format!(r#"{{"v": {given} }}"#));
        assert_eq!(found, Ok(format!(r#"{{"v":{written}}}"#)));
    }
}

#[test]
fn an_event_that_does_not_fit_is_refused_with_field_and_reason() {
    for (data, reason) in [
        ("", "field `i` is null or missing"),
        (r#"{"i":1,"i":null}"#, "field `i` is null or missing"),
        ("[1]", "the data is not a JSON object"),
        (r#"{"i":1}x"#, "the data is not valid JSON: trailing characters"),
        (r#"{"i":2147483648}"#, "field `i`: overflow"),
        (r#"{"i":1.5}"#, "field `i`: '1.5' is not a valid INT"),
        (
            r#"{"i":1.00000000000000000001}"#,
            "field `i`: '1.00000000000000000001' is not a valid INT",
        ),
        (r#"{"i":1e-400}"#, "field `i`: '1e-400' is not a valid INT"),
        (r#"{"i":[1]}"#, "field `i`: '[1]' is not a valid INT"),
        (r#"{"f":1e999}"#, "field `f`: '1e999' is not a valid DOUBLE"),
        (r#"{"tiny":128}"#, "field `tiny`: overflow"),
        (r#"{"bytes":"é"}"#, "field `bytes`: 'é' is not a valid BYTES"),
        (r#"{"m":{"x":null}}"#, "field `m`: 'x' is not a valid INT"),
        (r#"{"m":[]}"#, "field `m`: invalid type: array"),
        (r#"{"bag":{"null":1}}"#, "field `bag`: the key of a MAP cannot be NULL"),
        (r#"{"d":1e23}"#, "field `d`: overflow"),
        (r#"{"s":"\ud800"}"#, "field `s`: the string is not valid Unicode"),
        (r#"{"t":253402300800000}"#, "field `t`: overflow"),
        (r#"{"a":[{"x":"many"}]}"#, "field `a.x`: 'many' is not a valid BIGINT"),
    ] {
        let error = rewrite(&fields(COLUMNS), data).unwrap_err();
        assert!(error.starts_with(reason), "{data}: {error}");
    }
}

#[test]
fn a_small_event_cannot_fill_the_memory_or_the_stack() {
    let wide: Vec<_> = (0..1000).map(|n| format!("c{n} INT")).collect();
    let fields = fields(&format!("s STRING, a ARRAY<ROW<{}>>", wide.join(",")));
    let error = rewrite(&fields, format!(r#"{{"a":[{}null]}}"#, "{},".repeat(600)));
    assert_eq!(error.unwrap_err(), "field `a`: more than 524288 nested values");
    let deep = "[".repeat(50_000) + &"]".repeat(50_000);
    assert!(rewrite(&fields, format!(r#"{{"s":{deep},"other":{deep}}}"#)).is_ok());
}

#[test]
fn metadata_is_read_whatever_the_data_is() {
    use Origin::*;
    let mut fields =
        fields("s STRING, v BIGINT, p BIGINT, k STRING, t BIGINT, r BIGINT, l ARRAY<STRING>");
    for (field, origin) in
        fields.iter_mut().zip([Stream, Version, Position, Type, Time, RecordTime, Tags])
    {
        field.origin = origin;
    }
    let event = Event {
        stream: "a",
        version: 1,
        position: 2,
        event_type: "B",
        tags: &["c".into()],
        record_time: 4,
        event_time: Some(3),
        data: b"\xff",
        ..Event::default()
    };
    assert_eq!(
        rewrite_event(&fields, &event).unwrap(),
        r#"{"s":"a","v":1,"p":2,"k":"B","t":3,"r":4,"l":["c"]}"#
    );
}

#[test]
fn an_absent_key_or_header_value_is_null_and_no_byte_is_replaced() {
    let read = |form, key: Option<&[u8]>| {
        let mut fields = fields("k STRING, h ARRAY<ROW<n STRING, v STRING>>");
        (fields[0].origin, fields[1].origin) = (Origin::Key(form), Origin::Headers(form));
        rewrite_event(&fields, &Event { key, headers: &[("a", key)], ..Event::default() })
    };
    assert_eq!(read(Binary::Utf8, None).unwrap(), r#"{"k":null,"h":[{"n":"a","v":null}]}"#);
    assert_eq!(read(Binary::Utf8, Some(b"")).unwrap(), r#"{"k":"","h":[{"n":"a","v":""}]}"#);
    assert!(read(Binary::Utf8, Some(b"\xf0")).unwrap_err().contains("key_hex"));
    assert_eq!(read(Binary::Hex, Some(b"\xf0")).unwrap(), r#"{"k":"f0","h":[{"n":"a","v":"f0"}]}"#);
}

const PLAIN: &str = concat!(
    r#"{"i":-10,"b":false, "f": -0.25,"d":100,"other":"x","s":"é","day":null,"#,
    r#""t":"2026-01-01T00:00:00.5+01:00","a":{"x":999999999999999999,"y":{"z":"z"}}}"#
);

fn plain_fields() -> Vec<Field> {
    fields(
        &COLUMNS.replace("ARRAY<ROW<x BIGINT, y ARRAY<STRING>>>", "ROW<x BIGINT, y ROW<z STRING>>"),
    )
}

#[test]
fn the_shortcut_agrees_with_serde_json_after_any_change_of_one_byte() {
    let fields = plain_fields();
    let decoder = Decoder::new(&fields, &[true; 8]);
    assert!(decoder.plain && decoder.data.read_plain(PLAIN, &mut vec![Value::Null; 8]).is_some());
    for at in 0..PLAIN.len() {
        let (before, after) = PLAIN.as_bytes().split_at(at);
        for new in b"09-+.eE\"\\ \n,:{}[tn\xff".chunks(1).chain([&[][..]]) {
            let _ = rewrite(&fields, [before, new, after].concat());
            let _ = rewrite(&fields, [before, new, &after[1..]].concat());
        }
    }
}

#[test]
fn fuzz_event_data() {
    let sources = [fields(COLUMNS), plain_fields()];
    quorate_fuzz::Target::new("event data", 2_000).damaged(&[FULL.into(), PLAIN.into()], |data| {
        for fields in &sources {
            if let Ok(written) = rewrite(fields, data) {
                assert_eq!(rewrite(fields, &written), Ok(written));
            }
        }
    });
}

#[test]
fn json_stops_growing_at_its_limit() {
    let column = fields(&format!("a ARRAY<ROW<{} INT>>", "x".repeat(100))).remove(0).column;
    let rows = Value::List(vec![Value::List([Value::Null].into()); 1_000].into());
    let mut out = Vec::new();
    write_row(&vec![column; 100], &vec![rows; 100], &mut out, 5_000);
    assert!((5_001..5_200).contains(&out.len()));
}
