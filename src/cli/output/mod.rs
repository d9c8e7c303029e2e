//! What commands print: tables for people, and JSON and CSV for scripts.

mod csv;
pub(crate) mod json;
pub(crate) mod lines;
pub(crate) mod plain;
mod show;
mod table;

#[cfg(feature = "lab")]
pub(crate) use show::say_over;
pub(crate) use show::{Markers, Progress, Show, Shown, fields, say, stderr_is_terminal};
pub(crate) use table::{
    Cell, Paint, Table, counted, duration, id, is_exact, lease_id, optional, printable, size,
    span_text, text, time,
};
