//! Reads changes and rows in pieces of bounded size.
//!
//! A piece ends between two revisions if possible. A revision that is larger than a piece is split;
//! a [`ChangePosition`] then counts the changes that were read, so a reader continues with the next
//! one, from the store or from the live feed. Both divide history with [`ChangeCollector`].

use bytes::Bytes;
use prost::Message as _;

use crate::core::{
    error::Error,
    rows::{
        effect::{Change, ChangeKind, Keyspace},
        head::Head,
        keyspace::{self, ChangeRow, Current},
        pending::Pending,
        read::compacted,
    },
};
use quorate_store::{Reader, StoreError};
use quorate_types::{KeyRange, Revision, plant};

/// The approximate size of a change without its keys and values, in bytes.
const CHANGE_BYTES: usize = 128;

/// The position of a reader of changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangePosition {
    /// Every change up to and including this revision was read.
    pub revision: Revision,
    /// How many changes of the next revision were read, in all parts; 0 between two revisions.
    pub changes: u32,
}

impl ChangePosition {
    /// The position after a whole revision.
    #[must_use]
    pub const fn after(revision: Revision) -> Self {
        Self { revision, changes: 0 }
    }

    /// The last revision that was read completely. A reader that stores only revisions must resume
    /// after it.
    #[must_use]
    pub fn whole(self) -> Revision {
        plant!(WatchResumesInsideRevision if self.splits_revision() => return self.revision.next());
        self.revision
    }

    /// Whether a revision was read partly.
    #[must_use]
    pub const fn splits_revision(self) -> bool {
        self.changes > 0
    }

    /// Whether the change of `revision` with this number comes after the position.
    #[must_use]
    pub fn is_before(self, revision: Revision, sub: u32) -> bool {
        revision > self.revision && (revision > self.revision.next() || sub >= self.changes)
    }

    /// The position before a change.
    fn before(revision: Revision, sub: u32) -> Self {
        Self { revision: revision.previous(), changes: sub }
    }
}

/// Selects changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeFilter {
    /// The part of the keyspace.
    pub keyspace: Keyspace,
    /// The keys.
    pub range: KeyRange,
    /// Whether to load the version before each change.
    pub with_prev: bool,
}

impl ChangeFilter {
    /// Selects all changes of a range of keys, without the versions before them.
    #[must_use]
    pub const fn new(keyspace: Keyspace, range: KeyRange) -> Self {
        Self { keyspace, range, with_prev: false }
    }

    /// Whether a change of this key is selected.
    #[must_use]
    pub fn matches(&self, keyspace: Keyspace, key: &[u8]) -> bool {
        keyspace == self.keyspace && self.range.contains(key)
    }
}

/// Changes in order, and the position after them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeList {
    /// The changes. If a revision is split, the list holds only changes of it.
    pub changes: Vec<Change>,
    /// Everything up to this position was read.
    pub position: ChangePosition,
    /// Whether there are more changes than fit.
    pub more: bool,
}

/// Collects changes until a list is full, and decides where it ends.
#[derive(Debug)]
pub struct ChangeCollector {
    bytes_max: usize,
    changes: Vec<Change>,
    /// The size of `changes` in bytes.
    bytes: usize,
    /// The bytes that were read, selected or not.
    walked: usize,
    /// The revision that is being read, and its start in `changes`.
    revision: Revision,
    start: usize,
}

impl ChangeCollector {
    /// A list of at most this many bytes, or of one change if that is larger.
    #[must_use]
    pub const fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            changes: Vec::new(),
            bytes: 0,
            walked: 0,
            revision: Revision::ZERO,
            start: 0,
        }
    }

    /// Adds the next selected change; `false` if the list ends before it.
    #[must_use]
    pub fn take(&mut self, change: Change) -> bool {
        self.enter(Revision::new(change.kv.mod_revision));
        let prev = change.prev.as_ref().map_or(0, |prev| prev.encoded_len());
        let bytes = CHANGE_BYTES + change.kv.encoded_len() + prev;
        if self.bytes + bytes > self.bytes_max && !self.changes.is_empty() {
            return false;
        }
        self.bytes += bytes;
        self.walked += bytes;
        self.changes.push(change);
        true
    }

    /// The list if it ends before this change: after the last whole revision, or within the first
    /// one if that does not fit.
    #[must_use]
    pub fn cut(mut self, revision: Revision, sub: u32) -> ChangeList {
        self.enter(revision);
        let sub = if self.start > 0 { 0 } else { sub };
        if self.start > 0 {
            self.changes.truncate(self.start);
        }
        ChangeList {
            changes: self.changes,
            position: ChangePosition::before(revision, sub),
            more: true,
        }
    }

    /// The list if everything from `after` to the end of a revision was read.
    #[must_use]
    pub fn finish(self, after: ChangePosition, through: Revision) -> ChangeList {
        let position = after.max(ChangePosition::after(through));
        ChangeList { changes: self.changes, position, more: false }
    }

    fn enter(&mut self, revision: Revision) {
        if revision > self.revision {
            self.revision = revision;
            self.start = self.changes.len();
        }
    }

    /// Whether enough was read to end the list before a change of this revision. A revision that is
    /// partly in the list is read further; the next changes decide whether it is split.
    fn is_spent(&mut self, revision: Revision) -> bool {
        self.enter(revision);
        self.walked > self.bytes_max && self.start == self.changes.len()
    }
}

/// The first revision after a position that may still lack selected changes. Readers wait before it.
pub(crate) fn incomplete(
    reader: &dyn Reader,
    head: &Head,
    filter: &ChangeFilter,
    after: ChangePosition,
) -> Result<Option<Revision>, StoreError> {
    plant!(WatchPassesDeletion => return Ok(None));
    if filter.keyspace != Keyspace::User {
        return Ok(None);
    }
    Ok(Pending::load(reader, head)?.incomplete(&filter.range, after.revision))
}

/// The changes after a position, for `View::changes`.
pub(crate) fn changes(
    reader: &dyn Reader,
    head: &Head,
    filter: &ChangeFilter,
    after: ChangePosition,
    bytes_max: usize,
) -> Result<ChangeList, Error> {
    let from = after.revision.next();
    let compact = head.compact_revision_of(filter.keyspace);
    // As in etcd, a watch of keys may start at the compact revision itself.
    let oldest = if filter.keyspace == Keyspace::User { compact } else { compact.next() };
    if from < oldest {
        return Err(compacted(head, filter.keyspace, from).into());
    }
    let incomplete = incomplete(reader, head, filter, after)?;
    let newest = incomplete.map_or(head.revision_of(filter.keyspace), Revision::previous);
    let mut collector = ChangeCollector::new(bytes_max);
    for row in keyspace::changes(reader, filter.keyspace, from, after.changes, newest) {
        let row = row?;
        let ChangeRow { id, keyspace, kind, replaced, .. } = row;
        let kv = row.kv()?;
        if collector.is_spent(id.revision) {
            return Ok(collector.cut(id.revision, id.sub));
        }
        if !filter.matches(keyspace, &kv.key) {
            // A skipped change still counts, so that no call scans history without a bound.
            collector.walked += row.bytes();
            continue;
        }
        let prev = if filter.with_prev && !replaced.revision.is_zero() && id.revision > compact {
            Some(keyspace::load(reader, replaced)?)
        } else {
            None
        };
        let sub = id.sub;
        let change = Change { keyspace, kind, kv, sub, replaced: replaced.revision, prev };
        if !collector.take(change) {
            return Ok(collector.cut(id.revision, sub));
        }
    }
    Ok(collector.finish(after, newest))
}

/// Rows in the order of their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowList {
    /// The rows, each as the change that wrote it.
    pub rows: Vec<Change>,
    /// The first key that was not read; `None` at the end.
    pub next: Option<Bytes>,
}

/// The existing rows that were written at `since` or before, for `View::rows`.
pub(crate) fn rows(
    reader: &dyn Reader,
    filter: &ChangeFilter,
    from: &[u8],
    since: Revision,
    bytes_max: usize,
) -> Result<RowList, StoreError> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    let range = keyspace::current_range(filter.keyspace, &filter.range);
    let start = range.start.max(keyspace::current_key(filter.keyspace, from));
    for row in reader.scan(&start, range.end.as_deref()) {
        let (row_key, row) = row?;
        let Current { id, .. } = Current::decode(&row)?;
        let next = Some(row_key.slice(2..));
        if bytes > bytes_max {
            return Ok(RowList { rows, next });
        }
        // A skipped row counts too.
        bytes += row_key.len() + row.len();
        if id.revision > since {
            continue;
        }
        let kv = keyspace::load(reader, id)?;
        bytes += CHANGE_BYTES + kv.encoded_len();
        if bytes > bytes_max && !rows.is_empty() {
            return Ok(RowList { rows, next });
        }
        let keyspace = filter.keyspace;
        let kind = ChangeKind::Put;
        let replaced = Revision::ZERO;
        rows.push(Change { keyspace, kind, kv, sub: id.sub, replaced, prev: None });
    }
    Ok(RowList { rows, next: None })
}

#[cfg(test)]
mod tests;
