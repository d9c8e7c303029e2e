//! Prints the result of a command.

use std::io::{self, Write as _};

use serde_json::Value;

use crate::{args::Format, failure::Failure};

/// Prints the value as JSON, or else the text.
pub(crate) fn show(format: Format, value: &Value, text: &str) -> Result<(), Failure> {
    match format {
        Format::Json => print(&format!("{value:#}")),
        Format::Jsonl => print(&value.to_string()),
        Format::Table => print(text),
    }
}

/// Prints a line. A reader that has left is no failure.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::failed(format!("cannot write to standard output: {error}")))
        }
        _ => Ok(()),
    }
}

/// These fields of the objects, in columns.
pub(crate) fn table(columns: &[&str], rows: &[Value]) -> String {
    let mut lines = vec![String::new(); rows.len() + 1];
    for column in columns {
        let mut cells = vec![column.to_uppercase()];
        cells.extend(rows.iter().map(|row| cell(&row[*column])));
        let width = cells.iter().map(|cell| cell.chars().count()).max().unwrap_or(0);
        for (cell, line) in cells.into_iter().zip(&mut lines) {
            line.push_str(&format!("{cell:width$}  "));
        }
    }
    Vec::from_iter(lines.iter().map(|line| line.trim_end())).join("\n")
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(is_true) => if *is_true { "yes" } else { "no" }.to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) if items.is_empty() => "-".to_owned(),
        Value::Array(items) => Vec::from_iter(items.iter().map(cell)).join(" | "),
        other => other.to_string(),
    }
}
