//! The engine of a persistent query, with its position and its output since the last commit.

use std::collections::VecDeque;

use crate::{
    convert,
    options::limits,
    outbox::{EntrySize, Outbox},
};
use quorate_proto::{
    event::v1::RecordedEvent,
    sql::v1::{Progress, QueryOptions},
};
use quorate_sql::{Engine, Pace, Pushed, Query, RunError};
use quorate_state_machine::{Assignment, DATA_BYTES_MAX, QueryRow, View};
use quorate_store::StoreError;

/// The maximum number of events that one step processes.
const EVENTS_PER_STEP: usize = 512;
/// A step loads checkpoints until it has this many bytes.
const LOADED_BYTES_PER_STEP: usize = 1 << 20;
/// Loading this many checkpoints costs as much as loading one more entry's worth of bytes.
const CHECKPOINTS_PER_ENTRY: usize = 128;

/// The next events of a query.
#[derive(Debug, Default)]
pub struct Batch {
    /// The events that the query selects, in the order of the log; may be empty.
    pub events: VecDeque<RecordedEvent>,
    /// No other event up to this position is selected.
    pub position: u64,
    /// No later event has an earlier record time; in milliseconds since 1970.
    pub log_time: Option<i64>,
    /// Whether no later event was recorded yet.
    pub caught_up: bool,
    /// [`View::query_trimmed`] of the state that the events were read from; 0 if they come from the
    /// feed, which retention does not affect.
    pub trimmed: u64,
}

/// Why a query cannot continue.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The results of the events up to this position are committed before the query pauses.
    pub(crate) after: u64,
    pub(crate) reason: String,
}

#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) query: Query,
    pub(crate) engine: Engine,
    pub(crate) outbox: Outbox,
    /// All events up to this position were processed.
    pub(crate) position: u64,
    pub(crate) caught_up: bool,
    /// What is left of the current batch.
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
            query,
            outbox: Outbox::default(),
            position: row.progress.position,
            caught_up: false,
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

    /// Takes the next batch, unless events before it are missing. The run stays usable.
    pub(crate) fn accept(&mut self, batch: Batch) -> Result<(), Failure> {
        let needs_all = self.has_started && !self.options.skip_trimmed() && !self.engine.is_done();
        if needs_all && batch.trimmed > self.position {
            let reason = format!(
                "input events up to position {} were deleted, but the query has read only to {}; to \
                 continue without them, run {} ('on-trimmed' = 'skip')",
                batch.trimmed,
                self.position,
                self.resume()
            );
            return Err(Failure { after: self.position, reason });
        }
        (self.has_started, self.caught_up, self.batch) = (true, false, Some(batch));
        Ok(())
    }

    /// Processes some events of the batch, but none after the position `until`. After a failure the
    /// run is unusable.
    pub(crate) fn process(&mut self, size: EntrySize, until: Option<u64>) -> Result<(), Failure> {
        let Some(mut batch) = self.batch.take() else { return Ok(()) };
        let last = until.unwrap_or(u64::MAX);
        for _ in 0..EVENTS_PER_STEP {
            let Some(event) = batch.events.pop_front().filter(|next| next.position <= last) else {
                (self.position, self.caught_up) = (batch.position.min(last), batch.caught_up);
                if until.is_some() || self.engine.is_done() {
                    return Ok(());
                }
                let advanced = self.engine.advance(batch.log_time.unwrap_or(i64::MIN));
                let advanced = advanced.and_then(|()| self.take_results(self.position));
                return advanced.map_err(|error| self.failure(&error, None));
            };
            let position = event.position;
            self.push(event).map_err(|error| self.failure(&error, Some(position)))?;
            self.position = position;
            if self.is_full(size) {
                break;
            }
        }
        self.batch = Some(batch);
        Ok(())
    }

    fn push(&mut self, event: RecordedEvent) -> Result<(), RunError> {
        let (position, late) = (event.position, &self.of.streams.late);
        if self.engine.is_done() {
            return Ok(());
        }
        let pushed = self.engine.push(&convert::event(&event, &convert::headers(&event)))?;
        if pushed == Pushed::Late && !late.is_empty() {
            self.outbox.add_late(late, event);
        }
        self.take_results(position)
    }

    /// Moves the results of one event to the outbox. As JSON they may need more memory than before.
    fn take_results(&mut self, position: u64) -> Result<(), RunError> {
        let limit = limits(&self.options).memory_bytes;
        let before = self.outbox.memory_bytes();
        while let Some(change) = self.engine.pop() {
            let bytes = self.outbox.add_result(self.query.columns(), &change);
            if bytes > DATA_BYTES_MAX {
                let reason = format!(
                    "a result has more than the {DATA_BYTES_MAX} bytes that an event holds"
                );
                return Err(RunError::Evaluation { position, reason, by_watermark: false });
            }
            if self.memory_bytes() - before > limit {
                return Err(RunError::MemoryLimit { limit });
            }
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

    /// Adds a checkpoint to the outbox. Returns the progress, and whether the checkpoint is a full
    /// one. Full checkpoints are written once the chain has outgrown the state, so their cost is
    /// proportional to that of the changes.
    pub(crate) fn checkpoint(&mut self, row: &QueryRow, size: EntrySize) -> (Progress, bool) {
        let cost = row.chain_bytes + (self.checkpoints * size.bytes / CHECKPOINTS_PER_ENTRY) as u64;
        let full = cost > (2 * self.engine.state_bytes() + size.bytes) as u64;
        self.checkpoints = if full { 1 } else { self.checkpoints + 1 };
        self.outbox.set_state(self.engine.checkpoint(full));
        (convert::progress(&self.engine, self.position, self.caught_up), full)
    }

    /// Describes an error, which the event at a position may have caused.
    fn failure(&self, error: &RunError, position: Option<u64>) -> Failure {
        let resume = self.resume();
        let raise = |option| format!("to raise the limit, run {resume} ('{option}' = '...')");
        let advice = match (error, position) {
            (RunError::StateLimit { .. }, _) => raise("max-state"),
            (RunError::MemoryLimit { .. } | RunError::WorkLimit { .. }, _) => raise("max-memory"),
            (RunError::Evaluation { by_watermark: true, .. }, _) => {
                "this is a result of earlier events, so skipping does not help: drop the query, \
                 and create a corrected one"
                    .to_owned()
            }
            (RunError::InvalidEvent { position, .. }, _) => format!(
                "to skip all such events, resume with ('on-error' = 'skip'); to skip this one, run \
                 {resume} ('skip-position' = '{position}')"
            ),
            (_, Some(at)) => format!("to skip the event, run {resume} ('skip-position' = '{at}')"),
            (_, None) => "drop the query, and create a corrected one".to_owned(),
        };
        Failure { after: self.position, reason: format!("{:.300}; {advice}", error.to_string()) }
    }

    fn resume(&self) -> String {
        format!("RESUME QUERY `{}` WITH", self.of.name.replace('`', "``"))
    }
}
