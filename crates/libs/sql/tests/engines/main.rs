//! Compares the results of queries with those of DuckDB and Apache Flink; see
//! `docs/internals/testing.md`.

mod decimals;
mod duck;
mod duckdb;
mod events;
mod expressions;
mod flink;
mod patterns;
mod queries;
mod run;
#[path = "../../../../../tests/cluster/skip.rs"]
mod skip;
mod zones;
