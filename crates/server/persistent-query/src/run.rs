//! The engine of a persistent query, with its position and its output since the last commit.
//!
//! It commits only between two steps. A query that writes a stream takes the first copy of its views as one
//! step, because their rows never existed in part. So does a view whose declared key is checked.

use std::sync::Arc;

use crate::{
    batch::{Batch, Item, ViewReader, ViewUpdate},
    convert,
    options::limits,
    outbox::{EntrySize, Outbox, view_change},
    partitions::Partitions,
};
use quorate_proto::{
    command::v1::CommitQuery,
    sql::v1::{Omissions, QueryOptions},
};
use quorate_sql::{Backend, Engine, Pace, Pushed, Query, RunError};
use quorate_state_machine::{Assignment, QueryRow, SKIPPED_POSITIONS_KEPT, StoredEvent, View};
use quorate_store::StoreError;

/// The maximum number of items that one call processes.
const ITEMS_PER_CALL: usize = 512;

/// The output of a step is staged once it takes the memory of this many entries.
const STAGED_ENTRIES: usize = 8;

/// Why a query cannot continue.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The results of the events up to this position are committed before the query pauses.
    pub(crate) after: u64,
    pub(crate) reason: String,
}

impl Failure {
    /// The value of `after` with which the query pauses at its last commit.
    pub(crate) const AT_LAST_COMMIT: u64 = 0;
}

#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) query: Query,
    pub(crate) engine: Engine,
    pub(crate) outbox: Outbox,
    /// All events up to this position were processed.
    pub(crate) position: u64,
    /// The step that was last begun.
    step: u64,
    /// While that step is processed in part: the position that its further items have.
    pub(crate) open: Option<u64>,
    /// The position of the last event that the engine has got.
    last_event: u64,
    /// Whether it is a materialized view that has no readers yet.
    is_filling: bool,
    /// Whether it withholds its results until it has copied its views.
    is_copying: bool,
    partitions: Option<Partitions>,
    /// As [`QueryRow::omissions`] and [`QueryRow::recovered_at`].
    pub(crate) omissions: Omissions,
    recovered_at: u64,
    /// How far the views are read, unless a step is open.
    pub(crate) views: ViewReader,
    /// The log time at which the result held, in milliseconds since 1970.
    log_time: i64,
    /// The last [`Batch::time_max`].
    time_max: i64,
    pub(crate) caught_up: bool,
    /// Whether all input is processed that could be read.
    pub(crate) is_drained: bool,
    /// The unprocessed rest of the current batch.
    pub(crate) batch: Option<Batch>,
    /// The keys of the checkpoints of release 0.2 that it has loaded, and that its first commit deletes.
    imported: Vec<Vec<u8>>,
    /// Whether the query has committed or paused. Until then, it starts with the oldest retained
    /// event, and misses nothing.
    has_started: bool,
    options: QueryOptions,
    of: Assignment,
}

impl Run {
    pub(crate) fn new(
        of: Assignment,
        query: Query,
        row: &QueryRow,
        is_filling: bool,
        pace: Pace,
    ) -> Self {
        let skips = row.earlier_skips.iter().copied().chain(row.options.skip_position).collect();
        let views = ViewReader::new(query.views(), &row.cursors);
        Self {
            engine: Engine::new(&query, limits(&row.options))
                .skipping(row.options.skip_invalid, skips)
                .paced(pace),
            last_event: 0,
            step: 0,
            is_filling,
            is_copying: (!of.is_view() || query.key_is_declared())
                && views.is_partial()
                && query.is_updating()
                && !query.is_stateless(),
            partitions: None,
            omissions: row.omissions.clone(),
            recovered_at: row.recovered_at,
            views,
            query,
            outbox: Outbox::default(),
            position: row.progress.position,
            open: None,
            log_time: row.progress.log_time.map_or(i64::MIN, convert::millis),
            time_max: i64::MAX,
            caught_up: false,
            is_drained: false,
            batch: None,
            imported: Vec::new(),
            has_started: row.has_started,
            options: row.options,
            of,
        }
    }

    /// Continues with the stored state. After a failure the run is unusable.
    pub(crate) fn attach(
        &mut self,
        view: &View,
        rows: Arc<dyn Backend>,
    ) -> Result<Result<(), Failure>, StoreError> {
        // The restore of a backup of release 0.2 leaves checkpoints. Their keys are their number and
        // that of their part, and so begin with a zero, unlike those of the engine.
        let mut parts = view.query_state_rows(self.of.id, &[0], &[1], false).peekable();
        let mut checkpoint = Vec::new();
        while let Some((key, data)) = parts.next().transpose()? {
            checkpoint.extend_from_slice(&data);
            let continues =
                matches!(parts.peek(), Some(Ok((next, _))) if next.get(..8) == key.get(..8));
            self.imported.push(key.into());
            if let Some(Err(error)) = parts.next_if(Result::is_err) {
                return Err(error);
            }
            if !continues && let Err(error) = self.engine.import(&core::mem::take(&mut checkpoint))
            {
                return Ok(Err(self.failure(&error)));
            }
        }
        Ok(self.engine.attach(&rows).map_err(|error| self.failure(&error)))
    }

    /// Whether its whole state is still to be committed.
    pub(crate) const fn has_imported(&self) -> bool {
        !self.imported.is_empty()
    }

    /// Takes the next batch, unless events before it are missing or the query is ahead of the time. The
    /// run stays usable.
    pub(crate) fn accept(&mut self, batch: Batch) -> Result<(), Failure> {
        if let Some(gap) = &batch.gap {
            return Err(Failure {
                after: Failure::AT_LAST_COMMIT,
                reason: format!("{gap}; {}", self.recreate_advice("the same")),
            });
        }
        if let Some(now) = batch.time_max {
            self.engine.limit_time(now);
            self.time_max = now;
            self.log_time = self.log_time.min(now);
        }
        if self.engine.is_future(self.engine.log_time().max(self.query.began().unwrap_or(0))) {
            let why =
                "log time was repaired, and the query has already followed it into the future";
            return Err(Failure {
                after: Failure::AT_LAST_COMMIT,
                reason: format!("{why}; {}", self.recreate_advice("the same")),
            });
        }
        // A query that copies the rows of a view has not begun with its events.
        let has_started = self.has_started && (self.position > 0 || !self.views.is_partial());
        let needs_all = has_started && !self.options.skip_trimmed() && !self.engine.is_done();
        if needs_all && batch.trimmed > self.position {
            let reason = format!(
                "input events up to position {} were deleted, but the query has read only to {}; to \
                 continue without them, run {} ('on-trimmed' = 'skip')",
                batch.trimmed,
                self.position,
                self.resume_statement()
            );
            return Err(Failure {
                after: if self.is_between_steps() {
                    self.position
                } else {
                    Failure::AT_LAST_COMMIT
                },
                reason,
            });
        }
        if needs_all && self.lacks_tombstone(batch.removed_tombstone, self.position) {
            let reason = format!(
                "compaction removed the tombstone at position {}, but the query has read only to {}, \
                 so it may keep deleted rows; {}; to continue with those rows, run {} ('on-trimmed' = \
                 'skip')",
                batch.removed_tombstone,
                self.position,
                self.recreate_advice("the same"),
                self.resume_statement()
            );
            return Err(Failure {
                after: if self.is_between_steps() {
                    self.position
                } else {
                    Failure::AT_LAST_COMMIT
                },
                reason,
            });
        }
        if has_started && !self.engine.is_done() && batch.trimmed > self.position {
            self.omissions.trimmed_position = batch.trimmed;
        }
        if self.partitions.as_ref() != Some(&batch.partitions) {
            self.engine.set_partitions(batch.partitions.all());
            self.partitions = Some(batch.partitions.clone());
        }
        self.has_started = true;
        self.batch = Some(batch);
        self.caught_up = false;
        self.is_drained = false;
        Ok(())
    }

    /// Whether the query may keep a deleted row if it continues after `position` without this tombstone.
    pub(crate) fn lacks_tombstone(&self, removed: u64, position: u64) -> bool {
        removed > position && self.engine.counts().events > 0 && self.query.reads_tombstones()
    }

    /// Processes some events of the batch, but none after the position `until`. After a failure the
    /// run is unusable.
    pub(crate) fn process(&mut self, size: EntrySize, until: Option<u64>) -> Result<(), Failure> {
        let Some(mut batch) = self.batch.take() else { return Ok(()) };
        let last = until.unwrap_or(u64::MAX);
        let changes = batch.changes.len();
        if self.is_copying && !batch.views.is_partial() {
            if self.open.is_none() {
                self.engine.end_step().map_err(|error| self.failure(&error))?;
                self.take_output(self.position)?;
            }
            self.is_copying = false;
        }
        if self.is_copying {
            self.engine.begin_step();
        }
        // The extra round only completes the step of the last item.
        for round in 0..=ITEMS_PER_CALL {
            let next = batch.next_step();
            if let Some(step) = self.open.take_if(|step| !batch.continues(*step)) {
                self.end_step(self.step.max(self.position))?;
                let following = next.or(batch.split);
                let reached = following.map_or(batch.position, |next| next - 1).min(last);
                self.position = reached.max(step).max(self.last_event);
                // Otherwise a query that is behind a view might never be between two steps.
                if self.is_full(size) || (batch.split.is_some() && following == batch.split) {
                    break;
                }
            }
            if round == ITEMS_PER_CALL {
                break;
            }
            if self.open.is_none()
                && self.engine.follows_log_time()
                && let Some(next) = next
            {
                // What time changes now comes after all earlier writes.
                self.position = self.position.max(next.saturating_sub(1).min(last));
            }
            if self.open.is_none() && self.pass_time(&batch, until)? {
                if self.is_full(size) {
                    break;
                }
                continue;
            }
            let Some(item) = next.filter(|&next| next <= last).and_then(|_| batch.pop()) else {
                return self.end_batch(&batch, until);
            };
            if let (None, Item::Event(event)) = (self.open, &item) {
                // What time causes is no part of the write, whenever the query learns the time.
                self.advance(Some(convert::record_time(event)))?;
            }
            if self.open.is_none() {
                self.step = next.unwrap_or(self.position);
            }
            self.open = next;
            self.engine.begin_step();
            self.push(item, &batch.partitions).map_err(|error| self.failure(&error))?;
            self.drain(self.step.max(self.position))?;
            if self.must_stage(size) {
                break;
            }
        }
        // Log time may have filled the call before the first row of a page.
        if batch.changes.len() < changes {
            self.views = batch.rest_of_views();
        }
        self.batch = Some(batch);
        Ok(())
    }

    /// Does a part of what log time causes before the next item. Returns false if nothing is left.
    fn pass_time(&mut self, batch: &Batch, until: Option<u64>) -> Result<bool, Failure> {
        let log_time = match batch.events.front() {
            _ if self.engine.is_done() => None,
            Some(next) if until.is_none_or(|last| next.write_position() <= last) => {
                batch.next_record_time()
            }
            _ if until.is_none() => batch.log_time,
            _ => None,
        };
        let Some(time) = log_time else { return Ok(false) };
        if self.engine.slide(time).map_err(|error| self.failure(&error))? {
            self.reach(self.engine.log_time());
            return self.take_output(self.position).map(|()| true);
        } else if batch.events.is_empty() && !batch.is_empty() {
            // The changes of a view have no time of their own.
            self.advance(log_time)?;
        }
        Ok(false)
    }

    fn end_batch(&mut self, batch: &Batch, until: Option<u64>) -> Result<(), Failure> {
        let last = until.unwrap_or(u64::MAX);
        self.views = batch.rest_of_views();
        if let Some(step) = batch.split.filter(|step| *step <= last) {
            if self.open.is_none() {
                self.step = step;
            }
            self.open = Some(batch.position);
            return Ok(());
        }
        self.position = batch.position.min(last);
        // A query that is about to pause has not caught up, and such a view must not replace another.
        self.caught_up = batch.caught_up && until.is_none();
        self.is_drained = !batch.more;
        if until.is_some() {
            return Ok(());
        }
        self.advance(batch.log_time)?;
        self.reach(batch.log_time.unwrap_or(i64::MIN));
        Ok(())
    }

    /// Notes that the result holds at a time, unless a repair has left that in the future.
    fn reach(&mut self, time: i64) {
        if time <= self.time_max {
            self.log_time = self.log_time.max(time);
        }
    }

    fn advance(&mut self, log_time: Option<i64>) -> Result<(), Failure> {
        if self.engine.is_done() {
            return Ok(());
        }
        let advanced = self.engine.advance(log_time.unwrap_or(i64::MIN));
        advanced.map_err(|error| self.failure(&error))?;
        self.take_output(self.position)
    }

    fn push(&mut self, item: Item, partitions: &Partitions) -> Result<(), RunError> {
        match item {
            _ if self.engine.is_done() => Ok(()),
            Item::Change(ViewUpdate { view_id, change, .. }) => {
                self.engine.push_view(view_id, change.position, &change.before, &change.after)
            }
            Item::Event(event) => self.push_event(&event, partitions.topic_of(event.stream())),
        }
    }

    fn push_event(&mut self, event: &StoredEvent, topic: Option<&str>) -> Result<(), RunError> {
        let position = event.position;
        self.last_event = position;
        self.reach(convert::record_time(event));
        match convert::with_event(event, topic, |event| self.engine.push(event))? {
            Pushed::Late if !self.of.streams.late.is_empty() => {
                let copy = event.decode().map_err(|error| RunError::InvalidEvent {
                    position,
                    reason: format!("its stream: {error}"),
                })?;
                self.outbox.add_late(&self.of.streams.late, copy);
            }
            Pushed::Skipped(_) => {
                let positions = &mut self.omissions.skipped_positions;
                positions.push(position);
                positions.drain(..positions.len().saturating_sub(SKIPPED_POSITIONS_KEPT));
            }
            Pushed::Ignored | Pushed::Accepted | Pushed::Late => {}
        }
        Ok(())
    }

    const fn is_between_steps(&self) -> bool {
        self.open.is_none() && !self.is_copying
    }

    /// Whether the run is between two steps, and not within an instant of time.
    pub(crate) fn can_commit(&self) -> bool {
        self.is_between_steps() && !self.engine.is_sliding()
    }

    fn end_step(&mut self, step: u64) -> Result<(), Failure> {
        if !self.is_copying {
            self.engine.end_step().map_err(|error| self.failure(&error))?;
        }
        self.take_output(step)
    }

    /// Takes the output at the end of a step.
    fn take_output(&mut self, step: u64) -> Result<(), Failure> {
        let failed = self.engine.failures();
        if core::mem::replace(&mut self.omissions.failed, failed) > 0 && failed == 0 {
            self.recovered_at = step;
        }
        self.drain(step)
    }

    /// Moves what the engine has published to the outbox. As JSON it may need more memory than before.
    fn drain(&mut self, step: u64) -> Result<(), Failure> {
        let limit = limits(&self.options).memory_bytes;
        let cached = self.engine.state_bytes().saturating_sub(self.engine.changed_bytes());
        let start = self.outbox.memory_bytes() + cached;
        while self.take_change(step).map_err(|what| self.unfit(step, &what))? {
            if self.memory_bytes().saturating_sub(start) > limit {
                return Err(self.failure(&RunError::MemoryLimit { limit }));
            }
        }
        Ok(())
    }

    /// Returns whether there was a change, or why it is too large.
    fn take_change(&mut self, step: u64) -> Result<bool, String> {
        let columns = self.query.columns();
        if self.of.is_view() {
            let Some(change) = self.engine.pop_keyed() else { return Ok(false) };
            let change = view_change(columns, change, step)?;
            if !self.is_filling {
                self.outbox.changes.log(&change);
            }
            // The state machine checks a declared key, so it must see the change of each step.
            self.outbox.changes.add(change, !self.query.key_is_declared());
        } else if let Some(key) = self.query.key()
            && self.query.is_updating()
        {
            let Some(change) = self.engine.pop_keyed() else { return Ok(false) };
            self.outbox.add_keyed(columns, key, &change)?;
        } else {
            let Some(change) = self.engine.pop() else { return Ok(false) };
            self.outbox.add_result(columns, &change)?;
        }
        Ok(true)
    }

    /// Notes whether results wait for the watermark, and for which partition.
    pub(crate) fn update_omissions(&mut self) {
        let is_open = self.engine.has_open_windows();
        let slowest = if is_open { self.engine.slowest_partition() } else { None };
        self.omissions.open_windows = is_open;
        self.omissions.slowest_partition = slowest.as_deref().unwrap_or_default().to_owned();
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.engine.memory_bytes() + self.outbox.memory_bytes()
    }

    /// Whether a step has so much output that the first parts of its commit cannot wait for its end. One
    /// write can close very many windows.
    pub(crate) fn must_stage(&self, size: EntrySize) -> bool {
        self.open.is_some() && self.outbox.memory_bytes() >= STAGED_ENTRIES * size.bytes
    }

    /// Whether enough for one entry has accumulated.
    pub(crate) fn is_full(&self, size: EntrySize) -> bool {
        let changed = self.engine.changed_bytes();
        // The rows of the state are several times smaller than its entries are in memory.
        let is_full = self.outbox.is_half_full(size, changed / 4)
            || changed > limits(&self.options).memory_bytes / 4;
        is_full && !self.is_copying
    }

    /// Adds the changed state to the outbox, and returns what only the last part of the commit has.
    pub(crate) fn commit(&mut self, row: &QueryRow) -> Result<CommitQuery, Failure> {
        self.is_filling &= self.views.is_partial() || self.position < row.created_after;
        let mut state = self.engine.flush();
        state.extend(self.imported.drain(..).map(|key| (key, None)));
        self.outbox.set_state(state).map_err(|what| Failure {
            after: Failure::AT_LAST_COMMIT,
            ..self.unfit(self.position, &what)
        })?;
        let mut progress = convert::progress(&self.engine, self.position, self.caught_up);
        progress.log_time =
            if self.of.is_view() { convert::timestamp(self.log_time) } else { None };
        Ok(CommitQuery {
            progress: Some(progress),
            cursors: self.views.cursors().to_vec(),
            partial: self.views.is_partial(),
            omissions: Some(self.omissions.clone()),
            recovered_at: self.recovered_at,
            ..CommitQuery::default()
        })
    }

    /// Describes an error. Only an event that is itself at fault gets the advice to skip it.
    fn failure(&self, error: &RunError) -> Failure {
        let resume = self.resume_statement();
        let join = self.query.keyless_join().map(|join| join + "; ").unwrap_or_default();
        let advice = match error {
            RunError::MemoryLimit { .. } | RunError::WorkLimit { .. } => {
                format!("{join}to raise the limit, run {resume} ('max-memory' = '...')")
            }
            RunError::InvalidEvent { position, .. } => format!(
                "to skip all such events, resume with ('on-error' = 'skip'); to skip this one, run \
                 {resume} ('skip-position' = '{position}')"
            ),
            RunError::Evaluation { blames_event: true, position, .. } => {
                format!("to skip the event, run {resume} ('skip-position' = '{position}')")
            }
            RunError::Evaluation { .. } => format!(
                "guard the expression, as with NULLIF(divisor, 0) or TRY_CAST: {}",
                self.recreate_advice("the corrected")
            ),
            RunError::Interrupted | RunError::ForeignState | RunError::Unreadable => {
                self.recreate_advice("the same")
            }
        };
        self.before_this_step(format!("{:.300}; {advice}", error.to_string()))
    }

    /// Describes a result that is too large to be stored.
    fn unfit(&self, step: u64, what: &str) -> Failure {
        let advice = self.recreate_advice("the corrected");
        self.before_this_step(format!(
            "at position {step}: {what}; select fewer or shorter columns: {advice}"
        ))
    }

    const fn before_this_step(&self, reason: String) -> Failure {
        let after = if self.is_copying { Failure::AT_LAST_COMMIT } else { self.position };
        Failure { after, reason }
    }

    /// The advice to start again with `which` statement.
    fn recreate_advice(&self, which: &str) -> String {
        if self.of.is_view() {
            format!("use CREATE OR REPLACE MATERIALIZED VIEW with {which} statement")
        } else {
            format!("drop the query, and create {which} one with a new output stream")
        }
    }

    fn resume_statement(&self) -> String {
        let kind = if self.of.is_view() { "MATERIALIZED VIEW" } else { "QUERY" };
        format!("RESUME {kind} `{}` WITH", self.of.name.replace('`', "``"))
    }
}
