//! Sends and receives snapshots.

pub(crate) mod chunks;
pub(crate) mod receive;
mod resume;
pub(crate) mod send;
