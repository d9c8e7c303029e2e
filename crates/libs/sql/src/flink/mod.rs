//! A query as a script of Flink SQL that reads and writes streams through Kafka's protocol.
//!
//! The script is printed from the typed plan, with one view for each operator, so that no name or
//! implicit conversion depends on Flink's rules. Only constructs that `tests/conformance/flink`
//! compares with Flink 2.2 are translated; all others are refused. `docs/guides/flink.md` has the limits.

mod operators;
mod replay;
mod scalar;
mod tables;
#[cfg(test)]
mod tests;
mod upserts;

pub use scalar::Untranslatable;
