//! Changes in memory over rows that stay as they are, so that a log can be replayed on an older
//! checkpoint or on a file that is only read.

use core::{fmt, iter, ops::Bound};
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::{Batch, Reader, Rows, Store, StoreError, changes::Changes};
use quorate_types::lock;

/// The approximate overhead of a change, in bytes.
const ROW_BYTES: usize = 64;

/// A store that never writes to its base, and makes nothing durable.
pub struct Overlay {
    base: Arc<dyn Reader>,
    /// The changes, and their approximate size in bytes.
    changes: Mutex<(Changes, usize)>,
}

impl Overlay {
    /// A store with the rows of `base`.
    #[must_use]
    pub fn new(base: Arc<dyn Reader>) -> Self {
        Self { base, changes: Mutex::default() }
    }

    /// The approximate memory of the changes, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        lock(&self.changes).1
    }

    fn rows(&self, start: &[u8], end: Option<&[u8]>, back: bool) -> Rows<'_> {
        let (rows, from) = if back {
            (self.base.scan_back(start, end), end.map_or(Bound::Unbounded, Bound::Excluded))
        } else {
            (self.base.scan(start, end), Bound::Included(start))
        };
        let mut rows = rows.peekable();
        let mut changes = lock(&self.changes).0.cursor(from, back);
        let start = start.to_vec();
        let end = end.map(<[u8]>::to_vec);
        let mut has_failed = false;
        Box::new(iter::from_fn(move || {
            while !has_failed {
                let key = changes.change().map(|change| change.0);
                let key = key
                    .filter(|key| **key >= *start && end.as_deref().is_none_or(|end| *key < end));
                // Whether the change precedes or replaces the base's next item, in the scan's
                // direction.
                let comes_first = key.is_some_and(|key| match rows.peek() {
                    None => true,
                    Some(Ok((other, _))) => *key == **other || (*key < **other) != back,
                    Some(Err(error)) => error
                        .damaged_range()
                        .is_some_and(|range| !range.contains(key) && (*key < *range.start) != back),
                });
                let key = match key {
                    Some(key) if comes_first => Bytes::copy_from_slice(key),
                    _ => return rows.next().inspect(|row| has_failed = row.is_err()),
                };
                // The change hides the base's row with the same key.
                rows.next_if(|row| row.as_ref().is_ok_and(|row| row.0 == key));
                let value = changes.value();
                changes.advance();
                if let Some(value) = value {
                    return Some(Ok((key, value)));
                }
            }
            None
        }))
    }
}

impl Reader for Overlay {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let change = lock(&self.changes).0.get(key);
        change.map_or_else(|| self.base.get(key), Ok)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.rows(start, end, false)
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.rows(start, end, true)
    }
}

impl Store for Overlay {
    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        let (changes, bytes) = &mut *lock(&self.changes);
        for (key, value) in batch.rows {
            let size = |value: Option<&[u8]>| key.len() + value.map_or(0, <[u8]>::len) + ROW_BYTES;
            *bytes += size(value.as_deref());
            changes.insert(&key, value.into(), |old| *bytes -= size(old));
        }
        Ok(())
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        Arc::new(Self { base: Arc::clone(&self.base), changes: lock(&self.changes).clone().into() })
    }

    fn persist(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

impl fmt::Debug for Overlay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Overlay").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}
