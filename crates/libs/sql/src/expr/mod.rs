//! Typed scalar expressions: their type rules and their evaluation.
//!
//! `syntax` reduces every form of SQL to a name with arguments, `functions` has the table of those
//! names, and `tree` evaluates the result. A new function is a row in that table and an example in
//! `docs/reference/sql-functions.md`. A value depends on the row alone, never on a clock or on
//! chance.

mod calendar;
mod collections;
mod convert;
mod formats;
mod functions;
mod input;
mod json;
mod list;
mod literals;
mod logic;
mod numbers;
mod parameters;
mod patterns;
mod scalar;
mod show;
mod strings;
mod syntax;
#[cfg(test)]
mod tests;
mod text;
mod times;
mod tree;
mod types;
mod zones;

pub(crate) use calendar::TIMESTAMP_RANGE;
pub(crate) use convert::{parse_value, parse_whole};
pub(crate) use functions::{AGGREGATES, FROM_NUMBER, WINDOW_FUNCTIONS, function_names};
pub(crate) use input::Input;
pub(crate) use json::read::json_text;
pub use json::write::write_row;
pub use parameters::Argument;
pub(crate) use parameters::Parameters;
pub(crate) use scalar::{EvalError, fit_decimal, fit_float, fit_integer, hex, map};
pub(crate) use syntax::{Scope, bind, bind_as, cost, position};
pub(crate) use tree::{Expr, ExprKind};
pub(crate) use types::{common_type, exact_digits, parse_type, stored_type};
