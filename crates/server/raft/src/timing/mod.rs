//! What a member knows of clocks and disk latencies.

pub(crate) mod clocks;
pub(crate) mod sync_times;
