//! Remembers the first failed read of a run of entries.
//!
//! Damage is local, so a command that ignored such an error, for example by counting a scan, would give
//! this member another state than the others. Whatever a command does with it, the entry is not applied.

use std::sync::OnceLock;

use bytes::Bytes;

use quorate_store::{Reader, Rows, StoreError};

pub(super) struct Watched<'a> {
    rows: &'a dyn Reader,
    error: OnceLock<StoreError>,
}

impl<'a> Watched<'a> {
    pub(super) const fn new(rows: &'a dyn Reader) -> Self {
        Self { rows, error: OnceLock::new() }
    }

    /// Fails if any read has failed.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        self.error.get().cloned().map_or(Ok(()), Err)
    }

    fn note<T>(&self, read: &Result<T, StoreError>) {
        if let Err(error) = read {
            self.error.get_or_init(|| error.clone());
        }
    }
}

impl Reader for Watched<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.rows.get(key);
        self.note(&value);
        value
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        Box::new(self.rows.scan(start, end).inspect(|row| self.note(row)))
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        Box::new(self.rows.scan_back(start, end).inspect(|row| self.note(row)))
    }
}

#[cfg(test)]
mod tests;
