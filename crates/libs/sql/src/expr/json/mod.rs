//! The JSON functions, and values as JSON.
//!
//! A document stays text, so the digits of its numbers are never rounded. `parse/forms.rs` turns the
//! clauses of the functions into arguments.

mod path;
pub(super) mod read;
pub(super) mod write;
