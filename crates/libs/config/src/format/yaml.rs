//! Builds a value from the events of a YAML parser, by the core schema of YAML 1.2 (section 10.3).
//!
//! Keys become strings. Aliases are expanded within limits, and `<<` merges tables. A tag outside of
//! the core schema is ignored, but makes a scalar a string.

use std::collections::{BTreeMap, BTreeSet};

use granit_parser::{Event, Marker, Parser, StrInput, Tag};
use serde_json::{Map, Value};

use super::depth::{DEPTH_MAX, too_deep};
use crate::number::{self, LongFractions};

/// The most keys and values of a document, with its aliases expanded and its anchors counted twice.
const VALUES_MAX: usize = 250_000;
/// The most bytes in those values.
const BYTES_MAX: usize = 8 << 20;

pub(super) fn parse(text: &str, fractions: LongFractions) -> Result<Value, String> {
    let mut reader = Reader {
        parser: Parser::new_from_str(text),
        at: Marker::new(0, 1, 0),
        anchors: BTreeMap::new(),
        used: Size::default(),
        fractions,
    };
    reader.stream().map_err(|why| {
        format!("invalid YAML: {why} at line {} column {}", reader.at.line(), reader.at.col() + 1)
    })
}

#[derive(Clone, Copy, Default)]
struct Size {
    values: usize,
    bytes: usize,
    levels: usize,
}

#[derive(Clone)]
struct Node {
    value: Value,
    /// A scalar as it was written, which is what it means as a key.
    text: Option<String>,
    is_merge: bool,
    size: Size,
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// Where an error is reported.
    at: Marker,
    anchors: BTreeMap<usize, Node>,
    used: Size,
    fractions: LongFractions,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, String> {
        match self.parser.next_event().ok_or("it ends too early")? {
            Ok((event, span)) => {
                self.at = span.start;
                Ok(event)
            }
            Err(error) => {
                self.at = *error.marker();
                Err(error.info())
            }
        }
    }

    fn stream(&mut self) -> Result<Value, String> {
        let mut first = None;
        loop {
            match self.next()? {
                Event::StreamEnd { .. } => break,
                event if !event.is_node() => {}
                event if first.is_none() => first = Some(self.node(event, 0)?.value),
                Event::Scalar { style, .. } if style.is_omitted() => {}
                _ => return Err("expected one document, found another".into()),
            }
        }
        Ok(first.filter(|value| !value.is_null()).unwrap_or_else(|| Map::new().into()))
    }

    /// Counts a value before it is copied.
    fn count(&mut self, size: Size) -> Result<(), String> {
        self.used.values += size.values;
        self.used.bytes += size.bytes;
        if self.used.values > VALUES_MAX || self.used.bytes > BYTES_MAX {
            return Err(format!(
                "it expands to more than {VALUES_MAX} values or {BYTES_MAX} bytes"
            ));
        }
        Ok(())
    }

    /// Reads the node that begins with `event`, inside of `depth` lists and tables.
    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<Node, String> {
        let anchor = event.anchor_id();
        let mut size = Size { values: 1, ..Size::default() };
        self.count(size)?;
        let node = match event {
            Event::Alias { anchor_id, .. } => {
                let anchor = self.anchors.get(&anchor_id).ok_or("an alias is inside its anchor")?;
                if depth + anchor.size.levels > DEPTH_MAX {
                    return Err(too_deep());
                }
                self.count(Size { values: anchor.size.values - 1, ..anchor.size })?;
                return Ok(self.anchors[&anchor_id].clone());
            }
            Event::Scalar { value: text, style, tag, .. } => {
                size.bytes = text.len();
                self.count(Size { values: 0, ..size })?;
                let value = match tag {
                    Some(tag) => tagged(&text, &tag, self.fractions)?,
                    None if style.is_plain() => plain(&text, self.fractions)?,
                    None => text.as_ref().into(),
                };
                let is_merge = style.is_plain() && text == "<<";
                Node { value, text: Some(text.into_owned()), is_merge, size }
            }
            _ if depth == DEPTH_MAX => return Err(too_deep()),
            start => {
                size.levels = 1;
                let value = match start {
                    Event::SequenceStart { .. } => self.list(depth, &mut size)?,
                    _ => self.table(depth, &mut size)?,
                };
                Node { value, text: None, is_merge: false, size }
            }
        };
        if let Some(anchor) = anchor {
            self.count(node.size)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    /// The next node of a list or table, which is added to `size`; `None` at the end.
    fn child(&mut self, depth: usize, size: &mut Size) -> Result<Option<Node>, String> {
        let node = loop {
            match self.next()? {
                Event::SequenceEnd { .. } | Event::MappingEnd { .. } => return Ok(None),
                event if event.is_node() => break self.node(event, depth + 1)?,
                _comment => {}
            }
        };
        size.values += node.size.values;
        size.bytes += node.size.bytes;
        size.levels = size.levels.max(node.size.levels + 1);
        Ok(Some(node))
    }

    fn list(&mut self, depth: usize, size: &mut Size) -> Result<Value, String> {
        let items = std::iter::from_fn(|| self.child(depth, size).transpose());
        items.map(|item| Ok(item?.value)).collect()
    }

    fn table(&mut self, depth: usize, size: &mut Size) -> Result<Value, String> {
        let mut table = Map::new();
        let mut merged = None;
        // `16` and `0x10` are one key in YAML, and `16` and `"16"` are one in the value.
        let mut meanings = BTreeSet::new();
        while let Some(key) = self.child(depth, size)? {
            let text = key.text.ok_or("a key is a list or a table; expected a string")?;
            let is_repeated = match key.value {
                _ if key.is_merge => merged.is_some(),
                Value::String(_) => table.contains_key(&text),
                other => table.contains_key(&text) || !meanings.insert(other.to_string()),
            };
            if is_repeated {
                return Err(format!("duplicate key {text:?}"));
            }
            match self.child(depth, size)?.ok_or("a key has no value")?.value {
                Value::Array(tables) if key.is_merge => merged = Some(tables),
                value if key.is_merge => merged = Some(vec![value]),
                value => drop(table.insert(text, value)),
            }
        }
        for other in merged.into_iter().flatten() {
            let Value::Object(other) = other else {
                return Err("`<<` expects a table or a list of tables".into());
            };
            for (key, value) in other {
                table.entry(key).or_insert(value);
            }
        }
        Ok(table.into())
    }
}

fn tagged(text: &str, tag: &Tag, fractions: LongFractions) -> Result<Value, String> {
    let fits = match tag.core_suffix() {
        Some("null") => Value::is_null,
        Some("bool") => Value::is_boolean,
        Some("int") => |value: &Value| value.is_i64() || value.is_u64(),
        Some("float") if not_finite(text).is_some() => Value::is_string,
        Some("float") => Value::is_number,
        Some("seq" | "map") => |_: &Value| false,
        _ => return Ok(text.into()),
    };
    let value = Some(plain(text, fractions)?).filter(fits);
    value.ok_or_else(|| format!("{text:?} does not fit its tag {}", tag.original()))
}

/// JSON has no such numbers, so they become the same strings as in TOML.
fn not_finite(text: &str) -> Option<&'static str> {
    match text.strip_prefix(['+', '-']).unwrap_or(text) {
        ".inf" | ".Inf" | ".INF" => Some(if text.starts_with('-') { "-inf" } else { "inf" }),
        _ => matches!(text, ".nan" | ".NaN" | ".NAN").then_some("NaN"),
    }
}

/// The value of a scalar without quotes.
fn plain(text: &str, fractions: LongFractions) -> Result<Value, String> {
    for (prefix, radix) in [("0x", 16), ("0o", 8)] {
        let digits = text.strip_prefix(prefix).unwrap_or_default();
        if !digits.is_empty() && digits.chars().all(|c| c.is_digit(radix)) {
            let number = u64::from_str_radix(digits, radix).map(Value::from);
            return number.map_err(|_| format!("the number {text:.60} is too large; quote it"));
        }
    }
    // Without its words for infinity and NaN, Rust's grammar of floats is that of YAML.
    let is_numeric = |c: char| c.is_ascii_digit() || "+-.eE".contains(c);
    Ok(match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        _ if text.chars().all(is_numeric) && text.parse::<f64>().is_ok() => {
            number::read(text, fractions)?
        }
        _ => not_finite(text).unwrap_or(text).into(),
    })
}
