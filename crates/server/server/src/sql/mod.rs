//! SQL on a node: the input of queries, their threads and their limits.

pub(crate) mod input;
pub(crate) mod interactive;
pub(crate) mod persistent;
pub(crate) mod pool;
pub(crate) mod show;
