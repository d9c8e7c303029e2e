//! The engine of a persistent query, with its position and its output since the last commit.

use crate::{
    batch::{Batch, Item, ViewReader, ViewUpdate},
    convert,
    options::limits,
    outbox::{EntrySize, Outbox},
};
use quorate_proto::{
    command::v1::{CommitQuery, ViewChange},
    sql::v1::QueryOptions,
};
use quorate_sql::{Engine, Pace, Pushed, Query, Row, RunError, write_row};
use quorate_state_machine::{Assignment, DATA_BYTES_MAX, QueryRow, VIEW_KEY_BYTES_MAX, View};
use quorate_store::StoreError;

/// The maximum number of events that one step processes.
const EVENTS_PER_STEP: usize = 512;
/// A step loads checkpoints until it has this many bytes.
const LOADED_BYTES_PER_STEP: usize = 1 << 20;
/// Loading this many checkpoints costs as much as loading one more entry's worth of bytes.
const CHECKPOINTS_PER_ENTRY: usize = 128;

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
    /// The position whose input is processed in part. Its results are still in the engine, and the
    /// query cannot commit.
    pub(crate) open: Option<u64>,
    /// How far the views are read, unless a position is open.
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
    /// Where the next checkpoint to load is; `None` once all are loaded.
    pub(crate) loading: Option<u64>,
    /// How many checkpoints a new owner would load.
    checkpoints: usize,
    /// Whether the query has committed or paused. Until then, it starts with the oldest retained
    /// event, and misses nothing.
    has_started: bool,
    options: QueryOptions,
    of: Assignment,
}

impl Run {
    pub(crate) fn new(of: Assignment, query: Query, row: &QueryRow, pace: Pace) -> Self {
        Self {
            engine: Engine::new(&query, limits(&row.options))
                .skipping(row.options.skip_invalid, row.options.skip_position)
                .paced(pace),
            views: ViewReader::new(query.views(), &row.cursors),
            query,
            outbox: Outbox::default(),
            position: row.progress.position,
            open: None,
            log_time: row.progress.log_time.map_or(i64::MIN, convert::millis),
            time_max: i64::MAX,
            caught_up: false,
            is_drained: false,
            batch: None,
            loading: Some(0),
            checkpoints: 0,
            has_started: row.has_started,
            options: row.options,
            of,
        }
    }

    /// Loads the next checkpoints. After a failure the run is unusable.
    pub(crate) fn load(&mut self, view: &View) -> Result<Result<(), Failure>, StoreError> {
        let mut bytes = 0;
        while bytes < LOADED_BYTES_PER_STEP
            && let Some(from) = self.loading
        {
            // If this read fails, the next step repeats it.
            let found = view.query_checkpoint(self.of.id, from)?;
            self.loading = None;
            let Some((checkpoint, next)) = found else { break };
            if let Err(error) = self.engine.restore(&checkpoint) {
                return Ok(Err(self.failure(&error, None)));
            }
            bytes += checkpoint.len() + LOADED_BYTES_PER_STEP / CHECKPOINTS_PER_ENTRY;
            self.checkpoints += 1;
            self.loading = Some(next);
        }
        Ok(Ok(()))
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
                after: self.open.map_or(self.position, |_| Failure::AT_LAST_COMMIT),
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
                after: self.open.map_or(self.position, |_| Failure::AT_LAST_COMMIT),
                reason,
            });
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
        // The extra round only completes the position of the last item.
        for step in 0..=EVENTS_PER_STEP {
            let split = batch.is_split.then_some(batch.position);
            let next = batch.next_position();
            // The open position is complete once neither this batch nor the next has an item of it.
            if let Some(position) = self.open.take_if(|open| next.or(split) != Some(*open)) {
                // The changes of a view cannot be skipped.
                self.take_output(position, self.views.is_empty().then_some(position))?;
                self.position = position;
                // Otherwise a query that is behind a view might never be between two positions.
                if self.is_full(size) || (split.is_some() && next.or(split) == split) {
                    break;
                }
            }
            if step == EVENTS_PER_STEP {
                break;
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
            let cause = if matches!(item, Item::Event(_)) { next } else { None };
            self.push(item).map_err(|error| self.failure(&error, cause))?;
            self.open = next;
        }
        // Log time may have filled the step before the first row of a page.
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
            Some(next) if until.is_none_or(|last| next.position <= last) => {
                next.record_time.map(convert::millis)
            }
            _ if until.is_none() => batch.log_time,
            _ => None,
        };
        let Some(time) = log_time else { return Ok(false) };
        if self.engine.slide(time).map_err(|error| self.failure(&error, None))? {
            self.reach(self.engine.log_time());
            return self.take_output(self.position, None).map(|()| true);
        } else if batch.events.is_empty() && !batch.is_empty() {
            // The changes of a view have no time of their own.
            self.advance(log_time)?;
        }
        Ok(false)
    }

    fn end_batch(&mut self, batch: &Batch, until: Option<u64>) -> Result<(), Failure> {
        let last = until.unwrap_or(u64::MAX);
        self.views = batch.rest_of_views();
        if batch.is_split && batch.position <= last {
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
        advanced.map_err(|error| self.failure(&error, None))?;
        self.take_output(self.position, None)
    }

    fn push(&mut self, item: Item) -> Result<(), RunError> {
        match item {
            _ if self.engine.is_done() => {}
            Item::Change(ViewUpdate { view_id, change, .. }) => {
                self.engine.push_view(view_id, change.position, &change.before, &change.after)?;
            }
            Item::Event(mut event) => {
                self.reach(event.record_time.map_or(0, convert::millis));
                let pushed =
                    self.engine.push(&convert::event(&event, &convert::headers(&event)))?;
                if pushed == Pushed::Late && !self.of.streams.late.is_empty() {
                    // The copy of a redacted event must not be a tombstone.
                    if event.redacted {
                        event.data = Some(bytes::Bytes::new());
                    }
                    self.outbox.add_late(&self.of.streams.late, event);
                }
            }
        }
        Ok(())
    }

    /// Moves the output of the engine to the outbox. `cause` is the position of the event to blame.
    fn take_output(&mut self, position: u64, cause: Option<u64>) -> Result<(), Failure> {
        if self.of.is_view() {
            self.take_view_changes(position, cause)
        } else {
            self.take_results(position).map_err(|error| self.failure(&error, cause))
        }
    }

    /// Moves the output of a materialized view to the outbox, as at most one change for each key.
    fn take_view_changes(&mut self, position: u64, cause: Option<u64>) -> Result<(), Failure> {
        let changes = Vec::from_iter(core::iter::from_fn(|| self.engine.pop()));
        let columns = self.query.columns();
        let key = self.query.key().unwrap_or_default();
        let json = |row: Option<&Row>| {
            let mut json = Vec::new();
            if let Some(row) = row {
                write_row(columns, row, &mut json, DATA_BYTES_MAX);
            }
            bytes::Bytes::from(json.into_boxed_slice())
        };
        let unfit = |run: &Self, what: String, instead: &str| {
            let skip = cause.map_or_else(String::new, |at| {
                format!(
                    "; to skip the event, run {} ('skip-position' = '{at}')",
                    run.resume_statement()
                )
            });
            let reason =
                format!("at position {position}: {what}; {}{skip}", run.recreate_advice(instead));
            Failure { after: run.position, reason }
        };
        let netted = crate::keyed::net(columns, key, changes).map_err(|duplicate| {
            let row = json(Some(&duplicate.0));
            let what = format!("another row has the key of {:.200}", String::from_utf8_lossy(&row));
            unfit(self, what, "a unique PRIMARY KEY, or GROUP BY the key in the")
        })?;
        let limit = limits(&self.options).memory_bytes;
        let start = self.outbox.memory_bytes();
        for change in netted {
            let before = json(change.before.as_ref());
            let after = json(change.after.as_ref());
            if change.key.len() > VIEW_KEY_BYTES_MAX {
                let bytes = change.key.len();
                let what =
                    format!("a key has {bytes} bytes, and the limit is {VIEW_KEY_BYTES_MAX}");
                return Err(unfit(self, what, "a shorter key, such as a hash, in the"));
            } else if after.len() > DATA_BYTES_MAX {
                let what = format!("a row has more than {DATA_BYTES_MAX} bytes");
                return Err(unfit(self, what, "fewer or shorter columns in the"));
            }
            self.outbox.add_change(ViewChange { key: change.key.into(), before, after, position });
            if self.memory_bytes() - start > limit {
                return Err(self.failure(&RunError::MemoryLimit { limit }, cause));
            }
        }
        Ok(())
    }

    /// Moves the results of one event to the outbox. As JSON they may need more memory than before.
    fn take_results(&mut self, position: u64) -> Result<(), RunError> {
        let limit = limits(&self.options).memory_bytes;
        let before = self.outbox.memory_bytes();
        let wrong = |reason| RunError::Evaluation { position, reason, by_watermark: false };
        let check = |bytes: usize| {
            if bytes - before > limit { Err(RunError::MemoryLimit { limit }) } else { Ok(()) }
        };
        let columns = self.query.columns();
        if let Some(key) = self.query.key()
            && self.query.is_updating()
        {
            let changes = std::iter::from_fn(|| self.engine.pop()).collect();
            let changes = crate::keyed::net(columns, key, changes)
                .map_err(|_| wrong("two rows of the result have the same key".to_owned()))?;
            for change in changes {
                self.outbox.add_keyed(columns, key, &change).map_err(wrong)?;
                check(self.memory_bytes())?;
            }
        }
        while let Some(change) = self.engine.pop() {
            self.outbox.add_result(columns, &change).map_err(wrong)?;
            check(self.memory_bytes())?;
        }
        Ok(())
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.engine.memory_bytes() + self.outbox.memory_bytes()
    }

    /// Whether enough for one entry has accumulated.
    pub(crate) fn is_full(&self, size: EntrySize) -> bool {
        self.outbox.is_half_full(size, self.engine.changed_bytes())
    }

    /// Adds a checkpoint to the outbox, and returns what only the last part of the commit has. Full
    /// checkpoints are written once the chain has outgrown the state, so their cost is proportional to
    /// that of the changes.
    pub(crate) fn checkpoint(&mut self, row: &QueryRow, size: EntrySize) -> CommitQuery {
        let cost = row.chain_bytes + (self.checkpoints * size.bytes / CHECKPOINTS_PER_ENTRY) as u64;
        let full = cost > (2 * self.engine.state_bytes() + size.bytes) as u64;
        self.checkpoints = if full { 1 } else { self.checkpoints + 1 };
        self.outbox.set_state(self.engine.checkpoint(full));
        let mut progress = convert::progress(&self.engine, self.position, self.caught_up);
        progress.log_time =
            if self.of.is_view() { convert::timestamp(self.log_time) } else { None };
        CommitQuery {
            progress: Some(progress),
            full,
            cursors: self.views.cursors().to_vec(),
            partial: self.views.is_partial(),
            ..CommitQuery::default()
        }
    }

    /// Describes an error, which the event at a position may have caused.
    fn failure(&self, error: &RunError, position: Option<u64>) -> Failure {
        let resume = self.resume_statement();
        let join = self.query.keyless_join().map(|join| join + "; ").unwrap_or_default();
        let raise = |option| format!("{join}to raise the limit, run {resume} ('{option}' = '...')");
        let advice = match (error, position) {
            (RunError::StateLimit { .. }, _) => raise("max-state"),
            (RunError::MemoryLimit { .. } | RunError::WorkLimit { .. }, _) => raise("max-memory"),
            (RunError::Evaluation { by_watermark: true, .. }, _) => format!(
                "this is a result of earlier events, so skipping does not help: {}",
                self.recreate_advice("a corrected")
            ),
            (RunError::InvalidEvent { position, .. }, _) => format!(
                "to skip all such events, resume with ('on-error' = 'skip'); to skip this one, run \
                 {resume} ('skip-position' = '{position}')"
            ),
            (_, Some(at)) => format!("to skip the event, run {resume} ('skip-position' = '{at}')"),
            (_, None) => self.recreate_advice("a corrected"),
        };
        Failure { after: self.position, reason: format!("{:.300}; {advice}", error.to_string()) }
    }

    /// The advice to start again with `which` statement.
    fn recreate_advice(&self, which: &str) -> String {
        if self.of.is_view() {
            format!("use CREATE OR REPLACE MATERIALIZED VIEW with {which} statement")
        } else {
            format!("drop the query, and create {which} one")
        }
    }

    fn resume_statement(&self) -> String {
        let kind = if self.of.is_view() { "MATERIALIZED VIEW" } else { "QUERY" };
        format!("RESUME {kind} `{}` WITH", self.of.name.replace('`', "``"))
    }
}
