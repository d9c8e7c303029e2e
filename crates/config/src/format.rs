//! Parses documents into JSON values, with limits on nesting and on the expansion of YAML aliases.

use std::{collections::BTreeSet, fmt, path::Path};

use serde::de;
use serde_json::{Number, Value};
use toml_parser::lexer::TokenKind;

use crate::error::Fault;

/// The most levels of nested tables and lists.
const DEPTH_MAX: usize = 32;
/// The most bytes in the keys that lead to one value, and their sum over all values.
const PATH_BYTES_MAX: usize = 1_024;
const PATHS_BYTES_MAX: usize = 16 << 20;
/// The most values of a YAML document, with its aliases expanded.
const YAML_VALUES_MAX: usize = 250_000;
/// The most bytes in those values.
const YAML_BYTES_MAX: usize = 8 << 20;

/// The syntax of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Any text; its value is one string.
    Text,
    /// JSON.
    Json,
    /// TOML. Dates, times, `inf` and `nan` become strings.
    Toml,
    /// One document of YAML 1.2 with merge keys. An empty one is an empty table.
    Yaml,
}

impl Format {
    /// The format of a file that ends with `.txt`, `.json`, `.toml`, `.yaml` or `.yml`.
    #[must_use]
    pub fn of_path(path: &Path) -> Option<Self> {
        match path.extension()?.to_str()?.to_ascii_lowercase().as_str() {
            "txt" => Some(Self::Text),
            "json" => Some(Self::Json),
            "toml" => Some(Self::Toml),
            "yaml" | "yml" => Some(Self::Yaml),
            _ => None,
        }
    }

    /// Parses a document.
    ///
    /// # Errors
    /// If it is malformed, is nested more than 32 levels deep, or is YAML that expands to more than
    /// 250,000 values or 8 MiB. Also if a key is repeated, or the keys that lead to a value have more
    /// than 1,024 bytes, or 16 MiB for all values together.
    pub fn parse(self, text: &str) -> Result<Value, Fault> {
        let value = match self {
            Self::Text => Ok(text.into()),
            Self::Json => parse_json(text),
            Self::Toml => parse_toml(text),
            Self::Yaml => parse_yaml(text),
        };
        let value = value.map_err(Fault::new)?;
        check_paths(&value, 0, 0, &mut 0).map_err(Fault::new)?;
        Ok(value)
    }
}

fn too_deep() -> String {
    format!("it is nested more than {DEPTH_MAX} levels deep")
}

/// The TOML parser limits dotted keys and brackets separately. Together they reach thousands of
/// levels, which would overflow the stack.
fn check_toml_nesting(text: &str) -> Result<(), String> {
    let mut open = Vec::new();
    let mut level = 0;
    for token in toml_parser::Source::new(text).lex() {
        match (token.kind(), open.last().copied()) {
            (TokenKind::Dot, _) => level += 1,
            (TokenKind::LeftCurlyBracket, _) => open.push((TokenKind::RightCurlyBracket, level)),
            (TokenKind::LeftSquareBracket, _) => open.push((TokenKind::RightSquareBracket, level)),
            (kind, Some((closing, _))) if kind == closing => drop(open.pop()),
            (TokenKind::Comma, Some((_, outer))) => level = outer,
            (TokenKind::Newline, None) => level = 0,
            _ => {}
        }
        if level + open.len() > DEPTH_MAX {
            return Err(too_deep());
        }
    }
    Ok(())
}

fn parse_toml(text: &str) -> Result<Value, String> {
    check_toml_nesting(text)?;
    let table = toml::from_str(text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.split('\n').count();
        let column = 1 + before.chars().rev().take_while(|c| *c != '\n').count();
        format!("invalid TOML: {} at line {line} column {column}", error.message())
    })?;
    Ok(from_toml(toml::Value::Table(table)))
}

fn from_toml(value: toml::Value) -> Value {
    match value {
        toml::Value::String(text) => text.into(),
        toml::Value::Integer(number) => number.into(),
        toml::Value::Float(number) => {
            Number::from_f64(number).map_or_else(|| number.to_string().into(), Value::Number)
        }
        toml::Value::Boolean(flag) => flag.into(),
        toml::Value::Datetime(time) => time.to_string().into(),
        toml::Value::Array(items) => items.into_iter().map(from_toml).collect(),
        toml::Value::Table(table) => {
            table.into_iter().map(|(key, value)| (key, from_toml(value))).collect()
        }
    }
}

fn parse_yaml(text: &str) -> Result<Value, String> {
    let options = serde_saphyr::options! {
        strict_booleans: true,
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_depth: DEPTH_MAX,
            max_nodes: YAML_VALUES_MAX,
            max_recorded_anchor_events: YAML_VALUES_MAX,
            max_total_scalar_bytes: YAML_BYTES_MAX,
            max_recorded_anchor_bytes: YAML_BYTES_MAX,
            enforce_alias_anchor_ratio: false,
        },
    };
    match serde_saphyr::from_str_with_options(text, options) {
        Ok(Value::Null) => Ok(serde_json::Map::new().into()),
        Ok(value) => Ok(value),
        Err(error) => Err(format!("invalid YAML: {error}")),
    }
}

/// Limits the depth and the paths of values. Fields and errors each have a copy of their path, so a
/// long key above many values would multiply the size of a document.
fn check_paths(value: &Value, depth: usize, bytes: usize, total: &mut usize) -> Result<(), String> {
    *total += bytes;
    if bytes > PATH_BYTES_MAX || *total > PATHS_BYTES_MAX {
        return Err(format!(
            "the keys are too long: the path of a value may have {PATH_BYTES_MAX} bytes, and all \
             paths {PATHS_BYTES_MAX}"
        ));
    }
    let mut below = |key: &str, value| check_paths(value, depth + 1, bytes + key.len(), total);
    match value {
        Value::Array(_) | Value::Object(_) if depth == DEPTH_MAX => Err(too_deep()),
        Value::Array(items) => items.iter().try_for_each(|item| below("", item)),
        Value::Object(table) => table.iter().try_for_each(|(key, value)| below(key, value)),
        _ => Ok(()),
    }
}

/// Refuses duplicate keys, because readers differ in which one they take.
fn parse_json(text: &str) -> Result<Value, String> {
    let value = serde_json::from_str(text).and_then(|UniqueKeys| serde_json::from_str(text));
    value.map_err(|why| format!("invalid JSON: {why}"))
}

/// Any JSON value in which no object has a key twice.
struct UniqueKeys;

impl<'de> de::Deserialize<'de> for UniqueKeys {
    fn deserialize<D: de::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Self)
    }
}

macro_rules! accept {
    ($($method:ident($($scalar:ty)?)),*) => {
        $(fn $method<E>(self $(, _: $scalar)?) -> Result<Self, E> {
            Ok(self)
        })*
    };
}

impl<'de> de::Visitor<'de> for UniqueKeys {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    accept!(visit_unit(), visit_bool(bool), visit_str(&str));
    accept!(visit_i64(i64), visit_u64(u64), visit_f64(f64));

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while let Some(Self) = items.next_element()? {}
        Ok(self)
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut table: A) -> Result<Self, A::Error> {
        let mut keys = BTreeSet::<String>::new();
        while let Some((key, Self)) = table.next_entry()? {
            if let Some(key) = keys.replace(key) {
                return Err(de::Error::custom(format!("duplicate key {key:?}")));
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_paths_and_duplicate_keys_are_refused() {
        let list = |key: usize, items: usize| {
            format!(r#"{{"{}":[{}1]}}"#, "k".repeat(key), "1,".repeat(items))
        };
        assert!(Format::Json.parse(&list(1_024, 100)).is_ok());
        for (text, reason) in [
            (list(1_025, 0), "too long"),
            (list(1_024, 20_000), "too long"),
            (r#"[{"a":null,"b":-1.5,"a":true}]"#.to_owned(), "duplicate key"),
        ] {
            assert!(Format::Json.parse(&text).unwrap_err().to_string().contains(reason));
        }
    }
}
