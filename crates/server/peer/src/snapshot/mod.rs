//! Sends and receives snapshots.

pub(crate) mod chunks;
pub(crate) mod receive;
pub(crate) mod send;
