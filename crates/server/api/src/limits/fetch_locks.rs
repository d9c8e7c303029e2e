//! Coordinates the fetches of a consumer group on this node.

use std::sync::Arc;

use tokio::sync::Mutex;

use quorate_state_machine::SearchCursor;
use quorate_types::{LogIndex, WeakMap};

/// The locks of each group with fetches in flight.
#[derive(Debug, Default)]
pub(crate) struct FetchLocks(WeakMap<String, GroupLocks>);

#[derive(Debug, Default)]
pub(crate) struct GroupLocks {
    /// The fetches search for events one at a time, and continue where the last one stopped.
    pub(crate) search: Mutex<FetchProgress>,
    /// Fetches that have waited take turns to propose, so that an event leads to one command of
    /// this node and not to one for each idle consumer.
    pub(crate) turn: Mutex<()>,
}

/// The result of this node's last search for the events of a group.
#[derive(Debug, Default)]
pub(crate) struct FetchProgress {
    pub(crate) seen: SearchCursor,
    /// The log index at which no consumer had an event to fetch.
    pub(crate) empty_at: Option<LogIndex>,
}

impl FetchLocks {
    pub(crate) fn of(&self, group: &str) -> Arc<GroupLocks> {
        self.0.get_or_insert_with(group, GroupLocks::default)
    }
}
