//! Prints the result of a command.

pub(crate) use quorate_connect::companion::table;
use quorate_connect::companion::{self, Format};
use serde_json::Value;

use crate::failure::Failure;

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
    companion::print(text).map_err(Failure::failed)
}
