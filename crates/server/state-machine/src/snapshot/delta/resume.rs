//! The rows of interrupted snapshots, as the base of the next one.
//!
//! They may come from several senders and indexes, so they are no state, and have no head. They only
//! save the next sender from sending what is equal: the comparison corrects all other rows, and the
//! result is verified against the hash of that sender's whole state.

use core::{cmp::Ordering, iter};
use std::sync::Arc;

use bytes::Bytes;

use super::{
    format::{BLOCK_END, CONTINUED, Encoder, RowChange, is_delta},
    read::{Chunks, Delta, read_block},
};
use crate::{
    core::rows::head,
    snapshot::full::{SnapshotError, SnapshotWriter, complete_rows},
};
use quorate_store::{MemoryStore, Reader, StoreError};

/// The chunks of a file that is to be stored.
pub type ChunkIter<'a> = &'a mut dyn Iterator<Item = Result<Bytes, StoreError>>;

type Changes<'a> = Box<dyn Iterator<Item = Result<RowChange, StoreError>> + 'a>;

/// What interrupted snapshots have brought.
#[derive(Debug)]
pub struct ReceivedRows {
    changes: Delta,
    /// Whether the first snapshot was a full one, so that the member's state is not used.
    is_full: bool,
}

impl ReceivedRows {
    /// Adds the first chunks of a snapshot to the earlier rows. `store` writes the result to a file.
    ///
    /// # Errors
    /// If the chunks are malformed, or reading or `store` fails.
    pub fn collect<C: Chunks>(
        earlier: Option<&Self>,
        interrupted: &dyn Chunks,
        store: impl FnOnce(ChunkIter<'_>) -> Result<C, StoreError>,
    ) -> Result<Self, SnapshotError> {
        let is_incremental = interrupted.count() == 0 || is_delta(&interrupted.read(0)?);
        let changes: Changes<'_> = match earlier {
            _ if !is_incremental => {
                let chunks = (0..interrupted.count()).map(|number| interrupted.read(number));
                let put = |(key, value)| RowChange { key, value: Some(value) };
                Box::new(complete_rows(chunks).map(move |row| row.map(put)))
            }
            Some(earlier) => combine(&earlier.changes, complete_blocks(interrupted)),
            None => complete_blocks(interrupted),
        };
        let no_head = RowChange { key: head::key(), value: None };
        let rows =
            changes.filter(|change| !change.as_ref().is_ok_and(|row| row.key == head::key()));
        let changes = Delta::open(store(&mut encode(iter::once(Ok(no_head)).chain(rows), 0))?)?;
        Ok(Self { changes, is_full: !is_incremental || earlier.is_some_and(|rows| rows.is_full) })
    }

    /// The rows to compare with the sender's, if they do not depend on the member's state.
    #[must_use]
    pub fn alone(&self) -> Option<Arc<dyn Reader>> {
        self.is_full.then(|| self.over(Arc::new(MemoryStore::new())))
    }

    /// The rows to compare with the sender's otherwise.
    #[must_use]
    pub fn over(&self, state: Arc<dyn Reader>) -> Arc<dyn Reader> {
        self.changes.over(state)
    }

    /// Combines these rows with the incremental snapshot that was made for them. `store` writes the
    /// result: a verified full snapshot, or an incremental one for the member's state.
    ///
    /// # Errors
    /// If the snapshot is malformed or does not fit, or reading or `store` fails.
    pub fn complete<C>(
        &self,
        rest: impl Chunks,
        store: impl FnOnce(ChunkIter<'_>) -> Result<C, StoreError>,
    ) -> Result<C, SnapshotError> {
        let rest = Delta::open(rest)?;
        let Some(rows) = self.alone() else {
            let changes = combine(&self.changes, Box::new(rest.changes(&[], None)));
            return Ok(store(&mut encode(changes, rest.state_hash))?);
        };
        rest.verify_result(Arc::clone(&rows))?;
        Ok(store(&mut SnapshotWriter::new(rest.over(rows)))?)
    }
}

/// The changes in the complete blocks of an incremental snapshot.
fn complete_blocks(chunks: &dyn Chunks) -> Changes<'_> {
    let mut start = 1;
    let blocks = (1..chunks.count()).map_while(move |number| {
        let block = match chunks.read(number).map(|chunk| chunk.first().copied()) {
            Ok(Some(CONTINUED)) => return Some(Vec::new()),
            Ok(Some(BLOCK_END)) => read_block(chunks, start..number + 1),
            Ok(_) => return None,
            Err(error) => Err(error),
        };
        start = number + 1;
        Some(block.map_or_else(|error| vec![Err(error)], |rows| rows.into_iter().map(Ok).collect()))
    });
    Box::new(blocks.flatten())
}

/// Both lists of changes in the order of their keys; for the same key, only the later change.
fn combine<'a>(earlier: &'a Delta, later: Changes<'a>) -> Changes<'a> {
    let mut earlier = earlier.changes(&[], None).peekable();
    let mut later = later.peekable();
    Box::new(iter::from_fn(move || {
        let order = match (earlier.peek(), later.peek()) {
            (Some(Ok(one)), Some(Ok(other))) => one.key.cmp(&other.key),
            (Some(Err(_)), _) | (_, None) => Ordering::Less,
            _ => Ordering::Greater,
        };
        match order {
            Ordering::Less => earlier.next(),
            Ordering::Equal => earlier.next().and(later.next()),
            Ordering::Greater => later.next(),
        }
    }))
}

/// The chunks of an incremental snapshot. It names no base: [`Delta::verify`] finds that.
fn encode(
    changes: impl Iterator<Item = Result<RowChange, StoreError>>,
    state_hash: u128,
) -> impl Iterator<Item = Result<Bytes, StoreError>> {
    let mut changes = changes.fuse();
    let mut open = Some(Encoder::new());
    iter::from_fn(move || {
        let encoder = open.as_mut()?;
        while !encoder.has_chunk() {
            match changes.next() {
                Some(Ok(change)) => encoder.push(change.key, change.value),
                Some(Err(error)) => return Some(Err(error)),
                None => {
                    encoder.end_block();
                    break;
                }
            }
        }
        let chunk = encoder.pop();
        chunk.or_else(|| Some(open.take()?.trailer(0, state_hash))).map(Ok)
    })
}
