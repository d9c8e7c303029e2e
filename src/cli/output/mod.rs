//! What commands print: tables for people, and JSON and CSV for scripts.

pub(crate) mod csv;
pub(crate) mod fields;
pub(crate) mod json;
pub(crate) mod lines;
pub(crate) mod plain;
pub(crate) mod show;
pub(crate) mod table;
