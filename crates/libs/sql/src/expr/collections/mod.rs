//! Arrays, maps and rows: their constructors and their functions.
//!
//! Elements and keys are equal if they are not distinct, so NULL equals NULL, as in Flink.

pub(super) mod arrays;
pub(super) mod maps;
pub(super) mod rows;
