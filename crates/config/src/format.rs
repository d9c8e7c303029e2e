//! Parses documents into JSON values, with limits on nesting and on the expansion of YAML aliases.

use std::path::Path;

use serde_json::{Number, Value};
use toml_parser::lexer::TokenKind;

use crate::error::Fault;

/// The most levels of nested tables and lists.
const DEPTH_MAX: usize = 32;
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
    /// 250,000 values or 8 MiB.
    pub fn parse(self, text: &str) -> Result<Value, Fault> {
        let value = match self {
            Self::Text => Ok(text.into()),
            Self::Json => serde_json::from_str(text).map_err(|why| format!("invalid JSON: {why}")),
            Self::Toml => parse_toml(text),
            Self::Yaml => parse_yaml(text),
        };
        let value = value.map_err(Fault::new)?;
        if depth(&value) > DEPTH_MAX {
            return Err(Fault::new(too_deep()));
        }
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

/// The parsers limit the nesting, and with it this recursion.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(table) => 1 + table.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}
