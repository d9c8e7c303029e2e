//! Sends and receives snapshots.

pub(crate) mod receive;
pub(crate) mod send;
