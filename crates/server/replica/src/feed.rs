//! The applied changes for watchers: a bounded ring of recent batches.
//!
//! The only writer never waits for a reader. A reader that falls behind the ring catches up from
//! the state. One that has read everything sleeps until a batch concerns it (`sleepers.rs`).
//! No reader gets an event from here after its redaction or erasure.

mod intervals;
mod sleepers;

use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock, PoisonError, RwLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use tokio::sync::watch;

pub use self::sleepers::Sleeper;
pub(crate) use self::sleepers::Topic;
use self::sleepers::{Counters, Sleepers};
use quorate_proto::kv::v1::KeyValue;
use quorate_state_machine::{Block, Change, ChangeFilter, Keyspace, overlap};
use quorate_types::{KeyRange, LogIndex, Position, Revision};

/// The most batches that the ring keeps.
const BATCHES_MAX: usize = 4_096;
/// The approximate number of bytes of keys, values and events that the ring keeps.
const BYTES_MAX: usize = 8 << 20;
/// The bytes that it keeps once no reader has read or was woken for [`BYTES_MAX`]. The full ring
/// would have overtaken such a reader too.
const UNREAD_BYTES_MAX: usize = 1 << 20;
/// A batch with more changes is sorted by key for its readers.
const SCANNED_MAX: usize = 256;
/// The approximate memory of a change, a block of events or a range beside its data, in bytes.
const ITEM_OVERHEAD_BYTES: usize = 128;

/// The changes of one applied batch.
#[derive(Debug, Default)]
pub struct Published {
    /// The coordination revision before the batch: its changes are those after it.
    pub revision_before: Revision,
    /// The coordination revision after the batch.
    pub revision: Revision,
    /// The revision of keys before the batch.
    pub kv_revision_before: Revision,
    /// The revision of keys after the batch.
    pub kv_revision: Revision,
    /// The position before the batch.
    pub position_before: Position,
    /// The position after the batch.
    pub position: Position,
    /// The changes; those of one part of the keyspace are in revision order.
    pub changes: Vec<Change>,
    /// The revisions and ranges of large deletions of keys, whose changes only the history will have.
    pub deletions: Vec<(Revision, KeyRange)>,
    /// The events, in position order.
    pub events: Vec<Block>,
    /// The number of the last notice of a deletion after the batch.
    pub notices: u64,
    /// The streams of the batch's notices.
    pub noticed: Vec<String>,
    /// The batch may have redacted or erased events up to this position.
    pub erased_through: Position,
    /// The indexes of the changes in the order of their keys, once a reader has needed them.
    pub by_key: OnceLock<Vec<usize>>,
}

impl Published {
    /// The changes that a filter selects, in their order. A large batch may wake as many watches as it
    /// has changes, so a watch on a few keys searches it.
    pub(crate) fn selected<'a>(
        &'a self,
        filter: &'a ChangeFilter,
    ) -> impl Iterator<Item = &'a Change> {
        let index_of = |at: &usize| (self.changes[*at].keyspace, &self.changes[*at].kv.key);
        let mut found = Vec::new();
        let mut scanned = &self.changes[..];
        if scanned.len() > SCANNED_MAX {
            let sorted = self.by_key.get_or_init(|| {
                let mut sorted = Vec::from_iter(0..scanned.len());
                sorted.sort_unstable_by_key(index_of);
                sorted
            });
            let start = (filter.keyspace, &filter.range.start);
            let rest = &sorted[sorted.partition_point(|at| index_of(at) < start)..];
            let count = rest.partition_point(|at| filter.matches(index_of(at).0, index_of(at).1));
            // The matches must be sorted back into their order, which pays only if they are few.
            if count < scanned.len() / 8 {
                found = rest[..count].to_vec();
                scanned = &[];
                found.sort_unstable();
            }
        }
        let scanned =
            scanned.iter().filter(|change| filter.matches(change.keyspace, &change.kv.key));
        found.into_iter().map(|at| &self.changes[at]).chain(scanned)
    }

    /// Whether the batch lacks selected changes after a revision.
    pub(crate) fn omits(&self, filter: &ChangeFilter, after: Revision) -> bool {
        let is_selected =
            |(at, range): &(Revision, KeyRange)| *at > after && overlap(range, &filter.range);
        filter.keyspace == Keyspace::User && self.deletions.iter().any(is_selected)
    }

    /// The revision of a part of the keyspace after the batch.
    #[must_use]
    pub fn revision_of(&self, keyspace: Keyspace) -> Revision {
        if keyspace == Keyspace::User { self.kv_revision } else { self.revision }
    }

    fn revision_before_of(&self, keyspace: Keyspace) -> Revision {
        if keyspace == Keyspace::User { self.kv_revision_before } else { self.revision_before }
    }

    fn bytes(&self) -> usize {
        let row = |kv: &KeyValue| ITEM_OVERHEAD_BYTES + kv.key.len() + kv.value.len();
        let changes = self.changes.iter().map(|change| row(&change.kv));
        let events = self.events.iter().map(|block| ITEM_OVERHEAD_BYTES + block.stored_bytes());
        let ranges = self.deletions.iter().map(|(_, range)| {
            ITEM_OVERHEAD_BYTES
                + range.start.len()
                + range.end.as_ref().map_or(0, bytes::Bytes::len)
        });
        ranges.sum::<usize>() + changes.sum::<usize>() + events.sum::<usize>()
    }
}

/// The position of the feed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeedHead {
    /// The applied index.
    pub index: LogIndex,
    /// The newest coordination revision.
    pub revision: Revision,
    /// The newest revision of keys.
    pub kv_revision: Revision,
    /// The last position.
    pub position: Position,
    /// The number of the last notice of a deletion.
    pub notices: u64,
    /// Grows when a snapshot replaces the state: watchers then have to catch up from the state
    /// again.
    pub installs: u64,
}

impl FeedHead {
    const fn counters(&self) -> Counters {
        Counters { kv_revision: self.kv_revision, revision: self.revision, position: self.position }
    }

    /// The newest revision of a part of the keyspace.
    #[must_use]
    pub fn revision_of(&self, keyspace: Keyspace) -> Revision {
        if keyspace == Keyspace::User { self.kv_revision } else { self.revision }
    }
}

#[derive(Debug, Default)]
struct Ring {
    batches: VecDeque<Arc<Published>>,
    bytes: usize,
    /// The events up to this position must be read from the state.
    erased_through: Position,
}

/// A bounded ring of recent batches.
#[derive(Debug)]
pub struct Feed {
    head: watch::Sender<FeedHead>,
    ring: RwLock<Ring>,
    /// The bytes that were published since a reader last read the ring or was woken.
    unread_bytes: AtomicUsize,
    sleepers: Sleepers,
    permissions: watch::Sender<()>,
}

impl Feed {
    /// An empty ring for an existing state.
    #[must_use]
    pub fn new(head: FeedHead) -> Self {
        let sleepers = Sleepers::new(head.counters());
        Self {
            head: watch::Sender::new(head),
            ring: RwLock::default(),
            unread_bytes: AtomicUsize::new(0),
            sleepers,
            permissions: watch::Sender::default(),
        }
    }

    /// Notifies whenever the permissions may have changed, before the callers and readers of that
    /// batch are woken.
    #[must_use]
    pub fn watch_permissions(&self) -> watch::Receiver<()> {
        self.permissions.subscribe()
    }

    pub(crate) fn permissions_changed(&self) {
        self.permissions.send_replace(());
    }

    /// Waits for a range of a topic after a revision or position; `None` if the head is past that.
    pub(crate) fn sleep(&self, topic: Topic, range: &KeyRange, after: u64) -> Option<Sleeper> {
        self.sleepers.add(topic, range, after)
    }

    /// Waits until one of these streams may have an event after a position, or is deleted.
    pub fn appended(&self, streams: &[&str], after: Position) -> impl Future<Output = ()> + use<> {
        let ranges = streams.iter().map(|stream| KeyRange::single(stream.as_bytes()));
        self.appended_in(&Vec::from_iter(ranges), after)
    }

    /// Like [`Feed::appended`], for ranges of names.
    pub fn appended_in(
        &self,
        streams: &[KeyRange],
        after: Position,
    ) -> impl Future<Output = ()> + use<> {
        let sleep = |range| self.sleep(Topic::Events, range, after.value());
        let sleepers: Option<Vec<Sleeper>> = streams.iter().map(sleep).collect();
        async move {
            let Some(sleepers) = sleepers else { return };
            let mut all: Vec<_> =
                sleepers.iter().map(|sleeper| Box::pin(sleeper.woken())).collect();
            core::future::poll_fn(|context| {
                let is_woken = all.iter_mut().any(|woken| woken.as_mut().poll(context).is_ready());
                if is_woken { core::task::Poll::Ready(()) } else { core::task::Poll::Pending }
            })
            .await;
        }
    }

    /// The position of the feed, with notifications of changes.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<FeedHead> {
        self.head.subscribe()
    }

    /// The position of the feed.
    #[must_use]
    pub fn head(&self) -> FeedHead {
        *self.head.borrow()
    }

    /// The batches that continue without a gap after `revision`, oldest first, at most `max` of
    /// them. Empty if there is nothing new; `None` if the ring has moved on and the reader must
    /// catch up from the state. The first batch may begin before `revision`.
    #[must_use]
    pub fn after_revision(
        &self,
        keyspace: Keyspace,
        revision: Revision,
        max: usize,
    ) -> Option<Vec<Arc<Published>>> {
        if self.head().revision_of(keyspace) <= revision {
            return Some(Vec::new());
        }
        self.after(
            max,
            |_, first| first.revision_before_of(keyspace) <= revision,
            |batch| batch.revision_of(keyspace) > revision,
        )
    }

    /// Like [`Feed::after_revision`], for positions of events. Also `None` if a later event may have
    /// been redacted or erased.
    #[must_use]
    pub fn after_position(&self, position: Position, max: usize) -> Option<Vec<Arc<Published>>> {
        if self.head().position <= position {
            return Some(Vec::new());
        }
        self.after(
            max,
            |ring, first| first.position_before.max(ring.erased_through) <= position,
            |batch| batch.position > position,
        )
    }

    fn after(
        &self,
        max: usize,
        reaches: impl Fn(&Ring, &Published) -> bool,
        is_new: impl Fn(&Published) -> bool,
    ) -> Option<Vec<Arc<Published>>> {
        self.unread_bytes.store(0, Relaxed);
        let ring = self.ring.read().unwrap_or_else(PoisonError::into_inner);
        if !ring.batches.front().is_some_and(|first| reaches(&ring, first)) {
            return None;
        }
        let start = ring.batches.partition_point(|batch| !is_new(batch));
        Some(ring.batches.range(start..).take(max).cloned().collect())
    }

    /// Adds a batch and notifies the readers.
    pub fn publish(&self, index: LogIndex, mut batch: Published) {
        let Published { revision, kv_revision, position, notices, .. } = batch;
        let noticed = core::mem::take(&mut batch.noticed);
        // A run reserves a change for each entry, also for an append.
        batch.changes.shrink_to_fit();
        let batch = Arc::new(batch);
        if batch.erased_through > Position::ZERO {
            let mut ring = self.ring.write().unwrap_or_else(PoisonError::into_inner);
            ring.erased_through = ring.erased_through.max(batch.erased_through);
        }
        if !batch.changes.is_empty() || !batch.events.is_empty() || !batch.deletions.is_empty() {
            self.push_to_ring(&batch);
        }
        self.head.send_modify(|head| {
            *head = FeedHead { index, revision, kv_revision, position, notices, ..*head };
        });
        // Readers are woken after the head has moved, so that a woken reader finds the batch.
        self.wake_readers(&batch, &noticed);
    }

    /// Appends a batch to the ring, and evicts the oldest batches beyond its limits.
    fn push_to_ring(&self, batch: &Arc<Published>) {
        let bytes = batch.bytes();
        let is_read = self.unread_bytes.fetch_add(bytes, Relaxed) <= BYTES_MAX;
        let bytes_max = if is_read { BYTES_MAX } else { UNREAD_BYTES_MAX };
        let mut ring = self.ring.write().unwrap_or_else(PoisonError::into_inner);
        ring.bytes += bytes;
        ring.batches.push_back(Arc::clone(batch));
        while ring.batches.len() > BATCHES_MAX || (ring.bytes > bytes_max && ring.batches.len() > 1)
        {
            let oldest = ring.batches.pop_front().expect("the ring is not empty");
            ring.bytes -= oldest.bytes();
        }
        let is_counted = ring.batches.len() > 1 || ring.bytes == bytes;
        assert!(is_counted, "the ring counts only the bytes of its batches");
    }

    /// Wakes the readers of a batch's keys and streams, and of the streams with a notice.
    fn wake_readers(&self, batch: &Published, noticed: &[String]) {
        // A large deletion does not list its keys, so it may concern any reader.
        if !batch.deletions.is_empty() {
            self.unread_bytes.store(0, Relaxed);
            return self.sleepers.wake_all(self.head().counters());
        }
        let changes = batch
            .changes
            .iter()
            .map(|change| (Topic::Changes(change.keyspace), &change.kv.key[..]));
        let streams =
            batch.events.iter().map(Block::stream).chain(noticed.iter().map(|stream| &**stream));
        let events = streams.map(|stream| (Topic::Events, stream.as_bytes()));
        if self.sleepers.wake(changes.chain(events), self.head().counters()) {
            self.unread_bytes.store(0, Relaxed);
        }
    }

    /// A snapshot replaced the state: the ring starts again.
    pub fn installed(&self, head: FeedHead) {
        self.permissions_changed();
        *self.ring.write().unwrap_or_else(PoisonError::into_inner) = Ring::default();
        self.head.send_modify(|old| *old = FeedHead { installs: old.installs + 1, ..head });
        self.sleepers.wake_all(head.counters());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events(before: u64, count: u64) -> Published {
        // The ring goes by the positions of the batch, and only needs it to have some content.
        let change = Change {
            keyspace: Keyspace::User,
            kind: quorate_state_machine::ChangeKind::Put,
            kv: KeyValue::default(),
            sub: 0,
            replaced: Revision::ZERO,
            prev: None,
        };
        Published {
            position_before: Position::new(before),
            position: Position::new(before + count),
            changes: vec![change],
            ..Published::default()
        }
    }

    #[test]
    fn a_reader_gets_what_follows_without_a_gap() {
        let feed = Feed::new(FeedHead { position: Position::new(5), ..FeedHead::default() });
        feed.publish(LogIndex::new(1), events(5, 2));
        feed.publish(LogIndex::new(2), events(7, 1));
        let after = |position| {
            let batches = feed.after_position(Position::new(position), 10)?;
            Some(batches.iter().map(|batch| batch.position.value()).collect::<Vec<_>>())
        };
        assert_eq!(after(4), None, "the ring does not reach back that far");
        assert_eq!(after(5), Some(vec![7, 8]));
        assert_eq!(after(6), Some(vec![7, 8]), "the first batch may begin earlier");
        assert_eq!(after(7), Some(vec![8]));
        assert_eq!(after(8), Some(vec![]));
    }

    #[test]
    fn the_ring_is_bounded_and_an_overtaken_reader_is_notified() {
        let feed = Feed::new(FeedHead::default());
        for n in 0..BATCHES_MAX as u64 + 1 {
            feed.publish(LogIndex::new(n + 1), events(n, 1));
        }
        assert!(feed.after_position(Position::ZERO, 10).is_none());
        assert!(feed.after_position(Position::new(1), 10).is_some());
    }

    #[test]
    fn the_ring_is_short_only_while_it_has_no_reader() {
        let feed = Feed::new(FeedHead::default());
        let value = bytes::Bytes::from(vec![0; UNREAD_BYTES_MAX * 2 / 3]);
        let publish = |count: u64| {
            for _ in 0..count {
                let mut batch = events(feed.head().position.value(), 1);
                batch.changes[0].kv =
                    KeyValue { key: "a".into(), value: value.clone(), ..KeyValue::default() };
                feed.publish(feed.head().index.next(), batch);
            }
            feed.ring.read().unwrap().batches.len()
        };
        assert_eq!(publish(20), 1);
        assert!(feed.after_position(Position::ZERO, 1).is_none());
        assert_eq!(publish(10), 11, "a reader has come");
        assert_eq!(publish(10), 1);
        let _sleeper =
            feed.sleep(Topic::Changes(Keyspace::User), &KeyRange::single(b"a"), 0).unwrap();
        assert_eq!(publish(10), 10, "the batch that has woken a reader is kept for it");
    }

    #[test]
    fn a_deletion_wakes_only_the_readers_of_its_stream() {
        let feed = Feed::new(FeedHead::default());
        let sleep = |name: &[u8]| feed.sleep(Topic::Events, &KeyRange::single(name), 0).unwrap();
        let sleepers = [sleep(b"a"), sleep(b"b")];
        let batch = Published { notices: 1, noticed: vec!["b".to_owned()], ..Published::default() };
        feed.publish(LogIndex::new(1), batch);
        assert_eq!(sleepers.map(|sleeper| sleeper.unmatched_through().1), [false, true]);
    }

    #[test]
    fn an_install_empties_the_ring_and_counts() {
        let feed = Feed::new(FeedHead::default());
        feed.publish(LogIndex::new(1), events(0, 1));
        feed.installed(FeedHead { position: Position::new(9), ..FeedHead::default() });
        assert_eq!(feed.head().installs, 1);
        assert!(feed.after_position(Position::new(1), 10).is_none());
    }
}
