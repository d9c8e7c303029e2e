//! Holds the changes of a result during a step, and reduces them to their net effect.
//!
//! An insertion and a retraction of equal rows cancel, as in the Z-sets of DBSP (Budiu et al., 2023).
//! So no reader sees a row that existed only inside a step.

use std::collections::{BTreeMap, VecDeque};

use quorate_dataflow::{Change, ChangeKind};

use crate::engine::key::{Key, KeyWriter};
use crate::value::Row;

/// Changes first cancel at this size, and then whenever it has doubled, in bytes.
const CANCEL_BYTES: usize = 64 << 10;

/// A change, and the bytes that it counts against the query's memory.
pub(super) type Weighed = (Change<Row>, usize);

#[derive(Default)]
pub(super) struct StepChanges {
    changes: Vec<Weighed>,
    bytes: usize,
    /// The bytes that the last cancellation has left.
    net_bytes: usize,
    has_retractions: bool,
    has_cancelled: bool,
    writer: KeyWriter,
}

impl StepChanges {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a change. Returns the bytes of those that have cancelled.
    pub(super) fn push(&mut self, (change, bytes): Weighed) -> usize {
        self.has_retractions |= !change.kind.adds();
        self.bytes += bytes;
        self.changes.push((change, bytes));
        if self.bytes > CANCEL_BYTES.max(2 * self.net_bytes) { self.cancel() } else { 0 }
    }

    /// Moves the net changes to `output`. With a `key`, the old and the new row of each key are
    /// adjacent, as one update. Returns the bytes of the changes that have cancelled.
    pub(super) fn finish(
        &mut self,
        key: Option<&[usize]>,
        output: &mut VecDeque<Weighed>,
    ) -> usize {
        let freed = self.cancel();
        if let Some(key) = key {
            self.pair(key);
        } else if self.has_cancelled {
            self.unpair();
        }
        output.extend(self.changes.drain(..));
        self.changes.shrink_to(CANCEL_BYTES / size_of::<Weighed>());
        self.bytes = 0;
        self.net_bytes = 0;
        self.has_retractions = false;
        self.has_cancelled = false;
        freed
    }

    fn cancel(&mut self) -> usize {
        let is_one_update = matches!(&self.changes[..], [(old, _), (new, _)] if old.row != new.row);
        if !self.has_retractions || is_one_update {
            self.net_bytes = self.bytes;
            return 0;
        }
        // For each row, its changes that have not cancelled. All of them add, or all retract.
        let mut unmatched = BTreeMap::<Key, Vec<usize>>::new();
        let mut stays = vec![true; self.changes.len()];
        for (index, (change, _)) in self.changes.iter().enumerate() {
            let equal = unmatched.entry(self.writer.start().values(&change.row).key()).or_default();
            match equal.pop_if(|other| self.changes[*other].0.kind.adds() != change.kind.adds()) {
                Some(opposite) => {
                    stays[opposite] = false;
                    stays[index] = false;
                    self.has_cancelled = true;
                }
                None => equal.push(index),
            }
        }
        let mut stays = stays.into_iter();
        self.changes.retain(|_| stays.next() == Some(true));
        self.net_bytes = self.changes.iter().map(|(_, bytes)| bytes).sum();
        std::mem::replace(&mut self.bytes, self.net_bytes) - self.net_bytes
    }

    /// Turns the halves of updates into deletions and insertions.
    fn unpair(&mut self) {
        for (change, _) in &mut self.changes {
            change.kind = if change.kind.adds() { ChangeKind::Insert } else { ChangeKind::Delete };
        }
    }

    fn pair(&mut self, key: &[usize]) {
        self.unpair();
        let is_in_order = matches!(&self.changes[..], [(first, _), _] if !first.kind.adds());
        if self.has_retractions && !is_in_order {
            let writer = &mut self.writer;
            self.changes.sort_by_cached_key(|(change, _)| {
                (writer.of(&change.row, key).key(), change.kind.adds())
            });
        }
        for index in 1..self.changes.len() {
            if let [(old, _), (new, _)] = &mut self.changes[index - 1..=index]
                && old.kind == ChangeKind::Delete
                && new.kind == ChangeKind::Insert
                && key.iter().all(|&column| old.row[column] == new.row[column])
            {
                old.kind = ChangeKind::UpdateBefore;
                new.kind = ChangeKind::UpdateAfter;
            }
        }
    }
}
