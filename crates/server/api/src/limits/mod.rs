//! What the calls of a node share: quotas of concurrent calls and memory, and overload control.

mod adaptive;
pub(crate) mod fetch_locks;
pub(crate) mod large_writes;
pub(crate) mod overload;
pub(crate) mod quotas;
mod shed;
pub(crate) mod sql_memory;
pub(crate) mod tenants;
pub(crate) mod topic_names;
pub(crate) mod turns;
