//! The interface of a store: ordered rows, atomic batches, consistent snapshots.

use core::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::{StoreError, changes::Changes};

/// The first byte of the rows that form the index of keys. Every write and read looks one up, so a
/// store should hold them in memory.
pub const INDEX_TABLE: u8 = 0x10;

/// A row: key and value.
pub type Row = (Bytes, Bytes);

/// The rows of a scan.
pub type Rows<'a> = Box<dyn Iterator<Item = Result<Row, StoreError>> + 'a>;

/// A consistent view of rows in ascending byte order of their keys.
pub trait Reader: Send + Sync {
    /// The value of a key.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// The rows from `start` (inclusive) to `end` (exclusive; `None` has no upper end), ascending.
    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a>;

    /// The rows of a range, descending.
    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a>;
}

/// A store of rows. One thread writes; any number read.
pub trait Store: Reader + fmt::Debug + 'static {
    /// Applies a batch atomically. It is visible at once, and durable with the next
    /// [`Store::persist`].
    ///
    /// # Errors
    /// If the store cannot be written.
    fn commit(&self, batch: Batch) -> Result<(), StoreError>;

    /// Like [`Store::commit`], for changes in a tree, which a store may take over without
    /// allocations.
    ///
    /// # Errors
    /// If the store cannot be written.
    fn commit_changes(&self, changes: Changes) -> Result<(), StoreError> {
        self.commit(changes.into())
    }

    /// A view of the current rows, which later batches do not change.
    fn snapshot(&self) -> Arc<dyn Reader>;

    /// Makes every earlier batch durable. After a crash, the store holds all batches up to some
    /// point, which is not before the last successful call.
    ///
    /// # Errors
    /// If the store cannot be synced.
    fn persist(&self) -> Result<(), StoreError>;

    /// How many bytes the store can write before its files take more disk space. It first frees what
    /// it can of deleted rows, also in memory. That may rewrite a large part, so call it rarely.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn reusable_bytes(&self) -> Result<u64, StoreError> {
        Ok(0)
    }

    /// Does a bounded step of a purge, and returns whether that is complete. The first call with a new
    /// `number` begins one, and persists. After its end the files have no byte of a row that was deleted
    /// or replaced before it began, even after a crash. It waits for older snapshots, and for the disk
    /// space of a merge.
    ///
    /// # Errors
    /// If the store cannot be read or written.
    fn purge(&self, _number: u64) -> Result<bool, StoreError> {
        self.persist().map(|()| true)
    }

    /// The first damage that any read has met since the last call, through any snapshot.
    fn take_damage(&self) -> Option<String> {
        None
    }

    /// The approximate size of a snapshot of the rows, in bytes, as of the last persist. Deleted
    /// rows count until they are merged away. The call is cheap.
    fn state_bytes(&self) -> u64 {
        0
    }

    /// The memory that the index of keys takes when all of it is loaded, in bytes, as of the last
    /// persist. The call is cheap.
    fn index_bytes(&self) -> u64 {
        0
    }
}

/// Changes that are applied together. A later change of a key replaces an earlier one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// Each key's new value; `None` deletes it.
    pub rows: Vec<(Bytes, Option<Bytes>)>,
}

impl From<Changes> for Batch {
    fn from(changes: Changes) -> Self {
        let (mut rows, copy) = (Vec::new(), Bytes::copy_from_slice);
        changes.drain(|key, value| rows.push((copy(key), value.bytes().map(copy))));
        Self { rows }
    }
}
