//! Compaction by key: of the events with one key, only the latest stays (decision 45).
//!
//! Compaction runs in rounds, on a timer in log time; an append only sets that timer. A round first
//! processes the events that are older than the lag, and marks the earlier event of each key. Then
//! it removes the marked events in the order of their versions, so that it writes each block once,
//! and finally the old tombstones. `keys.rs` has the rows, and `round.rs` the steps.

mod keys;
mod round;
mod size;

pub(super) use keys::{arm, forget};
pub(crate) use round::step;
pub(super) use size::{is_too_large, measures, trim_point};

#[cfg(test)]
mod tests;
