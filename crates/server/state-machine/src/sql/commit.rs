//! Commits of persistent queries: position, checkpoint and output take effect together.
//!
//! Each command of an owner has the next sequence number, under which its chunk of the checkpoint is
//! stored. A commit that is too large for one entry has several parts. They are staged with their
//! output until the last one arrives; further commands then append that output, a chunk each. Parts
//! of a former owner's unfinished commit are never read, and a timer deletes them.

use bytes::Bytes;
use prost::Message as _;

use super::{
    query_row::{
        CHUNK_OVERHEAD_BYTES, QueryRow, Staged, discard, output_key, query_key, state_key,
    },
    roster::Roster,
    versions, view_commit,
    view_rows::VIEW_CHANGES_MAX,
};
use crate::core::{
    Command, Disk, Error, Policy, Precheck, QuotaCheck, Rate, Record, Require, Requirement, Retry,
    View, WriteBuffer, done, invalid, miscounted,
    rows::{tables::last_number, write_buffer},
    settings::PlantedPanic,
};
use quorate_proto::{
    command::v1::{
        CommitQueries, CommitQuery, Done, Origin, Outcome, Refusal, outcome::Result as Answer,
    },
    event::v1::AppendRequest,
};
use quorate_store::StoreError;
use quorate_types::plant;

/// The most commits that share an entry.
pub const SHARED_COMMITS_MAX: usize = 100;

const POLICY: Policy<'static> = Policy {
    subject: &[],
    retry: Retry::WithoutId,
    disk: Disk::AddsEvents,
    rate: Rate::CountedEarlier,
    quota: QuotaCheck::Enforced,
    precheck: Precheck::None,
    streams: &[],
};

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

/// The owner reads the effect from the state, as it must after an unknown outcome anyway.
impl Command for CommitQuery {
    fn policy(&self) -> Policy<'_> {
        POLICY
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
        view_commit::check_form(self)?;
        // The query's stream is in the state, so the events are checked with a placeholder.
        if self.events.is_empty() { Ok(()) } else { output(self, "any").check() }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, call: &Origin) -> Result<Option<Outcome>, Error> {
        let id = self.query_id;
        let mut roster = Roster::load(buffer)?;
        let Some(at) = roster.queries.iter().position(|query| query.id == id) else {
            return done(Done {});
        };
        let query = &roster.queries[at];
        let mut row = QueryRow::load(buffer, id)?;
        let is_owner = query.epoch == self.epoch;
        plant!(FormerOwnerCommits => let is_owner = true);
        let is_next = row.sequence == self.sequence;
        plant!(CommitAppliedTwice => let is_next = true);
        // A former owner's commit and a repeated one change nothing.
        if !is_owner || !is_next {
            return done(Done {});
        }
        // A command stores the next part, unless the last commit has work left. Then the command
        // must be empty, and does one step of that work.
        let append = if !row.has_pending_output() {
            if !view_commit::store(buffer, &roster, query, &mut row, self)? {
                buffer.save(query_key(id), &row);
                return done(Done {});
            }
            store(buffer, &mut row, self, &query.streams.output)
        } else if !is_empty(self) {
            return Err(invalid("the output of the last commit is not appended yet").into());
        } else if row.is_folding {
            view_commit::fold(buffer, &mut row, id)?;
            None
        } else {
            Some(take_output(buffer, &mut row, id)?)
        };
        if let Some(append) = append {
            let appended = append.apply(buffer, call);
            let is_planted = buffer.config.planted_panic == Some(PlantedPanic::RefusedOutput);
            assert!(appended.is_ok() || !is_planted, "{}", PlantedPanic::MESSAGE);
            // `pause_if_refused` pauses the query.
            appended?;
        }
        row.sequence += 1;
        buffer.save(query_key(id), &row);
        let is_drained = query.draining && !row.has_pending_output();
        let swaps =
            self.progress.is_some() && versions::swap_if_due(buffer, &mut roster, at, &row)?;
        if is_drained {
            roster.queries.iter_mut().filter(|query| query.id == id).for_each(|query| {
                query.draining = false;
                query.disown();
            });
        }
        if is_drained || swaps {
            roster.save(buffer)?;
        }
        done(Done {})
    }
}

impl Command for CommitQueries {
    fn policy(&self) -> Policy<'_> {
        POLICY
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::Node);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        let rows: usize =
            self.commits.iter().map(|part| part.changes.len() + part.events.len()).sum();
        if self.commits.len() > SHARED_COMMITS_MAX || rows > VIEW_CHANGES_MAX {
            return Err(invalid("`commits` has too many commits or rows for one entry"));
        }
        // A part without progress may stand for the whole work of an entry.
        if self.commits.iter().any(|part| part.progress.is_none()) {
            return Err(invalid("each of `commits` must have `progress`"));
        }
        Ok(())
    }

    /// The machine has applied each commit as a command of its own, with the rights of its query.
    fn apply(&self, _: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        done(Done {})
    }
}

fn is_empty(part: &CommitQuery) -> bool {
    part.state.is_empty()
        && part.events.is_empty()
        && part.changes.is_empty()
        && part.log.is_empty()
        && part.progress.is_none()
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
    let id = part.query_id;
    let sequence = row.sequence;
    let is_last = part.progress.is_some();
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
        staged.output_bytes += append.encoded_len() as u64 + 2 * CHUNK_OVERHEAD_BYTES;
    }
    let Some(progress) = part.progress.clone() else {
        row.staged = Some(staged);
        return append;
    };
    if part.full {
        discard(buffer, id, row.chain_from..staged.from);
        row.chain_from = staged.from;
        row.chain_bytes = 0;
    }
    row.chain_bytes += staged.bytes;
    row.output_from = staged.from;
    row.output_to = staged.output_to;
    row.progress = progress;
    row.has_started = true;
    row.omissions = part.omissions.clone().unwrap_or_default();
    row.recovered_at = part.recovered_at;
    row.cursors.clone_from(&part.cursors);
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
        let start = state_key(id, from.max(row.chain_from));
        let end = state_key(id, u64::MAX);
        let mut checkpoint = Vec::new();
        let mut begun = None;
        for stored in self.reader().scan(&start, Some(&end)) {
            let (key, value) = stored?;
            let chunk: Chunk = write_buffer::decode(value)?;
            // Another checkpoint begins, so any earlier chunks were those of an abandoned commit.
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
