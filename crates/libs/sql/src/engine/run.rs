//! The engine: it runs the operators of a query within limits. Between two calls no row is in flight.

use std::{collections::VecDeque, fmt, mem::take, sync::Arc};

use quorate_dataflow::{END, Part as _, State, Time};

use self::net::{StepChanges, Weighed};
use super::failures::{Failures, OnFailure};
use super::graph::{self, Input, Node, Work};
use super::interface::{Counts, Limits, Pushed, RunError, ViewRows};
use super::scan::Unread;
use super::stage::{Out, Stop};
use crate::decode::Event;
use crate::pace::Pace;
use crate::plan::{Plan, Step};
use crate::query::Query;
use crate::source::{Partition, Selection};

mod flow;
mod net;
mod steps;
mod stored;
mod timers;
mod totals;
mod views;

/// Empty queues keep at most this many slots.
const IDLE_SLOTS: usize = 1_024;

/// A running query: a state machine from events to changes of the result.
///
/// Each call does bounded work, but can take seconds in the worst case. Do not make it on the worker
/// thread of an async runtime. [`Engine::paced`] lets it yield and stop.
///
/// ```
/// use quorate_sql::{Catalog, Engine, Event, Limits, Value};
///
/// let mut catalog = Catalog::default();
/// catalog.define("CREATE SOURCE orders (amount BIGINT) FROM STREAM 'orders'")?;
/// let query = catalog.query("SELECT SUM(amount) FROM orders EMIT CHANGES")?;
/// let mut engine = Engine::new(&query, Limits::default());
/// engine.push(&Event { stream: "orders", data: br#"{"amount": 7}"#, ..Event::default() })?;
/// let last = std::iter::from_fn(|| engine.pop()).last();
/// assert_eq!(last.map(|change| change.row), Some(vec![Value::Int(7)]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Engine {
    saved: Saved,
    layout: u64,
    plan_bytes: usize,
    /// The nodes that are scans, and those that are stages.
    scans: Vec<usize>,
    stages: Vec<usize>,
    limits: Limits,
    follows_log_time: bool,
    /// As [`Engine::limit_time`].
    time_max: Time,
    started: bool,
    /// The columns of the result, and the most rows that it can have.
    width: usize,
    rows_max: u64,
    out: Out,
    mode: Mode,
    /// As [`Query::is_updating`] and [`Query::key`].
    is_updating: bool,
    key: Option<Vec<usize>>,
    /// Whether the caller has begun a step.
    is_in_step: bool,
    /// The changes of the current step, and the published ones. `out.bytes` includes both.
    step: StepChanges,
    output: VecDeque<Weighed>,
    state_bytes: usize,
    changed_bytes: usize,
    /// With a backend: the size of the state there, as of the last flush.
    stored_bytes: Option<u64>,
    /// Whether a large step may be published in parts, because its changes are staged anyway.
    splits_steps: bool,
    view_rows: Option<Arc<dyn ViewRows>>,
    /// The value of `out.work` when the state was measured.
    measured: u64,
    /// Whether watermarks are advancing.
    propagating: bool,
    skip_invalid: Option<bool>,
    skip_positions: Vec<u64>,
}

/// When a query fails for an expression whose input may still be retracted.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    /// At the end of its input.
    Ending,
    /// At the end of a step.
    Continuous,
    /// Never.
    Materialized,
}

/// What a flush stores.
struct Saved {
    nodes: Vec<Node>,
    counts: Counts,
    position: u64,
    log_time: Time,
    /// The rows that OFFSET has yet to skip.
    offset: u64,
    /// For hidden keys: how often the result has each row, by its hash.
    copies: State<(i64, i64), i64>,
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine").field("counts", &self.counts()).finish_non_exhaustive()
    }
}

/// The most rows of a plan that only inserts, if it has a LIMIT or is constant.
fn limit_of(plan: &Plan) -> Option<u64> {
    match &plan.step {
        Step::Values(rows) => Some(rows.len() as u64),
        Step::Project(_) => limit_of(&plan.inputs[0]),
        Step::TopN { partition, limit, .. } if partition.is_empty() && !plan.updating => {
            Some(*limit)
        }
        _ => None,
    }
}

/// Whether log time alone advances a watermark, and the query has a stage that could react to that.
fn watermarks_follow_log_time(nodes: &[Node]) -> bool {
    let has_clock = nodes.iter().any(|node| match &node.work {
        Work::Scan(scan) => scan.source.watermark.is_some_and(|rule| rule.idle_timeout.is_some()),
        work => matches!(work, Work::LogTime),
    });
    has_clock && nodes.iter().any(|node| matches!(node.work, Work::Stage(_)))
}

impl Engine {
    /// A query before its first event.
    pub fn new(query: &Query, limits: Limits) -> Self {
        let (nodes, layout) = graph::build(query);
        let nodes_of = |kind: fn(&Work) -> bool| {
            (0..nodes.len()).filter(|&at| kind(&nodes[at].work)).collect()
        };
        let table = query.table.as_ref();
        Self {
            layout,
            plan_bytes: graph::plan_bytes(&query.plan),
            scans: nodes_of(|work| matches!(work, Work::Scan(_))),
            stages: nodes_of(|work| matches!(work, Work::Stage(_))),
            limits,
            follows_log_time: watermarks_follow_log_time(&nodes) || query.plan.slides(),
            time_max: Time::MAX,
            started: false,
            width: query.columns.len(),
            rows_max: table
                .map_or_else(|| limit_of(&query.plan), |table| table.limit)
                .unwrap_or(u64::MAX),
            out: Out {
                bytes_max: limits.memory_bytes,
                work_max: (limits.memory_bytes as u64 / 8).max(1 << 20),
                began: query.began.unwrap_or_default(),
                failures: Failures::new(!query.is_materialized),
                ..Out::default()
            },
            mode: match table {
                Some(_) => Mode::Ending,
                None if query.is_materialized => Mode::Materialized,
                None => Mode::Continuous,
            },
            is_updating: query.is_updating(),
            key: query.key.clone(),
            is_in_step: false,
            step: StepChanges::default(),
            output: VecDeque::new(),
            state_bytes: 0,
            changed_bytes: 0,
            stored_bytes: None,
            // Between two events, only a declared key can have two rows.
            splits_steps: query.is_materialized && !query.key_is_declared,
            view_rows: None,
            measured: 0,
            propagating: false,
            skip_invalid: None,
            skip_positions: Vec::new(),
            saved: Saved {
                nodes,
                counts: Counts::default(),
                position: 0,
                log_time: 0,
                offset: table.map_or(0, |table| table.offset),
                copies: State::default(),
            },
        }
    }

    /// Skips the events at `positions`. If `invalid` is set, it replaces 'on-error' of all sources.
    #[must_use]
    pub fn skipping(self, invalid: Option<bool>, positions: Vec<u64>) -> Self {
        Self { skip_invalid: invalid, skip_positions: positions, ..self }
    }

    /// Sets the partitions of the topics that the sources select. Each has a watermark of its own, and
    /// the least counts. Call it before the first event that follows a partition's creation.
    pub fn set_partitions(&mut self, partitions: &[Partition]) {
        for node in &mut self.saved.nodes {
            if let Work::Scan(scan) = &mut node.work
                && scan.source.watermark.is_some()
            {
                let selected = partitions.iter().filter(|partition| {
                    scan.source.selection.has_stream(&partition.stream, Some(&partition.topic))
                });
                scan.partitions.set(selected.cloned().collect());
            }
        }
    }

    /// Reports all work to `pace`.
    #[must_use]
    pub fn paced(mut self, pace: Pace) -> Self {
        self.out.pace = pace;
        self
    }

    /// Processes the next event of the log. Events that no source selects may be left out.
    ///
    /// # Errors
    /// If the event does not fit, an expression fails, or a limit is exceeded.
    pub fn push(&mut self, event: &Event<'_>) -> Result<Pushed, RunError> {
        let mut pushed = Pushed::Ignored;
        let mut advanced = false;
        for number in 0..self.scans.len() {
            let index = self.scans[number];
            let Work::Scan(scan) = &self.saved.nodes[index].work else { continue };
            if !scan.source.selection.matches(event.stream, event.topic, event.event_type) {
                continue;
            }
            if pushed == Pushed::Ignored {
                pushed = Pushed::Accepted;
                self.saved.position = event.position;
                self.out.failures.position = event.position;
                self.advance(event.record_time)?;
                self.out.late = false;
                if self.saved.counts.events == 0 {
                    self.start_idle_timeouts();
                }
            }
            let node = &mut self.saved.nodes[index];
            let Work::Scan(scan) = &mut node.work else { continue };
            if self.skip_positions.contains(&event.position) {
                pushed = Pushed::Skipped("it is at 'skip-position'".to_owned());
                break;
            }
            let skips = self.skip_invalid.unwrap_or(scan.source.skip_invalid);
            // An event on which a computed column fails does not fit its source.
            self.out.on_failure = OnFailure::Stop;
            match scan.read(event, self.saved.log_time, &mut self.out) {
                Ok(changes) => {
                    advanced |= scan.watermark(self.saved.log_time) > node.watermark;
                    for change in changes.into_iter().flatten() {
                        self.emit(index, change).map_err(|stop| self.error(stop))?;
                    }
                }
                Err(Unread::Stopped(stop)) => return Err(self.error(stop)),
                Err(Unread::Invalid(reason)) if skips => pushed = Pushed::Skipped(reason),
                Err(Unread::Invalid(reason)) => {
                    let reason = format!("source `{}`: {reason}", scan.source.name);
                    return Err(RunError::InvalidEvent { position: event.position, reason });
                }
            }
        }
        if pushed == Pushed::Ignored {
            return Ok(pushed);
        }
        let late = self.out.late;
        self.settle().map_err(|stop| self.error(stop))?;
        if advanced { self.propagate(false) } else { self.measure() }
            .map_err(|stop| self.error(stop))?;
        let counts = &mut self.saved.counts;
        counts.events += 1;
        counts.late += u64::from(late);
        counts.skipped += u64::from(matches!(pushed, Pushed::Skipped(_)));
        self.publish()?;
        Ok(if late { Pushed::Late } else { pushed })
    }

    /// Whether results can follow from log time alone, because of PROCTIME(), an idle timeout, or a
    /// filter on the current time.
    pub const fn follows_log_time(&self) -> bool {
        self.follows_log_time
    }

    /// Promises that no further event was recorded before `log_time`, in milliseconds since 1970. This
    /// makes results appear earlier, which can change how those of two operators interleave.
    /// The first call also gives the rows that need no event.
    ///
    /// # Errors
    /// If an expression fails, or a limit is exceeded.
    pub fn advance(&mut self, log_time: i64) -> Result<(), RunError> {
        let log_time = self.reachable(log_time);
        while self.slide(log_time)? {}
        self.out.work = 0;
        self.measured = 0;
        let due = !self.started || self.follows_log_time && log_time > self.saved.log_time;
        self.started = true;
        self.saved.log_time = self.saved.log_time.max(log_time);
        self.out.log_time = self.saved.log_time;
        if due {
            self.propagate(false).map_err(|stop| self.error(stop))?;
            self.publish()?;
        }
        Ok(())
    }

    /// Begins one of [`Query::passes`]: ends the inputs of the earlier ones, and takes only the events
    /// of its selections and the rows of its views.
    ///
    /// # Errors
    /// If an expression fails, or a limit is exceeded.
    pub fn begin_pass(
        &mut self,
        selections: &[Selection],
        view_ids: &[u64],
    ) -> Result<(), RunError> {
        self.advance(Time::MIN)?;
        self.scans.clear();
        for (index, node) in self.saved.nodes.iter_mut().enumerate() {
            let is_read = match &node.work {
                Work::Scan(scan) => selections.contains(&scan.source.selection),
                Work::View(view, _) => view.lookup.is_none() && view_ids.contains(&view.id),
                _ => false,
            };
            if is_read && matches!(node.work, Work::Scan(_)) {
                self.scans.push(index);
            }
            node.input = match node.input {
                Input::Unread if is_read => Input::Current,
                Input::Unread => Input::Unread,
                Input::Current | Input::Ended => Input::Ended,
            };
        }
        self.propagate(false).map_err(|stop| self.error(stop))
    }

    /// Ends the input: closes all windows, and gives the final rows of a query that is not continuous.
    ///
    /// # Errors
    /// If an expression fails, or a limit is exceeded.
    pub fn finish(&mut self) -> Result<(), RunError> {
        // Starts the query if no event has, without passing any time.
        self.advance(Time::MIN)?;
        self.propagate(true).map_err(|stop| self.error(stop))?;
        self.view_rows = None;
        self.check_failures()?;
        self.end_step()
    }

    /// Whether a LIMIT is reached, so that no more input is needed.
    pub const fn is_done(&self) -> bool {
        self.saved.counts.rows >= self.rows_max
    }

    /// What the query has done so far.
    pub const fn counts(&self) -> Counts {
        self.saved.counts
    }

    /// The smallest watermark of the sources that declare one, in milliseconds since 1970. None until
    /// each of them has had an event, or is idle.
    pub fn watermark(&self) -> Option<i64> {
        let watermarks = self.saved.nodes.iter().filter_map(|node| match &node.work {
            Work::Scan(scan) => scan
                .source
                .watermark
                .map(|_| if node.watermark == END { scan.event_watermark } else { node.watermark }),
            _ => None,
        });
        watermarks.min().filter(|&watermark| watermark > Time::MIN)
    }

    /// Whether the result lacks rows until the watermark advances, such as those of an open window.
    pub fn has_open_windows(&self) -> bool {
        let mut nodes = self.saved.nodes.iter();
        nodes.any(|node| matches!(&node.work, Work::Stage(stage) if stage.awaits_watermark()))
    }

    /// The stream of the partition that holds the watermark furthest back, if one is behind the others.
    pub fn slowest_partition(&self) -> Option<Arc<str>> {
        let slowest = self.saved.nodes.iter().filter_map(|node| match &node.work {
            Work::Scan(scan) => scan.slowest_partition(self.saved.log_time),
            _ => None,
        });
        slowest.min().map(|(_, stream)| stream).filter(|stream| !stream.is_empty())
    }

    /// The size of the state in memory, in bytes.
    pub const fn state_bytes(&self) -> usize {
        self.state_bytes
    }

    /// The size of the state in its backend as of the last flush, in bytes; `None` without a backend.
    pub const fn stored_bytes(&self) -> Option<u64> {
        self.stored_bytes
    }

    /// The size of the state in memory and of the output that was not taken, in bytes.
    pub const fn memory_bytes(&self) -> usize {
        self.state_bytes + self.out.bytes
    }

    /// An estimate of the constant memory of expressions and patterns, which the limits do not include.
    pub const fn plan_bytes(&self) -> usize {
        self.plan_bytes
    }

    /// The memory of the state that has changed since the last flush, in bytes.
    pub const fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    fn error(&self, stop: Stop) -> RunError {
        match stop {
            Stop::Unreadable => RunError::Unreadable,
            Stop::Memory => RunError::MemoryLimit { limit: self.limits.memory_bytes },
            Stop::Work if self.out.pace.has_stopped() => RunError::Interrupted,
            Stop::Work => RunError::WorkLimit { limit: self.out.work_max },
            Stop::Evaluation(error) => RunError::Evaluation {
                position: self.out.failures.position,
                reason: error.to_string(),
                blames_event: false,
            },
            Stop::Unfit(error) => RunError::Evaluation {
                position: self.out.failures.position,
                reason: error.to_string(),
                blames_event: !self.propagating,
            },
        }
    }

    fn start_idle_timeouts(&mut self) {
        for node in &mut self.saved.nodes {
            if let Work::Scan(scan) = &mut node.work {
                scan.quiet_since = self.saved.log_time;
            }
        }
    }

    fn settle(&mut self) -> Result<(), Stop> {
        self.emit_empty_totals()?;
        if take(&mut self.out.unsettled) {
            for &index in &self.stages {
                if let Work::Stage(stage) = &mut self.saved.nodes[index].work {
                    stage.settle(&mut self.out);
                }
            }
        }
        Ok(())
    }

    fn count_state(&mut self) {
        self.state_bytes =
            self.out.zones.bytes() + self.saved.copies.bytes() + self.out.failures.bytes;
        self.changed_bytes = self.out.zones.changed_bytes()
            + self.saved.copies.changed_bytes()
            + self.out.failures.bytes;
        for &index in &self.stages {
            let Work::Stage(stage) = &mut self.saved.nodes[index].work else { continue };
            let (bytes, changed) = stage.sizes();
            self.state_bytes += bytes;
            self.changed_bytes += changed;
        }
    }

    fn measure(&mut self) -> Result<(), Stop> {
        self.count_state();
        self.measured = self.out.work;
        self.out.made = 0;
        self.out.held_bytes = self.plan_bytes + self.state_bytes;
        let counted =
            if self.stored_bytes.is_some() { self.changed_bytes } else { self.state_bytes };
        self.out.bytes_max = self.limits.memory_bytes.saturating_sub(counted);
        if counted + self.out.bytes > self.limits.memory_bytes { Err(Stop::Memory) } else { Ok(()) }
    }
}
