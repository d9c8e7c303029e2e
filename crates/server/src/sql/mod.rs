//! SQL on a node: the input of queries, their threads and their limits.

pub(crate) mod input;
pub(crate) mod pool;
