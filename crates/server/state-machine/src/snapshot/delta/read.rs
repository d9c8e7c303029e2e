//! A received incremental snapshot: verifies it, lays it over a state, and merges it into a store.
//!
//! Over the old state, a partly merged one or the new one, the changes give the same rows. So
//! readers see the new state during a merge, and an interrupted merge is simply repeated. Only the
//! first key of each block is kept in memory.

use core::{cmp::Ordering, fmt, iter, ops::Range};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use prost::Message as _;
use xxhash_rust::xxh3::Xxh3;

use super::format::{BLOCK_END, Block, CONTINUED, MAGIC, RowChange, is_delta};
use crate::{
    core::rows::{
        head::{self, Head},
        view::update,
    },
    snapshot::SnapshotError,
};
use quorate_store::{Batch, Reader, Rows, Store, StoreError};
use quorate_types::{LogIndex, plant, planted_helper};

/// The maximum number of chunks of a block: enough for the largest row of a snapshot.
const BLOCK_CHUNKS_MAX: usize = 260;

/// A merge persists after about this many bytes, so that the store can reuse the replaced pages.
const PERSIST_BYTES: usize = 16 << 20;
/// What a changed row counts towards [`PERSIST_BYTES`] besides its value: a part of a page.
const ROW_BYTES: usize = 2 << 10;

/// The stored chunks of a snapshot.
pub trait Chunks: fmt::Debug + Send + Sync + 'static {
    /// The number of chunks.
    fn count(&self) -> usize;

    /// The chunk with a number below [`Chunks::count`].
    ///
    /// # Errors
    /// If the chunk cannot be read.
    fn read(&self, number: usize) -> Result<Bytes, StoreError>;
}

impl Chunks for Vec<Bytes> {
    fn count(&self) -> usize {
        self.len()
    }

    fn read(&self, number: usize) -> Result<Bytes, StoreError> {
        Ok(self[number].clone())
    }
}

/// A complete, undamaged incremental snapshot. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Delta {
    chunks: Arc<dyn Chunks>,
    /// The first key and the chunks of each block.
    blocks: Arc<[(Bytes, Range<usize>)]>,
    base: LogIndex,
    pub(super) state_hash: u128,
}

impl Delta {
    /// Reads and checks all chunks.
    ///
    /// # Errors
    /// If the chunks are damaged or incomplete, or cannot be read.
    pub fn open(chunks: impl Chunks) -> Result<Self, SnapshotError> {
        let check = |holds: bool, what| holds.then_some(()).ok_or(SnapshotError::Delta(what));
        let end = chunks.count().saturating_sub(1);
        check(end > 1 && is_delta(&chunks.read(0)?), "it is incomplete")?;
        let mut blocks = Vec::new();
        let mut start = 1;
        let mut last = Bytes::new();
        let mut hash = Xxh3::new();
        hash.update(MAGIC);
        for number in 1..end {
            let chunk = chunks.read(number)?;
            hash.update(&chunk);
            if chunk.first() == Some(&CONTINUED) && number - start < BLOCK_CHUNKS_MAX {
                continue;
            }
            check(chunk.first() == Some(&BLOCK_END), "a block has no end")?;
            let changes = read_block(&chunks, start..number + 1)?;
            let first = changes.first().ok_or(SnapshotError::Delta("a block is empty"))?;
            check(start > 1 || first.key == head::key(), "it does not open with the head")?;
            blocks.push((Bytes::copy_from_slice(&first.key), start..number + 1));
            for change in changes {
                check(last < change.key, "rows are out of order")?;
                last = change.key;
            }
            start = number + 1;
        }
        let mut trailer = chunks.read(end)?;
        check(start == end && trailer.len() == 40, "it ends early")?;
        hash.update(&trailer[..24]);
        let base = LogIndex::new(trailer.get_u64());
        let state_hash = trailer.get_u128();
        check(trailer.get_u128() == hash.digest128(), "the hash does not fit")?;
        Ok(Self { chunks: Arc::new(chunks), blocks: blocks.into(), base, state_hash })
    }

    /// The index of the state that the changes apply to.
    #[must_use]
    pub const fn base(&self) -> LogIndex {
        self.base
    }

    /// Checks that the changes turn a state into the sender's, and returns the head of that. Reads
    /// the whole state. The state may have applied late entries during the comparison: the changes
    /// usually cover them, and its index then becomes the [base](Delta::base).
    ///
    /// # Errors
    /// If the result differs, or reading fails.
    pub fn verify(&mut self, state: Arc<dyn Reader>) -> Result<Head, SnapshotError> {
        let index = head::load(state.as_ref())?.0.index;
        match self.verify_result(state) {
            Ok(head) if index == self.base || index < head.index => {
                self.base = index;
                Ok(head)
            }
            Err(error) if index == self.base => Err(error),
            _ => Err(SnapshotError::BaseChanged),
        }
    }

    /// Like [`Delta::verify`], for a state that may have some of the changes already.
    ///
    /// # Errors
    /// If the result differs, or reading fails.
    pub fn verify_result(&self, state: Arc<dyn Reader>) -> Result<Head, SnapshotError> {
        let result = self.over(state);
        let mut hash = Xxh3::new();
        for row in result.scan(&[], None) {
            let (key, value) = row?;
            update(&mut hash, &key, &value);
        }
        if hash.digest128() != self.state_hash {
            return Err(SnapshotError::Delta("the result differs from the sender's state"));
        }
        Ok(head::load(result.as_ref())?.0)
    }

    /// A state with the changes.
    #[must_use]
    pub fn over(&self, state: Arc<dyn Reader>) -> Arc<dyn Reader> {
        Arc::new(OverlaidState { delta: self.clone(), state })
    }

    /// Writes the changes to a store, durably, and calls `persisted` after each part. Until the end
    /// the store has no valid head, so no program can mistake it for a state.
    ///
    /// # Errors
    /// If the store or the chunks fail. The merge must then be repeated.
    pub fn merge(&self, store: &dyn Store, mut persisted: impl FnMut()) -> Result<(), StoreError> {
        let mut head = None;
        let mut bytes = 0;
        for (number, (_, chunks)) in self.blocks.iter().enumerate() {
            let changes = read_block(self.chunks.as_ref(), chunks.clone())?;
            bytes += changes.iter().map(|row| ROW_BYTES + row.encoded_len()).sum::<usize>();
            let mut rows: Vec<_> = changes.into_iter().map(|row| (row.key, row.value)).collect();
            if number == 0 {
                head = rows.first_mut().and_then(|(_, value)| value.replace(Bytes::new()));
            }
            plant!(DeltaKeepsDeletedRows => rows.retain(|(_, value)| value.is_some()));
            plant!(DeltaKeepsCredentials => rows.retain(|(key, _)| !is_credential(key)));
            store.commit(Batch { rows })?;
            if number == 0 || bytes >= PERSIST_BYTES {
                store.persist()?;
                persisted();
                bytes = 0;
            }
        }
        store.commit(Batch { rows: vec![(head::key(), head)] })?;
        store.persist()
    }

    /// The changes in a range of keys, ascending.
    pub(super) fn changes<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = Result<RowChange, StoreError>> + use<'a> {
        let start = Bytes::copy_from_slice(start);
        let end = end.map(Bytes::copy_from_slice);
        let is_before_end = move |key: &Bytes| end.as_ref().is_none_or(|end| key < end);
        let from = self.blocks.partition_point(|(first, _)| *first <= start).saturating_sub(1);
        let to = self.blocks.partition_point(|(first, _)| is_before_end(first));
        self.blocks[from..to.max(from)].iter().flat_map(move |(_, chunks)| {
            let is_inside = |row: &RowChange| row.key >= start && is_before_end(&row.key);
            match read_block(self.chunks.as_ref(), chunks.clone()) {
                Ok(changes) => changes.into_iter().filter(is_inside).map(Ok).collect(),
                Err(error) => vec![Err(error)],
            }
        })
    }
}

pub(super) fn read_block(
    chunks: &dyn Chunks,
    numbers: Range<usize>,
) -> Result<Vec<RowChange>, StoreError> {
    let mut bytes = Vec::new();
    for number in numbers {
        bytes.extend_from_slice(chunks.read(number)?.get(1..).unwrap_or_default());
    }
    let malformed =
        |error| StoreError::Corrupt(format!("a block of a snapshot is malformed: {error}"));
    Ok(Block::decode(Bytes::from(bytes)).map_err(malformed)?.changes)
}

/// Changes over a state.
struct OverlaidState {
    delta: Delta,
    state: Arc<dyn Reader>,
}

impl Reader for OverlaidState {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.delta.changes(key, Some(&[key, &[0]].concat())).next() {
            // The value is copied, so that it does not keep its whole block in memory.
            Some(change) => Ok(change?.value.as_deref().map(Bytes::copy_from_slice)),
            None => self.state.get(key),
        }
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        overlay(self.state.scan(start, end), self.delta.changes(start, end), Ordering::Less)
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        let changes = self.delta.changes(start, end).rev();
        overlay(self.state.scan_back(start, end), changes, Ordering::Greater)
    }
}

/// Combines two scans, in which a key compares to later keys as `earlier`.
fn overlay<'a>(
    rows: Rows<'a>,
    changes: impl Iterator<Item = Result<RowChange, StoreError>> + 'a,
    earlier: Ordering,
) -> Rows<'a> {
    let mut rows = rows.peekable();
    let mut changes = changes.peekable();
    Box::new(iter::from_fn(move || {
        loop {
            match (rows.peek(), changes.peek()) {
                (Some(Err(_)), _) | (_, None) => return rows.next(),
                (Some(Ok((key, _))), Some(Ok(change))) => match key.cmp(&change.key) {
                    Ordering::Equal => drop(rows.next()),
                    order if order == earlier => return rows.next(),
                    _ => {}
                },
                _ => {}
            }
            let row = changes.next()?.map(|change| Some((change.key, change.value?)));
            if let Some(row) = row.transpose() {
                return Some(row);
            }
        }
    }))
}

planted_helper! {
    fn is_credential(key: &[u8]) -> bool {
        use crate::core::rows::tables::Table;
        [Table::User as u8, Table::Credential as u8].contains(&key[0])
    }
}
