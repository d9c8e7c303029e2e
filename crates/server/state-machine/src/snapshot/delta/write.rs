//! The sender of an incremental snapshot, without I/O.
//!
//! The sender handles one page of the receiver's rows at a time. It requests hashes of ever smaller
//! buckets for those that differ, down to single rows. Then it reads its own rows of the page, for
//! the changes and for the hash of the whole state. The work and memory of a step are bounded.

use core::{fmt, mem};
use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::{
    format::Encoder,
    summary::{self, BUCKET_ROWS_MAX, Bucket, rows_in},
};
use crate::{core::rows::view::update, snapshot::SnapshotError};
use quorate_proto::raft::v1::{
    SummarizeStateRequest, SummarizeStateResponse, summarize_state_request::Range,
};
use quorate_store::{Reader, StoreError};

/// Into how many buckets one that differs is divided.
const FAN_OUT: u32 = 8;

/// What the caller of a [`DeltaWriter`] does next.
#[derive(Debug)]
pub enum DeltaStep {
    /// Sends this request to the receiver, and passes the response to [`DeltaWriter::compare`].
    Ask(SummarizeStateRequest),
    /// Sends this chunk of at most 256 KiB.
    Chunk(Bytes),
    /// Sends this chunk, which completes the snapshot.
    Last(Bytes),
}

/// Writes what another state lacks of a view. It keeps the view until it is dropped.
pub struct DeltaWriter {
    reader: Arc<dyn Reader>,
    /// The open request; it has no ranges while a page is written.
    request: SummarizeStateRequest,
    /// The index of the receiver's state.
    base: Option<u64>,
    /// The rest of the page; it has no end after the receiver's last row.
    page: Range,
    /// The receiver's single rows in the parts of the page that differ.
    receiver_rows: VecDeque<Bucket>,
    state_hash: Xxh3,
    encoder: Encoder,
    ended: bool,
}

impl fmt::Debug for DeltaWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeltaWriter").field("base", &self.base).finish_non_exhaustive()
    }
}

impl DeltaWriter {
    /// Starts with a consistent view and a random seed. The first step is [`DeltaStep::Ask`].
    #[must_use]
    pub fn new(reader: Arc<dyn Reader>, seed: u64) -> Self {
        let mut writer = Self {
            reader,
            request: SummarizeStateRequest { seed, ..Default::default() },
            base: None,
            page: Range::default(),
            receiver_rows: VecDeque::new(),
            state_hash: Xxh3::new(),
            encoder: Encoder::new(),
            ended: false,
        };
        writer.next_page();
        writer
    }

    /// The next step.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn step(&mut self) -> Result<DeltaStep, StoreError> {
        loop {
            if !self.request.ranges.is_empty() {
                return Ok(DeltaStep::Ask(self.request.clone()));
            }
            if let Some(chunk) = self.encoder.pop() {
                return Ok(DeltaStep::Chunk(chunk));
            }
            if self.ended {
                let base = self.base.unwrap_or_default();
                let hash = self.state_hash.digest128();
                return Ok(DeltaStep::Last(self.encoder.trailer(base, hash)));
            }
            self.write_page()?;
        }
    }

    /// Takes the response to [`DeltaStep::Ask`].
    ///
    /// # Errors
    /// If the response is malformed, the receiver has deleted a row that is compared, or the store
    /// cannot be read.
    pub fn compare(&mut self, summary: &SummarizeStateResponse) -> Result<(), SnapshotError> {
        let has_moved = *self.base.get_or_insert(summary.applied_index) != summary.applied_index;
        let buckets = summary::buckets(&mem::take(&mut self.request.ranges), summary);
        if has_moved && buckets.is_none() {
            return Err(SnapshotError::BaseChanged);
        }
        let buckets = buckets.ok_or(SnapshotError::Delta("the receiver's summary is malformed"))?;
        if self.request.bucket_rows == 1 {
            self.receiver_rows = buckets.into();
            return Ok(());
        }
        if self.request.bucket_rows == BUCKET_ROWS_MAX {
            self.page.through =
                buckets.last().map(|bucket| bucket.last.clone()).unwrap_or_default();
        }
        for Bucket { after, last, hash } in buckets {
            let mut rows = rows_in(self.reader.as_ref(), &after, &last);
            if summary::take_bucket(&mut rows, &self.request)?.is_some_and(|ours| ours.1 == hash) {
                continue;
            }
            match self.request.ranges.last_mut() {
                Some(range) if range.through == after => range.through = last,
                _ => self.request.ranges.push(Range { after, through: last }),
            }
        }
        self.request.bucket_rows /= FAN_OUT;
        Ok(())
    }

    /// All chunks for a receiver in this process.
    ///
    /// # Errors
    /// If a store cannot be read.
    pub fn chunks_for(mut self, receiver: &dyn Reader) -> Result<Vec<Bytes>, SnapshotError> {
        let mut chunks = Vec::new();
        loop {
            match self.step()? {
                DeltaStep::Ask(request) => {
                    self.compare(&summary::summarize(receiver, &request)?)?
                }
                DeltaStep::Chunk(chunk) => chunks.push(chunk),
                DeltaStep::Last(chunk) => {
                    chunks.push(chunk);
                    return Ok(chunks);
                }
            }
        }
    }

    fn next_page(&mut self) {
        assert!(self.receiver_rows.is_empty(), "each of the receiver's rows was compared");
        self.page.after = mem::take(&mut self.page.through);
        self.request.ranges = vec![self.page.clone()];
        self.request.bucket_rows = BUCKET_ROWS_MAX;
    }

    /// Continues the page until there is a chunk or the page ends.
    fn write_page(&mut self) -> Result<(), StoreError> {
        assert!(self.request.ranges.is_empty(), "a page is compared before it is written");
        let reader = Arc::clone(&self.reader);
        let is_last = self.page.through.is_empty();
        for row in rows_in(reader.as_ref(), &self.page.after, &self.page.through) {
            let (key, value) = row?;
            update(&mut self.state_hash, &key, &value);
            while let Some(deleted) = self.take_receiver_row(|last| *last < key) {
                self.encoder.push(deleted.last, None);
            }
            let is_lacking = match self.take_receiver_row(|last| *last == key) {
                Some(receiver_rows) => {
                    receiver_rows.hash != summary::hash_row(self.request.seed, &key, &value)
                }
                None => is_last || self.receiver_rows.front().is_some_and(|next| next.after < key),
            };
            if is_lacking {
                self.encoder.push(key.clone(), Some(value));
            }
            if self.encoder.has_chunk() {
                self.page.after = key;
                return Ok(());
            }
        }
        while let Some(deleted) = self.receiver_rows.pop_front() {
            self.encoder.push(deleted.last, None);
        }
        if is_last {
            self.encoder.end_block();
            self.ended = true;
        } else {
            self.next_page();
        }
        Ok(())
    }

    fn take_receiver_row(&mut self, fits: impl Fn(&Bytes) -> bool) -> Option<Bucket> {
        self.receiver_rows.front().filter(|row| fits(&row.last))?;
        self.receiver_rows.pop_front()
    }
}
