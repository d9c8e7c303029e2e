//! A store in memory, for tests and the simulator.
//!
//! A snapshot shares the map; the next commit copies it only if a snapshot still uses it.
//! Persisting remembers the current rows, and [`MemoryStore::crash`] returns to them. This is the
//! worst case that the contract allows; a real store may keep more.

use core::{any::Any, fmt};
use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Arc, Mutex},
};

use bytes::Bytes;

use crate::{Batch, Checkpoint, Reader, Rows, Store, StoreError};
use quorate_types::lock;

/// The current rows, and those of the last persist.
#[derive(Default)]
pub struct MemoryStore {
    state: Mutex<State>,
}

#[derive(Clone, Default)]
struct State {
    rows: Arc<View>,
    persisted: Arc<View>,
    retained: Vec<Arc<View>>,
    /// The views that are retained after the next persist.
    to_retain: Vec<Arc<View>>,
}

impl MemoryStore {
    /// An empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Discards what was not persisted, like a power loss.
    pub fn crash(&self) {
        let mut state = lock(&self.state);
        state.rows = Arc::clone(&state.persisted);
        state.to_retain = state.retained.clone();
    }

    /// Another store with the same rows, which are copied only when one of the two changes.
    #[must_use]
    pub fn fork(&self) -> Self {
        Self { state: lock(&self.state).clone().into() }
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&lock(&self.state).rows)
    }
}

impl Reader for MemoryStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        lock(&self.state).rows.get(key)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        let view = self.view();
        let end = end.map(Bytes::copy_from_slice);
        let mut next = Bytes::copy_from_slice(start);
        Box::new(std::iter::from_fn(move || {
            let (key, value) = view.range(&next, end.as_deref())?.next()?;
            next = [key, &[0][..]].concat().into();
            Some(Ok((key.clone(), value.clone())))
        }))
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        let view = self.view();
        let start = Bytes::copy_from_slice(start);
        let mut end = end.map(Bytes::copy_from_slice);
        Box::new(std::iter::from_fn(move || {
            let (key, value) = view.range(&start, end.as_deref())?.next_back()?;
            end = Some(key.clone());
            Some(Ok((key.clone(), value.clone())))
        }))
    }
}

impl Store for MemoryStore {
    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        let mut state = lock(&self.state);
        let rows = &mut Arc::make_mut(&mut state.rows).0;
        for (key, value) in batch.rows {
            match value {
                Some(value) => rows.insert(key, value),
                None => rows.remove(&key),
            };
        }
        Ok(())
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        self.view()
    }

    fn persist(&self) -> Result<(), StoreError> {
        let mut state = lock(&self.state);
        state.persisted = Arc::clone(&state.rows);
        state.retained = state.to_retain.clone();
        Ok(())
    }

    fn checkpoint(&self) -> Option<Arc<dyn Checkpoint>> {
        Some(self.view())
    }

    fn retain(&self, checkpoints: &[Arc<dyn Checkpoint>]) -> bool {
        let any = checkpoints.iter().map(|one| Arc::clone(one) as Arc<dyn Any + Send + Sync>);
        let views: Result<_, _> = any.map(Arc::downcast::<View>).collect();
        views.map(|views| lock(&self.state).to_retain = views).is_ok()
    }

    fn retained(&self) -> Vec<Arc<dyn Checkpoint>> {
        lock(&self.state).retained.iter().map(|view| Arc::clone(view) as _).collect()
    }
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryStore").field("rows", &lock(&self.state).rows.0.len()).finish()
    }
}

/// The rows at one moment.
#[derive(Clone, Default)]
struct View(BTreeMap<Bytes, Bytes>);

impl View {
    /// The rows of a range; none if the range is empty.
    fn range(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Option<std::collections::btree_map::Range<'_, Bytes, Bytes>> {
        if end.is_some_and(|end| end <= start) {
            return None;
        }
        let end = end.map_or(Bound::Unbounded, Bound::Excluded);
        Some(self.0.range::<[u8], _>((Bound::Included(start), end)))
    }
}

impl Checkpoint for View {}

impl Reader for View {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.0.get(key).cloned())
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        let rows = self.range(start, end).into_iter().flatten();
        Box::new(rows.map(|(key, value)| Ok((key.clone(), value.clone()))))
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        let rows = self.range(start, end).into_iter().flatten().rev();
        Box::new(rows.map(|(key, value)| Ok((key.clone(), value.clone()))))
    }
}
