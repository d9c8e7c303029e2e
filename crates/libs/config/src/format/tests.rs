//! Keys, scalars and errors of the three formats.

use serde_json::json;

use super::*;

fn refusal(format: Format, text: &str) -> String {
    format.parse(text).expect_err(text).to_string()
}

#[test]
fn long_paths_are_refused() {
    let list = |key: usize, items: usize| {
        format!(r#"{{"{}":[{}1]}}"#, "k".repeat(key), "1,".repeat(items))
    };
    assert!(Format::Json.parse(&list(1_024, 100)).is_ok());
    for text in [list(1_025, 0), list(1_024, 20_000)] {
        assert!(refusal(Format::Json, &text).contains("too long"));
    }
}

#[test]
fn a_key_is_a_duplicate_however_it_is_spelt() {
    let yaml: [&[&str]; 5] = [
        &["404", "\"404\"", "'404'", "!!str 404", "\"4\\x304\""],
        &["404", "0x194", "+404", "0404"],
        &["true", "True"],
        &["1.5", "'1.5'"],
        &["null", "~"],
    ];
    let others: [(Format, &[&str]); 2] = [
        (Format::Json, &[r#""a""#, r#""\u0061""#]),
        (Format::Toml, &["404", "'404'", r#""4\u00304""#]),
    ];
    for (format, keys) in yaml.map(|keys| (Format::Yaml, keys)).into_iter().chain(others) {
        for (a, b) in keys.iter().flat_map(|a| keys.iter().map(move |b| (a, b))) {
            let text = match format {
                Format::Toml => format!("x = {{{a} = 1, {b} = 2}}"),
                _ => format!("[{{{a}: 1, {b}: 2}}]"),
            };
            assert!(refusal(format, &text).contains("duplicate key"), "{text}");
        }
    }
    assert!(refusal(Format::Yaml, "&k 1: a\n*k : b").contains("duplicate key \"1\""));
    let merged = "x: &x {1: a, b: a}\ny: {'1': c, <<: [*x, {b: d, e: d}], '<<': f}";
    let expected = json!({ "1": "c", "b": "a", "e": "d", "<<": "f" });
    assert_eq!(Format::Yaml.parse(merged).unwrap()["y"], expected);
}

#[test]
fn yaml_scalars_follow_the_core_schema() {
    let value = |text: &str| Format::Yaml.parse(&format!("v: {text}\n---\n")).unwrap()["v"].take();
    let texts = "2024_01_15 1_000 0b11 1_0.5 0X1F -0x1F 0o8 0x 1:30 yes tRUE nULL inf nan 1e . +";
    for text in texts.split(' ') {
        assert_eq!(value(text), text);
    }
    for (text, expected) in [
        ("0123", json!(123)),
        ("-012", json!(-12)),
        ("+1", json!(1)),
        ("0o17", json!(15)),
        ("0xffFFffFFffFFffFF", json!(u64::MAX)),
        ("1.", json!(1.0)),
        ("-.5E+1", json!(-5.0)),
        (".inf", json!("inf")),
        ("-.INF", json!("-inf")),
        (".NaN", json!("NaN")),
        ("TRUE", json!(true)),
        ("", Value::Null),
        ("'1'", json!("1")),
        ("!!str 1", json!("1")),
        ("! 1", json!("1")),
        ("!!int '1'", json!(1)),
        ("|\n  1", json!("1\n")),
    ] {
        assert_eq!(value(text), expected, "{text}");
    }
}

#[test]
fn yaml_errors_describe_the_document() {
    for (text, expected) in [
        ("a: 1\n---\nb: 2", "expected one document, found another at line 3 column 1"),
        ("a: 1\na: 2", "duplicate key \"a\" at line 2 column 1"),
        ("[a]: 1", "a key is a list or a table"),
        ("a: &a [*a]", "an alias is inside its anchor"),
        ("a: !!int x", "\"x\" does not fit its tag !!int"),
        ("<<: 1", "`<<` expects a table"),
        ("a: 0x10000000000000000", "too large"),
    ] {
        assert!(refusal(Format::Yaml, text).contains(expected), "{text}");
    }
    let link = |n| format!("- &a{} {}*a{n}{}\n", n + 1, "[".repeat(20), "]".repeat(20));
    let deep = format!("- &a0 1\n{}", (0..100).map(link).collect::<String>());
    assert!(refusal(Format::Yaml, &deep).contains("levels deep"));
}

#[test]
fn an_integer_is_never_rounded_and_a_fraction_only_to_the_nearest_float() {
    let documents = |number: &str| {
        [
            (Format::Json, format!(r#"{{"1\\":"\"-2","e":[3,true],"v":{number}}}"#)),
            (Format::Yaml, format!("v: {number}")),
            (Format::Toml, format!("v = {number}")),
        ]
    };
    for number in ["18446744073709551617", "-9223372036854775809", "1e999"] {
        for (format, text) in documents(number) {
            assert!(format.parse(&text).is_err(), "{text}");
        }
    }
    let mut bits = 1_u64;
    for _ in 0..2_000 {
        bits = bits.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let Some(number) = serde_json::Number::from_f64(f64::from_bits(bits)) else { continue };
        for (format, text) in documents(&number.to_string()) {
            assert_eq!(format.parse_exact(&text).unwrap()["v"].as_number(), Some(&number));
        }
    }
    for (format, text) in documents("3.14159265358979323846") {
        assert_eq!(format.parse(&text).unwrap()["v"], std::f64::consts::PI);
        assert!(format.parse_exact(&text).is_err());
    }
}
