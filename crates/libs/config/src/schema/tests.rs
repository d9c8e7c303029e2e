//! Schemas name the path of a fault, load nothing, and cannot exhaust a node.

use serde_json::json;

use super::*;

fn check(schema: &Value, document: &Value) -> Result<(), Fault> {
    Schema::parse(&schema.to_string()).unwrap().validate(document)
}

#[test]
fn a_violation_has_the_path_of_the_fault() {
    for draft in
        ["https://json-schema.org/draft/2020-12/schema", "http://json-schema.org/draft-07/schema#"]
    {
        let schema = json!({
            "$schema": draft,
            "$id": "https://example.com/shop.json",
            "properties": { "id": { "anyOf": [{ "type": "null" }, { "$ref": "#/definitions/a%20b" }] } },
            "definitions": { "a b": { "items": { "maximum": 9, "pattern": r"^[\w.-]{1,253}$" } } },
        });
        check(&schema, &json!({ "id": vec!["a.b"; 1_000] })).unwrap();
        assert_eq!(check(&schema, &json!({ "id": [1, 10] })).unwrap_err().path, "/id/1");
        assert_eq!(check(&schema, &json!({ "id": ["a b"] })).unwrap_err().path, "/id/0");
    }
}

#[test]
fn what_is_no_schema_or_refers_to_a_file_or_url_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, r#"{"$schema": "http://json-schema.org/draft-07/schema#"}"#).unwrap();
    let url = format!("file://{}", file.path().display());
    for (schema, path) in [
        (json!(7), ""),
        (json!({ "properties": { "a": { "type": "intger" } } }), "/properties/a/type"),
        (json!({ "$ref": url }), "/$ref"),
        (json!({ "$schema": url }), ""),
        (
            json!({ "$ref": "#/default", "default": { "$ref": "http://127.0.0.1:1" } }),
            "/default/$ref",
        ),
        (json!({ "not": { "$id": "other" } }), "/not/$id"),
        (json!({ "$dynamicRef": "#" }), "/$dynamicRef"),
        (json!({ "pattern": "(" }), "/pattern"),
        (json!({ "pattern": "(?i)a" }), "/pattern"),
        (json!({ "pattern": r"\s".repeat(500) }), ""),
        (json!({ "patternProperties": { "(a{300}){300}": {} } }), "/patternProperties"),
        (json!({ "allOf": vec![true; 5_000] }), ""),
    ] {
        assert_eq!(Schema::parse(&schema.to_string()).unwrap_err().path, path, "{schema}");
    }
}

/// A schema with levels that each refer to the next one several times.
fn chain(levels: usize, times: usize) -> Value {
    let level =
        |n| json!({ "allOf": vec![json!({ "$ref": format!("#/$defs/{}", n + 1) }); times] });
    let mut definitions: Value = (0..levels).map(|n| (n.to_string(), level(n))).collect();
    definitions[levels.to_string()] = json!({});
    json!({ "$ref": "#/$defs/0", "$defs": definitions })
}

#[test]
fn exponential_and_cyclic_references_are_refused_before_they_run() {
    let deep = (0..30).fold(json!(1), |inner, _| json!([inner]));
    let again = json!({ "items": { "$ref": "#" } });
    for (schema, document, reason) in [
        (chain(50, 2), json!(1), "too much work"),
        (json!({ "allOf": [again, again, again] }), deep.clone(), "too much work"),
        (json!({ "pattern": "[ab]{2000}c" }), json!("a".repeat(400_000)), "too much work"),
        (chain(900, 1), json!(1), "levels deep"),
        (json!({ "$ref": "#" }), json!(1), "cycle"),
    ] {
        let fault = check(&schema, &document).unwrap_err();
        assert!(fault.reason.contains(reason), "{fault}");
    }
    // The deepest accepted input fits the stack of a thread.
    check(&again, &deep).unwrap();
    check(&chain(63, 1), &deep).unwrap();
    check(&(0..31).fold(json!({}), |inner, _| json!({ "items": inner })), &deep).unwrap();
}

fn verdict(schema: &str, format: Format, document: &str) -> Result<(), String> {
    let value = format.parse_exact(document);
    value
        .and_then(|value| Schema::parse(schema).unwrap().validate(&value))
        .map_err(|f| f.to_string())
}

#[test]
fn numbers_are_compared_by_their_digits() {
    let v = |keywords: &str, number: &str| {
        let schema =
            format!(r#"{{"$id":"https://a.example/b","properties":{{"v":{{{keywords}}}}}}}"#);
        let verdicts = [
            (Format::Json, format!(r#"{{"v":{number}}}"#)),
            (Format::Yaml, format!("v: {number}")),
            (Format::Toml, format!("v = {number}")),
        ];
        verdicts.map(|(format, document)| verdict(&schema, format, &document))
    };
    for (keywords, number) in [
        (r#""multipleOf":0.01"#, "0.07"),
        (r#""multipleOf":0.01"#, "19.99"),
        (r#""multipleOf":1e-300"#, "1e300"),
        (r#""exclusiveMinimum":9007199254740992"#, "9007199254740993"),
        (r#""not":{"multipleOf":2}"#, "9007199254740993"),
        (r#""minimum":-9223372036854776000"#, "-9223372036854775808"),
        (r#""uniqueItems":true"#, "[9007199254740993, 9007199254740992.0]"),
    ] {
        assert_eq!(v(keywords, number), [Ok(()), Ok(()), Ok(())], "{keywords} {number}");
    }
    for (keywords, number, reason) in [
        (r#""maximum":9007199254740992"#, "9007199254740993", "/v: want <= 9007199254740992, but"),
        (r#""items":{"multipleOf":0.01}"#, "[0.07, 0.075]", "/v/1: want a multiple of 0.01, but"),
        (r#""multipleOf":3"#, "1e22", "/v: want a multiple of 3"),
        (r#""maximum":18446744073709551615"#, "18446744073709551616", "a string"),
        (r#""maximum":0.1"#, "0.10000000000000000001", "would be rounded; write 0.1 or"),
        (r#""type":"integer""#, "1e-999", "would be rounded"),
        (r#""const":9007199254740992.0"#, "9007199254740993", "/v: "),
        (r#""const":-9223372036854775808"#, "-9.223372036854776e18", "just beyond"),
        (r#""uniqueItems":true"#, &format!("[0, -0.0, {:?}]", [1, 2]), "/v: "),
    ] {
        for fault in v(keywords, number) {
            assert!(fault.as_ref().is_err_and(|why| why.contains(reason)), "{number}: {fault:?}");
        }
    }
    assert!(Schema::parse(r#"{"maximum":0.10000000000000000001}"#).is_err());
}

/// All numbers are whole in units of 10⁻¹², so integers of 128 bits give the right verdicts.
#[test]
fn every_numeric_keyword_agrees_with_integer_arithmetic() {
    const ONE: i128 = 1_000_000_000_000;
    let edges = [1, 3, 1 << 53, 1 << 63, (1 << 64) - 2].into_iter();
    let whole = edges.flat_map(|n: i128| [n - 1, n, n + 1]).map(|n| n * ONE);
    let fractions = [1, 3, 7, 10, 30, 1999].into_iter().flat_map(|n| [n, n * ONE / 100]);
    let all = whole.chain(fractions).flat_map(|n| [n, -n]);
    let numbers: Vec<_> = all.filter(|n| n / ONE >= i64::MIN.into()).collect();
    let text = |n: i128| match n % ONE {
        0 => (n / ONE).to_string(),
        _ => format!("{n}e-12"),
    };
    let draft4 = r#""$schema":"http://json-schema.org/draft-04/schema#""#;
    type Holds = fn(i128, i128) -> bool;
    let rules: [(&str, &str, Holds); 7] = [
        ("", r#""minimum""#, |n, bound| n >= bound),
        ("", r#""maximum""#, |n, bound| n <= bound),
        ("", r#""exclusiveMinimum""#, |n, bound| n > bound),
        ("", r#""exclusiveMaximum""#, |n, bound| n < bound),
        (draft4, r#""exclusiveMaximum":true,"maximum""#, |n, bound| n < bound),
        ("", r#""const""#, |n, bound| n == bound),
        ("", r#""multipleOf""#, |n, bound| n % bound == 0),
    ];
    for (draft, keyword, holds) in rules {
        for &bound in numbers.iter().filter(|n| **n > 0 || !keyword.contains("multiple")) {
            let rule = format!("{{{keyword}:{}}}", text(bound));
            let schema = format!(
                r#"{{{draft}{}"properties":{{"yes":{{"items":{rule}}},"no":{{"items":{{"not":{rule}}}}}}}}}"#,
                if draft.is_empty() { "" } else { "," }
            );
            let [yes, no] = [true, false].map(|wanted| {
                let matching = numbers.iter().filter(|n| holds(**n, bound) == wanted);
                matching.map(|n| text(*n)).collect::<Vec<_>>().join(",")
            });
            let document = format!(r#"{{"yes":[{yes}],"no":[{no}]}}"#);
            assert_eq!(verdict(&schema, Format::Json, &document), Ok(()), "{rule}");
        }
    }
}
