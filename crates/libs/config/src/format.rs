//! Parses documents into JSON values, with limits on nesting and on the expansion of YAML aliases.

pub(crate) mod depth;
mod json;
#[cfg(test)]
mod tests;
mod yaml;

use std::path::Path;

use serde_json::Value;
use toml::de::{DeTable, DeValue};
use toml_parser::lexer::TokenKind;

use crate::{
    error::Fault,
    format::depth::{DEPTH_MAX, too_deep},
    number::{self, LongFractions},
};

/// The most tables in TOML. A dotted key makes one with two bytes, which takes more than 1 KiB.
const TOML_TABLES_MAX: usize = 50_000;
/// The most bytes in the keys that lead to one value, and their sum over all values.
const PATH_BYTES_MAX: usize = 1_024;
const PATHS_BYTES_MAX: usize = 16 << 20;

/// The syntax of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Any text; its value is one string.
    Text,
    /// JSON.
    Json,
    /// TOML. Dates, times, `inf` and `nan` become strings.
    Toml,
    /// One document of YAML 1.2 with merge keys. An empty one is an empty table. `.inf` and `.nan`
    /// become strings, as in TOML.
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

    /// Parses a document. A number with a fraction or an exponent becomes the nearest `f64`.
    ///
    /// # Errors
    /// If it is malformed, is nested more than 32 levels deep, or is YAML that expands to more than
    /// 250,000 values or 8 MiB. Also if a key is repeated, or the keys that lead to a value have more
    /// than 1,024 bytes, or 16 MiB for all values together, or an integer would be rounded.
    pub fn parse(self, text: &str) -> Result<Value, Fault> {
        self.parse_with(text, LongFractions::Round)
    }

    /// Parses a document that a schema will validate.
    ///
    /// # Errors
    /// As [`Format::parse`], and if any number has digits that the value would lose. That can happen
    /// from 16 significant digits on.
    pub fn parse_exact(self, text: &str) -> Result<Value, Fault> {
        self.parse_with(text, LongFractions::Refuse)
    }

    fn parse_with(self, text: &str, fractions: LongFractions) -> Result<Value, Fault> {
        let value = match self {
            Self::Text => Ok(text.into()),
            Self::Json => json::parse(text, fractions),
            Self::Toml => parse_toml(text, fractions),
            Self::Yaml => yaml::parse(text, fractions),
        };
        let value = value.map_err(Fault::new)?;
        check_paths(&value, 0, 0, &mut 0).map_err(Fault::new)?;
        Ok(value)
    }
}

/// The TOML parser limits dotted keys and brackets separately. Together they reach thousands of
/// levels, which would overflow the stack.
fn check_toml_nesting(text: &str) -> Result<(), String> {
    // For each open bracket, the token that closes it and the number of dots before it.
    let mut open = Vec::new();
    let mut dots = 0;
    let mut is_key = true;
    let mut tables = 0;
    for token in toml_parser::Source::new(text).lex() {
        // Count the tables. A dot or a square bracket makes one only within a key.
        match (token.kind(), open.last()) {
            (TokenKind::LeftCurlyBracket, _) => {
                is_key = true;
                tables += 1;
            }
            (TokenKind::Dot | TokenKind::LeftSquareBracket, _) if is_key => tables += 1,
            (TokenKind::Equals, _) => is_key = false,
            (TokenKind::Comma, Some((closing, _))) => {
                is_key = *closing == TokenKind::RightCurlyBracket
            }
            (TokenKind::Newline, None) => is_key = true,
            _ => {}
        }
        if tables > TOML_TABLES_MAX {
            return Err(format!("it has more than {TOML_TABLES_MAX} tables and dots in keys"));
        }
        // Track the depth. A comma or a new line ends a key, and with it the levels of its dots.
        match (token.kind(), open.last().copied()) {
            (TokenKind::Dot, _) => dots += 1,
            (TokenKind::LeftCurlyBracket, _) => open.push((TokenKind::RightCurlyBracket, dots)),
            (TokenKind::LeftSquareBracket, _) => open.push((TokenKind::RightSquareBracket, dots)),
            (kind, Some((closing, _))) if kind == closing => drop(open.pop()),
            (TokenKind::Comma, Some((_, outer))) => dots = outer,
            (TokenKind::Newline, None) => dots = 0,
            _ => {}
        }
        if dots + open.len() > DEPTH_MAX {
            return Err(too_deep());
        }
    }
    Ok(())
}

fn parse_toml(text: &str, fractions: LongFractions) -> Result<Value, String> {
    check_toml_nesting(text)?;
    let table = DeTable::parse(text)
        .map_err(|error| (error.span().map_or(0, |span| span.start), error.message().to_owned()));
    let value =
        table.and_then(|table| from_toml(&DeValue::Table(table.into_inner()), 0, fractions));
    value.map_err(|(offset, why)| {
        let before = text.get(..offset).unwrap_or_default();
        let line = before.split('\n').count();
        let column = 1 + before.chars().rev().take_while(|c| *c != '\n').count();
        format!("invalid TOML: {why} at line {line} column {column}")
    })
}

/// Converts the value at the offset `at`. An error has the offset of its cause.
fn from_toml(
    value: &DeValue<'_>,
    at: usize,
    fractions: LongFractions,
) -> Result<Value, (usize, String)> {
    let inner =
        |of: &toml::Spanned<DeValue<'_>>| from_toml(of.get_ref(), of.span().start, fractions);
    match value {
        DeValue::String(text) => Ok(text.as_ref().into()),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .map(Value::from)
            .map_err(|_| (at, "an integer is out of range; write it as a string".to_owned())),
        DeValue::Float(number) => match number.as_str().trim_start_matches('+') {
            "nan" | "-nan" => Ok("NaN".into()),
            text @ ("inf" | "-inf") => Ok(text.into()),
            text => number::read(text, fractions).map_err(|why| (at, why)),
        },
        DeValue::Boolean(flag) => Ok((*flag).into()),
        DeValue::Datetime(time) => Ok(time.to_string().into()),
        DeValue::Array(items) => items.iter().map(inner).collect(),
        DeValue::Table(table) => {
            table.iter().map(|(key, value)| Ok((key.get_ref().as_ref(), inner(value)?))).collect()
        }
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
