//! What commands print: tables for people, and JSON for scripts.

pub(crate) mod json;
pub(crate) mod show;
pub(crate) mod table;
