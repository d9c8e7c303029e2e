//! Lets the waiting fetches of a consumer group take turns.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use quorate_state_machine::Seen;
use quorate_types::LogIndex;

/// One lock for each group with waiting fetches. They look for events one after the other, so that an
/// event leads to one command of this node and not to one for each consumer.
#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<BTreeMap<String, Weak<Turn>>>);

type Turn = tokio::sync::Mutex<Looked>;

/// What the fetches of this node found when they last looked for events of a group.
#[derive(Debug, Default)]
pub(crate) struct Looked {
    pub(crate) seen: Seen,
    /// There was nothing for any consumer at this index of the log.
    pub(crate) nothing_at: Option<LogIndex>,
}

impl Turns {
    pub(crate) fn of(&self, group: &str) -> Arc<Turn> {
        // It is only changed by whole steps.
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
