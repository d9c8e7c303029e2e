//! Prints the result of a command: one row for each database.

use quorate_connect::companion::{Format, print, table};
use serde_json::{Value, json};

use crate::failure::Failure;

/// Prints objects as `{"databases": [...]}`, or these of their fields as a table.
pub(crate) fn show(format: Format, columns: &[&str], rows: &[Value]) -> Result<(), Failure> {
    let all = json!({ "databases": rows });
    let text = match format {
        Format::Json => format!("{all:#}"),
        Format::Jsonl => all.to_string(),
        Format::Table => table(columns, rows),
    };
    print(&text).map_err(Failure::failed)
}
