//! The owner of a persistent query: processes events over its stored state, and commits.
//!
//! The owner never looks at the outcome of a proposal. It proposes the same command until the state
//! shows the next sequence number or another epoch, which covers refusals and unknown outcomes
//! alike. After an error it starts again at its last commit, commits the results of the steps
//! before the failing one, and pauses the query.

use std::sync::Arc;

use crate::{
    batch::{Batch, ViewReader},
    definitions::Definitions,
    events::EventReader,
    outbox::EntrySize,
    run::{Failure, Run},
    state_rows::StateRows,
};
use quorate_proto::command::v1::{CommitQuery, PauseQuery, command::Op};
use quorate_sql::{Counts, Pace, SEMANTICS};
use quorate_state_machine::{Assignment, ChunkWriter, QueryRow, REASON_BYTES_MAX, View};
use quorate_store::StoreError;
use quorate_types::{Duration, Instant};

/// The shortest time between two commits that do not fill an entry. A materialized view that has
/// processed all its input commits at once.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two commits if the query has only skipped events that it does not
/// select.
const IDLE_COMMIT_INTERVAL: Duration = Duration::from_secs(30);

/// What the caller does before the next [`Owner::step`].
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it is returned, and never stored")]
pub enum OwnerStep {
    /// Nothing; other queries may run.
    Continue,
    /// Passes the next events through [`Owner::views`] to [`Owner::deliver`], if there are any in time.
    Read {
        /// The position after which the events start. The position goes back after an error.
        after: u64,
        /// When the next step is due even without events.
        until: Option<Instant>,
        /// Whether the events may come from the feed. Otherwise the feed could have events after
        /// this position that were deleted before the query was created.
        from_feed: bool,
    },
    /// Proposes a command, and waits until this node has applied it or some time has passed.
    Propose(Op),
    /// Drops the owner: the query was paused, dropped or assigned again.
    Stop,
}

/// Runs a query for one epoch. There must never be two owners with the same epoch.
#[derive(Debug)]
pub struct Owner {
    of: Assignment,
    size: EntrySize,
    run: Option<Run>,
    state: Arc<StateRows>,
    cache_bytes: usize,
    /// The command that the state does not show yet.
    proposed: Option<CommitQuery>,
    /// While parts of a commit are left: what only its last part has. It is empty while the first
    /// parts of a large step are staged.
    committing: Option<CommitQuery>,
    /// Whether such parts wait for their last one. A replay would add them again.
    has_staged: bool,
    committed_at: Option<Instant>,
    failure: Option<Failure>,
    pace: Pace,
    /// An empty writer, of which each run gets a copy.
    writer: ChunkWriter,
}

impl Owner {
    /// The owner of a query in this node's share.
    #[must_use]
    pub fn new(of: Assignment, size: EntrySize) -> Self {
        Self {
            state: Arc::new(StateRows::new(of.id)),
            cache_bytes: 0,
            of,
            size,
            run: None,
            proposed: None,
            committing: None,
            has_staged: false,
            committed_at: None,
            failure: None,
            pace: Pace::default(),
            writer: ChunkWriter::default(),
        }
    }

    /// Reports the work of each step to `pace`. If `pace` interrupts the step, drop the owner.
    #[must_use]
    pub fn paced(self, pace: Pace) -> Self {
        Self { pace, ..self }
    }

    /// Compresses the changelog of a view with `compress`, which [`ChunkWriter::new`] describes.
    #[must_use]
    pub fn compressing(self, compress: fn(&[u8]) -> Vec<u8>) -> Self {
        Self { writer: ChunkWriter::new(compress), ..self }
    }

    /// Sets how many bytes of unchanged state stay in memory from the next step on; at first none.
    pub const fn set_cache_bytes(&mut self, bytes: usize) {
        self.cache_bytes = bytes;
    }

    /// Does a bounded amount of work. `view` is never older than in the last call, or than the one
    /// that showed the assignment.
    ///
    /// # Errors
    /// If the store cannot be read. The step may be repeated.
    pub fn step(&mut self, now: Instant, view: &View) -> Result<OwnerStep, StoreError> {
        let Some(row) = view.owned_query(self.of.id, self.of.epoch)? else {
            return Ok(OwnerStep::Stop);
        };
        if self.proposed.is_some() {
            // The interval counts from the end of a commit. Otherwise a long wait for the log would make
            // the next commit small, and so add to the wait.
            self.committed_at = Some(now);
        }
        if let Some(part) = self.next_part(&row) {
            return Ok(OwnerStep::Propose(Op::CommitQuery(part)));
        }
        if let Some(failure) =
            self.failure.as_ref().filter(|of| self.has_staged || of.after <= row.progress.position)
        {
            self.run = None;
            return Ok(OwnerStep::Propose(Self::pause(&self.of, &failure.reason, 0)));
        }
        let had_staged = self.has_staged;
        self.state.open(view);
        let step = self.work(now, view, &row);
        if let Err(error) = self.state.close() {
            // The run has missed rows of its state. The next one starts at the last commit, unless parts
            // are staged: only another epoch discards those.
            self.run = None;
            self.committing = None;
            self.has_staged = had_staged;
            self.failure = had_staged.then(|| Failure {
                after: Failure::AT_LAST_COMMIT,
                reason: format!(
                    "its state could not be read during a large step: {error}; resume it"
                ),
            });
            return Err(error);
        }
        step
    }

    /// Processes some input, and begins a commit if that is due.
    fn work(&mut self, now: Instant, view: &View, row: &QueryRow) -> Result<OwnerStep, StoreError> {
        let Some(run) = &mut self.run else {
            self.plan(view, row)?;
            return Ok(OwnerStep::Continue);
        };
        if run.has_imported() {
            self.commit(row);
            return Ok(OwnerStep::Continue);
        }
        run.engine.evict(self.cache_bytes);
        let last = self.failure.as_ref().map(|failure| failure.after);
        if let Err(mut failure) = run.process(self.size, last) {
            // The changes of a view can fail without a later position.
            if last.is_some_and(|last| failure.after >= last) {
                failure.after = Failure::AT_LAST_COMMIT;
            }
            self.run = None;
            self.failure = Some(failure);
            return Ok(OwnerStep::Continue);
        }
        if run.must_stage(self.size) {
            run.outbox.changes.seal();
            self.committing = Some(CommitQuery::default());
            self.has_staged = true;
            return Ok(OwnerStep::Continue);
        }
        run.update_omissions();
        let must_commit = self.has_staged
            || last == Some(run.position)
            || (has_changes(run, row) && run.is_full(self.size));
        let interval = commit_interval(&self.of, run, row, view, must_commit)?;
        let until = interval.map(|interval| self.committed_at.map_or(now, |at| at.after(interval)));
        if until.is_some_and(|due| due <= now) {
            self.commit(row);
        } else if run.batch.is_none() {
            let after = run.open.unwrap_or(run.position);
            return Ok(OwnerStep::Read { after, until, from_feed: after >= row.created_after });
        }
        Ok(OwnerStep::Continue)
    }

    fn commit(&mut self, row: &QueryRow) {
        match self.run.as_mut().map(|run| run.commit(row)).transpose() {
            Ok(last_part) => self.committing = last_part,
            Err(failure) => self.failure = Some(failure),
        }
        self.has_staged = false;
    }

    /// Takes the events that [`OwnerStep::Read`] has asked for.
    pub fn deliver(&mut self, batch: Batch) {
        if let Some(Err(mut failure)) = self.run.as_mut().map(|run| run.accept(batch)) {
            if let Some(first) = &self.failure {
                failure.reason = format!("{}; also, {}", first.reason, failure.reason);
            }
            self.failure = Some(failure);
        }
    }

    /// The events that [`OwnerStep::Read`] asks for.
    #[must_use]
    pub fn events(&self) -> EventReader {
        self.run.as_ref().map(|run| EventReader::new(&run.query)).unwrap_or_default()
    }

    /// The reader that adds the changes of views to those events.
    #[must_use]
    pub fn views(&self) -> ViewReader {
        self.run.as_ref().map(|run| run.views.clone()).unwrap_or_default()
    }

    /// Whether [`OwnerStep::Read`] also asks for batches that only have a later log time.
    #[must_use]
    pub fn follows_log_time(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.engine.follows_log_time())
    }

    /// What the query has done since its first event; `None` while it has no engine.
    #[must_use]
    pub fn counts(&self) -> Option<Counts> {
        self.run.as_ref().map(|run| run.engine.counts())
    }

    /// The approximate size of the cached state and of the current commit, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.run.as_ref().map_or(0, |run| run.memory_bytes() + run.engine.plan_bytes())
    }

    /// The command that pauses a query at its last commit, unless it has another owner by then.
    /// With `memory_bytes`, its next owner resumes it when it has that much memory.
    #[must_use]
    pub fn pause(of: &Assignment, reason: &str, memory_bytes: u64) -> Op {
        Op::PauseQuery(PauseQuery {
            name: of.name.clone(),
            reason: reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned(),
            epoch: of.epoch,
            request_id: String::new(),
            memory_bytes,
            query_id: if of.is_view() { of.id } else { 0 },
        })
    }

    /// The command with the state's sequence number, unless the last commit is complete.
    fn next_part(&mut self, row: &QueryRow) -> Option<CommitQuery> {
        // A part is done once the state shows a later sequence number.
        self.proposed.take_if(|part| part.sequence < row.sequence);
        if self.proposed.is_none() {
            let mut part = CommitQuery::default();
            if !row.has_pending_output() {
                // The outbox is proposed only during a commit.
                self.committing.as_ref()?;
                let outbox = &mut self.run.as_mut()?.outbox;
                part = outbox.take_part(self.size);
                if outbox.is_empty() {
                    let CommitQuery { state_changes, events, changes, log, .. } = part;
                    part = CommitQuery {
                        state_changes,
                        events,
                        changes,
                        log,
                        ..self.committing.take()?
                    };
                }
            }
            part.query_id = self.of.id;
            part.epoch = self.of.epoch;
            part.sequence = row.sequence;
            self.proposed = Some(part);
        }
        self.proposed.clone()
    }

    fn plan(&mut self, view: &View, row: &QueryRow) -> Result<(), StoreError> {
        let definition = view.definition_of_query(&self.of)?.unwrap_or_default();
        if definition.semantics != SEMANTICS {
            let reason = other_semantics(&self.of, definition.semantics);
            self.failure = Some(Failure { after: Failure::AT_LAST_COMMIT, reason });
            return Ok(());
        }
        match Definitions::read(view)?.paced(self.pace.clone()).into_query(definition) {
            Ok(query) => {
                let is_filling = view.view_state(self.of.id)?.is_some_and(|state| !state.is_ready);
                let mut run = Run::new(self.of.clone(), query, row, is_filling, self.pace.clone());
                run.outbox.changes.writer = self.writer.clone();
                match run.attach(view, self.state.clone())? {
                    Ok(()) => self.run = Some(run),
                    Err(failure) => self.failure = Some(failure),
                }
            }
            Err(error) => {
                let reason = format!("this version of Quorate cannot run the statement: {error}");
                self.failure = Some(Failure { after: Failure::AT_LAST_COMMIT, reason });
            }
        }
        Ok(())
    }
}

/// Whether the run has output, or has processed input, since the commit that `row` shows.
fn has_changes(run: &Run, row: &QueryRow) -> bool {
    !run.outbox.is_empty()
        || run.omissions != row.omissions
        || run.engine.counts().events != row.progress.events
        || run.views.cursors() != row.cursors
}

/// How long after the last commit the next one is due. None if none is needed, or none is possible
/// because a step is processed only in part.
fn commit_interval(
    query: &Assignment,
    run: &Run,
    row: &QueryRow,
    view: &View,
    must_commit: bool,
) -> Result<Option<Duration>, StoreError> {
    let is_news = has_changes(run, row) || (run.caught_up && !row.progress.caught_up);
    let is_prompt = query.is_view() && run.is_drained;
    let interval = if !run.can_commit() {
        None
    } else if must_commit {
        Some(Duration::ZERO)
    } else if is_news {
        Some(if is_prompt { Duration::ZERO } else { COMMIT_INTERVAL })
    } else if run.position == row.progress.position {
        None
    } else if query.is_view() {
        // Without a commit, the view includes everything before the next event of its streams.
        let state = view.view_state(query.id)?;
        let is_behind = state.is_some_and(|of| !of.is_ready || of.position < run.position);
        is_behind.then_some(if is_prompt { Duration::ZERO } else { COMMIT_INTERVAL })
    } else if view.query_trimmed(query.id)? > row.progress.position
        || run.lacks_tombstone(row.removed_tombstone, row.progress.position)
    {
        // The next owner could not know that the deleted events were of other types.
        Some(COMMIT_INTERVAL)
    } else {
        Some(IDLE_COMMIT_INTERVAL)
    };
    Ok(interval)
}

/// The reason to pause a query of other semantics, with the statements that rebuild it.
fn other_semantics(query: &Assignment, stored: u32) -> String {
    // A stored 0 means version 1.
    let version = stored.max(1);
    let name = query.name.replace('`', "``");
    let steps = if query.is_view() {
        format!(
            "SHOW CREATE MATERIALIZED VIEW `{name}`, and run that with CREATE OR REPLACE \
             MATERIALIZED VIEW"
        )
    } else {
        format!(
            "SHOW CREATE QUERY `{name}`, run DROP QUERY `{name}`, and run the statement again with \
             a new output stream, because the new query does not retract the old one's results"
        )
    };
    format!(
        "it was created with SQL semantics {version}, but this version of Quorate runs only \
         semantics {SEMANTICS}; to rebuild it, get its statement with {steps}"
    )
}
