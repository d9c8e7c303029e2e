//! Readers that have read everything, by the keys or the stream that they wait for.
//!
//! A batch wakes only the readers that it concerns. The others skip it, so they do not fall behind
//! the ring either.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock},
};

use bytes::Bytes;
use tokio::sync::Notify;

use super::intervals::Intervals;
use quorate_state_machine::Keyspace;
use quorate_types::{KeyRange, Position, Revision, lock, plant};

/// What a reader follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    /// Changes, by their keys; counted in revisions.
    Changes(Keyspace),
    /// Events, by the names of their streams; counted in positions.
    Events,
}

/// How far the feed has moved, in the unit of each topic.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    pub(super) kv_revision: Revision,
    /// The coordination revision.
    pub(super) revision: Revision,
    pub(super) position: Position,
}

impl Counters {
    const fn of(self, topic: Topic) -> u64 {
        match topic {
            Topic::Changes(Keyspace::User) => self.kv_revision.value(),
            Topic::Changes(_) => self.revision.value(),
            Topic::Events => self.position.value(),
        }
    }
}

/// All sleeping readers of a feed.
#[derive(Clone, Debug)]
pub(super) struct Sleepers(Arc<Mutex<Index>>);

#[derive(Debug, Default)]
struct Index {
    /// All readers of batches up to these counters have been woken.
    through: Counters,
    topics: BTreeMap<Topic, Intervals<Arc<Wakeup>>>,
    next_number: u64,
}

#[derive(Debug, Default)]
struct Wakeup {
    /// Set when the reader is woken: the counters before the batch.
    before: OnceLock<Counters>,
    notify: Notify,
}

/// A reader that waits for a range. It is woken once; dropping it ends the wait.
#[derive(Debug)]
pub struct Sleeper {
    sleepers: Sleepers,
    topic: Topic,
    start: Bytes,
    number: u64,
    wakeup: Arc<Wakeup>,
}

impl Sleepers {
    pub(super) fn new(through: Counters) -> Self {
        Self(Arc::new(Mutex::new(Index { through, ..Index::default() })))
    }

    /// Waits for a range after a revision or position; `None` if later ones exist already.
    pub(super) fn add(&self, topic: Topic, range: &KeyRange, after: u64) -> Option<Sleeper> {
        let mut index = lock(&self.0);
        if after < index.through.of(topic) {
            return None;
        }
        index.next_number += 1;
        let number = index.next_number;
        let wakeup = Arc::default();
        index.topics.entry(topic).or_default().insert(range, number, Arc::clone(&wakeup));
        Some(Sleeper { sleepers: self.clone(), topic, start: range.start.clone(), number, wakeup })
    }

    /// Wakes the readers of the keys of a batch, which ends at `through`. Returns whether any woke.
    pub(super) fn wake<'a>(
        &self,
        keys: impl Iterator<Item = (Topic, &'a [u8])>,
        through: Counters,
    ) -> bool {
        self.wake_found(through, |index, found| {
            for (topic, key) in keys {
                if let Some(ranges) = index.topics.get_mut(&topic) {
                    ranges.take_containing(key, found);
                }
            }
        })
    }

    /// Wakes all readers, because the changes up to `through` are unknown.
    pub(super) fn wake_all(&self, through: Counters) {
        self.wake_found(through, |index, found| {
            core::mem::take(&mut index.topics).into_values().for_each(|all| all.take_all(found));
        });
    }

    fn wake_found(
        &self,
        through: Counters,
        find: impl FnOnce(&mut Index, &mut Vec<Arc<Wakeup>>),
    ) -> bool {
        let mut index = lock(&self.0);
        let mut found = Vec::new();
        find(&mut index, &mut found);
        let before = core::mem::replace(&mut index.through, through);
        plant!(WokenWatchSkipsBatch => let before = through);
        for wakeup in &found {
            wakeup.before.set(before).expect("a sleeper leaves the index when it is woken");
        }
        drop(index);
        found.iter().for_each(|wakeup| wakeup.notify.notify_one());
        !found.is_empty()
    }
}

impl Sleeper {
    /// The revision or position up to which no item was in the reader's range, and whether the
    /// reader was woken.
    pub(crate) fn unmatched_through(&self) -> (u64, bool) {
        let index = lock(&self.sleepers.0);
        let before = self.wakeup.before.get();
        (before.unwrap_or(&index.through).of(self.topic), before.is_some())
    }

    /// Waits until the reader is woken.
    pub(crate) async fn woken(&self) {
        if self.wakeup.before.get().is_none() {
            self.wakeup.notify.notified().await;
        }
    }
}

impl Drop for Sleeper {
    fn drop(&mut self) {
        if self.wakeup.before.get().is_none()
            && let Some(ranges) = lock(&self.sleepers.0).topics.get_mut(&self.topic)
        {
            ranges.remove(&self.start, self.number);
        }
    }
}
