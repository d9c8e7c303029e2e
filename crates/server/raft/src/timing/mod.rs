//! What a member knows of clocks and disk latencies, and the election timeouts that follow from it.

pub(crate) mod clocks;
pub(crate) mod sync_times;
pub(crate) mod timeouts;
