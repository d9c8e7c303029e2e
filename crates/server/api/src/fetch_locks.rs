//! Serializes the waiting fetches of a consumer group on this node.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use quorate_state_machine::Seen;
use quorate_types::LogIndex;

/// One lock for each group with waiting fetches. The fetches search for events one at a time, so
/// that an event leads to one command of this node and not to one for each consumer.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<BTreeMap<String, Weak<Turn>>>);

type Turn = tokio::sync::Mutex<Looked>;

/// The result of this node's last search for the events of a group.
#[derive(Debug, Default)]
pub(crate) struct Looked {
    pub(crate) seen: Seen,
    /// The log index at which no consumer had an event to fetch.
    pub(crate) nothing_at: Option<LogIndex>,
}

impl Turns {
    pub(crate) fn of(&self, group: &str) -> Arc<Turn> {
        // Each change of the map is atomic, so a poisoned lock is harmless.
        let mut turns = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(turn) = turns.get(group).and_then(Weak::upgrade) {
            return turn;
        }
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = Arc::default();
        turns.insert(group.to_owned(), Arc::downgrade(&turn));
        turn
    }
}
