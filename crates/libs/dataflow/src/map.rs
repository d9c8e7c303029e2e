//! The ordered map in which operators keep their state. It counts its bytes, and remembers what changed.
//!
//! With a backend it is a write-back cache. Memory has the entries that were written lately, and all
//! entries below some key, so that timers need no read. Reads merge those with the backend's rows.

use core::ops::{Bound, RangeBounds};
use std::borrow::Cow;
use std::collections::{BTreeMap, btree_map, btree_map::Entry};
use std::sync::Arc;

use crate::backend::{Backend, Cache, RowChange, Scan, Table};
use crate::data::{CheckpointError, Data, read, write};
use crate::state::Part;
use crate::weigh::size;

/// The first entries are loaded until their rows have this many bytes.
const LOADED_BYTES: usize = 64 << 10;

/// The most keys that [`State::remove_in`] holds.
const REMOVED_AT_ONCE: usize = 256;

#[derive(Debug)]
struct Slot<V> {
    value: V,
    /// The size of the entry's row, or 1 if it is in a checkpoint; 0 if it was never saved.
    saved_bytes: u32,
    /// The value of [`Changes::saves`] when it was last written.
    written: u16,
    changed: bool,
}

/// What has changed since the last checkpoint or flush.
#[derive(Debug)]
struct Changes<K> {
    /// False until the first of them, so that an operator without any pays nothing.
    tracked: bool,
    /// The keys that were written. Some may be repeated, or removed again.
    written: Vec<K>,
    /// The saved keys that were removed, each with its [`Slot::saved_bytes`].
    removed: BTreeMap<K, u32>,
    bytes: usize,
    /// How often the changes were taken. It wraps around.
    saves: u16,
}

impl<K: Clone> Changes<K> {
    const fn new(tracked: bool, saves: u16) -> Self {
        Self { tracked, written: Vec::new(), removed: BTreeMap::new(), bytes: 0, saves }
    }

    fn add(&mut self, key: &K, bytes: usize) {
        if self.tracked {
            self.written.push(key.clone());
            self.bytes += bytes;
        }
    }

    const fn take(&mut self) -> Self {
        core::mem::replace(self, Self::new(true, self.saves.wrapping_add(1)))
    }
}

/// An ordered map for the state of an operator. Each access takes logarithmic time.
#[derive(Debug)]
pub struct State<K, V> {
    map: BTreeMap<K, Slot<V>>,
    bytes: usize,
    changes: Changes<K>,
    table: Option<Table>,
    /// From this key on, the table may have entries that memory lacks.
    uncached: Option<Bound<K>>,
}

impl<K, V> Default for State<K, V> {
    fn default() -> Self {
        let changes = Changes {
            tracked: false,
            written: Vec::new(),
            removed: BTreeMap::new(),
            bytes: 0,
            saves: 0,
        };
        Self { map: BTreeMap::new(), bytes: 0, changes, table: None, uncached: None }
    }
}

impl<K: Data + Ord, V: Data> State<K, V> {
    /// The nodes of a B-tree are half full in the worst case, and ascending keys come close to it.
    fn entry_bytes(key: &K, value: &V) -> usize {
        // The pair is as large as a `Slot`.
        2 * (size::<K>() + size::<(V, u64)>()) + key.heap_bytes() + value.heap_bytes()
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.range(..).next().is_none()
    }

    /// Whether a value fulfils a condition, or may do so because it is not in memory.
    pub fn may_have(&self, condition: impl Fn(&V) -> bool) -> bool {
        self.map.values().any(|slot| condition(&slot.value)) || self.uncached.is_some()
    }

    /// The value of a key.
    pub fn get(&self, key: &K) -> Option<Cow<'_, V>> {
        match self.map.get(key) {
            Some(slot) => Some(Cow::Borrowed(&slot.value)),
            None => self.read(key).map(|(value, _)| Cow::Owned(value)),
        }
    }

    /// The entries in a range, in order. Panics if the range starts after its end.
    pub fn range(&self, range: impl RangeBounds<K>) -> Entries<'_, K, V> {
        self.entries(range.start_bound(), range.end_bound(), false)
    }

    /// Like [`State::range`], from the last entry to the first.
    pub fn range_back(&self, range: impl RangeBounds<K>) -> Entries<'_, K, V> {
        self.entries(range.start_bound(), range.end_bound(), true)
    }

    /// Sets the value of a key.
    pub fn insert(&mut self, key: K, value: V) {
        self.update(key, |old| match old {
            Some(old) => {
                *old = value;
                None
            }
            None => Some(value),
        });
    }

    /// Lets `change` modify the value of a key. If there is none, inserts what `change` returns.
    pub fn update(&mut self, key: K, change: impl FnOnce(Option<&mut V>) -> Option<V>) {
        self.fetch(&key);
        let written = self.changes.saves;
        match self.map.entry(key) {
            Entry::Vacant(entry) => {
                let Some(value) = change(None) else { return };
                let bytes = Self::entry_bytes(entry.key(), &value);
                self.bytes += bytes;
                self.changes.add(entry.key(), bytes);
                let saved_bytes = self.changes.removed.remove(entry.key()).unwrap_or(0);
                entry.insert(Slot { value, saved_bytes, written, changed: true });
            }
            Entry::Occupied(mut entry) => {
                let slot = entry.get_mut();
                let before = slot.value.heap_bytes();
                change(Some(&mut slot.value));
                let after = slot.value.heap_bytes();
                self.bytes = (self.bytes + after).saturating_sub(before);
                slot.written = written;
                if core::mem::replace(&mut slot.changed, true) {
                    self.changes.bytes = (self.changes.bytes + after).saturating_sub(before);
                } else {
                    self.changes
                        .add(entry.key(), Self::entry_bytes(entry.key(), &entry.get().value));
                }
            }
        }
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.fetch(key);
        let (key, slot) = self.map.remove_entry(key)?;
        Some(self.removed(key, slot).1)
    }

    /// Removes the first entry if its key fulfils a condition. With times as keys, this is a timer.
    pub fn pop_if(&mut self, due: impl FnOnce(&K) -> bool) -> Option<(K, V)> {
        self.fetch_first();
        let (key, slot) = self.map.first_entry().filter(|entry| due(entry.key()))?.remove_entry();
        Some(self.removed(key, slot))
    }

    /// Removes the first entry of a range. Panics if the range starts after its end.
    pub fn pop_in(&mut self, range: impl RangeBounds<K>) -> Option<(K, V)> {
        if self.uncached.is_some() {
            let key = self.range(range).next()?.0.into_owned();
            return self.remove(&key).map(|value| (key, value));
        }
        let (key, slot) = self.map.extract_if(range, |_, _| true).next()?;
        Some(self.removed(key, slot))
    }

    /// Removes all entries of a range, and passes their values on in order. Panics if the range starts
    /// after its end.
    pub fn remove_in(&mut self, range: impl RangeBounds<K>, mut take: impl FnMut(V)) {
        let end = range.end_bound();
        if self.uncached.is_none() {
            while let Some((_, value)) = self.pop_in((range.start_bound(), end)) {
                take(value);
            }
            return;
        }
        // The table keeps its rows until the next flush, so each scan must continue the last one.
        let mut start = range.start_bound().cloned();
        loop {
            let entries = self.range((start.as_ref(), end)).take(REMOVED_AT_ONCE);
            let mut keys: Vec<_> = entries.map(|(key, _)| key.into_owned()).collect();
            keys.iter().filter_map(|key| self.remove(key)).for_each(&mut take);
            let is_last_page = keys.len() < REMOVED_AT_ONCE;
            match keys.pop() {
                Some(last) if !is_last_page => start = Bound::Excluded(last),
                _ => return,
            }
        }
    }

    fn removed(&mut self, key: K, slot: Slot<V>) -> (K, V) {
        let bytes = Self::entry_bytes(&key, &slot.value);
        self.bytes = self.bytes.saturating_sub(bytes);
        if slot.changed {
            self.changes.bytes = self.changes.bytes.saturating_sub(slot.value.heap_bytes());
        }
        if slot.saved_bytes > 0 {
            self.changes.bytes += 2 * size::<(K, u64)>() + key.heap_bytes();
            self.changes.removed.insert(key.clone(), slot.saved_bytes);
        }
        (key, slot.value)
    }

    /// Whether memory has the key if the map has it.
    fn is_cached(&self, key: &K) -> bool {
        match &self.uncached {
            None => true,
            Some(Bound::Included(first)) => key < first,
            Some(Bound::Excluded(last)) => key <= last,
            Some(Bound::Unbounded) => false,
        }
    }

    /// Whether a row of the table is current, and memory lacks it.
    fn lacks(&self, key: &K) -> bool {
        !self.map.contains_key(key) && !self.changes.removed.contains_key(key)
    }

    /// The value of a key that only the table has, and the size of its row.
    fn read(&self, key: &K) -> Option<(V, usize)> {
        if self.is_cached(key) || !self.lacks(key) {
            return None;
        }
        self.table.as_ref()?.get(key)
    }

    #[inline]
    fn fetch(&mut self, key: &K) {
        if self.uncached.is_some()
            && let Some((value, row_bytes)) = self.read(key)
        {
            self.cache(key.clone(), value, row_bytes);
        }
    }

    fn cache(&mut self, key: K, value: V, saved_bytes: usize) {
        self.bytes += Self::entry_bytes(&key, &value);
        let written = self.changes.saves;
        self.map.insert(
            key,
            Slot { value, saved_bytes: saturated(saved_bytes), written, changed: false },
        );
    }

    /// Ensures that the first entry is in memory.
    #[inline]
    fn fetch_first(&mut self) {
        let Some(from) = &self.uncached else { return };
        let Some(table) = &self.table else { return };
        if self.map.first_key_value().is_some_and(|(first, _)| self.is_cached(first)) {
            return;
        }
        let mut scan = table.scan(from.as_ref(), Bound::Unbounded, false);
        let mut loaded = Vec::new();
        let mut bytes = 0;
        while bytes < LOADED_BYTES
            && let Some((key, value, row_bytes)) = scan.find(|key| self.lacks(key))
        {
            bytes += row_bytes;
            loaded.push((key, value, row_bytes));
        }
        let last = if bytes < LOADED_BYTES { None } else { loaded.last() };
        self.uncached = last.map(|(key, ..)| Bound::Excluded(K::clone(key)));
        for (key, value, row_bytes) in loaded {
            self.cache(key, value, row_bytes);
        }
    }

    #[inline]
    fn entries(&self, start: Bound<&K>, end: Bound<&K>, backwards: bool) -> Entries<'_, K, V> {
        let mut merge = None;
        if let Some(uncached) = &self.uncached
            && let Some(table) = &self.table
        {
            let first = match start {
                Bound::Included(key) | Bound::Excluded(key) if !self.is_cached(key) => start,
                _ => uncached.as_ref(),
            };
            let scan = table.scan(first, end, backwards);
            merge = Some(Box::new(Merge { state: self, scan, cached: None, stored: None }));
        }
        Entries { cached: self.map.range((start, end)), backwards, merge }
    }
}

fn saturated(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// The entries of a [`State`] in a range. Those of a backend are read in pages, when they are needed.
#[derive(Debug)]
pub struct Entries<'a, K, V> {
    cached: btree_map::Range<'a, K, Slot<V>>,
    backwards: bool,
    merge: Option<Box<Merge<'a, K, V>>>,
}

/// The rows that memory lacks, and the next entry of each side if that was read ahead.
#[derive(Debug)]
struct Merge<'a, K, V> {
    state: &'a State<K, V>,
    scan: Scan<'a>,
    cached: Option<(&'a K, &'a Slot<V>)>,
    stored: Option<(K, V)>,
}

impl<'a, K: Data + Ord, V: Data> Iterator for Entries<'a, K, V> {
    type Item = (Cow<'a, K>, Cow<'a, V>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let borrowed =
            |(key, slot): (&'a K, &'a Slot<V>)| (Cow::Borrowed(key), Cow::Borrowed(&slot.value));
        let mut next_cached =
            || if self.backwards { self.cached.next_back() } else { self.cached.next() };
        let Some(merge) = &mut self.merge else { return next_cached().map(borrowed) };

        let Merge { state, scan, cached, stored } = &mut **merge;
        *cached = cached.take().or_else(next_cached);
        if !self.backwards && cached.is_some_and(|(key, _)| state.is_cached(key)) {
            return cached.take().map(borrowed);
        }
        if stored.is_none() {
            *stored = scan.find(|key| state.lacks(key)).map(|(key, value, _)| (key, value));
        }
        match (&cached, &stored) {
            (Some((own, _)), Some((other, _))) if (*own < other) != self.backwards => {
                cached.take().map(borrowed)
            }
            (_, Some(_)) => stored.take().map(|(key, value)| (Cow::Owned(key), Cow::Owned(value))),
            (_, None) => cached.take().map(borrowed),
        }
    }
}

impl<K: Data + Ord, V: Data> Cache for State<K, V> {
    fn attach(&mut self, backend: Arc<dyn Backend>, prefix: Vec<u8>) {
        self.attach_new(backend, prefix);
        self.uncached = Some(Bound::Unbounded);
        // A small state then needs no further read.
        self.fetch_first();
    }

    fn attach_new(&mut self, backend: Arc<dyn Backend>, prefix: Vec<u8>) {
        self.table = Some(Table::new(backend, prefix));
        self.changes = Changes::new(true, 0);
        for (key, slot) in &mut self.map {
            slot.saved_bytes = 0;
            slot.changed = true;
            self.changes.add(key, Self::entry_bytes(key, &slot.value));
        }
    }

    fn flush(&mut self, rows: &mut Vec<RowChange>) -> i64 {
        let Some(table) = &self.table else { return 0 };
        table.forget_skipped();
        let Changes { written, removed, .. } = self.changes.take();
        let mut growth = 0;
        for (key, saved_bytes) in removed {
            growth -= i64::from(saved_bytes);
            rows.push((table.key(&key), None));
        }
        for key in written {
            let Some(slot) = self.map.get_mut(&key).filter(|slot| slot.changed) else { continue };
            let (key, value) = table.row(&key, &slot.value);
            let bytes = saturated(key.len() + value.len());
            growth += i64::from(bytes) - i64::from(slot.saved_bytes);
            slot.saved_bytes = bytes;
            slot.changed = false;
            rows.push((key, Some(value)));
        }
        growth
    }

    fn evict(&mut self) {
        // The first entry stays, because it is the next timer.
        let age = |slot: &Slot<V>| self.changes.saves.wrapping_sub(slot.written);
        let mut ages: Vec<_> = self.map.values().skip(1).map(age).collect();
        let Some(table) = &self.table else { return };
        if ages.is_empty() {
            return;
        }
        table.forget_skipped();
        let middle = (ages.len() - 1) / 2;
        let median = *ages.select_nth_unstable(middle).1;
        let mut first_evicted = None;
        let mut is_first = true;
        self.map.retain(|key, slot| {
            let stays = core::mem::take(&mut is_first) || slot.changed || age(slot) < median;
            if !stays {
                first_evicted.get_or_insert_with(|| key.clone());
            }
            stays
        });
        self.bytes = self.map.iter().map(|(key, slot)| Self::entry_bytes(key, &slot.value)).sum();
        if let Some(key) = first_evicted.filter(|key| self.is_cached(key)) {
            self.uncached = Some(Bound::Included(key));
        }
    }
}

/// The format of a checkpoint: whether the map is replaced; each key with its value, or None if it was
/// removed; None. A map with a backend has no checkpoints.
impl<K: Data + Ord, V: Data> Part for State<K, V> {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn changed_bytes(&self) -> usize {
        if self.changes.tracked { self.changes.bytes } else { self.bytes }
    }

    fn as_cache(&mut self) -> Option<&mut dyn Cache> {
        Some(self)
    }

    fn save(&mut self, full: bool, out: &mut Vec<u8>) {
        let changes = self.changes.take();
        let full = full || !changes.tracked;
        write(&full, out);
        let save = |key: &K, slot: &mut Slot<V>, out: &mut Vec<u8>| {
            slot.saved_bytes = 1;
            slot.changed = false;
            write(&Some((key, Some(&slot.value))), out);
        };
        if full {
            self.map.iter_mut().for_each(|(key, slot)| save(key, slot, out));
        } else {
            changes.removed.keys().for_each(|key| write(&Some((key, None::<V>)), out));
            for key in &changes.written {
                if let Some(slot) = self.map.get_mut(key).filter(|slot| slot.changed) {
                    save(key, slot, out);
                }
            }
        }
        write(&None::<()>, out);
    }

    fn load(&mut self, input: &mut &[u8]) -> Result<(), CheckpointError> {
        if read(input)? {
            *self = Self::default();
        }
        while let Some((key, value)) = read::<Option<(K, Option<V>)>>(input)? {
            self.remove(&key);
            if let Some(value) = value {
                self.cache(key, value, 1);
            }
        }
        self.changes.take();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use proptest::prelude::*;

    use super::*;
    use crate::backend::{MemoryBackend, Page};

    type Key = (i64, String);

    fn key(number: i64) -> Key {
        (number / 8 - 20, "ab".repeat(number as usize % 8))
    }

    fn owned<'a>(
        entries: impl Iterator<Item = (Cow<'a, Key>, Cow<'a, String>)>,
    ) -> Vec<(Key, String)> {
        entries.map(|(key, value)| (key.into_owned(), value.into_owned())).collect()
    }

    /// Counts the rows that scans return.
    #[derive(Debug, Default)]
    struct Counting(MemoryBackend, AtomicUsize);

    impl Backend for Counting {
        fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
            self.0.get(key)
        }

        fn scan(&self, start: &[u8], end: &[u8], backwards: bool, rows_max: usize) -> Page {
            let page = self.0.scan(start, end, backwards, rows_max);
            self.1.fetch_add(page.rows.len(), Relaxed);
            page
        }

        fn report_malformed(&self) {
            self.0.report_malformed();
        }
    }

    #[test]
    fn a_scan_does_not_read_all_removed_rows_again() {
        const ROWS: u32 = 4_000;
        for backwards in [false, true] {
            let backend = Arc::new(Counting::default());
            let mut state = State::<(u32, u32), String>::default();
            state.attach_new(backend.clone(), vec![1]);
            (0..3 * ROWS).for_each(|n| state.insert((n % 3, n / 3), String::new()));
            let mut changes = Vec::new();
            state.flush(&mut changes);
            backend.0.apply(changes);
            state.evict();
            for n in 0..ROWS {
                for group in [1, 2] {
                    let range = (group, 0)..(group + 1, 0);
                    let mut entries =
                        if backwards { state.range_back(range) } else { state.range(range) };
                    let key = entries.next().unwrap().0.into_owned();
                    assert_eq!(key, (group, if backwards { ROWS - 1 - n } else { n }));
                    state.remove(&key);
                }
            }
            let read = backend.1.load(Relaxed);
            assert!(read < 2 * 100 * ROWS as usize, "{read} rows were read");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn a_cache_over_a_backend_behaves_like_a_map_in_memory(
            steps in prop::collection::vec((0..16_u8, 0..400_i64, 0..400_i64), 0..600),
        ) {
            let backend = Arc::new(MemoryBackend::default());
            let mut state = State::<Key, String>::default();
            state.attach_new(backend.clone(), vec![1]);
            let mut model = BTreeMap::new();
            let mut stored_bytes = 0;
            for (kind, a, b) in steps {
                let range = key(a.min(b))..=key(a.max(b));
                let within = model.range(range.clone()).map(|(key, value): (&Key, &String)| (key.clone(), value.clone()));
                let mut within = Vec::from_iter(within);
                match kind {
                    0..=6 => {
                        // Large values make the first entries several pages.
                        state.insert(key(a), "x".repeat(b as usize * 20));
                        model.insert(key(a), "x".repeat(b as usize * 20));
                    }
                    7 => prop_assert_eq!(state.remove(&key(a)), model.remove(&key(a))),
                    8 => prop_assert_eq!(state.pop_if(|_| true), model.pop_first()),
                    9 => {
                        let first = within.first().and_then(|(key, _)| model.remove_entry(key));
                        prop_assert_eq!(state.pop_in(range), first);
                    }
                    10 if a % 8 == 0 => {
                        let mut values = Vec::new();
                        state.remove_in(range, |value| values.push(value));
                        prop_assert!(values.into_iter().eq(within.iter().filter_map(|(key, _)| model.remove(key))));
                    }
                    10..=12 => {
                        prop_assert_eq!(state.get(&key(a)).map(Cow::into_owned), model.get(&key(a)).cloned());
                        prop_assert_eq!(&owned(state.range(range.clone())), &within);
                        within.reverse();
                        prop_assert_eq!(owned(state.range_back(range)), within);
                    }
                    _ => {
                        let mut changes = Vec::new();
                        stored_bytes += state.flush(&mut changes);
                        backend.apply(changes);
                        prop_assert_eq!(stored_bytes, backend.bytes() as i64);
                        if kind == 14 {
                            state.evict();
                        } else if kind == 15 {
                            state = State::default();
                            state.attach(backend.clone(), vec![1]);
                        }
                    }
                }
            }
            prop_assert_eq!(owned(state.range(..)), Vec::from_iter(model));
        }
    }
}
