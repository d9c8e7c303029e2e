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
