//! The cells of a CSV row as a JSON object.
//!
//! A cell becomes a number or a boolean only if it is written as one in JSON, and it keeps its text.
//! So a SQL source reads it back exactly, with any type. A row never depends on other rows.

use std::collections::BTreeSet;

use clap::ValueEnum;
use serde_json::value::RawValue;

use crate::cli::output::{lines::compact, plain::EXACT_MAX, say};

/// The most column names, and the most characters of a cell, that a message shows.
const NAMES_SHOWN_MAX: usize = 50;
const EXCERPT_CHARS_MAX: usize = 60;

/// The JSON type of a column's cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum CellType {
    String,
    Number,
    Boolean,
    Json,
}

#[derive(Debug)]
struct Column {
    name: String,
    /// The name as JSON, with its colon.
    key: String,
    forced: Option<CellType>,
    /// The first cell that became a string by itself.
    first_string: Option<String>,
    /// Whether a cell became a number or a boolean by itself.
    has_other: bool,
}

impl Column {
    /// Records what a cell became. Says once if the column has strings and other values.
    fn observe(&mut self, cell: &str, is_string: bool) {
        let was_mixed = self.has_other && self.first_string.is_some();
        self.has_other |= !is_string;
        if is_string {
            self.first_string.get_or_insert_with(|| excerpt(cell));
        }
        if let Some(text) = self.first_string.as_ref()
            && self.has_other
            && !was_mixed
        {
            say(&format!(
                "note: column {:?} mixes text such as {text:?} with numbers or booleans; see \
                 --null and --column-type",
                excerpt(&self.name)
            ));
        }
    }
}

/// The header of a file.
#[derive(Debug)]
pub(super) struct Columns(Vec<Column>);

impl Columns {
    /// A column without a name is called `columnN`.
    pub(super) fn new(names: &[&str], types: &[(String, CellType)]) -> Result<Self, String> {
        let mut columns = Self(Vec::new());
        let mut seen = BTreeSet::new();
        for (number, name) in (1_usize..).zip(names) {
            let name = match name.trim() {
                "" => format!("column{number}"),
                name => name.to_owned(),
            };
            if !seen.insert(name.clone()) {
                return Err(format!(
                    "two columns are named {name:?}; rename one, or pass --columns if the file has \
                     no header"
                ));
            }
            let key = format!("{}:", serde_json::Value::from(name.as_str()));
            columns.0.push(Column {
                name,
                key,
                forced: None,
                first_string: None,
                has_other: false,
            });
        }
        if let [only] = names
            && only.contains([',', ';', '\t', '|'])
        {
            return Err(format!(
                "the only column is {:?}; pass the right --delimiter",
                excerpt(only)
            ));
        }
        for (name, forced) in types {
            let index = columns.find(name)?;
            columns.0[index].forced = Some(*forced);
        }
        Ok(columns)
    }

    pub(super) fn find(&self, name: &str) -> Result<usize, String> {
        self.0.iter().position(|column| column.name == name).ok_or_else(|| {
            let names =
                Vec::from_iter(self.0.iter().take(NAMES_SHOWN_MAX).map(|column| &column.name));
            format!("no column is named {name:?}; the columns are {names:?}")
        })
    }

    /// The JSON of a row. `null` is another text for a missing value.
    pub(super) fn object(&mut self, cells: &[&str], null: Option<&str>) -> Result<Vec<u8>, String> {
        if cells.len() != self.0.len() {
            return Err(format!("expected {} cells, but found {}", self.0.len(), cells.len()));
        }
        let is_header = self.0.iter().zip(cells).all(|(column, cell)| column.name == *cell);
        if is_header && cells.len() > 1 {
            return Err("the row repeats the header; load joined files one by one".to_owned());
        }
        let mut out = Vec::with_capacity(256);
        for (column, &cell) in self.0.iter_mut().zip(cells) {
            out.push(if out.is_empty() { b'{' } else { b',' });
            out.extend_from_slice(column.key.as_bytes());
            let is_string = column.forced == Some(CellType::String);
            if Some(cell) == null || (cell.is_empty() && !is_string) {
                out.extend_from_slice(b"null");
            } else if let Some(forced) = column.forced
                && !is_string
            {
                let json = convert(cell.trim(), forced).map_err(|expected| {
                    format!("{:?} of column {:?} is not {expected}", excerpt(cell), column.name)
                })?;
                out.extend_from_slice(json.as_bytes());
            } else if !is_string && (matches!(cell, "true" | "false") || is_plain_number(cell)) {
                column.observe(cell, false);
                out.extend_from_slice(cell.as_bytes());
            } else {
                column.observe(cell, true);
                serde_json::to_writer(&mut out, cell).expect("a vector takes a string");
            }
        }
        out.push(b'}');
        Ok(out)
    }
}

/// The beginning of a text, for a message.
pub(super) fn excerpt(text: &str) -> String {
    let cut =
        text.char_indices().nth(EXCERPT_CHARS_MAX).map(|(end, _)| format!("{}...", &text[..end]));
    cut.unwrap_or_else(|| text.to_owned())
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<&RawValue>(text).is_ok_and(|json| json.get() == text)
}

fn is_number(text: &str) -> bool {
    text.starts_with(|c: char| c == '-' || c.is_ascii_digit()) && is_json(text)
}

/// Whether it is a number and no id: jq would round a long integer, and `12e345` is hexadecimal.
fn is_plain_number(text: &str) -> bool {
    let digits = text.trim_start_matches('-');
    is_number(text)
        && if digits.contains(['.', '+', '-']) {
            text.parse().is_ok_and(f64::is_finite)
        } else {
            digits.parse::<u64>().is_ok_and(|number| number <= EXACT_MAX)
        }
}

/// The JSON of a cell with a forced type, or what was expected.
fn convert(text: &str, forced: CellType) -> Result<String, &'static str> {
    match forced {
        CellType::String => Ok(serde_json::Value::from(text).to_string()),
        CellType::Json => is_json(text).then(|| compact(text)).ok_or("JSON"),
        CellType::Boolean => match text.to_ascii_lowercase().as_str() {
            "true" | "t" | "yes" | "y" | "1" => Ok("true".to_owned()),
            "false" | "f" | "no" | "n" | "0" => Ok("false".to_owned()),
            _ => Err("true or false"),
        },
        CellType::Number => {
            // JSON allows no plus sign and no leading zeros, and needs a digit before the point.
            let sign = if text.starts_with('-') { "-" } else { "" };
            let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
            let rest = unsigned.trim_start_matches('0');
            let zero = if rest.starts_with(|c: char| c.is_ascii_digit()) { "" } else { "0" };
            let json = format!("{sign}{zero}{rest}");
            let has_digits = unsigned.starts_with(|c: char| c == '.' || c.is_ascii_digit());
            (has_digits && is_number(&json)).then_some(json).ok_or("a number")
        }
    }
}
