//! The log: its entries, the old ones that are only on disk, and those that are not applied yet.

pub(crate) mod backlog;
mod entries;
pub(crate) mod entry;
pub(crate) mod stored;

pub(crate) use entries::{Log, cost_bytes};
