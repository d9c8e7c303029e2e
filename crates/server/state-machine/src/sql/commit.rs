//! Commits of persistent queries: position, state and output take effect together.
//!
//! Each command of an owner has the next sequence number. A commit that is too large for one entry has
//! several parts. Their state and output are staged under those numbers until the last one arrives;
//! further commands then apply them, a part each. Parts of a former owner's unfinished commit are never
//! read, and a timer deletes them.

use bytes::Bytes;
use prost::Message as _;

use super::{
    query_row::{
        CHUNK_OVERHEAD_BYTES, QueryRow, Staged, discard, output_key, query_key, state_key,
    },
    roster::{Assignment, Roster},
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
        CommitQueries, CommitQuery, Done, Origin, Outcome, Refusal, StateChange,
        outcome::Result as Answer,
    },
    event::v1::{AppendRequest, Event},
};
use quorate_store::{Rows, StoreError};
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

/// What a part of a commit does beside the rows of a view. Release 0.2 staged an `AppendRequest`, whose
/// events have the same tag.
#[derive(Clone, PartialEq, prost::Message)]
struct Effects {
    #[prost(message, repeated, tag = "2")]
    events: Vec<Event>,
    #[prost(message, repeated, tag = "1000")]
    state: Vec<StateChange>,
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
        if self.events.is_empty() { Ok(()) } else { output(&self.events, "any").check() }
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
        if !row.has_pending_output() {
            if !view_commit::store(buffer, &roster, query, &mut row, self)? {
                buffer.save(query_key(id), &row);
                return done(Done {});
            }
            if !stage(buffer, &mut row, self) {
                take_effect(buffer, call, query, &self.state_changes, &self.events)?;
            }
        } else if !is_empty(self) {
            return Err(invalid("the output of the last commit is not appended yet").into());
        } else if row.is_folding {
            view_commit::fold(buffer, &mut row, id)?;
        } else {
            let Effects { state, events } = take_staged(buffer, &mut row, id)?;
            take_effect(buffer, call, query, &state, &events)?;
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
        let rows: usize = self
            .commits
            .iter()
            .map(|part| part.changes.len() + part.events.len() + part.state_changes.len())
            .sum();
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
    part.state_changes.is_empty()
        && part.events.is_empty()
        && part.changes.is_empty()
        && part.log.is_empty()
        && part.progress.is_none()
}

fn output(events: &[Event], stream: &str) -> AppendRequest {
    AppendRequest { stream: stream.to_owned(), events: events.to_vec(), ..Default::default() }
}

fn take_effect(
    buffer: &mut WriteBuffer<'_>,
    call: &Origin,
    query: &Assignment,
    state: &[StateChange],
    events: &[Event],
) -> Result<(), Error> {
    for StateChange { key, value } in state {
        match value {
            Some(value) => buffer.put_copy(state_key(query.id, key), value),
            None => buffer.delete(state_key(query.id, key)),
        }
    }
    if !events.is_empty() {
        let appended = output(events, &query.streams.output).apply(buffer, call);
        let is_planted = buffer.config.planted_panic == Some(PlantedPanic::RefusedOutput);
        assert!(appended.is_ok() || !is_planted, "{}", PlantedPanic::MESSAGE);
        // `pause_if_refused` pauses the query.
        appended?;
    }
    Ok(())
}

/// Records a part of a commit. Returns whether its effects wait for further commands.
fn stage(buffer: &mut WriteBuffer<'_>, row: &mut QueryRow, part: &CommitQuery) -> bool {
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
    let waits = !is_last || staged.output_to > 0;
    plant!(OutputBeforeCommit => let waits = false);
    if waits && !(part.events.is_empty() && part.state_changes.is_empty()) {
        let effects = Effects { events: part.events.clone(), state: part.state_changes.clone() };
        buffer.save(output_key(id, sequence), &effects);
        staged.output_to = sequence + 1;
        staged.output_bytes += effects.encoded_len() as u64 + 2 * CHUNK_OVERHEAD_BYTES;
    }
    let Some(progress) = part.progress.clone() else {
        row.staged = Some(staged);
        return waits;
    };
    row.output_from = staged.from;
    row.output_to = staged.output_to;
    row.progress = progress;
    row.has_started = true;
    row.omissions = part.omissions.clone().unwrap_or_default();
    row.recovered_at = part.recovered_at;
    row.cursors.clone_from(&part.cursors);
    row.commit_time = Some(buffer.time_of_day().to_timestamp());
    waits
}

/// Removes the first staged part of the last commit.
fn take_staged(
    buffer: &mut WriteBuffer<'_>,
    row: &mut QueryRow,
    id: u64,
) -> Result<Effects, StoreError> {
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

    /// A row of a query's state. It is that of the last commit unless [`QueryRow::has_pending_output`].
    pub fn query_state_row(&self, id: u64, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.reader().get(&state_key(id, key))
    }

    /// Such rows from `start` until before `end`, from the last one on if `backwards`.
    pub fn query_state_rows(&self, id: u64, start: &[u8], end: &[u8], backwards: bool) -> Rows<'_> {
        let prefix_bytes = state_key(id, b"").len();
        let start = state_key(id, start);
        let end = state_key(id, end);
        let reader = self.reader();
        let rows = if backwards {
            reader.scan_back(&start, Some(&end))
        } else {
            reader.scan(&start, Some(&end))
        };
        Box::new(rows.map(move |row| row.map(|(key, value)| (key.slice(prefix_bytes..), value))))
    }
}
