//! The lag of open streams: each reader stores its position, and a scrape compares it with the
//! newest one.
//!
//! Writes compute nothing for it; storing a position is one atomic operation.

use core::fmt;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use quorate_types::lock;

/// What a reader's position refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReaderKind {
    /// Revisions of keys: watches.
    Keys,
    /// Coordination revisions: watches of locks, instances and documents.
    Changes,
    /// Positions of events: subscriptions.
    Events,
}

impl ReaderKind {
    pub(crate) const ALL: [Self; 3] = [Self::Keys, Self::Changes, Self::Events];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Changes => "changes",
            Self::Events => "events",
        }
    }
}

#[derive(Debug, Default)]
struct Open {
    next: u64,
    positions: BTreeMap<(ReaderKind, u64), Arc<AtomicU64>>,
}

/// All open readers of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Readers(Arc<Mutex<Open>>);

impl Readers {
    pub(crate) fn open(&self, kind: ReaderKind, position: u64) -> Reader {
        let mut open = lock(&self.0);
        open.next += 1;
        let key = (kind, open.next);
        let position = Arc::new(AtomicU64::new(position));
        open.positions.insert(key, Arc::clone(&position));
        Reader { key, position, readers: self.clone() }
    }

    /// The number of readers of a kind, and the lag of the slowest one behind `head`.
    pub(crate) fn measure(&self, kind: ReaderKind, head: u64) -> (u64, u64) {
        let open = lock(&self.0);
        let mut measured = (0, 0);
        for (_, position) in open.positions.iter().filter(|((of, _), _)| *of == kind) {
            let behind = head.saturating_sub(position.load(Ordering::Relaxed));
            measured = (measured.0 + 1, behind.max(measured.1));
        }
        measured
    }
}

/// An open reader; removed when dropped.
pub struct Reader {
    key: (ReaderKind, u64),
    position: Arc<AtomicU64>,
    readers: Readers,
}

impl Reader {
    /// Records that everything up to this position was delivered or is irrelevant to the reader.
    pub fn at(&self, position: u64) {
        self.position.store(position, Ordering::Relaxed);
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut open = lock(&self.readers.0);
        open.positions.remove(&self.key);
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("key", &self.key).field("place", &self.position).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reader_that_is_furthest_behind_counts_while_it_is_open() {
        let readers = Readers::default();
        let (slow, quick) =
            (readers.open(ReaderKind::Changes, 3), readers.open(ReaderKind::Changes, 3));
        let other = readers.open(ReaderKind::Events, 0);
        quick.at(10);
        assert_eq!(readers.measure(ReaderKind::Changes, 10), (2, 7));
        slow.at(12);
        assert_eq!(readers.measure(ReaderKind::Changes, 11), (2, 1), "one is ahead of the head");
        drop(quick);
        assert_eq!(readers.measure(ReaderKind::Changes, 13), (1, 1));
        assert_eq!(readers.measure(ReaderKind::Events, 5), (1, 5));
        drop(other);
        assert_eq!(readers.measure(ReaderKind::Events, 5), (0, 0));
    }
}
