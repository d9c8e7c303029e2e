//! From text to syntax trees.
//!
//! `sqlparser` reads tokens, expressions, types, sort keys and window specifications. Statements and
//! the clauses of a query are read here with its `Parser`, because its own grammar for them lacks
//! Flink's table arguments, accepts many clauses of other systems, and loses the position of an error
//! inside a subquery. Nothing here resolves a name.

mod dialect;
mod foreign;
mod forms;
pub(crate) mod group;
pub(crate) mod pattern;
mod placeholders;
pub(crate) mod query;
mod reader;
mod script;
pub(crate) mod statement;

pub(crate) use dialect::{KEYWORDS, RESERVED, subquery_id};
pub(crate) use reader::{MAX_NAME_BYTES, MAX_TOKENS, hints};
pub use script::{Piece, split};
