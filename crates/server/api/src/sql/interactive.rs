//! Runs a SELECT for one client.
//!
//! The query alternates between a short job on the pool and sending what that job produced. It
//! reads input only after all output was queued, so a client that does not read stops the query.
//! The state is in this node's memory only, and ends with the call; `resume.rs` builds it again
//! elsewhere.

use std::{collections::BTreeMap, mem, pin::pin};

use prost::Message as _;
use tokio::time::{Duration, Instant, timeout};

use crate::{
    sql::{
        input::Input,
        query_state::{JobResult, Output, QueryState, StateOptions},
        show::response,
        views::{InputMonitor, PinnedRows},
    },
    sql_pool::{Lease, Pool},
};
use quorate_metrics::QueryKind;
use quorate_persistent_query::{Batch, EventReader, ViewReader};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
    sql::v1::{self as pb, ExecuteResponse, execute_response::Part},
};
use quorate_replica::{Handle, streaming::Queue};
use quorate_sql::Query;

/// How often a query reports its progress while it catches up.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// A running SELECT. If it is dropped, the pool frees its state.
#[derive(Debug)]
pub(crate) struct Interactive {
    pool: Pool,
    header: pb::Header,
    notes: Vec<String>,
    events: EventReader,
    /// The versions of the named streams at which a resumed query starts.
    versions: BTreeMap<String, u64>,
    /// The materialized views that a continuous query follows.
    views: ViewReader,
    follows_views: bool,
    /// Whether the query is continuous, and log time alone can change its result.
    follows_log_time: bool,
    monitor: InputMonitor,
    /// The query's state; `None` while a job owns it.
    work: Option<Box<QueryState>>,
}

/// The inputs of a query beside its plan.
#[derive(Debug)]
pub(super) struct SelectOptions {
    /// The statements of the query's inferred sources.
    pub(super) inferred: Vec<String>,
    pub(super) notes: Vec<String>,
    pub(super) monitor: InputMonitor,
    pub(super) state: StateOptions,
}

/// The last progress that the client was sent.
struct Reported {
    progress: pb::Progress,
    at: Instant,
}

impl Interactive {
    /// Prepares a query; call it on the pool.
    pub(super) fn new(query: &Query, pool: Pool, lease: Lease, selected: SelectOptions) -> Self {
        let SelectOptions { inferred, notes, monitor, state } = selected;
        let (position, versions) =
            state.delivery.as_ref().map(|delivery| delivery.start()).unwrap_or_default();
        let views =
            state.delivery.as_ref().map(|delivery| delivery.views(query)).unwrap_or_default();
        let key = if query.is_updating() { query.key().unwrap_or_default() } else { &[] };
        let memory_bytes = pool.limits().memory / 2;
        let header = pb::Header {
            columns: quorate_persistent_query::columns(query.columns()),
            continuous: query.is_continuous(),
            updating: query.is_updating(),
            inferred,
            titles: query.titles().map(|(name, title)| (name.into(), title.into())).collect(),
            key: key.iter().map(|&column| query.columns()[column].name.clone()).collect(),
        };
        let work = QueryState::new(query, lease, memory_bytes, position, state);
        Self {
            follows_views: !views.is_empty(),
            follows_log_time: header.continuous && work.engine.follows_log_time(),
            pool,
            header,
            notes,
            events: EventReader::new(query),
            versions,
            views,
            monitor,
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
        // The query cannot wait for a repair: no later state has the same rows.
        end.map_err(|refusal| node.start_repair(refusal))
    }

    async fn send_result(
        mut self,
        node: Handle,
        queue: Queue<ExecuteResponse>,
    ) -> Result<(), Refusal> {
        let events = mem::take(&mut self.events);
        let after = self.work().position;
        let mut input = Input::new(node.clone(), &self.pool, events, after, self.follows_log_time)
            .resume_after(mem::take(&mut self.versions));
        input.set_views(mem::take(&mut self.views));
        let header = Part::Header(mem::take(&mut self.header));
        let header =
            ExecuteResponse { notes: mem::take(&mut self.notes), ..self.work().respond(header) };
        send(&queue, header).await?;
        let end = self.run_jobs(&node, &queue, &mut input).await;
        let progress = self.work.as_mut().map(|work| {
            // A client that stops at `caught_up` must not take a part of the result for the whole.
            work.caught_up &= end.is_ok();
            work.report(true)
        });
        // The state may be over its limit, so it must not wait for the client.
        self.pool.discard(self.work.take());
        if let Some(progress) = progress {
            send(&queue, self.completed(progress)).await?;
        }
        end
    }

    /// Alternates between jobs and input until the query ends.
    async fn run_jobs(
        &mut self,
        node: &Handle,
        queue: &Queue<ExecuteResponse>,
        input: &mut Input,
    ) -> Result<(), Refusal> {
        let mut reported = Reported { progress: pb::Progress::default(), at: Instant::now() };
        loop {
            match self.job(node, queue).await? {
                JobResult::End => return Ok(()),
                JobResult::Job => {}
                JobResult::Input => {
                    if let Some(events) = self.work().next_events.take() {
                        let after = self.work().position;
                        *input =
                            Input::new(node.clone(), &self.pool, events, after, false).bounded();
                    }
                    self.end_batch(queue, input, &mut reported).await?;
                    let batch = self.next_batch(node, queue, input, &mut reported.progress).await?;
                    self.monitor.authorize(&batch)?;
                    self.work().accept(batch)?;
                }
            }
        }
    }

    /// Marks the end of a batch for resume tokens, and reports the progress if that is due.
    async fn end_batch(
        &mut self,
        queue: &Queue<ExecuteResponse>,
        input: &Input,
        reported: &mut Reported,
    ) -> Result<(), Refusal> {
        let progress = self.work().progress();
        let mut is_replaying = false;
        if let Some(delivery) = &mut self.work().delivery {
            delivery.mark(&progress, input.versions(), input.cursors());
            is_replaying = delivery.is_replaying();
        }
        let batch = &self.work().batch;
        if batch.split.is_some() {
            return Ok(());
        }
        let awaits_view = !batch.more && !batch.views.is_empty();
        // Events of other streams do not make a progress report due.
        reported.progress.position = progress.position;
        reported.progress.log_time = progress.log_time;
        let is_old = reported.at.elapsed() >= PROGRESS_INTERVAL;
        let is_due = if progress.caught_up {
            // The token must pass the changes of other keys before their view removes them.
            progress != reported.progress || (self.follows_views && is_old)
        } else {
            is_old || awaits_view
        };
        if is_due && !is_replaying {
            // A bounded query may still find the column in a later event.
            let is_live = progress.caught_up && self.work().end.is_none();
            *reported = Reported { progress, at: Instant::now() };
            let report = self.work().report(is_live);
            send(queue, self.completed(report)).await?;
        }
        Ok(())
    }

    /// Waits for a batch that needs a job. Meanwhile, reports what views lack and the loss of the leader.
    async fn next_batch(
        &mut self,
        node: &Handle,
        queue: &Queue<ExecuteResponse>,
        input: &mut Input,
        reported: &mut pb::Progress,
    ) -> Result<Batch, Refusal> {
        let caught_up = self.work().caught_up;
        // Writes to other streams cost a query that has caught up no job.
        let skips_empty = caught_up && !self.follows_log_time && !self.follows_views;
        loop {
            let mut next = pin!(input.next());
            let batch = loop {
                let notes = if self.follows_views { self.monitor.due_notes() } else { Vec::new() };
                if !notes.is_empty() {
                    reported.caught_up &= !self.monitor.has_paused_view();
                    let progress = self.completed(response(Part::Progress(reported.clone())));
                    send(queue, ExecuteResponse { notes, ..progress }).await?;
                }
                if let Ok(batch) = timeout(PROGRESS_INTERVAL, &mut next).await {
                    break batch?;
                }
                // A node without a leader may be missing events.
                let is_live = caught_up && node.leader().is_some();
                if caught_up && reported.caught_up != is_live {
                    reported.caught_up = is_live;
                    send(queue, self.completed(response(Part::Progress(reported.clone())))).await?;
                }
            };
            let is_idle = skips_empty && batch.is_empty();
            if !is_idle || caught_up != reported.caught_up {
                return Ok(batch);
            }
        }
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

    /// A report of progress, with the counts of the query's views.
    fn completed(&self, mut response: ExecuteResponse) -> ExecuteResponse {
        if let Some(Part::Progress(progress)) = &mut response.part {
            self.monitor.complete(progress);
        }
        response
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
