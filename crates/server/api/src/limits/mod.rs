//! What the calls of a node share: its budgets, and the limit on calls that follows their latency.

pub(crate) mod budgets;
pub(crate) mod fetch_locks;
pub(crate) mod large_writes;
pub(crate) mod overload;
pub(crate) mod sql_memory;
pub(crate) mod tenants;
pub(crate) mod topic_names;
