//! Keys: puts, deletions, transactions and put streams.

pub(crate) mod deletions;
pub(crate) mod put_stream;
pub(crate) mod txn;
mod write;

pub(crate) use write::{check_held_lock, check_lock, delete_range, put};
