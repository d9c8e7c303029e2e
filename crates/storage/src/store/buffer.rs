//! Committed rows that are not in the file yet, as an overlay over it.
//!
//! Each change has the number of its batch, so that a snapshot sees the rows as they were after its
//! own batch. A buffer only grows. When it was written to the file as a whole, a new one replaces
//! it, and snapshots that still use the old one keep it.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    iter,
    ops::Bound,
    sync::{
        Arc, PoisonError, RwLock, RwLockReadGuard,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;

use quorate_machine::store::{Batch, Row, Rows};

/// The approximate overhead of a row, in bytes.
const ROW_BYTES: usize = 128;

type Changes = BTreeMap<Bytes, Versions>;
/// A key and its value; `None` if it is deleted.
type Change = (Bytes, Option<Bytes>);

/// The values of one key: the last one, and the earlier ones, oldest first.
#[derive(Debug)]
struct Versions {
    last: Version,
    before: Vec<Version>,
}

#[derive(Debug)]
struct Version {
    /// The number of the batch.
    number: u64,
    value: Option<Bytes>,
}

impl Versions {
    /// The value as of a batch; `None` if it was not set yet.
    fn at(&self, number: u64) -> Option<&Option<Bytes>> {
        if self.last.number <= number {
            return Some(&self.last.value);
        }
        let set = self.before.iter().rev().find(|version| version.number <= number);
        set.map(|version| &version.value)
    }
}

/// Changes by key and batch.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    changes: RwLock<Changes>,
    bytes: AtomicUsize,
}

impl Buffer {
    /// Adds the changes of a batch; returns their size and that of the buffer, in bytes.
    pub(super) fn insert(&self, batch: Batch, number: u64) -> (usize, usize) {
        let mut bytes = 0;
        // An insertion cannot leave a map inconsistent.
        let mut changes = self.changes.write().unwrap_or_else(PoisonError::into_inner);
        for (key, value) in batch.rows {
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len) + ROW_BYTES;
            let version = Version { number, value };
            match changes.entry(key) {
                Entry::Vacant(place) => {
                    place.insert(Versions { last: version, before: Vec::new() });
                }
                Entry::Occupied(mut place) => {
                    let versions = place.get_mut();
                    versions.before.push(std::mem::replace(&mut versions.last, version));
                }
            }
        }
        (bytes, bytes + self.bytes.fetch_add(bytes, Ordering::Relaxed))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.read().is_empty()
    }

    /// Visits the last change of each key, in the order of keys.
    ///
    /// # Errors
    /// The error of `visit`.
    pub(super) fn each_last<E>(
        &self,
        mut visit: impl FnMut(&Bytes, Option<&Bytes>) -> Result<(), E>,
    ) -> Result<(), E> {
        let changes = self.read();
        changes.iter().try_for_each(|(key, versions)| visit(key, versions.last.value.as_ref()))
    }

    /// The change of a key as of a batch; `None` if this buffer has none.
    pub(super) fn get(&self, key: &[u8], number: u64) -> Option<Option<Bytes>> {
        self.read().get(key)?.at(number).cloned()
    }

    /// The first change of a range as of a batch, in the order of the scan; with `kept`, the first
    /// that is not a deletion.
    fn first(&self, range: Range<'_>, number: u64, back: bool, kept: bool) -> Option<Change> {
        if is_empty(range) {
            return None;
        }
        let changes = self.read();
        let change = |(key, versions): (&Bytes, &Versions)| {
            let value = versions.at(number)?;
            (!kept || value.is_some()).then(|| (key.clone(), value.clone()))
        };
        let mut changes = changes.range::<[u8], _>(range);
        if back { changes.rev().find_map(change) } else { changes.find_map(change) }
    }

    fn read(&self) -> RwLockReadGuard<'_, Changes> {
        self.changes.read().unwrap_or_else(PoisonError::into_inner)
    }
}

type Range<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Whether a range contains no key; the map panics for some of those.
fn is_empty((start, end): Range<'_>) -> bool {
    match (start, end) {
        (Bound::Excluded(start), Bound::Excluded(end)) => start >= end,
        (Bound::Included(start) | Bound::Excluded(start), Bound::Included(end))
        | (Bound::Included(start), Bound::Excluded(end)) => start > end,
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
    }
}

/// The state of a scan in one buffer.
struct Scan {
    buffer: Arc<Buffer>,
    number: u64,
    back: bool,
    /// The remaining range.
    start: Bound<Bytes>,
    end: Bound<Bytes>,
    /// Whether only deletions that hide nothing remain.
    ended: bool,
}

impl Scan {
    fn new(
        buffer: Arc<Buffer>,
        (start, end): (&[u8], Option<&[u8]>),
        number: u64,
        back: bool,
    ) -> Self {
        let start = Bound::Included(Bytes::copy_from_slice(start));
        let end = end.map_or(Bound::Unbounded, |end| Bound::Excluded(Bytes::copy_from_slice(end)));
        Self { buffer, number, back, start, end, ended: false }
    }

    /// The next change. `below` is the next key of the lower layers. Deletions before it hide
    /// nothing and are skipped together. Otherwise a scan would be slow where many keys were
    /// deleted recently, as in a queue.
    fn next(&mut self, below: Option<&Bytes>) -> Option<Change> {
        if self.ended {
            return None;
        }
        let (start, end): Range<'_> =
            (self.start.as_ref().map(AsRef::as_ref), self.end.as_ref().map(AsRef::as_ref));
        let find = |range, kept| self.buffer.first(range, self.number, self.back, kept);
        let change = match below.map(|key| &**key) {
            None => find((start, end), true),
            Some(below) if self.back => find((Bound::Excluded(below), end), true)
                .or_else(|| find((start, Bound::Included(below)), false)),
            Some(below) => find((start, Bound::Excluded(below)), true)
                .or_else(|| find((Bound::Included(below), end), false)),
        };
        self.ended = change.is_none();
        let change = change?;
        let rest = Bound::Excluded(change.0.clone());
        if self.back {
            self.end = rest;
        } else {
            self.start = rest;
        }
        Some(change)
    }
}

/// Overlays rows with buffers, the newest first. All have the same range and order.
pub(super) fn overlay<'a>(
    rows: Rows<'a>,
    buffers: impl Iterator<Item = Arc<Buffer>>,
    range: (&[u8], Option<&[u8]>),
    number: u64,
    back: bool,
) -> Rows<'a> {
    let scan = |buffer| (None, Scan::new(buffer, range, number, back));
    let mut buffers: Vec<(Option<Change>, Scan)> = buffers.map(scan).collect();
    let (mut rows, mut row) = (rows.fuse(), None::<Row>);
    Box::new(iter::from_fn(move || {
        loop {
            if row.is_none() {
                row = match rows.next().transpose() {
                    Ok(row) => row,
                    Err(error) => return Some(Err(error)),
                };
            }
            // The next key of all layers visited so far, from the lowest.
            let mut next = row.as_ref().map(|(key, _)| key.clone());
            for (change, scan) in buffers.iter_mut().rev() {
                if change.is_none() {
                    *change = scan.next(next.as_ref());
                }
                if let Some((key, _)) = &*change
                    && next.as_ref().is_none_or(|next| if back { key > next } else { key < next })
                {
                    next = Some(key.clone());
                }
            }
            let next = next?;
            let mut value = row.take_if(|(key, _)| *key == next).map(|(_, value)| value);
            for (change, _) in buffers.iter_mut().rev() {
                if let Some((_, newer)) = change.take_if(|(key, _)| *key == next) {
                    value = newer;
                }
            }
            if let Some(value) = value {
                return Some(Ok((next, value)));
            }
        }
    }))
}
