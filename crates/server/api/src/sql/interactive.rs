//! Runs a SELECT for one client.
//!
//! The query alternates between a short job on the pool and sending what that job produced. It
//! reads input only after all output was queued, so a client that does not read stops the query.
//! The state is in this node's memory only, and ends with the call; `resume.rs` builds it again
//! elsewhere.

use std::{collections::VecDeque, mem, pin::pin};

use prost::Message as _;
use tokio::time::{Duration, Instant, timeout};

use crate::{
    sql::{
        input::Input,
        resume::Delivery,
        show::response,
        views::{Pauses, PinnedRows},
    },
    sql_pool::{Lease, Pool},
};
use quorate_metrics::QueryKind;
use quorate_persistent_query::{Batch, Item, ViewReader};
use quorate_proto::{
    command::v1::{Reason, Refusal, ViewChange},
    event::v1::RecordedEvent,
    refusal,
    sql::v1::{self as pb, ExecuteResponse, execute_response::Part},
};
use quorate_replica::{Handle, awaits_repair, streaming::Queue};
use quorate_sql::{
    Change, ChangeKind, Column, Engine, Inspector, Limits, Pushed, Query, Row, RunError, Selection,
    write_row,
};
use quorate_types::LogTime;

/// The approximate size of the rows in a response, in bytes; one row may exceed it.
const RESPONSE_BYTES: usize = 64 << 10;

/// The maximum size of a row as JSON, so that a response fits gRPC's usual limit of 4 MiB.
const ROW_BYTES_MAX: usize = 3 << 20;

/// A job yields its thread after this time.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// How often a query reports its progress while it catches up.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// A running SELECT. If it is dropped, the pool frees its state.
#[derive(Debug)]
pub(crate) struct Interactive {
    pool: Pool,
    header: pb::Header,
    notes: Vec<String>,
    selections: Vec<Selection>,
    /// The versions of the named streams at which a resumed query starts.
    versions: Vec<(String, u64)>,
    /// The materialized views that a continuous query follows.
    views: ViewReader,
    pauses: Pauses,
    /// The query's state; `None` while a job owns it.
    work: Option<Box<QueryState>>,
}

/// What a query needs beside its plan.
#[derive(Debug)]
pub(super) struct SelectOptions {
    /// The position of the last event so far.
    pub(super) last: u64,
    pub(super) include_late: bool,
    /// The statements of the query's inferred sources.
    pub(super) inferred: Vec<String>,
    pub(super) notes: Vec<String>,
    pub(super) inspector: Inspector,
    /// Set if the query is continuous.
    pub(super) delivery: Option<Delivery>,
    /// Set if the query ends, and reads materialized views.
    pub(super) pinned: Option<PinnedRows>,
    pub(super) pauses: Pauses,
}

/// The part of a query that jobs work on.
#[derive(Debug)]
struct QueryState {
    engine: Engine,
    inspector: Inspector,
    delivery: Option<Delivery>,
    columns: Vec<Column>,
    /// As [`Query::keyless_join`].
    keyless_join: Option<String>,
    lease: Lease,
    include_late: bool,
    /// The last position that a query without EMIT CHANGES reads.
    end: Option<u64>,
    /// The rest of the batch.
    batch: Batch,
    /// The rows of materialized views, which a query that ends reads before its events.
    pinned: Option<PinnedRows>,
    /// The rest of their page.
    rows: VecDeque<(u64, ViewChange)>,
    reads_events: bool,
    reads_views: bool,
    /// If it reads materialized views: the log time of its result, in milliseconds since 1970.
    result_time: Option<u64>,
    log_time: Option<i64>,
    /// The end of the batch.
    through: Option<u64>,
    caught_up: bool,
    position: u64,
    finished: bool,
    last_skipped: String,
}

/// The output of a job.
#[derive(Debug, Default)]
struct Output {
    rows: Vec<pb::Row>,
    late: Vec<RecordedEvent>,
    bytes: usize,
}

/// What a query needs after a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JobResult {
    Job,
    Input,
    End,
}

impl Interactive {
    /// Prepares a query; call it on the pool.
    pub(super) fn new(query: &Query, pool: Pool, lease: Lease, selected: SelectOptions) -> Self {
        let SelectOptions {
            last,
            include_late,
            inferred,
            notes,
            inspector,
            delivery,
            pinned,
            pauses,
        } = selected;
        let (position, versions) =
            delivery.as_ref().map(|delivery| delivery.start(query)).unwrap_or_default();
        let views = delivery.as_ref().map(|delivery| delivery.views(query)).unwrap_or_default();
        let selections = query.selections();
        // Events count only as far as the views include them.
        let last = pinned.as_ref().map_or(last, |pinned| pinned.position);
        let reads_events = pinned.is_none() || !selections.is_empty();
        let key = query.key().filter(|_| query.is_updating()).unwrap_or_default();
        let memory_bytes = pool.limits().query_memory;
        let header = pb::Header {
            columns: quorate_persistent_query::columns(query.columns()),
            continuous: query.is_continuous(),
            updating: query.is_updating(),
            inferred,
            titles: query.titles().map(|(name, title)| (name.into(), title.into())).collect(),
            key: key.iter().map(|&column| query.columns()[column].name.clone()).collect(),
        };
        let work = QueryState {
            engine: Engine::new(query, Limits { state_bytes: memory_bytes, memory_bytes })
                .paced(lease.pace()),
            inspector,
            delivery,
            columns: query.columns().to_vec(),
            keyless_join: query.keyless_join(),
            lease,
            include_late,
            end: (!query.is_continuous()).then_some(last),
            batch: Batch::default(),
            result_time: pinned.as_ref().map(|pinned| pinned.log_time_ms),
            pinned,
            rows: VecDeque::new(),
            reads_events,
            reads_views: !query.views().is_empty(),
            log_time: Some(i64::MIN),
            through: None,
            caught_up: false,
            position: if reads_events { position } else { last },
            finished: false,
            last_skipped: String::new(),
        };
        Self {
            pool,
            header,
            notes,
            selections,
            versions,
            views,
            pauses,
            work: Some(Box::new(work)),
        }
    }

    /// Whether the query follows new events until the client leaves.
    pub(crate) const fn is_continuous(&self) -> bool {
        self.header.continuous
    }

    /// Sends the result. The last part is the progress, also if the query fails.
    pub(crate) async fn run(
        mut self,
        node: Handle,
        queue: Queue<ExecuteResponse>,
    ) -> Result<(), Refusal> {
        let Some(expiry) = self.work().pinned.as_ref().map(PinnedRows::expiry) else {
            return self.send_result(node, queue).await;
        };
        let end = tokio::select! {
            end = self.send_result(node.clone(), queue) => end,
            expired = expiry => Err(expired),
        };
        if let Some(damage) = end.as_ref().err().filter(|refusal| awaits_repair(refusal)) {
            // This only starts the repair: no later state has the same rows.
            node.await_repair(damage.clone(), Some(Instant::now())).await?;
        }
        end
    }

    async fn send_result(
        mut self,
        node: Handle,
        queue: Queue<ExecuteResponse>,
    ) -> Result<(), Refusal> {
        let ticks = self.header.continuous && self.work().engine.follows_log_time();
        let selections = mem::take(&mut self.selections);
        let after = self.work().position;
        let mut input = Input::new(node.clone(), &self.pool, selections, after, ticks)
            .resume_after(mem::take(&mut self.versions));
        if !self.header.continuous {
            input = input.bounded();
        }
        let follows_views = !self.views.is_empty();
        input.set_views(mem::take(&mut self.views));
        let header = Part::Header(mem::take(&mut self.header));
        let header =
            ExecuteResponse { notes: mem::take(&mut self.notes), ..self.work().respond(header) };
        send(&queue, header).await?;
        let mut reported = pb::Progress::default();
        let mut reported_at = Instant::now();
        let end = loop {
            match self.job(&node, &queue).await {
                Ok(JobResult::End) => break Ok(()),
                Err(refusal) => break Err(refusal),
                Ok(JobResult::Job) => continue,
                Ok(JobResult::Input) => {}
            }
            let progress = self.work().progress();
            let is_replaying = self.work().delivery.as_mut().is_some_and(|delivery| {
                delivery.mark(&progress, input.versions(), input.cursors());
                delivery.is_replaying()
            });
            let batch = &self.work().batch;
            let is_split = batch.is_split;
            let awaits_view = !batch.more && !batch.views.is_empty();
            if !is_split {
                // Events of other streams do not make a progress report due.
                reported.position = progress.position;
                reported.log_time = progress.log_time;
            }
            let is_old = reported_at.elapsed() >= PROGRESS_INTERVAL;
            let is_due = match progress.caught_up {
                // The token must pass the changes of other keys before their view removes them.
                true => progress != reported || (follows_views && is_old),
                false => is_old || awaits_view,
            };
            if is_due && !is_replaying && !is_split {
                reported = progress.clone();
                reported_at = Instant::now();
                // A bounded query may still find the column in a later event.
                let is_live = progress.caught_up && self.work().end.is_none();
                send(&queue, self.work().report(is_live)).await?;
            }
            // Writes to other streams cost a query that has caught up no job.
            let caught_up = self.work().caught_up;
            let is_idle = |batch: &Batch| caught_up && !ticks && !follows_views && batch.is_empty();
            let batch = loop {
                let mut next = pin!(input.next());
                let batch = loop {
                    let notes = self.pauses.due_notes();
                    if !notes.is_empty() {
                        reported.caught_up = false;
                        let progress = response(Part::Progress(reported.clone()));
                        send(&queue, ExecuteResponse { notes, ..progress }).await?;
                    }
                    if let Ok(batch) = timeout(PROGRESS_INTERVAL, &mut next).await {
                        break batch;
                    }
                    // A node without a leader may be missing events.
                    let is_live = caught_up && node.leader().is_some();
                    if caught_up && reported.caught_up != is_live {
                        reported.caught_up = is_live;
                        send(&queue, response(Part::Progress(reported.clone()))).await?;
                    }
                };
                if !batch.as_ref().is_ok_and(is_idle) || caught_up != reported.caught_up {
                    break batch;
                }
            };
            if let Err(refusal) = batch.and_then(|batch| self.work().accept(batch)) {
                break Err(refusal);
            }
        };
        let progress = self.work.as_mut().map(|work| {
            // A client that stops at `caught_up` must not take a part of the result for the whole.
            work.caught_up &= end.is_ok();
            work.report(true)
        });
        // The state may be over its limit, so it must not wait for the client.
        self.pool.discard(self.work.take());
        if let Some(progress) = progress {
            send(&queue, progress).await?;
        }
        end
    }

    /// Runs one job and sends its output.
    async fn job(
        &mut self,
        node: &Handle,
        queue: &Queue<ExecuteResponse>,
    ) -> Result<JobResult, Refusal> {
        // Both queue slots are reserved first, so that a query that fails does not wait for the
        // client.
        let slot = queue.reserve_read().await.map_err(|_| client_gone())?;
        let late_slot = if self.work().include_late {
            Some(queue.reserve().await.map_err(|_| client_gone())?)
        } else {
            None
        };
        let mut work = self.work.take().expect("one job runs at a time");
        let before = work.engine.counts();
        let lease = work.lease.clone();
        let job = move || {
            let mut output = Output::default();
            let next = work.step(&mut output);
            let next =
                work.lease.check().and(next).and_then(|next| work.count_memory().map(|()| next));
            let next = next.map_err(|refusal| work.with_cause(refusal));
            (work, output, next)
        };
        let (work, Output { rows, late, .. }, next) = lease.run(job).await?;
        let counts = self.work.insert(work).engine.counts();
        node.metrics().record_sql_events(
            QueryKind::Interactive,
            counts.events - before.events,
            counts.late - before.late,
            counts.skipped - before.skipped,
        );
        if !rows.is_empty() {
            let response = self.work().respond(Part::Rows(pb::Rows { rows }));
            queue.resize(slot, response.encoded_len()).send(response);
        }
        if let Some(slot) = late_slot
            && !late.is_empty()
        {
            let response = self.work().respond(Part::Late(pb::LateEvents { events: late }));
            queue.resize(slot, response.encoded_len()).send(response);
        }
        next
    }

    fn work(&mut self) -> &mut QueryState {
        self.work.as_mut().expect("no job runs")
    }
}

impl Drop for Interactive {
    fn drop(&mut self) {
        self.pool.discard(self.work.take());
    }
}

impl QueryState {
    fn accept(&mut self, mut batch: Batch) -> Result<(), Refusal> {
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
        batch.events.retain(|event| event.position <= end);
        self.log_time = batch.log_time.filter(|_| self.end.is_none());
        if let Some(time) = self.log_time
            && self.reads_views
        {
            self.result_time = u64::try_from(time).ok();
        }
        self.through = Some(batch.position.min(end));
        self.caught_up = batch.caught_up || batch.position >= end;
        self.batch = batch;
        Ok(())
    }

    /// Works until a response is full, the time is up, or the input is used up.
    fn step(&mut self, output: &mut Output) -> Result<JobResult, Refusal> {
        let began = Instant::now();
        while output.bytes < RESPONSE_BYTES {
            if let Some(change) = self.engine.pop() {
                let row = encode(&self.columns, &change)?;
                output.bytes += size_of::<pb::Row>() + row.json.len();
                if self.delivery.as_mut().map_or(Ok(true), |delivery| delivery.is_new(&row))? {
                    output.rows.push(row);
                }
            } else if self.finished || (self.end.is_none() && self.engine.is_done()) {
                self.delivery.as_ref().map_or(Ok(()), Delivery::has_caught_up)?;
                return Ok(JobResult::End);
            } else if self.engine.is_done() || (self.caught_up && self.end == Some(self.position)) {
                self.engine.finish().map_err(failure)?;
                self.finished = true;
                self.pinned = None;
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
                let caught_up = self.delivery.as_ref().filter(|_| self.caught_up);
                caught_up.map_or(Ok(()), Delivery::has_caught_up)?;
                return Ok(JobResult::Input);
            }
        }
        Ok(JobResult::Job)
    }

    /// Passes the next input to the engine, or reads more rows. Returns false if the input is used up.
    fn push_next(&mut self, output: &mut Output) -> Result<bool, Refusal> {
        if let Some((view_id, row)) = self.rows.pop_front() {
            self.push_change(view_id, &row)?;
        } else if let Some(pinned) = &mut self.pinned {
            match pinned.next_page()? {
                Some(rows) => self.rows = rows,
                None => (self.pinned, self.caught_up) = (None, !self.reads_events),
            }
        } else if !self.slide()? {
            match self.batch.pop() {
                Some(Item::Event(event)) => self.push(event, output)?,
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
        let next = self.batch.events.front().filter(|_| self.engine.follows_log_time());
        let Some(next) = next.map(|event| quorate_persistent_query::event(event, &[])) else {
            return Ok(false);
        };
        let position = next.position;
        let time = next.record_time;
        self.has_read(position - 1)?;
        self.engine.slide(time).map_err(failure)
    }

    fn push_change(&mut self, view_id: u64, change: &ViewChange) -> Result<(), Refusal> {
        let ViewChange { position, before, after, .. } = change;
        self.engine.push_view(view_id, *position, before, after).map_err(failure)
    }

    fn push(&mut self, event: RecordedEvent, output: &mut Output) -> Result<(), Refusal> {
        let headers = quorate_persistent_query::headers(&event);
        let seen = quorate_persistent_query::event(&event, &headers);
        self.has_read(event.position - 1)?;
        let delivery = self.delivery.as_ref();
        if !delivery.is_some_and(|delivery| delivery.was_read(event.position)) {
            self.inspector.inspect(&seen);
        }
        let sends_late = self.include_late
            && delivery.is_none_or(|delivery| delivery.is_new_late(event.position));
        let pushed =
            self.engine.push(&seen).map_err(|error| match self.inspector.advice(seen.stream) {
                Some(advice) if matches!(error, RunError::InvalidEvent { .. }) => {
                    Refusal { message: format!("{error}; {advice}"), ..failure(error) }
                }
                _ => failure(error),
            })?;
        self.position = event.position;
        match pushed {
            Pushed::Late if sends_late => {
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
    fn respond(&mut self, part: Part) -> ExecuteResponse {
        let last_late = match &part {
            Part::Late(late) => late.events.last().map(|event| event.position),
            _ => None,
        };
        let resume_token =
            self.delivery.as_mut().map(|delivery| delivery.token(last_late)).unwrap_or_default();
        ExecuteResponse { resume_token: resume_token.into(), ..response(part) }
    }

    /// The progress, with the new notes.
    fn report(&mut self, has_read_all: bool) -> ExecuteResponse {
        let notes = self.inspector.take_notes(has_read_all);
        ExecuteResponse { notes, ..self.respond(Part::Progress(self.progress())) }
    }

    /// Names the likely cause of a lack of memory, or of too much work.
    fn with_cause(&self, mut refusal: Refusal) -> Refusal {
        if let Some(join) = self.keyless_join.as_ref()
            && refusal.reason() == Reason::QueryLimit
        {
            refusal.message += &format!("; {join}");
        }
        refusal
    }

    fn count_memory(&mut self) -> Result<(), Refusal> {
        let Batch { events, changes, .. } = &self.batch;
        let rows = self.rows.iter().map(|(_, row)| row);
        let rows = rows.chain(changes.iter().map(|update| &update.change));
        let input = events.iter().map(RecordedEvent::encoded_len).sum::<usize>()
            + events.capacity() * size_of::<RecordedEvent>()
            + rows.map(|row| size_of::<ViewChange>() + row.encoded_len()).sum::<usize>();
        self.lease.set_memory(self.engine.memory_bytes() + self.engine.plan_bytes() + input)
    }

    fn progress(&self) -> pb::Progress {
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
        RunError::StateLimit { limit } | RunError::MemoryLimit { limit } => {
            let message = format!(
                "the query needs more than {limit} bytes of memory: use a window or a filter, or \
                 raise --sql-query-memory"
            );
            refusal(Reason::QueryLimit, message).with("limit", limit)
        }
        RunError::WorkLimit { limit } => refusal(Reason::QueryLimit, message).with("limit", limit),
        RunError::InvalidEvent { position, .. } => {
            let message =
                format!("{message}; a source WITH ('on-error' = 'skip') skips such events");
            refusal(Reason::QueryFailed, message).with("position", position)
        }
        RunError::Evaluation { position, .. } => {
            refusal(Reason::QueryFailed, message).with("position", position)
        }
        RunError::Interrupted | RunError::Checkpoint(_) => refusal(Reason::QueryFailed, message),
    }
}

/// Queues a response.
pub(crate) async fn send(
    queue: &Queue<ExecuteResponse>,
    response: ExecuteResponse,
) -> Result<(), Refusal> {
    queue.reserve_read().await.map_err(|_| client_gone())?.send(response);
    Ok(())
}

fn client_gone() -> Refusal {
    refusal(Reason::WaitCancelled, "the client has left")
}
