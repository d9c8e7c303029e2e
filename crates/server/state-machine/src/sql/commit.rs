//! Commits of persistent queries: position, checkpoint and output take effect together.
//!
//! Each command of an owner has the next sequence number, under which its chunk of the checkpoint is
//! stored. A commit that is too large for one entry has several parts. They are staged with their
//! output until the last one arrives; further commands then append that output, a chunk each. Parts
//! of a former owner's unfinished commit are never read, and a timer deletes them.

use core::ops::Range;

use bytes::Bytes;
use prost::Message as _;

use super::{inputs::trimmed_key, roster::Roster};
use crate::core::{
    Command, Disk, Error, Fields, Key, Policy, Precheck, QuotaCheck, Rate, Record, Require,
    Requirement, Retry, Table, TimerKind, View, WriteBuffer, done, invalid, miscounted,
    rows::{tables::last_number, write_buffer},
    settings::PlantedPanic,
    tenant::payers,
};
use crate::event::sweep::is_spent;
use quorate_proto::{
    command::v1::{CommitQuery, Done, Origin, Outcome, Refusal, outcome::Result as Answer},
    event::v1::AppendRequest,
    sql::v1::{Progress, QueryOptions},
};
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, LogTime, plant};

/// For how many sequence numbers one timer deletes the chunks.
const SWEPT_PER_TIMER: u64 = 64;
/// The pause between two such timers, in log time.
const SWEEP_INTERVAL: Duration = Duration::from_millis(10);
/// The approximate size of a chunk's row without its data, in bytes.
const CHUNK_OVERHEAD_BYTES: u64 = 32;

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
    /// The size of the checkpoints that a new owner loads, in bytes.
    #[prost(uint64, tag = "4")]
    pub chain_bytes: u64,
    /// The sequence number at which these checkpoints start.
    #[prost(uint64, tag = "5")]
    chain_from: u64,
    /// The chunks of committed output that are not appended yet are in `output_from..output_to`.
    #[prost(uint64, tag = "6")]
    output_from: u64,
    #[prost(uint64, tag = "7")]
    output_to: u64,
    #[prost(message, optional, tag = "8")]
    staged: Option<Staged>,
    /// Why the query is paused.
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
}

/// A commit whose last part is missing.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Staged {
    #[prost(uint64, tag = "1")]
    epoch: u64,
    /// The sequence number of the commit's first part.
    #[prost(uint64, tag = "2")]
    from: u64,
    /// The size of the commit's checkpoint so far.
    #[prost(uint64, tag = "3")]
    bytes: u64,
    /// The sequence number after the commit's last part with output; 0 if there is none.
    #[prost(uint64, tag = "4")]
    output_to: u64,
    /// The size of that output with its rows, from level 2 on.
    #[prost(uint64, tag = "5")]
    output_bytes: u64,
}

/// A part of a checkpoint.
#[derive(Clone, PartialEq, prost::Message)]
struct Chunk {
    /// The sequence number of the checkpoint's first part.
    #[prost(uint64, tag = "1")]
    from: u64,
    #[prost(bool, tag = "2")]
    is_last: bool,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

impl QueryRow {
    /// Whether committed output has to be appended before the next commit.
    #[must_use]
    pub const fn has_pending_output(&self) -> bool {
        self.output_from < self.output_to
    }

    pub(super) fn new(options: QueryOptions, created_after: u64) -> Self {
        Self { options, created_after, ..Self::default() }
    }

    /// Drops the parts of an unfinished commit. Returns at least the bytes that they have counted.
    pub(super) fn discard_staged(&mut self, buffer: &mut WriteBuffer<'_>, id: u64) -> u64 {
        let Some(staged) = self.staged.take() else { return 0 };
        discard(buffer, id, staged.from..self.sequence);
        staged.bytes + staged.output_bytes + (self.sequence - staged.from) * CHUNK_OVERHEAD_BYTES
    }

    /// The row of a query that is in the roster.
    pub(super) fn load(reader: &dyn Reader, id: u64) -> Result<Self, StoreError> {
        write_buffer::load(reader, &query_key(id))?.ok_or_else(|| miscounted("queries"))
    }
}

pub(super) fn query_key(id: u64) -> Key {
    Key::of(Table::Query).u64(id)
}

fn state_key(id: u64, sequence: u64) -> Key {
    Key::of(Table::QueryState).u64(id).u64(sequence)
}

fn output_key(id: u64, sequence: u64) -> Key {
    Key::of(Table::QueryOutput).u64(id).u64(sequence)
}

/// The owner reads the effect from the state, as it must after an unknown outcome anyway.
impl Command for CommitQuery {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: &[],
            retry: Retry::WithoutId,
            disk: Disk::AddsEvents,
            rate: Rate::CountedEarlier,
            quota: QuotaCheck::Enforced,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::Node);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.epoch == 0 || self.events.iter().any(|event| !event.id.is_empty()) {
            return Err(invalid("a commit needs an epoch, and its events must have no ids"));
        }
        if self.events.is_empty() { Ok(()) } else { output(self, "any").check() }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, call: &Origin) -> Result<Option<Outcome>, Error> {
        let (id, mut roster) = (self.query_id, Roster::load(buffer)?);
        let Some(query) = roster.queries.iter_mut().find(|query| query.id == id) else {
            return done(Done {});
        };
        let mut row = QueryRow::load(buffer, id)?;
        let is_owner = query.epoch == self.epoch;
        plant!(FormerOwnerCommits => let is_owner = true);
        let is_next = row.sequence == self.sequence;
        plant!(CommitAppliedTwice => let is_next = true);
        if !is_owner || !is_next {
            return done(Done {});
        }
        let append = if !row.has_pending_output() {
            store(buffer, &mut row, self, &query.streams.output)
        } else if self.state.is_empty() && self.events.is_empty() && self.progress.is_none() {
            Some(take_output(buffer, &mut row, id)?)
        } else {
            return Err(invalid("the output of the last commit is not appended yet").into());
        };
        if let Some(append) = append {
            let appended = append.apply(buffer, call);
            let is_planted = buffer.config.planted_panic == Some(PlantedPanic::RefusedOutput);
            assert!(appended.is_ok() || !is_planted, "{}", PlantedPanic::MESSAGE);
            // `pause_if_refused` pauses the query.
            appended?;
        }
        if query.draining && !row.has_pending_output() {
            query.draining = false;
            query.disown();
            roster.save(buffer)?;
        }
        row.sequence += 1;
        buffer.save(query_key(id), &row);
        done(Done {})
    }
}

fn output(part: &CommitQuery, stream: &str) -> AppendRequest {
    AppendRequest { stream: stream.to_owned(), events: part.events.clone(), ..Default::default() }
}

/// Stores a part of a commit. Returns its output if that can be appended at once.
fn store(
    buffer: &mut WriteBuffer<'_>,
    row: &mut QueryRow,
    part: &CommitQuery,
    stream: &str,
) -> Option<AppendRequest> {
    let (id, sequence, is_last) = (part.query_id, row.sequence, part.progress.is_some());
    let mut staged = Staged { epoch: part.epoch, from: sequence, ..Staged::default() };
    plant!(AbandonedPartsKept => staged = row.staged.take().unwrap_or(staged));
    match row.staged.take() {
        Some(begun) if begun.epoch == part.epoch => staged = begun,
        Some(abandoned) => discard(buffer, id, abandoned.from..sequence),
        None => {}
    }
    let chunk = Chunk { from: staged.from, is_last, data: part.state.clone() };
    buffer.save(state_key(id, sequence), &chunk);
    staged.bytes += part.state.len() as u64 + CHUNK_OVERHEAD_BYTES;
    let mut append = (!part.events.is_empty()).then(|| output(part, stream));
    let waits = !is_last || staged.output_to > 0;
    plant!(OutputBeforeCommit => let waits = false);
    if let Some(append) = append.take_if(|_| waits) {
        buffer.save(output_key(id, sequence), &append);
        staged.output_to = sequence + 1;
        if buffer.has_level(2) {
            staged.output_bytes += append.encoded_len() as u64 + 2 * CHUNK_OVERHEAD_BYTES;
        }
    }
    let Some(progress) = part.progress.clone() else {
        row.staged = Some(staged);
        return append;
    };
    if part.full {
        discard(buffer, id, row.chain_from..staged.from);
        (row.chain_from, row.chain_bytes) = (staged.from, 0);
    }
    row.chain_bytes += staged.bytes;
    (row.output_from, row.output_to) = (staged.from, staged.output_to);
    (row.progress, row.has_started) = (progress, true);
    row.commit_time = Some(buffer.time_of_day().to_timestamp());
    append
}

/// Removes the first chunk of committed output.
fn take_output(
    buffer: &mut WriteBuffer<'_>,
    row: &mut QueryRow,
    id: u64,
) -> Result<AppendRequest, StoreError> {
    let end = output_key(id, row.output_to);
    let first = buffer.scan(&output_key(id, row.output_from), Some(&end)).next();
    let (key, value) = first.ok_or_else(|| miscounted("results of a query"))??;
    row.output_from = last_number(&key)? + 1;
    buffer.delete(key);
    write_buffer::decode(value)
}

/// Deletes the rows of a dropped query.
pub(super) fn remove(buffer: &mut WriteBuffer<'_>, id: u64) -> Result<(), StoreError> {
    let row = QueryRow::load(buffer, id)?;
    discard(buffer, id, row.chain_from..row.sequence);
    buffer.delete(query_key(id));
    buffer.delete(trimmed_key(id));
    forget_payer(buffer, id)
}

/// Forgets the namespace of a dropped query after its last chunk.
fn forget_payer(buffer: &mut WriteBuffer<'_>, id: u64) -> Result<(), StoreError> {
    if buffer.get(&query_key(id))?.is_some() {
        return Ok(());
    }
    let first = buffer.scan_prefix(Key::of(Table::QueryState).u64(id)).next().transpose()?;
    if first.is_some() { Ok(()) } else { payers::forget(buffer, Table::QueryState, id) }
}

/// Schedules the deletion of the chunks with these sequence numbers.
fn discard(buffer: &mut WriteBuffer<'_>, id: u64, chunks: Range<u64>) {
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
    let (id, from, to) = (fields.u64()?, fields.u64()?, fields.u64()?);
    let mut rest = from;
    while rest < to.min(from.saturating_add(SWEPT_PER_TIMER)) {
        // The count of a namespace's usage reads each chunk that is deleted.
        if rest > from && buffer.counts_overhead() && is_spent(buffer) {
            break;
        }
        buffer.delete(state_key(id, rest));
        buffer.delete(output_key(id, rest));
        rest += 1;
    }
    discard(buffer, id, rest..to);
    forget_payer(buffer, id)
}

impl View {
    /// What a query has committed; `None` unless `epoch` is that of its current owner.
    pub fn owned_query(&self, id: u64, epoch: u64) -> Result<Option<QueryRow>, StoreError> {
        let roster = Roster::load(self.reader().as_ref())?;
        let owned = roster.queries.iter().any(|query| (query.id, query.epoch) == (id, epoch));
        owned.then(|| QueryRow::load(self.reader().as_ref(), id)).transpose()
    }

    /// A checkpoint of an existing query, and the `from` of the next one. The first has `from` 0.
    pub fn query_checkpoint(
        &self,
        id: u64,
        from: u64,
    ) -> Result<Option<(Vec<u8>, u64)>, StoreError> {
        let row = QueryRow::load(self.reader().as_ref(), id)?;
        let (start, end) = (state_key(id, from.max(row.chain_from)), state_key(id, u64::MAX));
        let (mut checkpoint, mut begun) = (Vec::new(), None);
        for stored in self.reader().scan(&start, Some(&end)) {
            let (key, value) = stored?;
            let chunk: Chunk = write_buffer::decode(value)?;
            if begun.replace(chunk.from) != Some(chunk.from) {
                checkpoint.clear();
            }
            checkpoint.extend_from_slice(&chunk.data);
            if chunk.is_last {
                return Ok(Some((checkpoint, last_number(&key)?.saturating_add(1))));
            }
        }
        Ok(None)
    }
}
