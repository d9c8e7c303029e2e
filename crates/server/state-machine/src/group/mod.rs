//! Consumer groups: which consumer has which event, and which events are settled.
//!
//! A group admits events from the log, in order, and delivers each to a consumer until it is
//! settled or parked. An event that is neither has a row, so that none is lost: `rows.rs` has
//! the states and the only function that changes them. Time is log time, and a timer ensures that
//! deliveries end although the cluster is idle. The contents of events stay where they are.
//!
//! Counts are kept, not estimated: `backlog.rs` counts the events that a group has not admitted,
//! and `removed.rs` those that retention removes.

mod backlog;
mod change;
mod consumers;
mod deliver;
mod erased;
pub(crate) mod quota;
mod read;
mod recount;
mod removed;
mod rows;
mod settings;
mod settle;
mod waiting;

pub(crate) use backlog::{continue_counting, count};
pub(crate) use deliver::on_timer;
pub(crate) use erased::{all_settings, drop_swept, forget_reasons, rewind};
pub use read::{Availability, SearchCursor};
pub(crate) use recount::recount;
pub(crate) use removed::{AffectedGroups, forget_removals, record_removal};
pub(crate) use rows::{count_waiting, settings};
pub(crate) use settings::{group_names, is_behind, sweep};
pub use waiting::{GroupBacklog, OldestEvent};

#[cfg(test)]
mod tests;
