//! Plain rows of CSV or JSON lines as events, for `events append --type`.

mod cells;
mod csv;
mod parser;
#[cfg(test)]
mod tests;
mod times;

pub(crate) use parser::{Rows, RowsArgs};
