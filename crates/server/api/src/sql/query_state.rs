//! The state of a running SELECT, and the steps that feed its engine and encode its rows.
//!
//! Nothing here awaits. `interactive.rs` runs the steps on the pool, and sends their output.

use std::collections::VecDeque;

use prost::Message as _;
use tokio::time::{Duration, Instant};

use crate::{
    sql::{notes, passes::LocatedPass, resume::Delivery, show::response, views::PinnedRows},
    sql_pool::{Lease, beyond_memory},
};
use quorate_persistent_query::{Batch, EventReader, Item, with_event};
use quorate_proto::{
    command::v1::{Reason, Refusal, ViewChange},
    event::v1::RecordedEvent,
    refusal,
    sql::v1::{self as pb, ExecuteResponse, execute_response::Part},
};
use quorate_replica::to_refusal;
use quorate_sql::{
    Change, ChangeKind, Column, Engine, Inspector, Limits, Pushed, Query, Row, RunError, write_row,
};
use quorate_state_machine::StoredEvent;
use quorate_types::LogTime;

/// The approximate size of the rows in a response, in bytes; one row may exceed it.
const RESPONSE_BYTES: usize = 64 << 10;

/// The maximum size of a row as JSON, so that a response fits gRPC's usual limit of 4 MiB.
const ROW_BYTES_MAX: usize = 3 << 20;

/// A job yields its thread after this time.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// The parts of a [`QueryState`] that the planner provides.
#[derive(Debug)]
pub(super) struct StateOptions {
    /// The position of the last event so far.
    pub(super) last: u64,
    pub(super) include_late: bool,
    pub(super) inspector: Inspector,
    /// Set if the query is continuous.
    pub(super) delivery: Option<Delivery>,
    /// Set if the query ends, and reads materialized views.
    pub(super) pinned: Option<PinnedRows>,
    /// Empty if the query is continuous.
    pub(super) passes: Vec<LocatedPass>,
}

/// The part of a query that jobs work on.
#[derive(Debug)]
pub(super) struct QueryState {
    pub(super) engine: Engine,
    inspector: Inspector,
    pub(super) delivery: Option<Delivery>,
    columns: Vec<Column>,
    /// As [`Query::keyless_join`].
    keyless_join: Option<String>,
    pub(super) lease: Lease,
    pub(super) include_late: bool,
    /// The last position that a query without EMIT CHANGES reads.
    pub(super) end: Option<u64>,
    /// Its further passes, and the last position that the current one needs.
    passes: VecDeque<LocatedPass>,
    pass_end: u64,
    /// The events of the current pass, until the caller has begun to read them.
    pub(super) next_events: Option<EventReader>,
    events: EventReader,
    looks_rows_up: bool,
    /// The rest of the batch.
    pub(super) batch: Batch,
    /// The rows of materialized views, which a pass reads before its events.
    pub(super) pinned: Option<PinnedRows>,
    /// The rest of their page.
    rows: VecDeque<(u64, ViewChange)>,
    reads_rows: bool,
    reads_views: bool,
    /// If it reads materialized views: the log time of its result, in milliseconds since 1970.
    result_time: Option<u64>,
    log_time: Option<i64>,
    /// The end of the batch.
    through: Option<u64>,
    pub(super) caught_up: bool,
    pub(super) position: u64,
    finished: bool,
    /// Whether atomic writes are steps. Without state, a query has no rows that exist only inside one.
    takes_steps: bool,
    /// While a step is processed in part: the position that its further items have.
    open: Option<u64>,
    /// Whether the query withholds its changes until it has copied its views.
    is_copying: bool,
    /// Whether the client has a note on a partition that holds windows open.
    has_noted_partition: bool,
    last_skipped: String,
}

/// The output of a job.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) rows: Vec<pb::Row>,
    pub(super) late: Vec<RecordedEvent>,
    bytes: usize,
}

/// What a query needs after a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JobResult {
    Job,
    Input,
    End,
}

impl QueryState {
    /// The state of a query that reads the events after `position`.
    pub(super) fn new(
        query: &Query,
        lease: Lease,
        memory_bytes: usize,
        position: u64,
        options: StateOptions,
    ) -> Self {
        let StateOptions { last, include_late, inspector, delivery, pinned, passes } = options;
        // Events count only as far as the views include them.
        let last = pinned.as_ref().map_or(last, |pinned| pinned.position);
        let mut engine = Engine::new(query, Limits { memory_bytes }).paced(lease.pace());
        let looks_rows_up = query.looks_rows_up();
        if let Some(pinned) = pinned.as_ref().filter(|_| looks_rows_up) {
            engine.set_view_rows(pinned.for_lookups());
        }
        let takes_steps = query.is_continuous() && !query.is_stateless();
        let is_copying = takes_steps && query.is_updating() && !query.views().is_empty();
        if is_copying {
            engine.begin_step();
        }
        Self {
            engine,
            takes_steps,
            open: None,
            is_copying,
            has_noted_partition: false,
            inspector,
            delivery,
            columns: query.columns().to_vec(),
            keyless_join: query.keyless_join(),
            lease,
            include_late,
            end: (!query.is_continuous()).then_some(last),
            passes: passes.into(),
            pass_end: if query.is_continuous() { u64::MAX } else { 0 },
            next_events: None,
            events: EventReader::new(query),
            looks_rows_up,
            batch: Batch::default(),
            result_time: pinned.as_ref().map(|pinned| pinned.log_time_ms),
            pinned,
            rows: VecDeque::new(),
            reads_rows: false,
            reads_views: !query.views().is_empty(),
            log_time: Some(i64::MIN),
            through: None,
            caught_up: false,
            position,
            finished: false,
            last_skipped: String::new(),
        }
    }

    pub(super) fn accept(&mut self, mut batch: Batch) -> Result<(), Refusal> {
        if let Some(now) = batch.time_max
            && self.end.is_none()
        {
            self.engine.limit_time(now);
        }
        if self.engine.is_future(self.engine.log_time()) {
            let message = "log time was repaired, and the query has already followed it into the \
                           future: start the query again";
            return Err(refusal(Reason::QueryFailed, message));
        }
        let end = self.end.unwrap_or(u64::MAX);
        batch
            .events
            .retain(|event| event.write_position() <= end && event.position <= self.pass_end);
        if batch.partitions != self.batch.partitions {
            self.engine.set_partitions(batch.partitions.all());
        }
        if self.batch.split.is_some() && self.open.is_some() {
            self.open = Some(self.batch.position);
        }
        if self.is_copying && !batch.views.is_partial() {
            self.is_copying = false;
            // The copy ends like a step at this position.
            self.open = Some(self.position);
        }
        self.log_time = if self.end.is_none() { batch.log_time } else { None };
        if let Some(time) = self.log_time
            && self.reads_views
        {
            self.result_time = u64::try_from(time).ok();
        }
        self.through = Some(batch.position.min(end));
        // A query that ends has caught up after its last pass.
        self.caught_up = batch.caught_up && self.end.is_none();
        self.batch = batch;
        Ok(())
    }

    /// Works until a response is full, the time is up, or the input is used up.
    pub(super) fn step(&mut self, output: &mut Output) -> Result<JobResult, Refusal> {
        let began = Instant::now();
        while output.bytes < RESPONSE_BYTES {
            if let Some(change) = self.engine.pop() {
                let row = encode(&self.columns, &change)?;
                output.bytes += size_of::<pb::Row>() + row.json.len();
                if self.delivery.as_mut().map_or(Ok(true), |delivery| delivery.is_new(&row))? {
                    output.rows.push(row);
                }
            } else if self.open.take_if(|step| !self.batch.continues(*step)).is_some() {
                if !self.is_copying {
                    self.engine.end_step().map_err(failure)?;
                }
            } else if self.finished || (self.end.is_none() && self.engine.is_done()) {
                self.delivery.as_ref().map_or(Ok(()), Delivery::has_caught_up)?;
                return Ok(JobResult::End);
            } else if self.engine.is_done() || self.has_read_pass() {
                self.next_pass()?;
            } else if self.push_next(output)? {
                if began.elapsed() >= TIME_SLICE {
                    break;
                }
            } else if let Some(through) = self.through.take() {
                self.position = through;
                self.has_read(through)?;
            } else if let Some(time) = self.log_time {
                if !self.engine.slide(time).map_err(failure)? {
                    self.log_time = None;
                    self.engine.advance(time).map_err(failure)?;
                } else if began.elapsed() >= TIME_SLICE {
                    break;
                }
            } else {
                if self.caught_up
                    && let Some(delivery) = &self.delivery
                {
                    delivery.has_caught_up()?;
                }
                return Ok(JobResult::Input);
            }
        }
        Ok(JobResult::Job)
    }

    fn has_read_pass(&self) -> bool {
        let is_at_end = self.end.is_some_and(|end| self.position >= end.min(self.pass_end));
        is_at_end && !self.reads_rows && self.batch.is_empty()
    }

    /// Begins the next pass of a query that ends, or else gives its final rows.
    fn next_pass(&mut self) -> Result<(), Refusal> {
        let end = self.end.unwrap_or_default();
        let Some(pass) = self.passes.pop_front().filter(|_| !self.engine.is_done()) else {
            if !self.engine.is_done() || self.reads_views {
                self.position = end;
            }
            self.engine.finish().map_err(failure)?;
            self.caught_up = true;
            self.finished = true;
            self.pinned = None;
            return Ok(());
        };
        let LocatedPass { inputs, positions, .. } = pass;
        let view_ids = Vec::from_iter(inputs.views.iter().map(|view| view.id));
        self.engine.begin_pass(&inputs.selections, &view_ids).map_err(failure)?;
        if let Some(pinned) = &mut self.pinned {
            inputs.views.iter().for_each(|view| pinned.add(view));
            self.reads_rows = true;
        }
        self.through = None;
        self.position = if inputs.selections.is_empty() {
            end
        } else {
            positions.start().saturating_sub(1).min(end)
        };
        self.pass_end = *positions.end();
        self.next_events = Some(self.events.narrowed(inputs.selections));
        Ok(())
    }

    /// Passes the next input to the engine, or reads more rows. Returns false if the input is used up.
    fn push_next(&mut self, output: &mut Output) -> Result<bool, Refusal> {
        if let Some((view_id, row)) = self.rows.pop_front() {
            self.push_change(view_id, &row)?;
        } else if let Some(pinned) = self.pinned.as_mut().filter(|_| self.reads_rows) {
            match pinned.next_page()? {
                Some(rows) => self.rows = rows,
                None => {
                    self.reads_rows = false;
                    if !self.looks_rows_up
                        && self.passes.iter().all(|pass| pass.inputs.views.is_empty())
                    {
                        self.pinned = None;
                    }
                }
            }
        } else if !self.slide()? {
            let step = self.batch.next_step();
            let item = self.batch.pop();
            if self.takes_steps && self.open.is_none() && item.is_some() {
                if let Some(Item::Event(event)) = &item {
                    // What time causes is no part of the write, whenever the query learns the time.
                    self.engine
                        .advance(event.record_time().as_millis().cast_signed())
                        .map_err(failure)?;
                }
                self.open = step;
                self.engine.begin_step();
            }
            match item {
                Some(Item::Event(event)) => self.push(&event, output)?,
                Some(Item::Change(update)) => {
                    self.push_change(update.view_id, &update.change)?;
                    if let Some(delivery) = &mut self.delivery {
                        delivery.has_pushed(update, self.engine.counts());
                    }
                }
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Does a part of what log time causes before the next event. Returns false if nothing is left.
    fn slide(&mut self) -> Result<bool, Refusal> {
        if !self.engine.follows_log_time() || self.open.is_some() {
            return Ok(false);
        }
        let Some(time) = self.batch.next_record_time() else { return Ok(false) };
        let position = self.batch.events[0].position;
        self.has_read(position - 1)?;
        self.engine.slide(time).map_err(failure)
    }

    fn push_change(&mut self, view_id: u64, change: &ViewChange) -> Result<(), Refusal> {
        let ViewChange { position, before, after, .. } = change;
        self.engine.push_view(view_id, *position, before, after).map_err(failure)
    }

    fn push(&mut self, event: &StoredEvent, output: &mut Output) -> Result<(), Refusal> {
        self.has_read(event.position - 1)?;
        let delivery = self.delivery.as_ref();
        let is_new = !delivery.is_some_and(|delivery| delivery.was_read(event.position));
        let sends_late = self.include_late
            && delivery.is_none_or(|delivery| delivery.is_new_late(event.position));
        let topic = self.batch.partitions.topic_of(event.stream());
        let pushed = with_event(event, topic, |event| {
            if is_new {
                self.inspector.inspect(event);
            }
            self.engine.push(event)
        });
        let pushed = pushed.map_err(|error| {
            match self.inspector.advice(topic.unwrap_or(event.stream())) {
                Some(advice) if matches!(error, RunError::InvalidEvent { .. }) => {
                    Refusal { message: format!("{error}; {advice}"), ..failure(error) }
                }
                _ => failure(error),
            }
        })?;
        self.position = event.position;
        match pushed {
            Pushed::Late if sends_late => {
                let event = event.decode().map_err(to_refusal)?;
                output.bytes += size_of::<RecordedEvent>() + event.encoded_len();
                output.late.push(event);
            }
            Pushed::Skipped(reason) => {
                self.last_skipped = format!("position {}: {reason:.500}", event.position);
            }
            Pushed::Ignored | Pushed::Accepted | Pushed::Late => {}
        }
        Ok(())
    }

    fn has_read(&mut self, position: u64) -> Result<(), Refusal> {
        let events = self.engine.counts().events;
        self.delivery.as_mut().map_or(Ok(()), |delivery| delivery.has_read(position, events))
    }

    /// The response with the next part. Its token covers all rows so far, so those rows must be
    /// sent first.
    pub(super) fn respond(&mut self, part: Part) -> ExecuteResponse {
        let last_late = match &part {
            Part::Late(late) => late.events.last().map(|event| event.position),
            _ => None,
        };
        let resume_token =
            self.delivery.as_mut().map(|delivery| delivery.token(last_late)).unwrap_or_default();
        ExecuteResponse { resume_token: resume_token.into(), ..response(part) }
    }

    /// The progress, with the new notes.
    pub(super) fn report(&mut self, has_read_all: bool) -> ExecuteResponse {
        let mut notes = self.inspector.take_notes(has_read_all);
        if has_read_all
            && !self.has_noted_partition
            && self.end.is_none()
            && let Some(stream) = self.engine.slowest_partition()
            && self.engine.has_open_windows()
        {
            notes.push(notes::of_partition(&stream));
            self.has_noted_partition = true;
        }
        ExecuteResponse { notes, ..self.respond(Part::Progress(self.progress())) }
    }

    /// Names the cause of a failed lookup, and the likely one of a lack of memory or of too much work.
    pub(super) fn with_cause(&self, mut refusal: Refusal) -> Refusal {
        if let Some(unreadable) = self.pinned.as_ref().and_then(PinnedRows::take_failure) {
            return unreadable;
        }
        if let Some(join) = self.keyless_join.as_ref()
            && refusal.reason() == Reason::QueryLimit
        {
            refusal.message += &format!("; {join}");
        }
        refusal
    }

    pub(super) fn count_memory(&mut self) -> Result<(), Refusal> {
        let Batch { events, changes, .. } = &self.batch;
        let rows = self.rows.iter().map(|(_, row)| row);
        let rows = rows.chain(changes.iter().map(|update| &update.change));
        let input = events.iter().map(StoredEvent::size).sum::<usize>()
            + events.capacity() * size_of::<StoredEvent>()
            + rows.map(|row| size_of::<ViewChange>() + row.encoded_len()).sum::<usize>();
        self.lease.set_memory(self.engine.memory_bytes() + self.engine.plan_bytes() + input)
    }

    pub(super) fn progress(&self) -> pb::Progress {
        let mut progress =
            quorate_persistent_query::progress(&self.engine, self.position, self.caught_up);
        self.delivery.iter().for_each(|delivery| delivery.complete(&mut progress));
        let log_time = self.result_time.map(|time| LogTime::from_millis(time).to_timestamp());
        pb::Progress { last_skipped: self.last_skipped.clone(), log_time, ..progress }
    }
}

fn encode(columns: &[Column], change: &Change<Row>) -> Result<pb::Row, Refusal> {
    let mut json = Vec::new();
    write_row(columns, &change.row, &mut json, ROW_BYTES_MAX);
    if json.len() > ROW_BYTES_MAX {
        let message = "a row of the result has more than 3 MiB: select fewer or shorter columns";
        return Err(refusal(Reason::QueryLimit, message).with("limit", ROW_BYTES_MAX));
    }
    let kind = match change.kind {
        ChangeKind::Insert => pb::ChangeKind::Insert,
        ChangeKind::UpdateBefore => pb::ChangeKind::UpdateBefore,
        ChangeKind::UpdateAfter => pb::ChangeKind::UpdateAfter,
        ChangeKind::Delete => pb::ChangeKind::Delete,
    };
    Ok(pb::Row { kind: kind.into(), json: String::from_utf8(json).expect("JSON is UTF-8") })
}

fn failure(error: RunError) -> Refusal {
    let message = error.to_string();
    match error {
        RunError::MemoryLimit { limit } => beyond_memory(limit),
        RunError::WorkLimit { limit } => refusal(Reason::QueryLimit, message).with("limit", limit),
        RunError::InvalidEvent { position, .. } => {
            let message =
                format!("{message}; a source WITH ('on-error' = 'skip') skips such events");
            refusal(Reason::QueryFailed, message).with("position", position)
        }
        RunError::Evaluation { position, .. } => {
            refusal(Reason::QueryFailed, message).with("position", position)
        }
        RunError::Interrupted | RunError::ForeignState | RunError::Unreadable => {
            refusal(Reason::QueryFailed, message)
        }
    }
}
