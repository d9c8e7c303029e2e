//! The rows of a query's state in the node's store, as the backend of its engine.
//!
//! It holds a view of the store only during one call of the owner, because a view keeps replaced rows.

use core::fmt;
use std::sync::Mutex;

use quorate_sql::{Backend, Page};
use quorate_state_machine::View;
use quorate_store::StoreError;
use quorate_types::lock;

/// A page ends once it has this many bytes.
const PAGE_BYTES: usize = 256 << 10;

pub(crate) struct StateRows {
    query_id: u64,
    view: Mutex<Option<View>>,
    /// The first failure since the rows were last closed.
    failure: Mutex<Option<StoreError>>,
}

impl StateRows {
    pub(crate) const fn new(query_id: u64) -> Self {
        Self { query_id, view: Mutex::new(None), failure: Mutex::new(None) }
    }

    /// Lets the engine read from a view that has the owner's last commit.
    pub(crate) fn open(&self, view: &View) {
        *lock(&self.view) = Some(view.clone());
    }

    /// Releases the view. If this fails, the engine has missed rows, and all its work since is void.
    pub(crate) fn close(&self) -> Result<(), StoreError> {
        *lock(&self.view) = None;
        lock(&self.failure).take().map_or(Ok(()), Err)
    }

    fn read<T: Default>(&self, read: impl FnOnce(&View) -> Result<T, StoreError>) -> T {
        let read = read(lock(&self.view).as_ref().expect("the engine runs only in `Owner::step`"));
        read.unwrap_or_else(|error| {
            lock(&self.failure).get_or_insert(error);
            T::default()
        })
    }
}

impl Backend for StateRows {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.read(|view| view.query_state_row(self.query_id, key)).map(Vec::from)
    }

    fn scan(&self, start: &[u8], end: &[u8], backwards: bool, rows_max: usize) -> Page {
        self.read(|view| {
            let mut page = Page::default();
            let mut bytes = 0;
            for row in view.query_state_rows(self.query_id, start, end, backwards) {
                let (key, value) = row?;
                bytes += key.len() + value.len();
                page.rows.push((key.into(), value.into()));
                page.more = page.rows.len() >= rows_max || bytes >= PAGE_BYTES;
                if page.more {
                    break;
                }
            }
            Ok(page)
        })
    }

    fn report_malformed(&self) {
        let error = StoreError::Corrupt("a row of a query's state is malformed".to_owned());
        lock(&self.failure).get_or_insert(error);
    }
}

impl fmt::Debug for StateRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateRows").field("query_id", &self.query_id).finish_non_exhaustive()
    }
}
