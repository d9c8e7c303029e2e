//! The last head row that a view has decoded.
//!
//! Each call needs the head several times, and it changes only once for a batch of entries. The cache
//! compares the row's bytes, so it never answers with the head of another state.

use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::core::rows::{
    head::{self, Counters, Head},
    tables::Table,
};
use quorate_store::{Reader, StoreError};
use quorate_types::lock;

/// The decoded head row, for the views of one node to share. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct HeadCache(Arc<Mutex<Option<Arc<Decoded>>>>);

#[derive(Debug, Default)]
pub(crate) struct Decoded {
    row: Bytes,
    pub(crate) head: Head,
    pub(crate) counters: Counters,
}

impl HeadCache {
    /// As [`head::load`].
    pub(crate) fn load(&self, reader: &dyn Reader) -> Result<Arc<Decoded>, StoreError> {
        let Some(row) = reader.get(&[Table::Head as u8])? else { return Ok(Arc::default()) };
        let last = lock(&self.0).clone();
        if let Some(last) = last.filter(|last| last.row == row) {
            return Ok(last);
        }
        let (head, counters) = head::decode(&row)?;
        // A copy, because the row may be a part of a large block of the store.
        let decoded = Arc::new(Decoded { row: Bytes::copy_from_slice(&row), head, counters });
        *lock(&self.0) = Some(Arc::clone(&decoded));
        Ok(decoded)
    }
}
