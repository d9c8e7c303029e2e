//! Rows as CSV, quoted as in RFC 4180. NULL is an empty cell, and empty text is `""`, as in PostgreSQL.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// The row with these fields of a JSON object. Numbers keep their digits; nested values stay JSON.
pub fn from_json<'a>(object: &str, names: impl Iterator<Item = &'a str>) -> String {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(object).unwrap_or_default();
    let cells = names.map(|name| match fields.get(name).map(|value| value.get()) {
        None | Some("null") => String::new(),
        Some(json) => cell(serde_json::from_str::<String>(json).as_deref().unwrap_or(json)),
    });
    let row = cells.collect::<Vec<_>>().join(",");
    // Readers skip blank lines.
    if row.is_empty() { cell("") } else { row }
}

/// Text as a cell.
#[must_use]
pub fn cell(text: &str) -> String {
    if text.is_empty() || text.contains([',', '"', '\n', '\r']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text.to_owned()
    }
}
