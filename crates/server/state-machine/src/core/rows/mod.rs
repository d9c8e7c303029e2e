//! The rows that all areas share: the layout of the tables, the revisioned keyspace, and reads of both.

pub(crate) mod applied;
pub(crate) mod block;
#[cfg(test)]
mod format_tests;
pub(crate) mod head;
pub(crate) mod history;
pub(crate) mod keyspace;
pub(crate) mod page;
pub(crate) mod read;
pub(crate) mod tables;
pub(crate) mod view;
pub(crate) mod write_buffer;
