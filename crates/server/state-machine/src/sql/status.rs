//! Pauses and resumes persistent queries, and reports their status.
//!
//! A query that lacks memory on its node only waits: it gets a new owner, which resumes it when it has the
//! memory. A client's pause ends that wait, so only a client resumes the query afterwards.
//! A client's command acts on a materialized view and on its replacement.

use super::{
    catalog::{check_name, not_found},
    pause::{Pause, pause},
    query_row::{QueryRow, query_key},
    quota,
    roster::{self, Assignment, Roster},
    view_state::hide_quotes,
};
use crate::core::{
    Command, Disk, Error, NO_STREAMS, Policy, Record, Require, Requirement, Retry, View,
    WriteBuffer, done,
    limits::{STREAM_BYTES_MAX, check_size, check_text},
    rows::page::page_size,
    tenant::subject::rights_of_caller,
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{
        CatalogChanged, CommitQuery, Done, Origin, Outcome, PauseQuery, Reason, Refusal,
        ResumeQuery, outcome::Result as Answer,
    },
    refusal,
    sql::v1::{
        ListQueriesRequest, ListQueriesResponse, ObjectKind, QueryOptions, QueryState, QueryStatus,
    },
};
use quorate_store::StoreError;
use quorate_types::plant;

/// The longest reason for a pause, in bytes.
pub const REASON_BYTES_MAX: usize = 2_048;

/// The most events that a query has yet to skip by their positions.
const SKIPS_MAX: usize = 100;

impl Command for PauseQuery {
    fn policy(&self) -> Policy<'_> {
        Policy {
            disk: Disk::UsesReserve,
            ..Policy::control(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(Kind::Sql, &self.name));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)?;
        check_size("`reason`", self.reason.len(), REASON_BYTES_MAX)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        // Only a query's owner names an epoch.
        let is_client = self.epoch == 0;
        let mut changed = false;
        for query in versions(buffer, &self.name, self.query_id)? {
            if !query.paused && (is_client || self.epoch == query.epoch) {
                let waits = self.memory_bytes > 0 && !is_client;
                let how = if waits { Pause::ForMemory(self.memory_bytes) } else { Pause::Draining };
                // Readers recognize a paused view by its reason, so that must not be empty.
                let is_silent = self.reason.is_empty() && query.is_view();
                pause(buffer, query.id, if is_silent { "paused" } else { &self.reason }, how)?;
                changed = true;
            } else if is_client {
                changed |= quota::stop_waiting(buffer, query.id)?;
            }
        }
        done(CatalogChanged { changed, replaced: false })
    }
}

/// The queries with a name; only the one with `id`, unless that is 0.
fn versions(buffer: &WriteBuffer<'_>, name: &str, id: u64) -> Result<Vec<Assignment>, Error> {
    let mut queries = roster::all(buffer)?;
    queries.retain(|query| query.name == name);
    if queries.is_empty() {
        return Err(not_found(ObjectKind::Query, name).into());
    }
    queries.retain(|query| id == 0 || query.id == id);
    Ok(queries)
}

/// Pauses a query if its commit was refused, instead of returning the refusal. Only a refusal of
/// the commit's own form or size goes back to the owner.
pub(crate) fn pause_if_refused(
    buffer: &mut WriteBuffer<'_>,
    commit: &CommitQuery,
    decision: Result<Option<Outcome>, Refusal>,
) -> Result<Option<Outcome>, Error> {
    let Err(refusal) = &decision else { return Ok(decision?) };
    let is_malformed = matches!(refusal.reason(), Reason::InvalidArgument | Reason::TooLarge);
    if is_malformed || buffer.rights.is_some() {
        return Ok(decision?);
    }
    pause_for(buffer, commit, refusal)?;
    done(Done {})
}

/// Undoes a refused commit, and pauses its query.
pub(crate) fn pause_for(
    buffer: &mut WriteBuffer<'_>,
    commit: &CommitQuery,
    refusal: &Refusal,
) -> Result<(), StoreError> {
    let reason = match refusal.metadata.get("erasure_id") {
        // The reason outlasts the erasure, so it must not name the stream.
        Some(id) => &format!(
            "erasure {id} is removing a stream of its output: drop the query, or resume it after \
             that erasure"
        ),
        None => &refusal.message,
    };
    buffer.rollback();
    let is_current =
        |query: &Assignment| (query.id, query.epoch) == (commit.query_id, commit.epoch);
    if let Some(query) = roster::find(buffer, is_current)? {
        tracing::warn!(query = ?query.name, "query paused");
        plant!(ForeignQueryPaused => let query = roster::all(buffer)?.remove(0));
        pause(buffer, query.id, reason, Pause::AtOnce)?;
        quota::wait(buffer, query.id, refusal)?;
    }
    Ok(())
}

impl Command for ResumeQuery {
    fn policy(&self) -> Policy<'_> {
        Policy {
            disk: Disk::UsesReserve,
            ..Policy::control(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(Kind::Sql, &self.name));
        require(Requirement::QueryStreams(&self.name));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let mut changed = false;
        for query in versions(buffer, &self.name, self.query_id)? {
            changed |= resume(buffer, self, query.id)?;
        }
        done(CatalogChanged { changed, replaced: false })
    }
}

/// Returns whether anything has changed.
fn resume(buffer: &mut WriteBuffer<'_>, request: &ResumeQuery, id: u64) -> Result<bool, Error> {
    let mut roster = Roster::load(buffer)?;
    let Some(query) = roster.queries.iter_mut().find(|query| query.id == id) else {
        return Ok(false);
    };
    let mut row = QueryRow::load(buffer, query.id)?;
    if row.is_orphaned {
        // The new version of such a view may still resume.
        let is_replaced =
            roster.queries.iter().any(|other| other.name == request.name && other.id > id);
        return if is_replaced {
            Ok(false)
        } else {
            Err(refusal(Reason::QueryFailed, row.reason).into())
        };
    }
    if request.epoch != 0 {
        // The owner has reserved the memory, so the query stays with it.
        let changed = query.epoch == request.epoch && query.awaited_bytes > 0;
        if changed {
            row.reason.clear();
            buffer.save(query_key(query.id), &row);
            query.awaited_bytes = 0;
            roster.save(buffer)?;
        }
        return Ok(changed);
    }
    let old = row.options;
    let new = request.options.unwrap_or_default();
    row.options = QueryOptions {
        max_state_bytes: None,
        max_memory_bytes: new.max_memory_bytes.or(old.max_memory_bytes),
        skip_trimmed: new.skip_trimmed.or(old.skip_trimmed),
        skip_position: new.skip_position.or(old.skip_position),
        skip_invalid: new.skip_invalid.or(old.skip_invalid),
    };
    if let Some(next) = new.skip_position {
        let unread = row.progress.position + 1..next;
        row.earlier_skips.extend(old.skip_position);
        row.earlier_skips.retain(|position| unread.contains(position));
        if row.earlier_skips.len() >= SKIPS_MAX {
            let message = format!(
                "a query skips at most {SKIPS_MAX} events at once by position: use 'on-error' = 'skip'"
            );
            return Err(refusal(Reason::InvalidArgument, message).into());
        }
    }
    // A query without a user runs as the one that resumes it.
    let (actor, jwt) = query.caller();
    let adopts = buffer.requester().user != 0
        && !rights_of_caller(buffer, &buffer.head, actor, jwt)?.is_known();
    if adopts {
        query.adopt(buffer);
    }
    let changed = query.is_stopped() || adopts || row.options != old;
    if changed {
        plant!(ResumeSkipsBacklog => row.progress.position = buffer.head.position.value());
        row.awaits.clear();
        row.reason.clear();
        buffer.save(query_key(query.id), &row);
        query.paused = false;
        query.draining = false;
        query.awaited_bytes = 0;
        // An owner reads the options once, so they need a new epoch.
        query.disown();
        roster.save(buffer)?;
    }
    Ok(changed)
}

impl View {
    /// The paused queries with their reasons, whatever the viewer may read.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn paused_queries(&self) -> Result<Vec<(Assignment, String)>, StoreError> {
        let reader = self.reader().as_ref();
        let paused = Roster::load(reader)?.queries.into_iter().filter(|query| query.is_stopped());
        paused
            .map(|query| QueryRow::load(reader, query.id).map(|row| (query, row.reason)))
            .collect()
    }

    /// `sql.v1.SqlService/ListQueries`.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of a malformed request.
    pub fn queries(&self, request: &ListQueriesRequest) -> Result<ListQueriesResponse, Error> {
        check_text("page_token", &request.page_token, 0, STREAM_BYTES_MAX)?;
        let reader = self.reader().as_ref();
        let mut roster = Roster::load(reader)?;
        roster.remove_expired(reader)?;
        let last_position = self.head()?.position.value();
        let mut page = ListQueriesResponse { last_position, ..ListQueriesResponse::default() };
        let viewer = self.viewer().filter(|rights| rights.is_restricted());
        let is_visible = |name| viewer.is_none_or(|rights| rights.may_read(Kind::Sql, name));
        for query in &roster.queries {
            if query.name <= request.page_token || !is_visible(&query.name) {
                continue;
            }
            // A view and its replacement share a page, because the token is their name.
            let last = page.queries.last().map(|last| &last.name);
            let is_replacement = last == Some(&query.name);
            if page.queries.len() >= page_size(request.page_size) && !is_replacement {
                page.next_page_token = last.cloned().unwrap_or_default();
                break;
            }
            let mut row = QueryRow::load(reader, query.id)?;
            hide_quotes(self, query, &roster.queries, &mut row)?;
            let view = self.view_status(query.id, is_replacement)?;
            if view.is_some() && row.reason.is_empty() {
                // A view that runs may wait for a paused input.
                row.reason =
                    self.view_state(query.id)?.and_then(|of| of.paused).unwrap_or_default();
            }
            let state = match query.node {
                _ if query.is_stopped() => QueryState::Paused,
                0 => QueryState::Starting,
                _ => QueryState::Running,
            };
            let mut progress = row.progress.clone();
            progress.caught_up &= state == QueryState::Running && !row.has_pending_output();
            let position = view.map_or(progress.position, |view| view.position);
            page.queries.push(QueryStatus {
                omissions: Some(self.omissions(query.id, position)?),
                name: query.name.clone(),
                state: state.into(),
                reason: row.reason,
                node_id: query.node,
                stream: query.streams.output.clone(),
                late_stream: query.streams.late.clone(),
                options: Some(row.options),
                progress: Some(progress),
                checkpoint_bytes: row.progress.state_bytes,
                commit_time: row.commit_time,
                view,
            });
        }
        Ok(page)
    }
}
