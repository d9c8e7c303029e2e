//! What a persistent query has committed, and the deletion of what it no longer needs.
//!
//! Timers delete abandoned commits and dropped queries, a bounded part each.

use core::ops::Range;

use super::view_rows::{self, ViewMeta};
use crate::core::{
    Fields, Key, Table, TimerKind, WriteBuffer, miscounted, rows::write_buffer, tenant::payers,
};
use crate::event::sweep::is_spent;
use quorate_proto::{
    command::v1::ViewCursor,
    sql::v1::{Omissions, Progress, QueryOptions},
};
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, LogTime};

/// The ids of the queries of one command differ from this bit on, which no entry's number reaches.
pub(super) const MEMBER_SHIFT: u32 = 56;
/// For how many sequence numbers one timer deletes the chunks.
const SWEPT_PER_TIMER: u64 = 64;
/// The pause between two such timers, in log time.
const SWEEP_INTERVAL: Duration = Duration::from_millis(10);
/// The approximate size of a chunk's row without its data, in bytes.
pub(super) const CHUNK_OVERHEAD_BYTES: u64 = 32;

/// What a persistent query has committed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct QueryRow {
    /// The sequence number of the next command.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// How far the query has read.
    #[prost(message, required, tag = "2")]
    pub progress: Progress,
    /// The query's options.
    #[prost(message, required, tag = "3")]
    pub options: QueryOptions,
    /// The committed parts whose state and output are not applied yet are in `output_from..output_to`.
    #[prost(uint64, tag = "6")]
    pub(super) output_from: u64,
    #[prost(uint64, tag = "7")]
    pub(super) output_to: u64,
    #[prost(message, optional, tag = "8")]
    pub(super) staged: Option<Staged>,
    /// Why the query is paused. That of a paused materialized view is never empty.
    #[prost(string, tag = "9")]
    pub(super) reason: String,
    #[prost(message, optional, tag = "10")]
    pub(super) commit_time: Option<prost_types::Timestamp>,
    /// Whether the query has ever committed or paused. From then on, removed input is missing
    /// input.
    #[prost(bool, tag = "11")]
    pub has_started: bool,
    /// The last position of the log when the query was created.
    #[prost(uint64, tag = "12")]
    pub created_after: u64,
    /// The namespace whose quota has paused the query, until that has free bytes (`quota.rs`).
    #[prost(string, tag = "20")]
    pub(super) awaits: String,
    /// How far it has read each materialized view of its input.
    #[prost(message, repeated, tag = "21")]
    pub cursors: Vec<ViewCursor>,
    /// Whether it is a materialized view whose last commit is not folded into its rows yet.
    #[prost(bool, tag = "22")]
    pub(super) is_folding: bool,
    /// The highest position of a tombstone that compaction has removed from its input, among those whose
    /// key it may have read before.
    #[prost(uint64, tag = "23")]
    pub removed_tombstone: u64,
    /// What its own result lacks. The counts of skipped and late events are those of `progress`.
    #[prost(message, required, tag = "24")]
    pub omissions: Omissions,
    /// The position at which its count of failed expressions last fell to 0.
    #[prost(uint64, tag = "25")]
    pub recovered_at: u64,
    /// Earlier values of 'skip-position' that the query has not passed, since an atomic write can have
    /// several malformed events.
    #[prost(uint64, repeated, tag = "26")]
    pub earlier_skips: Vec<u64>,
    /// Whether a definition that it reads was dropped or replaced. It can never resume.
    #[prost(bool, tag = "27")]
    pub(super) is_orphaned: bool,
}

/// A commit whose last part is missing.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Staged {
    #[prost(uint64, tag = "1")]
    pub(super) epoch: u64,
    /// The sequence number of the commit's first part.
    #[prost(uint64, tag = "2")]
    pub(super) from: u64,
    /// The sequence number after the commit's last part with state or output; 0 if there is none.
    #[prost(uint64, tag = "4")]
    pub(super) output_to: u64,
    /// The size of those parts with their rows.
    #[prost(uint64, tag = "5")]
    pub(super) output_bytes: u64,
}

impl QueryRow {
    /// Whether committed parts have to be applied, or changes folded, before the owner may continue.
    #[must_use]
    pub const fn has_pending_output(&self) -> bool {
        self.output_from < self.output_to || self.is_folding
    }

    pub(super) fn new(options: QueryOptions, start_after: u64, created_after: u64) -> Self {
        let progress = Progress { position: start_after, ..Progress::default() };
        Self { progress, options, created_after, ..Self::default() }
    }

    /// Drops the parts of an unfinished commit. Returns at least the bytes that they have counted.
    pub(super) fn discard_staged(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        id: u64,
    ) -> Result<u64, StoreError> {
        let Some(staged) = self.staged.take() else { return Ok(0) };
        discard(buffer, id, staged.from..self.sequence);
        let mut bytes = staged.output_bytes;
        if let Some(mut view) = ViewMeta::find(buffer, id)? {
            bytes += view.abandon(buffer, id);
            view.save(buffer, id);
        }
        Ok(bytes)
    }

    /// The row of a query that is in the roster.
    pub(super) fn load(reader: &dyn Reader, id: u64) -> Result<Self, StoreError> {
        write_buffer::load(reader, &query_key(id))?.ok_or_else(|| miscounted("queries"))
    }
}

/// The number of the entry that created the query with this id.
pub(super) const fn creating_entry(id: u64) -> u64 {
    id % (1 << MEMBER_SHIFT)
}

pub(super) fn trimmed_key(query: u64) -> Key {
    Key::of(Table::QueryTrimmed).u64(query)
}

pub(super) fn query_key(id: u64) -> Key {
    Key::of(Table::Query).u64(id)
}

pub(super) fn state_key(id: u64, key: &[u8]) -> Key {
    Key::of(Table::QueryState).u64(id).raw(key)
}

pub(super) fn output_key(id: u64, sequence: u64) -> Key {
    Key::of(Table::QueryOutput).u64(id).u64(sequence)
}

/// Deletes a dropped query, and schedules the deletion of its rows.
pub(crate) fn remove(buffer: &mut WriteBuffer<'_>, id: u64) {
    buffer.delete(query_key(id));
    buffer.delete(trimmed_key(id));
    view_rows::remove(buffer, id);
}

/// Whether a dropped query still has state, output or the rows of a view. Queries that were created
/// after the entry with this number do not count, so new ones cannot prolong a wait.
pub(crate) fn has_dropped_rows(buffer: &WriteBuffer<'_>, entry: u64) -> Result<bool, StoreError> {
    for row in buffer.scan_prefix(Key::of(Table::View)) {
        let id = Fields::of_key(&row?.0).u64()?;
        if creating_entry(id) <= entry && buffer.get(&query_key(id))?.is_none() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Schedules the deletion of the chunks with these sequence numbers.
pub(super) fn discard(buffer: &mut WriteBuffer<'_>, id: u64, chunks: Range<u64>) {
    if !chunks.is_empty() {
        let key = [id, chunks.start, chunks.end].map(u64::to_be_bytes);
        buffer.set_timer(
            buffer.now.after(SWEEP_INTERVAL),
            TimerKind::QuerySweep,
            key.as_flattened(),
        );
    }
}

/// Handles the timer of [`discard`].
pub(crate) fn sweep(
    buffer: &mut WriteBuffer<'_>,
    key: &[u8],
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::QuerySweep, key);
    let mut fields = Fields::of_value(key);
    let id = fields.u64()?;
    let from = fields.u64()?;
    let to = fields.u64()?;
    let mut rest = from;
    while rest < to.min(from.saturating_add(SWEPT_PER_TIMER)) {
        // The count of a namespace's usage reads each chunk that is deleted.
        if rest > from && buffer.counts_overhead() && is_spent(buffer) {
            break;
        }
        buffer.delete(output_key(id, rest));
        rest += 1;
    }
    discard(buffer, id, rest..to);
    Ok(())
}

/// Handles the timer of a dropped query, or of a view whose commit was abandoned.
pub(crate) fn sweep_view(
    buffer: &mut WriteBuffer<'_>,
    key: &[u8],
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::ViewSweep, key);
    let id = Fields::of_value(key).u64()?;
    view_rows::continue_sweep(buffer, id)?;
    if view_rows::exists(buffer, id)? {
        Ok(())
    } else {
        payers::forget(buffer, Table::QueryState, id)
    }
}
