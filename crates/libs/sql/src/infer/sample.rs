//! Infers a CREATE SOURCE from events.
//!
//! Each field gets the narrowest type that holds all its values. STRING holds any JSON as text, so it
//! is also the type of what is mixed, too deep or too wide.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::json::{Form, children, form, object};
use crate::decimal::MAX_PRECISION;
use crate::decode::binary_encoding;
use crate::parse::{KEYWORDS, MAX_NAME_BYTES, RESERVED};

/// The most columns, which leaves some for windows; and the most fields of a ROW.
const MAX_COLUMNS: usize = 500;
const MAX_ROW_FIELDS: usize = 100;
/// Levels of ARRAY and ROW.
const MAX_DEPTH: usize = 6;
/// The bytes that columns, and nested types, may add to the statement. Each costs at least 8 bytes
/// for a token, so the statement stays within the limits of text and tokens.
const MAX_COLUMN_BYTES: usize = 40 << 10;
const MAX_NESTED_BYTES: usize = 20 << 10;
/// What a field costs beside its name.
const FIELD_BYTES: usize = 36;

/// The columns of a stream whose events have no fields.
const METADATA: [&str; 3] =
    ["position BIGINT METADATA", "type STRING METADATA", "event_time TIMESTAMP(3) METADATA"];

/// What some events of one stream have in common. Its memory is bounded, and the work is linear in
/// the size of the events.
///
/// ```
/// let mut sample = quorate_sql::Sample::default();
/// sample.add(br#"{"day": "2026-01-31", "km": 2}"#);
/// sample.add(br#"{"km": 2.5}"#);
/// assert_eq!(sample.source("trips"), "CREATE SOURCE trips (\n  `day` DATE,\n  km DOUBLE\n) FROM STREAM 'trips'");
/// ```
#[derive(Debug, Default)]
pub struct Sample {
    columns: Fields,
    column_bytes: usize,
    nested_bytes: usize,
    /// Whether an event was no JSON object.
    has_invalid: bool,
    /// What the first binary data was.
    encoding: Option<&'static str>,
}

/// Fields in the order of their first appearance.
#[derive(Debug, Default)]
struct Fields {
    all: Vec<(String, Shape)>,
    by_name: BTreeMap<String, usize>,
}

#[derive(Debug)]
enum Shape {
    Scalar(Form),
    Array(Box<Self>),
    Row(Fields),
}

const UNKNOWN: Shape = Shape::Scalar(Form::Null);
const TEXT: Shape = Shape::Scalar(Form::Text);

impl Sample {
    /// Includes the data of an event.
    pub fn add(&mut self, data: &[u8]) {
        let Self { columns, column_bytes, nested_bytes, has_invalid, encoding } = self;
        // `Inspector` reports the fields that are left out.
        let mut add = |name: &str, value: &RawValue| {
            if let Some(shape) = columns.entry(name, MAX_COLUMNS, column_bytes, MAX_COLUMN_BYTES) {
                shape.add(value, 0, nested_bytes);
            }
        };
        let is_valid = object(data).is_some_and(|data| children(data, &mut add));
        *has_invalid |= !is_valid;
        if !is_valid && encoding.is_none() {
            *encoding = binary_encoding(data);
        }
    }

    /// Why the data gives no columns although there is some, and how to read it.
    pub fn note(&self, stream: &str) -> Option<String> {
        if !self.has_invalid || !self.columns.all.is_empty() {
            return None;
        }
        Some(match self.encoding {
            Some(encoding) => {
                format!("in `{stream}`, {encoding}; the column `data_hex` has its bytes")
            }
            None => {
                format!("the data of `{stream}` is no JSON object; the column `data` has its text")
            }
        })
    }

    /// The statement that declares a source with the name of its stream.
    pub fn source(&self, stream: &str) -> String {
        self.statement(stream, stream)
    }

    /// Like `source`, but with another name, such as `trips_source`, if that of the stream `is_taken`.
    pub fn free_source(&self, stream: &str, is_taken: impl Fn(&str) -> bool) -> String {
        // The stem leaves 16 bytes for `_source` and a number.
        let stem = &stream[..stream.floor_char_boundary(MAX_NAME_BYTES - 16)];
        let others = (2_u64..).map(|number| format!("{stem}_source{number}"));
        let mut names = [stream.to_owned(), format!("{stem}_source")].into_iter().chain(others);
        let name = names.find(|name| !is_taken(name)).expect("the names do not end");
        self.statement(&name, stream)
    }

    fn statement(&self, name: &str, stream: &str) -> String {
        let mut columns = self.columns.declarations();
        // A source that reads no data accepts all events.
        let skips = self.has_invalid && !columns.is_empty();
        if columns.is_empty() {
            columns = METADATA.map(String::from).into();
        }
        format!(
            "CREATE SOURCE {} (\n  {}\n) FROM STREAM '{}'{}",
            quoted(name),
            columns.join(",\n  "),
            stream.replace('\'', "''"),
            if skips { " WITH ('on-error' = 'skip')" } else { "" }
        )
    }
}

impl Fields {
    /// The shape of a field; None if it is new and exceeds a limit.
    fn entry(
        &mut self,
        name: &str,
        count_max: usize,
        bytes: &mut usize,
        bytes_max: usize,
    ) -> Option<&mut Shape> {
        if let Some(&at) = self.by_name.get(name) {
            return Some(&mut self.all[at].1);
        }
        let needed = *bytes + FIELD_BYTES + name.len() + name.matches('`').count();
        let is_name = (1..=MAX_NAME_BYTES).contains(&name.len());
        if !is_name || self.all.len() == count_max || needed > bytes_max {
            return None;
        }
        *bytes = needed;
        self.by_name.insert(name.into(), self.all.len());
        self.all.push((name.into(), UNKNOWN));
        self.all.last_mut().map(|(_, shape)| shape)
    }

    fn declarations(&self) -> Vec<String> {
        self.all.iter().map(|(name, shape)| format!("{} {}", quoted(name), shape.sql())).collect()
    }
}

impl Shape {
    fn add(&mut self, value: &RawValue, depth: usize, bytes: &mut usize) {
        use Form::{Array, Date, Null, Number, Object, Timestamp};
        let new = form(value);
        if matches!((&*self, new), (Self::Scalar(Null), Array | Object))
            && depth < MAX_DEPTH
            && *bytes + FIELD_BYTES <= MAX_NESTED_BYTES
        {
            *bytes += FIELD_BYTES;
            *self = if new == Array {
                Self::Array(UNKNOWN.into())
            } else {
                Self::Row(Fields::default())
            };
        }
        match (&mut *self, new) {
            (_, Null) => {}
            (Self::Array(element), Array) => {
                children(value, &mut |_, value| element.add(value, depth + 1, bytes));
            }
            (Self::Row(fields), Object) => {
                let mut fits = true;
                let is_valid = children(value, &mut |name, value| match fields.entry(
                    name,
                    MAX_ROW_FIELDS,
                    bytes,
                    MAX_NESTED_BYTES,
                ) {
                    Some(shape) => shape.add(value, depth + 1, bytes),
                    None => fits = false,
                });
                if !fits || !is_valid {
                    *self = TEXT;
                }
            }
            (_, Array | Object) => *self = TEXT,
            (Self::Scalar(Number(old)), Number(new)) => *old = old.and(new),
            (Self::Scalar(Timestamp { .. }), Date | Timestamp { .. }) => {}
            (Self::Scalar(old @ Null), _) | (Self::Scalar(old @ Date), Timestamp { .. }) => {
                *old = new
            }
            (Self::Scalar(old), _) if *old == new => {}
            _ => *self = TEXT,
        }
    }

    fn sql(&self) -> String {
        match self {
            Self::Scalar(Form::Boolean) => "BOOLEAN".into(),
            Self::Scalar(Form::Number(number)) if number.is_bigint => "BIGINT".into(),
            Self::Scalar(Form::Number(number)) if number.is_double => "DOUBLE".into(),
            Self::Scalar(Form::Number(form)) if form.whole + form.scale <= MAX_PRECISION.into() => {
                format!("DECIMAL({MAX_PRECISION}, {})", form.scale)
            }
            Self::Scalar(Form::Date) => "DATE".into(),
            Self::Scalar(Form::Timestamp { .. }) => "TIMESTAMP(3)".into(),
            Self::Array(element) => format!("ARRAY<{}>", element.sql()),
            Self::Row(fields) if !fields.all.is_empty() => {
                format!("ROW<{}>", fields.declarations().join(", "))
            }
            _ => "STRING".into(),
        }
    }
}

/// A name as a statement can have it.
pub(super) fn quoted(name: &str) -> String {
    let is_word = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'_');
    let mut keywords = RESERVED.split(' ').chain(KEYWORDS.split(' '));
    if is_word && !keywords.any(|word| word.eq_ignore_ascii_case(name)) {
        name.into()
    } else {
        format!("`{}`", name.replace('`', "``"))
    }
}
