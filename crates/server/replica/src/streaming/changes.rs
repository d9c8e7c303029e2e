//! A source of changes: a range of keys in one part of the revisioned keyspace.
//!
//! A piece ends at the end of a revision, unless the revision is larger than a piece; then it is
//! divided. History and feed number the changes of a revision in the same way, so a reader can move
//! from one to the other between two parts.

use std::sync::Arc;

use crate::{
    FeedHead, Handle, Published, Sleeper,
    feed::Topic,
    streaming::{
        cursor::Cursor,
        steps::{CursorCore, Local, Piece, Source},
    },
};
use quorate_metrics::ReaderKind;
use quorate_proto::kv::v1::KeyValue;
use quorate_state_machine::{
    Change, ChangeCollector, ChangeFilter, ChangeList, ChangePosition, Error, Keyspace, RowList,
};
use quorate_store::StoreError;
use quorate_types::{KeyRange, Revision, plant, planted_helper};

/// The most bytes of changes in a piece, unless a single change is larger, up to about 3 MiB with
/// the version before it. Both fit into the 4 MiB that gRPC clients accept by default.
const PIECE_BYTES_MAX: usize = 512 * 1024;

/// The most batches of the feed that one step reads.
const LIVE_BATCHES_MAX: usize = 64;

/// The changes of a range in one part of the keyspace.
#[derive(Clone, Debug)]
pub struct Changes<N = Handle> {
    node: N,
    filter: ChangeFilter,
    piece_bytes_max: usize,
}

impl<N: Local> Changes<N> {
    /// The changes of `range` in `space`, in the order in which this node applies them.
    #[must_use]
    pub const fn new(node: N, keyspace: Keyspace, range: KeyRange) -> Self {
        let filter = ChangeFilter::new(keyspace, range);
        Self { node, filter, piece_bytes_max: PIECE_BYTES_MAX }
    }

    /// Sets whether each change comes with the version before it.
    #[must_use]
    pub fn with_prev(mut self, with_prev: bool) -> Self {
        self.filter.with_prev = with_prev;
        self
    }

    /// Sets the size of pieces, in bytes.
    #[must_use]
    pub fn with_piece_bytes(self, piece_bytes_max: usize) -> Self {
        Self { piece_bytes_max, ..self }
    }

    pub(super) const fn node(&self) -> &N {
        &self.node
    }

    /// The next piece of the existing rows that were written at `since` or before.
    pub(crate) fn rows(&self, from: &[u8], since: Revision) -> Result<RowList, StoreError> {
        self.node.view().rows(&self.filter, from, since, self.piece_bytes_max)
    }

    /// Starts with the changes after a revision, in history.
    #[must_use]
    pub fn core_catching_up(self, after: Revision) -> CursorCore<Self> {
        let head = self.node.feed().head();
        CursorCore::catching_up(self, &head, ChangePosition::after(after))
    }

    /// Starts after a revision that the reader knows to be the live end.
    #[must_use]
    pub fn core_caught_up(self, after: Revision) -> CursorCore<Self> {
        let head = self.node.feed().head();
        CursorCore::caught_up(self, &head, ChangePosition::after(after))
    }
}

impl Changes {
    /// A cursor that starts with the changes after a revision, in history.
    #[must_use]
    pub fn catching_up(self, after: Revision) -> Cursor<Self> {
        let node = self.node.clone();
        Cursor::of(self.core_catching_up(after), &node)
    }

    /// A cursor that starts after a revision that the reader knows to be the live end.
    #[must_use]
    pub fn caught_up(self, after: Revision) -> Cursor<Self> {
        let node = self.node.clone();
        Cursor::of(self.core_caught_up(after), &node)
    }
}

impl<N: Local> Source for Changes<N> {
    type Item = Change;
    type Position = ChangePosition;

    const KIND: ReaderKind = ReaderKind::Changes;

    fn kind(&self) -> ReaderKind {
        if self.filter.keyspace == Keyspace::User { ReaderKind::Keys } else { Self::KIND }
    }

    fn number(read_position: ChangePosition) -> u64 {
        read_position.revision.value()
    }

    fn splits_step(read_position: ChangePosition) -> bool {
        read_position.splits_revision()
    }

    fn history(&self, after: ChangePosition) -> Result<Piece<Self>, Error> {
        plant!(WatchSkipsRevision => let after = skip_revision(self, after));
        let read = self.node.view().changes(&self.filter, after, self.piece_bytes_max)?;
        Ok(read.into())
    }

    fn live_reads_state(&self) -> bool {
        self.filter.with_prev
    }

    fn live(&self, after: ChangePosition) -> Option<Piece<Self>> {
        let batches =
            self.node.feed().after_revision(self.filter.keyspace, after.revision, LIVE_BATCHES_MAX);
        let omits = |batch: &Arc<Published>| batch.omits(&self.filter, after.revision);
        let Some(batches) = batches.filter(|batches| !batches.iter().any(omits)) else {
            // History will have the changes of a large deletion. Until then the reader stays before it.
            let waits = self.node.view().awaits_deletion(&self.filter, after).ok()?;
            return waits.then(|| Piece { items: Vec::new(), read_position: after, more: false });
        };
        let view = self.filter.with_prev.then(|| self.node.view());
        // If the state cannot be read, the reader continues in history, which reports the error.
        let replaced = |change: &Change| match &view {
            Some(view) => view.replaced(change).ok(),
            None => Some(None),
        };
        gather(&batches, &self.filter, after, self.piece_bytes_max, replaced).map(Piece::from)
    }

    fn sleep(&self, after: ChangePosition) -> Option<Sleeper> {
        let ChangeFilter { keyspace, range, .. } = &self.filter;
        self.node.feed().sleep(Topic::Changes(*keyspace), range, after.revision.value())
    }

    fn skip(_: ChangePosition, revision: u64) -> ChangePosition {
        ChangePosition::after(Revision::new(revision))
    }

    fn is_behind(&self, read_position: ChangePosition, head: &FeedHead) -> bool {
        read_position.revision < head.revision_of(self.filter.keyspace)
    }
}

impl<S: Source<Item = Change, Position = ChangePosition>> From<ChangeList> for Piece<S> {
    fn from(ChangeList { changes, position: read_position, more }: ChangeList) -> Self {
        Self { items: changes, read_position, more }
    }
}

/// The selected changes of the feed after a position, at most `bytes_max` or one change. `replaced`
/// returns the version before a change, with `None` inside if it is no longer kept. If it returns
/// `None`, the state cannot be read, and the result is `None`.
#[must_use]
pub fn gather(
    batches: &[Arc<Published>],
    filter: &ChangeFilter,
    after: ChangePosition,
    bytes_max: usize,
    replaced: impl Fn(&Change) -> Option<Option<KeyValue>>,
) -> Option<ChangeList> {
    let mut gatherer = ChangeCollector::new(bytes_max);
    let mut through = after.revision;
    for batch in batches {
        for change in batch.selected(filter) {
            let revision = Revision::new(change.kv.mod_revision);
            if !after.is_before(revision, change.sub) {
                continue;
            }
            let mut change = change.clone();
            if !change.replaced.is_zero() {
                change.prev = replaced(&change)?;
            }
            let sub = change.sub;
            if !gatherer.take(change) {
                return Some(gatherer.cut(revision, sub));
            }
        }
        through = through.max(batch.revision_of(filter.keyspace));
    }
    Some(gatherer.finish(after, through))
}

planted_helper! {
    fn skip_revision(changes: &Changes<impl Local>, after: ChangePosition) -> ChangePosition {
        let is_behind = changes.is_behind(after, &changes.node.feed().head());
        let skips = is_behind && !after.revision.is_zero();
        if skips { ChangePosition::after(after.revision.next()) } else { after }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_state_machine::ChangeKind;

    #[test]
    fn a_search_in_a_large_batch_selects_what_a_scan_selects() {
        let template = batches()[0].changes[0].clone();
        let change = |number: u64| {
            let key = format!("{:03}", number * 7 % 400).into();
            let keyspace =
                if number.is_multiple_of(3) { Keyspace::Members } else { Keyspace::User };
            let kv = KeyValue { key, mod_revision: number, ..Default::default() };
            Change { keyspace, kv, ..template.clone() }
        };
        let batch = Published { changes: (0..1_000).map(change).collect(), ..Default::default() };
        for (start, end) in [("007", Some("008")), ("1", Some("12")), ("39", None), ("", None)] {
            let range = quorate_types::KeyRange { start: start.into(), end: end.map(Into::into) };
            let filter = ChangeFilter::new(Keyspace::User, range);
            let scanned = batch
                .changes
                .iter()
                .filter(|change| filter.matches(change.keyspace, &change.kv.key));
            assert!(scanned.clone().count() > 0 && scanned.eq(batch.selected(&filter)), "{start}");
        }
    }

    /// Revisions 1 to 4; revision 3 has three changes, of which `x` is not wanted.
    fn batches() -> [Arc<Published>; 2] {
        let change = |key: &str, revision, sub| Change {
            keyspace: Keyspace::User,
            kind: ChangeKind::Put,
            kv: KeyValue {
                key: key.to_owned().into(),
                value: vec![0; 100].into(),
                mod_revision: revision,
                ..Default::default()
            },
            sub,
            replaced: Revision::new(if key == "a" { revision - 1 } else { 0 }),
            prev: None,
        };
        let batch = |before, revision, changes| {
            Arc::new(Published {
                kv_revision_before: Revision::new(before),
                kv_revision: Revision::new(revision),
                changes,
                ..Default::default()
            })
        };
        [
            batch(0, 2, vec![change("a", 1, 0), change("b", 2, 0), change("x", 2, 1)]),
            batch(
                2,
                4,
                vec![change("a", 3, 0), change("x", 3, 1), change("b", 3, 2), change("x", 4, 0)],
            ),
        ]
    }

    fn at(revision: u64, changes: u32) -> ChangePosition {
        ChangePosition { revision: Revision::new(revision), changes }
    }

    fn gathered(after: ChangePosition, bytes_max: usize, prev: Option<&KeyValue>) -> ChangeList {
        let filter = ChangeFilter::new(Keyspace::User, KeyRange::prefix(b""));
        let filter =
            ChangeFilter { range: KeyRange { end: Some("x".into()), ..filter.range }, ..filter };
        gather(&batches(), &filter, after, bytes_max, |_| Some(prev.cloned())).expect("it is read")
    }

    fn names(list: &ChangeList) -> Vec<(&[u8], u64)> {
        list.changes.iter().map(|change| (change.kv.key.as_ref(), change.kv.mod_revision)).collect()
    }

    const ALL: [(&[u8], u64); 4] = [(b"a", 1), (b"b", 2), (b"a", 3), (b"b", 3)];

    #[test]
    fn only_what_is_wanted_and_new_is_delivered() {
        for (after, rest) in
            [(at(0, 0), 0), (at(1, 0), 1), (at(2, 0), 2), (at(2, 1), 3), (at(3, 0), 4)]
        {
            let list = gathered(after, 10_000, None);
            assert_eq!(
                (names(&list), list.position, list.more),
                (ALL[rest..].to_vec(), at(4, 0), false)
            );
        }
        assert_eq!(gathered(at(4, 0), 10_000, None).position, at(4, 0));
        assert_eq!(
            gathered(at(9, 1), 10_000, None).position,
            at(9, 1),
            "a position never goes back"
        );
    }

    #[test]
    fn pieces_follow_each_other_without_gap_and_count_what_was_replaced() {
        let large = KeyValue { value: vec![0; 400].into(), ..Default::default() };
        for prev in [None, Some(&large)] {
            for bytes_max in [0, 300, 500, 700, 900, 2_000] {
                let (mut after, mut seen) = (at(0, 0), Vec::new());
                loop {
                    let list = gathered(after, bytes_max, prev);
                    let bytes = list.changes.iter().map(|change| {
                        100 + change.prev.as_ref().map_or(0, |prev| prev.value.len())
                    });
                    assert!(bytes.sum::<usize>() <= bytes_max || list.changes.len() == 1);
                    assert!(list.position > after);
                    seen.extend(list.changes);
                    after = list.position;
                    if !list.more {
                        break;
                    }
                }
                let list = ChangeList { changes: seen, ..Default::default() };
                assert_eq!((names(&list), after), (ALL.to_vec(), at(4, 0)), "{bytes_max}");
            }
        }
    }

    #[test]
    fn a_version_that_cannot_be_read_sends_the_reader_to_history() {
        let filter = ChangeFilter::new(Keyspace::User, KeyRange::prefix(b""));
        assert!(gather(&batches(), &filter, at(0, 0), 10_000, |_| None).is_none());
    }
}
