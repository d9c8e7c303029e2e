//! Serializes the waiting fetches of a consumer group on this node.

use std::sync::Arc;

use quorate_state_machine::SearchCursor;
use quorate_types::{LogIndex, WeakMap};

/// One lock for each group with waiting fetches. The fetches search for events one at a time, so
/// that an event leads to one command of this node and not to one for each consumer.
#[derive(Debug, Default)]
pub(crate) struct FetchLocks(WeakMap<String, FetchLock>);

type FetchLock = tokio::sync::Mutex<FetchProgress>;

/// The result of this node's last search for the events of a group.
#[derive(Debug, Default)]
pub(crate) struct FetchProgress {
    pub(crate) seen: SearchCursor,
    /// The log index at which no consumer had an event to fetch.
    pub(crate) empty_at: Option<LogIndex>,
}

impl FetchLocks {
    pub(crate) fn of(&self, group: &str) -> Arc<FetchLock> {
        self.0.get_or_insert_with(group, FetchLock::default)
    }
}
