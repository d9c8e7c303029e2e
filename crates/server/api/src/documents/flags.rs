//! Validates feature flags: by flagd's JSON Schema, and for what providers reject beyond it.
//!
//! The general limit on a validation's work admits only some dozens of flags with this schema. So
//! each flag is validated alone, and its size bounds the work.

use std::{collections::BTreeMap, sync::LazyLock};

use serde_json::{Map, Value, json};

use quorate_config::{Fault, Schema};

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    Schema::parse(include_str!("flags.schema.json")).expect("a test compiles the schema")
});

/// The maximum number of values of a flag or an evaluator, and of a document, as [`weight`] counts
/// them.
const PART_VALUES_MAX: usize = 1_000;
const DOCUMENT_VALUES_MAX: usize = 50_000;
/// The maximum number of bytes of a document as JSON, which YAML's aliases can multiply.
const JSON_BYTES_MAX: usize = 1 << 20;
/// The maximum number of levels of rules within each other. The validator recurses about nine times
/// for each, so this keeps it within the nesting that other validations may have on a thread's
/// stack.
const RULE_LEVELS_MAX: usize = 12;
/// The maximum number of bytes of evaluators that a provider inserts for all references of a
/// document.
const INSERTED_BYTES_MAX: usize = 16 << 20;

/// The Python provider rejects a document in which a flag has any other field.
const FIELDS: [&str; 5] = ["state", "variants", "defaultVariant", "targeting", "metadata"];

/// Checks a document with flag definitions.
pub(crate) fn check(document: &Value) -> Result<(), Fault> {
    let none = Map::new();
    let table = |name: &str| document[name].as_object().unwrap_or(&none);
    let flags = table("flags");
    let evaluators = table("$evaluators");
    if document.to_string().len() > JSON_BYTES_MAX {
        return Err(fault("", format!("as JSON it exceeds {JSON_BYTES_MAX} bytes; split it")));
    }
    let mut total = 0;
    let mut count = |path: &str, values: usize| {
        total += values;
        if values > PART_VALUES_MAX {
            return Err(fault(path, format!("it has more than {PART_VALUES_MAX} values")));
        }
        if total > DOCUMENT_VALUES_MAX {
            return Err(fault(
                "",
                format!("it has more than {DOCUMENT_VALUES_MAX} values; split it"),
            ));
        }
        Ok(())
    };
    // The frame is the document without its flags and evaluators, which are validated one by one.
    let empty = json!({});
    let frame = document.as_object().into_iter().flatten().map(|(name, value)| {
        let is_table = matches!(name.as_str(), "flags" | "$evaluators") && value.is_object();
        (name, if is_table { &empty } else { value })
    });
    count("", 1 + frame.clone().map(|(name, value)| weight(name, value)).sum::<usize>())?;
    let frame = frame.map(|(name, value)| (name.clone(), outline(name, value)));
    SCHEMA.validate_unbounded(&Value::Object(frame.collect()))?;
    check_metadata("", document)?;
    for (name, rule) in evaluators {
        let path = child_pointer("/$evaluators", name);
        check_levels(&path, rule)?;
        count(&path, weight("", rule))?;
        SCHEMA
            .validate_unbounded(&json!({"flags": {}, "$evaluators": {name: outline("", rule)}}))?;
        check_evaluator(&path, name, rule)?;
        check_rule(&path, rule, None)?;
    }
    for (name, flag) in flags {
        let path = child_pointer("/flags", name);
        check_types(&path, flag)?;
        check_levels(&child_pointer(&path, "targeting"), &flag["targeting"])?;
        count(&path, weight("", flag))?;
        SCHEMA.validate_unbounded(&json!({"flags": {name: outline("", flag)}}))?;
        check_flag(&path, flag)?;
        check_rule(&child_pointer(&path, "targeting"), &flag["targeting"], Some(evaluators))?;
    }
    let sizes = evaluators.iter().map(|(name, rule)| (name.as_str(), rule.to_string().len()));
    if inserted_bytes(&document["flags"], &sizes.collect()) > INSERTED_BYTES_MAX {
        let reason = format!("its references expand to more than {INSERTED_BYTES_MAX} bytes");
        return Err(fault("", reason));
    }
    Ok(())
}

/// The bytes of the evaluators that a value refers to, once for each reference.
fn inserted_bytes(value: &Value, sizes: &BTreeMap<&str, usize>) -> usize {
    let own = value["$ref"].as_str().and_then(|name| sizes.get(name)).copied().unwrap_or(0);
    own + children(value).map(|child| inserted_bytes(child, sizes)).sum::<usize>()
}

fn check_levels(path: &str, rule: &Value) -> Result<(), Fault> {
    if levels(rule) <= RULE_LEVELS_MAX {
        return Ok(());
    }
    Err(fault(path, format!("its rules are nested more than {RULE_LEVELS_MAX} levels deep")))
}

/// The levels of objects in a value.
fn levels(value: &Value) -> usize {
    usize::from(value.is_object()) + children(value).map(levels).max().unwrap_or(0)
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let members = value.as_object().into_iter().flat_map(Map::values);
    members.chain(value.as_array().into_iter().flatten())
}

/// The number of values that the validator visits below a key.
fn weight(key: &str, value: &Value) -> usize {
    1 + match (key, value) {
        ("in", Value::Array(items)) => {
            items.iter().map(|item| if item.is_array() { 1 } else { weight("", item) }).sum()
        }
        ("variants", Value::Object(variants)) => variants.len(),
        // The schema tries two forms of this operator, which doubles the work.
        ("fractional", _) => 2 * weight("", value),
        (_, Value::Array(items)) => items.iter().map(|item| weight("", item)).sum(),
        (_, Value::Object(table)) => table.iter().map(|(key, value)| weight(key, value)).sum(),
        _ => 0,
    }
}

/// A copy of only what [`weight`] counts. A whole copy would double the memory of a large document.
fn outline(key: &str, value: &Value) -> Value {
    let outlined = |value: &Value| match value {
        Value::Array(_) => json!([]),
        Value::Object(_) => json!({}),
        scalar => scalar.clone(),
    };
    match (key, value) {
        ("in", Value::Array(items)) => items
            .iter()
            .map(
                |element| if element.is_array() { outlined(element) } else { outline("", element) },
            )
            .collect(),
        ("variants", Value::Object(variants)) => Value::Object(
            variants.iter().map(|(name, value)| (name.clone(), outlined(value))).collect(),
        ),
        (_, Value::Array(items)) => items.iter().map(|item| outline("", item)).collect(),
        (_, Value::Object(table)) => Value::Object(
            table.iter().map(|(key, value)| (key.clone(), outline(key, value))).collect(),
        ),
        _ => value.clone(),
    }
}

/// Checks that all variants have one type. The schema's own error would only name the first variant
/// that is no boolean.
fn check_types(path: &str, flag: &Value) -> Result<(), Fault> {
    let mut variants = flag["variants"].as_object().into_iter().flatten();
    let Some((first, model)) = variants.next() else { return Ok(()) };
    let kind = std::mem::discriminant::<Value>;
    variants.find(|(_, value)| kind(value) != kind(model)).map_or(Ok(()), |(name, _)| {
        let reason = format!("it has another type than the variant {first:?}");
        Err(fault(&child_pointer(&child_pointer(path, "variants"), name), reason))
    })
}

fn check_flag(path: &str, flag: &Value) -> Result<(), Fault> {
    let mut fields = flag.as_object().into_iter().flat_map(Map::keys);
    if let Some(field) = fields.find(|field| !FIELDS.contains(&field.as_str())) {
        let reason = format!("a flag has only {}; put notes into metadata", FIELDS.join(", "));
        return Err(fault(&child_pointer(path, field), reason));
    }
    check_metadata(path, flag)?;
    for field in ["defaultVariant", "targeting"] {
        // Providers treat an empty default as absent.
        if flag[field] != "" {
            check_result(&child_pointer(path, field), &flag[field], &flag["variants"])?;
        }
    }
    Ok(())
}

fn check_metadata(path: &str, owner: &Value) -> Result<(), Fault> {
    let empty = owner["metadata"].get("");
    empty.map_or(Ok(()), |_| Err(fault(&child_pointer(path, "metadata"), "a key is empty")))
}

/// Checks that each literal result of a rule names a variant.
fn check_result(path: &str, result: &Value, variants: &Value) -> Result<(), Fault> {
    if let Some(name) = result.as_str().filter(|name| variants.get(name).is_none()) {
        return Err(fault(path, format!("the flag has no variant {name:?}")));
    }
    let operands = |operator: &str| result[operator].as_array().map_or(&[][..], Vec::as_slice);
    // Conditions and results alternate, and the last operand is a result.
    for (n, branch) in operands("if").iter().enumerate() {
        if n % 2 == 1 || n + 1 == operands("if").len() {
            check_result(&format!("{path}/if/{n}"), branch, variants)?;
        }
    }
    for (n, bucket) in operands("fractional").iter().enumerate() {
        check_result(&format!("{path}/fractional/{n}/0"), &bucket[0], variants)?;
    }
    Ok(())
}

/// Providers replace references as text, and each has characters at which that fails.
fn check_evaluator(path: &str, name: &str, rule: &Value) -> Result<(), Fault> {
    let text = rule.to_string().replace("\\\"", "");
    let is_plain = text.bytes().all(|byte| byte < 0x7f && byte != b'\\')
        && !["$$", "$&", "$`", "$'"].iter().any(|pattern| text.contains(pattern));
    let reason = if !name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b" ._-:/".contains(&byte))
    {
        "use only ASCII letters, digits, spaces and ._-:/ in the name"
    } else if text == "{}" {
        "it is empty"
    } else if !is_plain {
        "providers cannot insert a rule with characters beyond ASCII, escapes, $$, $&, $` or $'; \
         write it into the flags"
    } else {
        return Ok(());
    };
    Err(fault(path, reason))
}

/// Checks the operators and references of a rule. `evaluators` is `None` within an evaluator.
fn check_rule(
    path: &str,
    rule: &Value,
    evaluators: Option<&Map<String, Value>>,
) -> Result<(), Fault> {
    for (n, item) in rule.as_array().into_iter().flatten().enumerate() {
        if item.is_object() || item.is_array() {
            check_rule(&format!("{path}/{n}"), item, evaluators)?;
        }
    }
    let mut operators = rule.as_object().into_iter().flatten();
    let Some((operator, operands)) = operators.next() else { return Ok(()) };
    if operators.next().is_some() {
        return Err(fault(path, "a rule has one operator; combine several with \"and\""));
    }
    let path = child_pointer(path, operator);
    let reference = if operator == "$ref" { operands.as_str() } else { None };
    match (reference, evaluators) {
        (None, _) => check_rule(&path, operands, evaluators),
        (Some(name), Some(known)) if known.contains_key(name) => Ok(()),
        (Some(name), Some(_)) => Err(fault(&path, format!("$evaluators has no {name:?}"))),
        (Some(_), None) => Err(fault(&path, "providers resolve no reference within an evaluator")),
    }
}

/// The JSON Pointer of a member.
fn child_pointer(path: &str, key: &str) -> String {
    format!("{path}/{}", key.replace('~', "~0").replace('/', "~1"))
}

fn fault(path: &str, reason: impl Into<String>) -> Fault {
    Fault { path: path.to_owned(), reason: reason.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flag() -> Value {
        let rollout = json!({"fractional": [["on", 10], ["off", 90]]});
        let is_new = json!({"sem_ver": [{"var": "version"}, ">=", "2.0.0"]});
        json!({
            "state": "ENABLED",
            "variants": {"on": true, "off": false},
            "defaultVariant": "off",
            "targeting": {"if": [{"$ref": "staff"}, "on", is_new, rollout, null]},
        })
    }

    fn document(flags: usize) -> Value {
        let flags = Map::from_iter((0..flags).map(|n| (format!("f{n}"), flag())));
        let ids = Vec::from_iter(0..2 * PART_VALUES_MAX);
        json!({"flags": flags, "$evaluators": {"staff": {"in": [{"var": "id"}, ids]}}})
    }

    #[test]
    fn hundreds_of_flags_with_rules_and_long_lists_are_accepted() {
        assert_eq!(check(&document(500)), Ok(()));
        assert_eq!(check(&json!({"flags": {}})), Ok(()));
    }

    #[test]
    fn deep_rules_are_refused_before_they_overflow_the_stack() {
        for (place, in_list) in [("/flags/f0/targeting", true), ("/$evaluators/staff", false)] {
            let fault_at = |levels: usize| {
                let not = |rule, _| if in_list { json!({"!": [rule]}) } else { json!({"!": rule}) };
                let mut document = document(1);
                *document.pointer_mut(place).unwrap() = (1..levels).fold(json!({"var": "a"}), not);
                check(&document).err().map(|fault| fault.path)
            };
            assert_eq!(fault_at(12), None);
            assert_eq!(fault_at(13).as_deref(), Some(place));
            assert_eq!(fault_at(29).as_deref(), Some(place));
        }
    }

    #[test]
    fn references_cannot_multiply_a_document_in_a_provider() {
        let with_flags = |flags| {
            let mut document = document(flags);
            document["$evaluators"]["staff"] = json!({"==": [1, "x".repeat(400_000)]});
            check(&document)
        };
        assert_eq!(with_flags(41), Ok(()));
        assert!(with_flags(42).unwrap_err().reason.contains("references expand"));
    }

    #[test]
    fn what_a_provider_would_reject_is_refused_with_its_path() {
        let wrap = |rule, _| json!({"fractional": [[rule, 1]]});
        let nested = (0..8).fold(json!("on"), wrap);
        for (parent, key, value, path) in [
            ("", "flags", json!([]), "/flags"),
            ("", "metadata", json!({"": 1}), "/metadata"),
            ("/flags/f0", "state", json!("ON"), "/state"),
            ("/flags/f0", "description", json!("a"), "/description"),
            ("/flags/f0", "defaultVariant", json!("no"), "/defaultVariant"),
            ("/flags/f0", "variants", json!({"off": "a", "on": 1}), "/variants/on"),
            ("/flags/f0", "targeting", nested, ""),
            ("/flags/f0/targeting", "if", json!([{"$ref": "no"}, "on"]), "/if/0/$ref"),
            ("/flags/f0/targeting", "if", json!([true, "on", "of"]), "/if/2"),
            ("/flags/f0/targeting", "if", json!([{"==": [1]}, "on"]), "/if/0/=="),
            ("/flags/f0/targeting", "if", json!([{"equals": [1, 1]}, "on"]), "/if/0"),
            ("/flags/f0/targeting", "==", json!([1, 1]), ""),
            ("/flags/f0/targeting/if/3", "fractional", json!([["no", 1]]), "/fractional/0/0"),
            ("/$evaluators", "staff", json!({}), "/staff"),
            ("/$evaluators", "staff", json!({"==": [1, "é"]}), "/staff"),
            ("/$evaluators", "staff", json!({"!": [{"$ref": "staff"}]}), "/staff/!/0/$ref"),
        ] {
            let mut document = document(1);
            document.pointer_mut(parent).unwrap()[key] = value;
            let fault = check(&document).expect_err(key);
            assert_eq!(fault.path, format!("{parent}{path}"), "{fault}");
        }
        assert!(check(&json!("text")).is_err() && check(&json!({})).is_err());
    }
}
