//! The rows that all areas share: the layout of the tables, the revisioned keyspace, and reads of both.

pub(crate) mod applied;
pub(crate) mod block;
pub(crate) mod effect;
#[cfg(test)]
mod format_tests;
pub(crate) mod head;
pub(crate) mod head_cache;
pub(crate) mod history;
pub(crate) mod holds;
pub(crate) mod keyspace;
pub(crate) mod page;
pub(crate) mod pending;
pub(crate) mod read;
pub(crate) mod recount;
pub(crate) mod sizes;
pub(crate) mod tables;
pub(crate) mod view;
pub(crate) mod write_buffer;
