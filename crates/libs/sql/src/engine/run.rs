//! The engine: it moves rows and watermarks through the operators of a query, within limits.
//!
//! A row travels depth first to the output. Then watermarks advance from the sources on, so an operator
//! has all rows of its inputs before it sees their watermark. Between two calls nothing is in flight.

use std::{collections::VecDeque, fmt, mem::take};

use quorate_dataflow::{Change, END, Part, Stateful, Time, Weigh};

use super::graph::{self, Node, Projected, Work};
use super::interface::{Counts, Limits, Pushed, RunError};
use super::scan::Unread;
use super::stage::{Out, Port, Stop};
use crate::decode::Event;
use crate::pace::Pace;
use crate::plan::{Plan, Query, Step};
use crate::value::{Row, Value};
use crate::zone::Zones;

mod timers;
mod totals;
mod views;

/// During the work on one event, the state is measured again after so many steps.
const MEASURE_STEPS: u64 = 64;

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
    /// Each change with its bytes, which `out.bytes` includes.
    output: VecDeque<(Change<Row>, usize)>,
    state_bytes: usize,
    changed_bytes: usize,
    /// The value of `out.work` when the state was measured.
    measured: u64,
    /// Whether watermarks are advancing.
    propagating: bool,
    skip_invalid: Option<bool>,
    skip_position: Option<u64>,
}

/// What a checkpoint contains.
struct Saved {
    nodes: Vec<Node>,
    counts: Counts,
    position: u64,
    log_time: Time,
    /// The rows that OFFSET has yet to skip.
    offset: u64,
}

impl Stateful for Saved {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        let Counts { events, late, skipped, rows } = &mut self.counts;
        for number in [events, late, skipped, rows, &mut self.position, &mut self.offset] {
            visit(number);
        }
        visit(&mut self.log_time);
        for node in &mut self.nodes {
            visit(&mut node.input_watermark);
            visit(&mut node.watermark);
            match &mut node.work {
                Work::Stage(stage) => stage.parts(visit),
                Work::Scan(scan) => {
                    visit(&mut scan.event_watermark);
                    visit(&mut scan.quiet_since);
                }
                _ => {}
            }
        }
    }
}

/// The saved state with the rules of time zones, which are in `Out` because expressions read them.
struct Zoned<'a>(&'a mut Saved, &'a mut Zones);

impl Stateful for Zoned<'_> {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        self.0.parts(visit);
        visit(self.1);
    }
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
                ..Out::default()
            },
            output: VecDeque::new(),
            state_bytes: 0,
            changed_bytes: 0,
            measured: 0,
            propagating: false,
            skip_invalid: None,
            skip_position: None,
            saved: Saved {
                nodes,
                counts: Counts::default(),
                position: 0,
                log_time: 0,
                offset: table.map_or(0, |table| table.offset),
            },
        }
    }

    /// Skips the event at `position`. If `invalid` is set, it replaces 'on-error' of all sources.
    #[must_use]
    pub fn skipping(self, invalid: Option<bool>, position: Option<u64>) -> Self {
        Self { skip_invalid: invalid, skip_position: position, ..self }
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
            if !scan.source.selection.matches(event.stream, event.event_type) {
                continue;
            }
            if pushed == Pushed::Ignored {
                pushed = Pushed::Accepted;
                self.saved.position = event.position;
                self.advance(event.record_time)?;
                self.out.late = false;
                if self.saved.counts.events == 0 {
                    self.start_idle_timeouts();
                }
            }
            let node = &mut self.saved.nodes[index];
            let Work::Scan(scan) = &mut node.work else { continue };
            if self.skip_position == Some(event.position) {
                pushed = Pushed::Skipped("it is at 'skip-position'".to_owned());
                break;
            }
            let skips = self.skip_invalid.unwrap_or(scan.source.skip_invalid);
            match scan.read(event, self.saved.log_time, &mut self.out) {
                Ok(changes) => {
                    advanced |= scan.event_watermark > node.watermark;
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
        if due { self.propagate(false).map_err(|stop| self.error(stop)) } else { Ok(()) }
    }

    /// Ends the input: closes all windows, and gives the final rows of a query that is not continuous.
    ///
    /// # Errors
    /// If an expression fails, or a limit is exceeded.
    pub fn finish(&mut self) -> Result<(), RunError> {
        // Starts the query if no event has, without passing any time.
        self.advance(Time::MIN)?;
        self.propagate(true).map_err(|stop| self.error(stop))
    }

    /// Whether a LIMIT is reached, so that no more input is needed.
    pub const fn is_done(&self) -> bool {
        self.saved.counts.rows >= self.rows_max
    }

    /// Takes the next change of the result. Output is not part of a checkpoint.
    pub fn pop(&mut self) -> Option<Change<Row>> {
        let Some((change, bytes)) = self.output.pop_front() else {
            self.output.shrink_to(IDLE_SLOTS);
            self.out.rows.shrink_to(IDLE_SLOTS);
            return None;
        };
        self.out.bytes -= bytes;
        Some(change)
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

    /// What counts against [`Limits::state_bytes`].
    pub const fn state_bytes(&self) -> usize {
        self.state_bytes
    }

    /// What counts against [`Limits::memory_bytes`].
    pub const fn memory_bytes(&self) -> usize {
        self.state_bytes + self.out.bytes
    }

    /// An estimate of the constant memory of expressions and patterns, which the limits do not include.
    pub const fn plan_bytes(&self) -> usize {
        self.plan_bytes
    }

    /// A generous estimate of the size of `checkpoint(false)`.
    pub const fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    /// The state that changed since the last checkpoint or restore. A `full` checkpoint has all state,
    /// and replaces the earlier ones.
    pub fn checkpoint(&mut self, full: bool) -> Vec<u8> {
        self.changed_bytes = 0;
        // The layout identifies the plan, so the settings of the operators are omitted.
        let mut checkpoint = Vec::new();
        Zoned(&mut self.saved, &mut self.out.zones)
            .parts(&mut |part| part.save(full, &mut checkpoint));
        checkpoint.extend(self.layout.to_le_bytes());
        checkpoint
    }

    /// Loads one checkpoint. Pass them in their order, before any event. They must come from
    /// [`Engine::checkpoint`]: they have no checksum.
    ///
    /// # Errors
    /// If it belongs to another plan or format.
    pub fn restore(&mut self, checkpoint: &[u8]) -> Result<(), RunError> {
        let state = checkpoint.strip_suffix(&self.layout.to_le_bytes()).ok_or_else(|| {
            RunError::Checkpoint("it belongs to another query, or to another version".to_owned())
        })?;
        let mut saved = Zoned(&mut self.saved, &mut self.out.zones);
        saved.load_parts(state).map_err(|error| RunError::Checkpoint(error.to_string()))?;
        self.state_bytes = saved.state_bytes();
        Ok(())
    }

    fn error(&self, stop: Stop) -> RunError {
        match stop {
            Stop::State => RunError::StateLimit { limit: self.limits.state_bytes },
            Stop::Memory => RunError::MemoryLimit { limit: self.limits.memory_bytes },
            Stop::Work if self.out.pace.has_stopped() => RunError::Interrupted,
            Stop::Work => RunError::WorkLimit { limit: self.out.work_max },
            Stop::Evaluation(error) => RunError::Evaluation {
                position: self.saved.position,
                reason: error.to_string(),
                by_watermark: self.propagating,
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

    fn measure(&mut self) -> Result<(), Stop> {
        self.state_bytes = self.out.zones.bytes();
        self.changed_bytes = self.out.zones.changed_bytes();
        for &index in &self.stages {
            let Work::Stage(stage) = &mut self.saved.nodes[index].work else { continue };
            let (bytes, changed) = stage.sizes();
            self.state_bytes += bytes;
            self.changed_bytes += changed;
        }
        self.measured = self.out.work;
        self.out.made = 0;
        self.out.held_bytes = self.plan_bytes + self.state_bytes;
        self.out.bytes_max = self.limits.memory_bytes.saturating_sub(self.state_bytes);
        if self.state_bytes > self.limits.state_bytes {
            Err(Stop::State)
        } else if self.memory_bytes() > self.limits.memory_bytes {
            Err(Stop::Memory)
        } else {
            Ok(())
        }
    }

    /// Passes a result of a node to its readers.
    fn emit(&mut self, from: usize, mut change: Change<Row>) -> Result<(), Stop> {
        let readers = self.saved.nodes[from].readers.len();
        if readers == 0 {
            return self.output(change);
        }
        for number in 0..readers {
            let node = &self.saved.nodes[from];
            let (reader, side) = node.readers[number];
            let port = Port { side, watermark: node.watermark };
            // A row that a filter rejects needs no copy.
            if let Work::Filter(condition) = &self.saved.nodes[reader].work
                && !self.out.holds(condition, &change.row)?
            {
                self.out.spend(1)?;
                continue;
            }
            let row = if number + 1 < readers { change.row.clone() } else { take(&mut change.row) };
            self.process(reader, port, Change { kind: change.kind, row })?;
        }
        Ok(())
    }

    fn process(&mut self, index: usize, port: Port, mut change: Change<Row>) -> Result<(), Stop> {
        self.out.spend(1)?;
        let node = &mut self.saved.nodes[index];
        match &mut node.work {
            Work::Project(values) => change.row = project(values, change.row, &mut self.out)?,
            Work::LogTime => change.row.push(Value::Int(self.saved.log_time)),
            Work::Stage(stage) => {
                let base = self.out.rows.len();
                self.out.handle(change.row.heap_bytes())?;
                if let Some(columns) =
                    node.copied.get(port.side).filter(|columns| !columns.is_empty())
                {
                    self.out.reserve(columns.iter().map(|&n| change.row[n].weight()).sum())?;
                }
                stage.change(port, change, &mut self.out)?;
                return self.forward(index, base);
            }
            Work::Scan(_) | Work::View(..) | Work::Values(_) | Work::Filter(_) | Work::Union => {}
        }
        self.emit(index, change)
    }

    /// Emits the rows that a stage has put above `base`.
    fn forward(&mut self, from: usize, base: usize) -> Result<(), Stop> {
        if self.out.work - self.measured > MEASURE_STEPS {
            self.measure()?;
        }
        self.out.rows[base..].reverse();
        while self.out.rows.len() > base
            && let Some((change, bytes)) = self.out.rows.pop()
        {
            self.out.bytes -= bytes;
            self.out.made = bytes;
            self.emit(from, change)?;
        }
        Ok(())
    }

    fn output(&mut self, mut change: Change<Row>) -> Result<(), Stop> {
        if self.saved.offset > 0 {
            self.saved.offset -= 1;
        } else if !self.is_done() {
            change.row.truncate(self.width);
            self.out.made = 0;
            // The row passes through `out`, which counts its bytes and checks the limits.
            self.out.push(change)?;
            self.output.extend(self.out.rows.pop());
            self.saved.counts.rows += 1;
        }
        Ok(())
    }

    /// Advances the watermarks of all nodes, and emits what is due.
    fn propagate(&mut self, ended: bool) -> Result<(), Stop> {
        self.propagating = true;
        for index in 0..self.saved.nodes.len() {
            let nodes = &mut self.saved.nodes;
            let time = match &nodes[index].work {
                _ if ended => END,
                Work::View(..) => Time::MIN,
                Work::Scan(scan) => {
                    scan.idle_watermark(self.saved.log_time).map_or(scan.event_watermark, |own| {
                        own.max(idle_target(nodes, self.saved.log_time))
                    })
                }
                Work::LogTime => self.saved.log_time - 1,
                _ => nodes[index].clocks.iter().map(|&at| nodes[at].watermark).min().unwrap_or(END),
            };
            if time <= nodes[index].input_watermark {
                continue;
            }
            nodes[index].input_watermark = time;
            if let Work::Values(rows) = &mut nodes[index].work {
                take(rows).into_iter().try_for_each(|row| self.emit(index, Change::insert(row)))?;
            }
            self.saved.nodes[index].watermark = loop {
                let Work::Stage(stage) = &mut self.saved.nodes[index].work else { break time };
                self.out.spend(1)?;
                let done = stage.watermark(time, &mut self.out)?;
                self.forward(index, 0)?;
                if let Some(watermark) = done {
                    break watermark;
                }
            };
        }
        self.propagating = false;
        self.settle()?;
        self.measure()
    }
}

/// The watermark that idle sources keep up with: the least of the active sources, or else the greatest.
fn idle_target(nodes: &[Node], log_time: Time) -> Time {
    let sources = nodes.iter().filter_map(|node| match &node.work {
        Work::Scan(scan) if scan.source.watermark.is_some() => {
            Some((scan.event_watermark.max(node.watermark), scan.idle_watermark(log_time)))
        }
        _ => None,
    });
    let active = sources.clone().filter(|(_, idle)| idle.is_none()).map(|(reached, _)| reached);
    let idle = sources.filter_map(|(reached, idle)| Some(reached.max(idle?)));
    active.min().or_else(|| idle.max()).unwrap_or(Time::MIN)
}

fn project(values: &[Projected], mut input: Row, out: &mut Out) -> Result<Row, Stop> {
    let mut row = Vec::with_capacity(values.len());
    let mut bytes = 0;
    for value in values {
        match value {
            Projected::Taken(column) => row.push(take(&mut input[*column])),
            Projected::Computed(expr) => match expr.within(&input) {
                Some(Value::Int(number)) => row.push(Value::Int(*number)),
                Some(value) => row.push(value.clone()),
                None => row.push(out.eval(expr, &input)?),
            },
        }
        bytes += row.last().map_or(0, Value::weight);
        if out.bytes + bytes > out.bytes_max {
            return Err(Stop::Memory);
        }
    }
    out.handle(bytes).map(|()| row)
}
