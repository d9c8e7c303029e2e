//! Prints the result of a command: one row for each database.

use std::io::{self, Write as _};

use serde_json::{Value, json};

use crate::{args::Format, failure::Failure};

/// Prints objects as `{"databases": [...]}`, or these of their fields as a table.
pub(crate) fn show(format: Format, columns: &[&str], rows: &[Value]) -> Result<(), Failure> {
    let all = json!({ "databases": rows });
    let text = match format {
        Format::Json => format!("{all:#}"),
        Format::Jsonl => all.to_string(),
        Format::Table => table(columns, rows),
    };
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::failed(format!("cannot write to standard output: {error}")))
        }
        _ => Ok(()),
    }
}

fn table(columns: &[&str], rows: &[Value]) -> String {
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
