//! Sends and receives snapshots.

pub(crate) mod arrivals;
pub(crate) mod chunks;
pub(crate) mod pace;
pub(crate) mod receive;
pub(crate) mod send;
