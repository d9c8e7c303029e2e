//! Keeps the entries of a [`State`](crate::State) as rows of an ordered store, so that memory only caches them.
//!
//! A row's key is the prefix of its state, and then the entry's key in a form that sorts like it. That
//! requires keys whose `Ord` is the derived one. Its value is in postcard's format.

use core::{fmt, ops::Bound};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::data::{Data, read, write};

/// The rows in the first page of a scan, and in the largest. Most scans need only their first row.
const FIRST_PAGE_ROWS: usize = 2;
const PAGE_ROWS_MAX: usize = 1_024;

/// A scan that passes over this many rows at once records their range, so that the next one jumps over it.
const SKIPPED_ROWS_MIN: usize = 16;

/// The key and the value of a row.
pub type StoredRow = (Vec<u8>, Vec<u8>);

/// A key with its new value, or with `None` if its row is deleted.
pub type RowChange = (Vec<u8>, Option<Vec<u8>>);

/// Consecutive rows of a [`Backend`].
#[derive(Debug, Default)]
pub struct Page {
    /// In the order of the scan. There may be fewer than were asked for, but none only at the end.
    pub rows: Vec<StoredRow>,
    /// Whether further rows may follow.
    pub more: bool,
}

/// An ordered store with the rows of all [flushes](Cache::flush) so far.
///
/// Operators cannot fail. So a read that fails returns nothing, and the backend remembers the failure.
/// Its owner must check for one after each call of an operator, and then drop that operator and its output.
pub trait Backend: fmt::Debug + Send + Sync {
    /// The value of a key.
    fn get(&self, key: &[u8]) -> Option<Vec<u8>>;

    /// Up to `rows_max` rows from `start` until before `end`: the first ones, or the last if `backwards`.
    fn scan(&self, start: &[u8], end: &[u8], backwards: bool, rows_max: usize) -> Page;

    /// Remembers a failure, because a row cannot be decoded.
    fn report_malformed(&self);
}

/// A map whose entries can live in a [`Backend`].
pub trait Cache {
    /// Continues with the rows under `prefix`, which must not end with 255. The map must be empty.
    fn attach(&mut self, backend: Arc<dyn Backend>, prefix: Vec<u8>);

    /// Like [`Cache::attach`], if there are no such rows yet. The map's entries become changes.
    fn attach_new(&mut self, backend: Arc<dyn Backend>, prefix: Vec<u8>);

    /// Takes the changes since the last call, and returns by how many bytes they make the rows grow. The
    /// backend must have them before the map is read again.
    fn flush(&mut self, changes: &mut Vec<RowChange>) -> i64;

    /// Drops the older half of the entries in memory, unless they have changed since the last flush.
    fn evict(&mut self);
}

/// The rows of one state.
#[derive(Debug)]
pub(crate) struct Table {
    backend: Arc<dyn Backend>,
    prefix: Vec<u8>,
    /// Disjoint ranges of keys, from their start until before their end, whose rows are all removed or in
    /// memory. Without them, a step that removes many rows would read each again and again.
    skipped: Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
}

impl Table {
    pub(crate) fn new(backend: Arc<dyn Backend>, prefix: Vec<u8>) -> Self {
        Self { backend, prefix, skipped: Mutex::default() }
    }

    /// Lets scans read all rows again. Call it when memory drops entries.
    pub(crate) fn forget_skipped(&self) {
        lock(&self.skipped).clear();
    }

    fn add_skipped(&self, mut start: Vec<u8>, mut end: Vec<u8>) {
        let mut skipped = lock(&self.skipped);
        while let Some((first, last)) = skipped.range(..=end.clone()).next_back()
            && *last >= start
        {
            let first = first.clone();
            end = end.max(skipped.remove(&first).unwrap_or_default());
            start = start.min(first);
        }
        skipped.insert(start, end);
    }

    pub(crate) fn key<K: Data>(&self, key: &K) -> Vec<u8> {
        let mut serializer = memcomparable::Serializer::new(self.prefix.clone());
        key.serialize(&mut serializer).expect("a key can be serialised");
        serializer.into_inner()
    }

    pub(crate) fn row<K: Data, V: Data>(&self, key: &K, value: &V) -> StoredRow {
        let mut encoded = Vec::new();
        write(value, &mut encoded);
        (self.key(key), encoded)
    }

    /// The value of a key, and the size of its row in bytes.
    pub(crate) fn get<K: Data, V: Data>(&self, key: &K) -> Option<(V, usize)> {
        let key = self.key(key);
        let value = self.backend.get(&key)?;
        Some((self.checked(read(&mut &value[..]).ok())?, key.len() + value.len()))
    }

    pub(crate) fn scan<K: Data>(
        &self,
        start: Bound<&K>,
        end: Bound<&K>,
        backwards: bool,
    ) -> Scan<'_> {
        // No key lies between one and its extension by a zero.
        let after = |key| [self.key(key), vec![0]].concat();
        let start = match start {
            Bound::Included(key) => self.key(key),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => self.prefix.clone(),
        };
        let end = match end {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => self.key(key),
            Bound::Unbounded => {
                let mut end = self.prefix.clone();
                *end.last_mut().expect("a state has a prefix") += 1;
                end
            }
        };
        let more = start < end;
        Scan {
            table: self,
            start,
            end,
            backwards,
            rows: VecDeque::new(),
            more,
            page_rows: FIRST_PAGE_ROWS,
        }
    }

    fn checked<T>(&self, decoded: Option<T>) -> Option<T> {
        if decoded.is_none() {
            self.backend.report_malformed();
        }
        decoded
    }
}

/// Reads the rows of a range in pages that grow.
#[derive(Debug)]
pub(crate) struct Scan<'a> {
    table: &'a Table,
    /// The keys that no page has covered yet.
    start: Vec<u8>,
    end: Vec<u8>,
    backwards: bool,
    rows: VecDeque<StoredRow>,
    more: bool,
    page_rows: usize,
}

impl Scan<'_> {
    /// The next entry whose key is `wanted`, with the size of its row in bytes. A key that is not wanted
    /// must stay so until [`Table::forget_skipped`].
    pub(crate) fn find<K: Data, V: Data>(
        &mut self,
        wanted: impl Fn(&K) -> bool,
    ) -> Option<(K, V, usize)> {
        let mut first_skipped = None;
        let mut last_skipped = Vec::new();
        let mut skipped_rows = 0;
        let mut found = None;
        while let Some((encoded, value)) = self.next_row() {
            let key = memcomparable::from_slice(&encoded[self.table.prefix.len()..]);
            let key = self.table.checked(key.ok())?;
            if wanted(&key) {
                let bytes = encoded.len() + value.len();
                found = Some((key, self.table.checked(read(&mut &value[..]).ok())?, bytes));
                break;
            }
            first_skipped.get_or_insert_with(|| encoded.clone());
            last_skipped = encoded;
            skipped_rows += 1;
        }
        if skipped_rows >= SKIPPED_ROWS_MIN
            && let Some(first) = first_skipped
        {
            let (low, high) =
                if self.backwards { (last_skipped, first) } else { (first, last_skipped) };
            self.table.add_skipped(low, [high, vec![0]].concat());
        }
        found
    }

    /// Moves the next page beyond a skipped range that it would begin in.
    fn jump(&mut self) {
        let skipped = lock(&self.table.skipped);
        if self.backwards {
            let range = skipped.range(..self.end.clone()).next_back();
            if let Some((start, _)) = range.filter(|(_, end)| **end >= self.end) {
                self.end.clone_from(start);
            }
        } else {
            let range = skipped.range(..=self.start.clone()).next_back();
            if let Some((_, end)) = range.filter(|(_, end)| **end > self.start) {
                self.start.clone_from(end);
            }
        }
        self.more = self.start < self.end;
    }

    fn next_row(&mut self) -> Option<StoredRow> {
        if self.rows.is_empty() && self.more {
            self.jump();
        }
        if self.rows.is_empty() && self.more {
            let page =
                self.table.backend.scan(&self.start, &self.end, self.backwards, self.page_rows);
            match page.rows.last() {
                Some((last, _)) if self.backwards => self.end.clone_from(last),
                Some((last, _)) => self.start = [last, &[0][..]].concat(),
                None => {}
            }
            self.more = page.more && self.start < self.end;
            self.rows = page.rows.into();
            self.page_rows = PAGE_ROWS_MAX.min(self.page_rows * 8);
        }
        self.rows.pop_front()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of the lock panics")
}

/// A backend in memory, for tests.
#[derive(Debug, Default)]
pub struct MemoryBackend(Mutex<BTreeMap<Vec<u8>, Vec<u8>>>);

impl MemoryBackend {
    /// Stores the changes of a flush.
    pub fn apply(&self, changes: Vec<RowChange>) {
        let mut rows = lock(&self.0);
        for (key, value) in changes {
            match value {
                Some(value) => rows.insert(key, value),
                None => rows.remove(&key),
            };
        }
    }

    /// The size of all keys and values, in bytes.
    pub fn bytes(&self) -> usize {
        lock(&self.0).iter().map(|(key, value)| key.len() + value.len()).sum()
    }
}

impl Backend for MemoryBackend {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        lock(&self.0).get(key).cloned()
    }

    fn scan(&self, start: &[u8], end: &[u8], backwards: bool, rows_max: usize) -> Page {
        let all = lock(&self.0);
        let mut range = all.range(start.to_vec()..end.to_vec());
        let mut next = || if backwards { range.next_back() } else { range.next() };
        let rows = core::iter::from_fn(&mut next).take(rows_max);
        let rows = rows.map(|(key, value)| (key.clone(), value.clone())).collect();
        Page { rows, more: next().is_some() }
    }

    fn report_malformed(&self) {
        panic!("a row does not belong to this state");
    }
}
