//! A store in memory that knows the hash of its rows at any time.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use quorate_store::{Batch, Reader, Rows, Store, StoreError};

/// The rows at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    pub(crate) rows: Arc<BTreeMap<Bytes, Bytes>>,
    /// The sum of the hashes of the rows. Recorded logs contain it, so it must never change.
    pub(crate) hash: u64,
    /// The rows that the last batch has changed; `None` for a deleted one.
    pub(crate) changes: Arc<Vec<(Bytes, Option<Bytes>)>>,
}

#[derive(Debug, Default)]
pub(crate) struct HashedStore(Mutex<State>);

impl HashedStore {
    pub(crate) const fn new(state: State) -> Self {
        Self(Mutex::new(state))
    }

    pub(crate) fn state(&self) -> State {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Looks up one row at a time, so that a scan costs only what is read of it.
    fn into_rows(self, start: &[u8], end: Option<&[u8]>, backwards: bool) -> Rows<'static> {
        if end.is_some_and(|end| end <= start) {
            return Box::new(core::iter::empty());
        }
        let mut start = Bound::Included(Bytes::copy_from_slice(start));
        let mut end =
            end.map_or(Bound::Unbounded, |key| Bound::Excluded(Bytes::copy_from_slice(key)));
        Box::new(core::iter::from_fn(move || {
            let mut rows = self.rows.range::<Bytes, _>((start.as_ref(), end.as_ref()));
            let (key, value) = if backwards { rows.next_back() } else { rows.next() }?;
            let visited = if backwards { &mut end } else { &mut start };
            *visited = Bound::Excluded(key.clone());
            Some(Ok((key.clone(), value.clone())))
        }))
    }
}

impl Reader for HashedStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.lock().rows.get(key).cloned())
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.state().into_rows(start, end, false)
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.state().into_rows(start, end, true)
    }
}

impl Store for HashedStore {
    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        let State { rows, hash, changes } = &mut *self.lock();
        let rows = Arc::make_mut(rows);
        let mut changed = Vec::new();
        for (key, new) in batch.rows {
            let old = match &new {
                Some(value) => rows.insert(key.clone(), value.clone()),
                None => rows.remove(&key),
            };
            if old != new {
                let seed = xxh3_64(&key);
                let of = |value: &Option<Bytes>| {
                    value.as_ref().map_or(0, |bytes| xxh3_64_with_seed(bytes, seed))
                };
                *hash = hash.wrapping_add(of(&new)).wrapping_sub(of(&old));
                changed.push((key, new));
            }
        }
        *changes = Arc::new(changed);
        Ok(())
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        Arc::new(Self::new(self.state()))
    }

    fn persist(&self) -> Result<(), StoreError> {
        Ok(())
    }
}
