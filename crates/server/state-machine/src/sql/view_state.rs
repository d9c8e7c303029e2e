//! Reads of materialized views: their rows, their changes, and the position that they include.
//!
//! A view *includes* each position before the first input that it lacks, also through other views. So
//! the events of other streams need no commit. No read here checks the grant on the view itself.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    query_row::QueryRow,
    roster::{self, Assignment, Needs},
    sources::require_source,
    view_log,
    view_rows::{KeyBounds, ViewMeta, ViewPage},
};
use crate::core::{
    Error, Names, RequiredAccess, Requirement, Requires as _, Rights, View, catch_refusal,
    rows::block::Block,
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::ViewChange,
    sql::v1::ViewStatus,
};
use quorate_store::{Reader, StoreError};
use quorate_types::Duration;

/// How far a materialized view is, and how large.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ViewState {
    /// The view's rows are the result of the events up to and including this position.
    pub position: u64,
    /// The same, or less while it lacks what time has changed in an input view at that position.
    pub settled: u64,
    /// Until it is ready: how many of the positions from before its creation it has read, from 0 to 99.
    pub filled_percent: u32,
    /// The log time of its last commit, in milliseconds since 1970; 0 before the first.
    pub log_time_ms: u64,
    /// Whether it has caught up with the events from before its creation.
    pub is_ready: bool,
    /// Why it is paused, or is behind a paused view of its input, as far as the viewer may know that.
    pub paused: Option<String>,
    /// The number of its oldest retained change.
    pub first_change: u64,
    /// The number of its next change.
    pub next_change: u64,
    /// The number of its rows.
    pub rows: u64,
    /// The size of their keys and their JSON, in bytes.
    pub bytes: u64,
}

/// Hides the texts that may quote the input of a query from a viewer that may not read all of it.
pub(super) fn hide_quotes(
    view: &View,
    query: &Assignment,
    all: &[Assignment],
    row: &mut QueryRow,
) -> Result<(), StoreError> {
    let Some(viewer) = view.viewer().filter(|rights| rights.is_restricted()) else { return Ok(()) };
    if row.reason.is_empty() && row.progress.last_skipped.is_empty() {
        return Ok(());
    }
    let mut verdict = Ok(());
    Needs(query, all).requires(&mut |requirement| match requirement {
        _ if verdict.is_err() => {}
        Requirement::Grant(wanted) if wanted.access == Access::Read => {
            verdict = viewer.require(&wanted).map_err(Into::into);
        }
        Requirement::Source(name) => verdict = require_quoted(view, viewer, name),
        _ => {}
    });
    let Err(denial) = catch_refusal(verdict)? else { return Ok(()) };
    for text in [&mut row.reason, &mut row.progress.last_skipped] {
        if !text.is_empty() {
            *text = format!("hidden, because {}", denial.message);
        }
    }
    if query.is_view() && !row.awaits.is_empty() {
        row.reason =
            "its namespace has reached a quota; it resumes once that is raised, or bytes are free"
                .to_owned();
    }
    Ok(())
}

fn require_quoted(view: &View, viewer: &Rights, name: &str) -> Result<(), Error> {
    require_source(view.reader().as_ref(), viewer, name)?;
    for stream in view.quoted_streams(name)? {
        viewer.require(&RequiredAccess::new(Access::Read, Kind::Stream, Names::exact(&stream)))?;
    }
    Ok(())
}

/// The position before the first input that a view lacks, at most `last`. That can be before its last
/// commit, because time changes an input view without a new position. `known` has the results for the
/// views that were visited, since many ways may lead to one.
pub(super) fn settled(
    reader: &dyn Reader,
    view: &ViewMeta,
    row: &QueryRow,
    last: u64,
    known: &mut BTreeMap<u64, u64>,
) -> Result<u64, StoreError> {
    let committed = row.progress.position;
    if !view.is_whole || view.lacks_cursor {
        return Ok(committed);
    }
    // The view is current up to its first unread event; `first_input` is 0 if there is none.
    let mut position = view.first_input.checked_sub(1).unwrap_or(last);
    for cursor in &row.cursors {
        let id = cursor.view_id;
        let input =
            ViewMeta::find(reader, id)?.filter(|input| input.first_change <= cursor.next_change);
        let Some(input) = input else { return Ok(committed) };
        let through = if cursor.next_change < input.totals.next_change {
            // A limit of 0 bytes reads exactly one change.
            let unread =
                view_log::read(reader, id, cursor.next_change..input.totals.next_change, 0)?;
            unread.first().map_or(0, |change| change.position.saturating_sub(1))
        } else if let Some(&through) = known.get(&id) {
            through
        } else {
            let through = settled(reader, &input, &QueryRow::load(reader, id)?, last, known)?;
            *known.entry(id).or_insert(through)
        };
        position = position.min(through);
    }
    Ok(position)
}

impl View {
    /// The state of a materialized view; `None` if it was dropped or replaced.
    pub fn view_state(&self, id: u64) -> Result<Option<ViewState>, StoreError> {
        let reader = self.reader().as_ref();
        let Some(view) = ViewMeta::find(reader, id)? else { return Ok(None) };
        let mut row = QueryRow::load(reader, id)?;
        let last = self.head()?.position.value();
        let settled = settled(reader, &view, &row, last, &mut BTreeMap::new())?;
        let position = settled.max(row.progress.position);
        let viewer = self.viewer().filter(|rights| rights.is_restricted());
        if viewer.is_some() && !row.reason.is_empty() {
            let all = roster::all(reader)?;
            if let Some(query) = all.iter().find(|query| query.id == id) {
                hide_quotes(self, query, &all, &mut row)?;
            }
        }
        let is_ready = view.is_whole && row.progress.position >= row.created_after;
        if row.reason.is_empty() && (settled < last || !is_ready) {
            row.reason = self.paused_input(id, &view, &row)?.unwrap_or_default();
        }
        let time = row.progress.log_time.or(row.commit_time).unwrap_or_default();
        let millis =
            time.seconds.saturating_mul(1_000).saturating_add((time.nanos / 1_000_000).into());
        let percent =
            u128::from(row.progress.position) * 100 / u128::from(row.created_after.max(1));
        Ok(Some(ViewState {
            position,
            filled_percent: if is_ready { 0 } else { percent.min(99) as u32 },
            settled,
            log_time_ms: millis.try_into().unwrap_or(0),
            is_ready,
            paused: Some(row.reason).filter(|reason| !reason.is_empty()),
            first_change: view.first_change,
            next_change: view.totals.next_change,
            rows: view.totals.rows,
            bytes: view.totals.bytes,
        }))
    }

    /// Describes a paused view that a view reads, directly or not. Each view is visited once.
    fn paused_input(
        &self,
        id: u64,
        view: &ViewMeta,
        row: &QueryRow,
    ) -> Result<Option<String>, StoreError> {
        let reader = self.reader().as_ref();
        let mut all = None::<Vec<Assignment>>;
        let mut inputs =
            |id: u64, view: &ViewMeta, row: &QueryRow| -> Result<Vec<u64>, StoreError> {
                // The cursors name all input views, so the roster need not be read.
                if view.is_whole && !view.lacks_cursor {
                    return Ok(row.cursors.iter().map(|cursor| cursor.view_id).collect());
                }
                if all.is_none() {
                    all = Some(roster::all(reader)?);
                }
                let query = all.iter().flatten().find(|query| query.id == id);
                Ok(query.map(|query| query.streams.input_views.clone()).unwrap_or_default())
            };
        let mut pending = inputs(id, view, row)?;
        let mut visited = BTreeSet::new();
        while let Some(id) = pending.pop() {
            if visited.insert(id)
                && let Some(view) = ViewMeta::find(reader, id)?
            {
                let row = QueryRow::load(reader, id)?;
                if !row.reason.is_empty() {
                    return self.describe_paused_input(id, row).map(Some);
                }
                pending.extend(inputs(id, &view, &row)?);
            }
        }
        Ok(None)
    }

    /// The name and the reason are only for a viewer that could get them from the input itself.
    fn describe_paused_input(&self, id: u64, mut row: QueryRow) -> Result<String, StoreError> {
        let all = roster::all(self.reader().as_ref())?;
        let viewer = self.viewer().filter(|rights| rights.is_restricted());
        let is_visible = |name: &str| viewer.is_none_or(|rights| rights.may_read(Kind::Sql, name));
        let Some(query) = all.iter().find(|query| query.id == id && is_visible(&query.name)) else {
            return Ok("it waits for a paused materialized view of its input".to_owned());
        };
        hide_quotes(self, query, &all, &mut row)?;
        Ok(format!("it waits for the paused materialized view {:?}: {}", query.name, row.reason))
    }

    /// The age of the first event after the position that a view includes; zero if there is none.
    pub fn view_lag(&self, id: u64) -> Result<Duration, StoreError> {
        let Some(state) = self.view_state(id)? else { return Ok(Duration::ZERO) };
        let now_ms = self.head()?.time_of_day().as_millis();
        let next = Block::first_in(self.reader().as_ref(), state.position + 1..u64::MAX)?;
        let age_ms = next.map_or(0, |next| now_ms.saturating_sub(next.record_time().as_millis()));
        Ok(Duration::from_millis(age_ms))
    }

    pub(super) fn view_status(
        &self,
        id: u64,
        replacement: bool,
    ) -> Result<Option<ViewStatus>, StoreError> {
        let Some(ViewState { rows, bytes, position, is_ready: ready, filled_percent, .. }) =
            self.view_state(id)?
        else {
            return Ok(None);
        };
        let lag = self.view_lag(id)?.try_into().ok();
        Ok(Some(ViewStatus { rows, bytes, position, lag, ready, replacement, filled_percent }))
    }

    /// The first rows of a view whose encoded keys are from `start` until before `end`, up to `rows_max`
    /// and about `bytes_max`. A page may be empty although it is not the last.
    pub fn view_rows(
        &self,
        id: u64,
        start: &[u8],
        end: Option<&[u8]>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<ViewPage, StoreError> {
        let reader = self.reader().as_ref();
        let Some(view) = ViewMeta::find(reader, id)? else { return Ok(ViewPage::default()) };
        view.page(reader, id, KeyBounds { start, end, backwards: false }, rows_max, bytes_max)
    }

    /// Like [`View::view_rows`], from the last row on. The next page ends with the key [`ViewPage::next`].
    pub fn view_rows_back(
        &self,
        id: u64,
        start: &[u8],
        end: Option<&[u8]>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<ViewPage, StoreError> {
        let reader = self.reader().as_ref();
        let Some(view) = ViewMeta::find(reader, id)? else { return Ok(ViewPage::default()) };
        view.page(reader, id, KeyBounds { start, end, backwards: true }, rows_max, bytes_max)
    }

    /// The row of a view with this encoded key, as JSON.
    pub fn view_row(&self, id: u64, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let reader = self.reader().as_ref();
        ViewMeta::find(reader, id)?.map_or(Ok(None), |view| view.row(reader, id, key))
    }

    /// The committed changes of a view from a number on, up to about `bytes_max`, but at least one.
    /// There are none if that number was trimmed: see [`ViewState::first_change`].
    pub fn view_changes(
        &self,
        id: u64,
        from: u64,
        bytes_max: usize,
    ) -> Result<Vec<ViewChange>, StoreError> {
        let reader = self.reader().as_ref();
        match ViewMeta::find(reader, id)? {
            Some(view) if (view.first_change..view.totals.next_change).contains(&from) => {
                view_log::read(reader, id, from..view.totals.next_change, bytes_max)
            }
            _ => Ok(Vec::new()),
        }
    }
}
