//! The interface of a store: ordered rows, atomic batches, consistent snapshots.

use core::{any::Any, fmt};
use std::sync::Arc;

use bytes::Bytes;

use crate::{Damage, StoreError, changes::Changes};
use quorate_types::KeyRange;

/// The first byte of the rows that form the index of keys. Every write and read looks one up, so a
/// store should hold them in memory.
pub const INDEX_TABLE: u8 = 0x10;

/// The first byte of the one small row that says how far the others are. Without it no other copy can
/// repair them, so a store should keep it twice.
pub const HEAD_TABLE: u8 = 0x01;

/// The first byte of the rows that hold events. They are many and are mostly read in sequence, so a store
/// should compress them.
pub const EVENT_TABLE: u8 = 0x40;

/// A row: key and value.
pub type Row = (Bytes, Bytes);

/// The rows of a scan.
pub type Rows<'a> = Box<dyn Iterator<Item = Result<Row, StoreError>> + 'a>;

/// A consistent view of rows in ascending byte order of their keys. A scan fails with
/// [`StoreError::Damaged`] only when it reaches the damaged range, and then ends.
pub trait Reader: Send + Sync {
    /// Whether no one waits for the result of the reads any more, so that a long one may end.
    fn is_cancelled(&self) -> bool {
        false
    }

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

/// A snapshot that its store can [retain](Store::retain).
pub trait Checkpoint: Reader + Any {}

impl fmt::Debug for dyn Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Checkpoint")
    }
}

/// All rows that a range is to have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// The keys.
    pub range: KeyRange,
    /// Ascending, and within the range.
    pub rows: Vec<Row>,
}

/// A store of rows. One thread writes; any number read. Damaged rows fail only reads.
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

    /// Whether the write buffer is half full. The caller then persists on another thread, because a
    /// commit that finds it full waits for a whole persist. The call is cheap.
    fn needs_persist(&self) -> bool {
        false
    }

    /// Whether persists since the last call have worked on a large deletion. The caller then persists
    /// again, also without new batches, and soon replaces the retained checkpoints, which keep the
    /// deleted rows. The call is cheap.
    fn take_reclaiming(&self) -> bool {
        false
    }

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
    /// or replaced before it began, even after a crash. It waits for older snapshots, for the disk
    /// space of a merge, and for the repair of all damage. It drops the retained checkpoint, unless
    /// that was taken after its [merges](Store::merge_for_purge).
    ///
    /// # Errors
    /// If the store cannot be read or written.
    fn purge(&self, _number: u64) -> Result<bool, StoreError> {
        self.persist().map(|()| true)
    }

    /// Like [`Store::purge`], but it stops after the merges, and returns whether they have ended. So the
    /// caller can replace the retained checkpoint with one that has no purged rows.
    ///
    /// # Errors
    /// If the store cannot be read or written.
    fn merge_for_purge(&self, _number: u64) -> Result<bool, StoreError> {
        Ok(true)
    }

    /// The damage of the current rows that any read, merge or [`Store::verify`] has met since the
    /// store was opened: ascending, without overlaps. The call is cheap if there is none.
    fn damage(&self) -> Vec<Damage> {
        Vec::new()
    }

    /// Reads about `bytes` from the disk, past all caches, and returns where to continue; `None` at the
    /// end. A pass begins at 0, and covers all that the store needs from its beginning to its end.
    /// Damage of which memory has a copy is rewritten, by a persist. [`Store::damage`] lists the rest.
    ///
    /// # Errors
    /// If the store fails for another reason than damage.
    fn verify(&self, _from: u64, _bytes: u64) -> Result<Option<u64>, StoreError> {
        Ok(None)
    }

    /// Persists, and then replaces ascending ranges, each atomically and durably, whether they are damaged
    /// or not. Damage outside of them remains, and so do the ranges for which the disk has no space. While
    /// the disk fails all reads, nothing is replaced. No batch may be committed meanwhile.
    ///
    /// # Errors
    /// If the store cannot be written, or rows are out of order or outside of their range.
    fn replace(&self, parts: &[Replacement]) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        for Replacement { range, rows } in parts {
            for row in self.scan(&range.start, range.end.as_deref()) {
                batch.rows.push((row?.0, None));
            }
            batch.rows.extend(rows.iter().map(|(key, value)| (key.clone(), Some(value.clone()))));
        }
        self.commit(batch)?;
        self.persist()
    }

    /// Tries to repair the damage in a range without another copy: it reads the blocks again, and
    /// looks for one flipped bit in each. Only bytes with the right checksum are taken. It may persist.
    ///
    /// # Errors
    /// If the store fails for another reason than damage.
    fn correct(&self, _range: &KeyRange) -> Result<(), StoreError> {
        Ok(())
    }

    /// Tries to rebuild damaged blocks from ascending rows that may be older or newer than the current ones.
    /// Only bytes with the right checksum are taken, so a block whose rows have changed stays damaged. Returns
    /// whether any was rebuilt. It may persist.
    ///
    /// # Errors
    /// If the store fails for another reason than damage.
    fn rebuild(&self, _rows: &[Row]) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// The reasons of the damage that the store has repaired by itself since the last call.
    fn take_rewritten(&self) -> Vec<String> {
        Vec::new()
    }

    /// The current rows, like [`Store::snapshot`].
    fn checkpoint(&self) -> Option<Arc<dyn Checkpoint>> {
        None
    }

    /// From the next persist on, keeps exactly these checkpoints, also through restarts. They may
    /// include retained ones. The store may drop them in a purge, and when disk space is short. Returns
    /// `false` if one is of another store, or from before a purge. The call is cheap.
    fn retain(&self, checkpoints: &[Arc<dyn Checkpoint>]) -> bool {
        checkpoints.is_empty()
    }

    /// The checkpoints that are durably retained, in the order in which they were given. The call is cheap.
    fn retained(&self) -> Vec<Arc<dyn Checkpoint>> {
        Vec::new()
    }

    /// The approximate size of a snapshot of the rows, in uncompressed bytes, as of the last persist.
    /// Deleted rows count until they are merged away. The call is cheap.
    fn state_bytes(&self) -> u64 {
        0
    }

    /// The disk space that the rows take, in bytes, as of the last persist. It includes neither free
    /// pages nor checkpoints. The call is cheap.
    fn stored_bytes(&self) -> u64 {
        0
    }

    /// The memory that the index of keys takes when all of it is loaded, in bytes, as of the last
    /// persist. It includes the long keys that stay in memory of other tables. The call is cheap.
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
        let mut rows = Vec::new();
        let copy = Bytes::copy_from_slice;
        changes.drain(|key, value| rows.push((copy(key), value.bytes().map(copy))));
        Self { rows }
    }
}
