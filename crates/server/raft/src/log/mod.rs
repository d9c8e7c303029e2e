//! The log: its entries, those that are not applied yet, and the state that it starts from.

pub(crate) mod backlog;
mod entries;
pub(crate) mod entry;
pub(crate) mod restored;

pub(crate) use entries::{Log, cost_bytes};
