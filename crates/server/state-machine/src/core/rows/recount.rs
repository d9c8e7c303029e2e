//! What each area needs to compare its counters with its rows, for `testing/recount.rs`.

use bytes::Bytes;

use crate::core::rows::tables::Key;
use quorate_store::{Reader, StoreError};

/// A comparison in progress. A difference is an error.
pub(crate) struct Recount<'a> {
    pub(crate) reader: &'a dyn Reader,
}

impl Recount<'_> {
    pub(crate) fn rows(&self, prefix: Key) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let range = prefix.prefix();
        self.reader.scan(&range.start, range.end.as_deref()).collect()
    }

    pub(crate) fn equal(&self, what: &str, stored: u64, counted: u64) -> Result<(), StoreError> {
        let differs = format!("the counter of {what} is {stored}, but the rows count {counted}");
        if stored == counted { Ok(()) } else { Err(StoreError::Corrupt(differs)) }
    }

    /// Compares a counter with the number of the rows with a prefix.
    pub(crate) fn equal_rows(
        &self,
        what: &str,
        stored: u64,
        prefix: Key,
    ) -> Result<(), StoreError> {
        self.equal(what, stored, self.rows(prefix)?.len() as u64)
    }
}
