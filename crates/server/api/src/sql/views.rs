//! What a SELECT needs of the materialized views that it reads: their rows, and notes on what those lack.
//!
//! A SELECT that ends reads the rows of the state in which it was planned. A live one gets its rows and
//! their changes from `input.rs`.

use core::fmt;
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, Weak},
};

use bytes::Bytes;
use tokio::time::{Duration, Instant, sleep_until};

use crate::{
    auth::{authorizer::Authorizer, principal::Principal},
    call::Call,
    node::Api,
    read::views::result_time_ms,
    sql::notes::{self, Subject},
};
use quorate_persistent_query::Batch;
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Reason, Refusal, ViewChange},
    refusal,
    sql::v1::Progress,
};
use quorate_replica::to_refusal;
use quorate_sql::{ViewInput, ViewRows};
use quorate_state_machine::{Rights, StoredEvent, VIEW_KEY_BYTES_MAX, View};
use quorate_store::StoreError;
use quorate_types::lock;

/// The rows in the first page and in the largest, and their approximate size in bytes. A LIMIT often needs
/// only the first.
const FIRST_PAGE_ROWS: usize = 32;
const PAGE_ROWS_MAX: usize = 1_000;
const PAGE_BYTES: usize = 128 << 10;

/// The least time between two checks of a live query for notes.
const CHECK_INTERVAL: Duration = Duration::from_millis(400);

/// A range of keys of the materialized view with this id.
struct UnreadRange {
    id: u64,
    start: Bytes,
    end: Option<Vec<u8>>,
    is_descending: bool,
}

/// The rows that a SELECT has yet to read, all from one state.
pub(super) struct PinnedRows {
    state: Arc<PinnedState>,
    ranges: VecDeque<UnreadRange>,
    page_rows: usize,
    /// The lowest position of the views.
    pub(super) position: u64,
    /// The log time at that position, in milliseconds since 1970.
    pub(super) log_time_ms: u64,
    life: Duration,
}

/// That state, in which joins also look rows up.
struct PinnedState {
    view: View,
    failure: Mutex<Option<StoreError>>,
}

impl PinnedState {
    fn visit(
        &self,
        id: u64,
        prefix: &[u8],
        is_whole_key: bool,
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<(), StoreError> {
        if prefix.len() > VIEW_KEY_BYTES_MAX {
            return Ok(());
        } else if is_whole_key {
            self.view.view_row(id, prefix)?.map(|row| visit(&row));
            return Ok(());
        }
        // No further column of a key begins with this byte.
        let end = [prefix, &[u8::MAX]].concat();
        let mut next = Some(Bytes::copy_from_slice(prefix));
        while let Some(start) = next {
            let page = self.view.view_rows(id, &start, Some(&end), PAGE_ROWS_MAX, PAGE_BYTES)?;
            next = if page.rows.iter().all(|(_, row)| visit(row)) { page.next } else { None };
        }
        Ok(())
    }
}

impl ViewRows for PinnedState {
    fn look_up(
        &self,
        id: u64,
        prefix: &[u8],
        is_whole_key: bool,
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) -> bool {
        let Err(error) = self.visit(id, prefix, is_whole_key, visit) else { return true };
        *lock(&self.failure) = Some(error);
        false
    }
}

impl PinnedRows {
    /// `None` without inputs. The query must read the rows within `life`.
    pub(super) fn new(
        view: &View,
        inputs: &[ViewInput],
        life: Duration,
    ) -> Result<Option<Self>, Refusal> {
        let mut reached = Vec::new();
        for ViewInput { id, name, .. } in inputs {
            if let Some(state) = view.view_state(*id).map_err(to_refusal)? {
                reached.push((state.position, result_time_ms(view, name, &state)?));
            }
        }
        Ok(reached.into_iter().min().map(|(position, log_time_ms)| Self {
            state: Arc::new(PinnedState { view: view.clone(), failure: Mutex::new(None) }),
            ranges: VecDeque::new(),
            page_rows: FIRST_PAGE_ROWS,
            position,
            log_time_ms,
            life,
        }))
    }

    /// Lets [`PinnedRows::next_page`] read the keys that the query needs of a view.
    pub(super) fn add(&mut self, input: &ViewInput) {
        let ViewInput { id, is_descending, .. } = *input;
        // No key lies between a longer bound and this beginning of it.
        let cut = |key: &Vec<u8>| key[..key.len().min(VIEW_KEY_BYTES_MAX + 1)].to_vec();
        let keys = input.ranges.iter().map(|(start, end)| (cut(start), end.as_ref().map(cut)));
        let mut keys =
            Vec::from_iter(keys.filter(|(start, end)| end.as_ref().is_none_or(|end| start < end)));
        if is_descending {
            keys.reverse();
        }
        self.ranges.extend(keys.into_iter().map(|(start, end)| UnreadRange {
            id,
            start: start.into(),
            end,
            is_descending,
        }));
    }

    /// The next rows as insertions, each with the id of its view; `None` after the last.
    pub(super) fn next_page(&mut self) -> Result<Option<VecDeque<(u64, ViewChange)>>, Refusal> {
        let Some(mut range) = self.ranges.pop_front() else { return Ok(None) };
        let id = range.id;
        let read = if range.is_descending { View::view_rows_back } else { View::view_rows };
        let page = read(
            &self.state.view,
            id,
            &range.start,
            range.end.as_deref(),
            self.page_rows,
            PAGE_BYTES,
        );
        let page = page.map_err(to_refusal)?;
        self.page_rows = PAGE_ROWS_MAX.min(2 * self.page_rows);
        if let Some(next) = page.next {
            if range.is_descending {
                range.end = Some([&next[..], &[0]].concat());
            } else {
                range.start = next;
            }
            self.ranges.push_front(range);
        }
        let position = self.position;
        let insertion = |(_, after)| (id, ViewChange { after, position, ..ViewChange::default() });
        Ok(Some(page.rows.into_iter().map(insertion).collect()))
    }

    pub(super) fn for_lookups(&self) -> Arc<dyn ViewRows> {
        self.state.clone()
    }

    /// Why a lookup has failed, if one has.
    pub(super) fn take_failure(&self) -> Option<Refusal> {
        lock(&self.state.failure).take().map(to_refusal)
    }

    /// Completes if these rows still exist at the end of their life. Their state keeps replaced rows in
    /// memory and on disk, so a client that stops reading must not hold it indefinitely.
    pub(super) fn expiry(&self) -> impl Future<Output = Refusal> + use<> {
        let life = self.life;
        let held = Arc::downgrade(&self.state);
        let end = Instant::now() + life;
        async move {
            sleep_until(end).await;
            if Weak::strong_count(&held) == 0 {
                core::future::pending::<()>().await;
            }
            let message = format!(
                "the rows of the materialized view were not read in {life:?}: read faster, select by \
                 the key, or use the pages of GetRows"
            );
            refusal(Reason::DeadlineExceeded, message).with("exceeded", "--view-timeout")
        }
    }
}

impl fmt::Debug for PinnedRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PinnedRows").field("position", &self.position).finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct WatchedView {
    id: u64,
    name: String,
    /// Its position at the last check, and the subjects of its notes then.
    position: Option<u64>,
    subjects: Vec<Subject>,
}

/// Follows the inputs of a SELECT with its caller's rights. It reports once what the views lack, and
/// authorizes the streams of topics.
#[derive(Debug)]
pub(super) struct InputMonitor {
    auth: Arc<Authorizer>,
    principal: Principal,
    rights: Option<Arc<Rights>>,
    views: Vec<WatchedView>,
    checked: Instant,
    /// The late and the skipped events of all views.
    late: u64,
    skipped: u64,
}

impl InputMonitor {
    pub(super) fn new(api: &Api, call: &Call, inputs: &[ViewInput]) -> Self {
        let watched = |input: &ViewInput| WatchedView {
            id: input.id,
            name: input.name.clone(),
            position: None,
            subjects: Vec::new(),
        };
        Self {
            auth: Arc::clone(&api.auth),
            principal: call.principal.clone(),
            rights: None,
            views: inputs.iter().map(watched).collect(),
            checked: Instant::now(),
            late: 0,
            skipped: 0,
        }
    }

    /// The notes that are new since the last check.
    pub(super) fn notes(&mut self, view: &View) -> Result<Vec<String>, Refusal> {
        let mut new = Vec::new();
        self.late = 0;
        self.skipped = 0;
        for WatchedView { id, name, position, subjects } in &mut self.views {
            let Some(state) = view.view_state(*id).map_err(to_refusal)? else { continue };
            // A live query also gets the rows of a failure that began and ended between two checks.
            let since = position.replace(state.position).unwrap_or(state.position);
            let omissions = view.omissions(*id, since).map_err(to_refusal)?;
            self.late += omissions.late;
            self.skipped += omissions.skipped;
            let reported = core::mem::take(subjects);
            for (subject, note) in notes::of_view(name, &state, &omissions) {
                subjects.push(subject);
                if !reported.contains(&subject) {
                    new.push(note);
                }
            }
        }
        Ok(new)
    }

    /// The note for a query that ends, if its views were at different positions at the last check.
    pub(super) fn positions_note(&self) -> Option<String> {
        let positions = self.views.iter().filter_map(|view| Some((view.position?, &view.name)));
        let (lowest, behind) = positions.clone().min()?;
        let (highest, ahead) = positions.max()?;
        if lowest == highest {
            return None;
        }
        Some(format!(
            "materialized view {behind:?} is at position {lowest}, but {ahead:?} at {highest}; for the \
             result of one position, make this query a materialized view"
        ))
    }

    /// As [`InputMonitor::notes`], for the newest state and the caller's present rights, if a check is due.
    pub(super) fn due_notes(&mut self) -> Vec<String> {
        if self.views.is_empty() || self.checked.elapsed() < CHECK_INTERVAL {
            return Vec::new();
        }
        self.checked = Instant::now();
        let view = self.auth.node.view();
        let rights = self.auth.rights(&view, &self.principal, None);
        // The query's guard and input report any failure.
        rights.and_then(|rights| self.notes(&view.for_viewer(rights))).unwrap_or_default()
    }

    pub(super) fn has_paused_view(&self) -> bool {
        self.views.iter().any(|view| view.subjects.contains(&Subject::Paused))
    }

    /// Adds the counts of the views to those of the query.
    pub(super) const fn complete(&self, progress: &mut Progress) {
        progress.late += self.late;
        progress.skipped += self.skipped;
    }

    /// Checks the grants on the streams of a batch. The query's guard does so only when permissions change,
    /// but a name also selects other streams when its topic is created, grows or is deleted.
    pub(super) fn authorize(&mut self, batch: &Batch) -> Result<(), Refusal> {
        let rights =
            self.auth.rights(&self.auth.node.view(), &self.principal, self.rights.as_ref())?;
        let rights = self.rights.insert(rights);
        // The guard ends the query of an unknown caller, with the better reason.
        if !rights.is_restricted() || !rights.is_known() {
            return Ok(());
        }
        let partitions = batch.partitions.all().iter().map(|partition| partition.stream.as_str());
        let mut streams = partitions.chain(batch.events.iter().map(StoredEvent::stream));
        let Some(stream) = streams.find(|stream| !rights.may_read(Kind::Stream, stream)) else {
            return Ok(());
        };
        let user = rights.user();
        let message = format!(
            "user {user:?} lacks the grant read stream {stream:?}, which the query now needs"
        );
        Err(refusal(Reason::PermissionDenied, message).with("user", user))
    }
}
