//! Keys: puts, deletions, ranges, transactions, put streams, and the retention of history.

pub(crate) mod audit;
pub(crate) mod compaction;
pub(crate) mod deletions;
mod extent;
pub(crate) mod large;
pub(crate) mod listing;
pub(crate) mod outline;
pub(crate) mod put_stream;
pub(crate) mod range;
pub(crate) mod retention;
pub(crate) mod txn;
#[cfg(test)]
mod wide_tests;
mod write;

pub(crate) use write::{check_held_lock, check_lock, delete_range, put};
