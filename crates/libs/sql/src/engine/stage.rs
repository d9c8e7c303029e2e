//! What the engine requires of an operator over rows, and the budget under which it runs.

use std::sync::Arc;

use quorate_dataflow::{Change, END, Stateful, Time, Weigh};

use super::failures::{Failures, OnFailure};
use crate::expr::{EvalError, Expr, Input};
use crate::pace::{Pace, REPORT_STEPS};
use crate::value::{Row, Value};
use crate::zone::Zones;

/// Why the work on an event ends early.
#[derive(Debug, PartialEq)]
pub(super) enum Stop {
    /// The backend has not returned an entry of the state.
    Unreadable,
    Memory,
    /// The limit of work is exceeded, or the pace has ended the work.
    Work,
    Evaluation(EvalError),
    /// A row lacks a value that an operator needs.
    Unfit(EvalError),
}

impl From<EvalError> for Stop {
    fn from(error: EvalError) -> Self {
        Self::Evaluation(error)
    }
}

/// Handling so many bytes counts as one step of work.
const STEP_BYTES: usize = 256;

/// Takes the results of stages, and counts the work and memory of the current event.
#[derive(Debug, Default)]
pub(super) struct Out {
    /// The rows in flight, with their bytes. Those of later stages are on top.
    pub(super) rows: Vec<(Change<Row>, usize)>,
    pub(super) bytes: usize,
    /// The bytes of the current row and of what it has made, which are not in `bytes` or the measured state.
    pub(super) made: usize,
    pub(super) bytes_max: usize,
    pub(super) work: u64,
    pub(super) work_max: u64,
    pub(super) pace: Pace,
    /// The steps since the last report, also those of earlier events.
    pub(super) unreported: u64,
    /// The bytes of the plan, and of the state when it was measured.
    pub(super) held_bytes: usize,
    pub(super) log_time: Time,
    /// The least current time of a filter, so that it keeps no history that is too old already.
    pub(super) began: Time,
    /// Whether a stage has dropped a row of the current event as late.
    pub(super) late: bool,
    /// Whether a stage waits for [`Stage::settle`].
    pub(super) unsettled: bool,
    /// Whether the current stage waits for [`Stage::next_page`].
    pub(super) has_next_page: bool,
    pub(super) zones: Zones,
    /// The rule of the current node, and whether it works on a retraction.
    pub(super) on_failure: OnFailure,
    pub(super) retracts: bool,
    pub(super) failures: Failures,
}

impl Out {
    pub(super) fn push(&mut self, change: Change<Row>) -> Result<(), Stop> {
        let bytes = change.weight();
        self.push_counted(change, bytes)
    }

    /// For a row that shares values with others in flight, so that it takes only so many bytes.
    pub(super) fn push_counted(&mut self, change: Change<Row>, bytes: usize) -> Result<(), Stop> {
        self.rows.push((change, bytes));
        self.bytes += bytes;
        if self.bytes > self.bytes_max { Err(Stop::Memory) } else { self.handle(bytes) }
    }

    pub(super) fn spend(&mut self, steps: u64) -> Result<(), Stop> {
        self.work += steps;
        self.unreported += steps;
        if self.work > self.work_max {
            return Err(Stop::Work);
        }
        if self.unreported >= REPORT_STEPS { self.report() } else { Ok(()) }
    }

    /// Lets the caller pause or end the work.
    pub(super) fn report(&mut self) -> Result<(), Stop> {
        let steps = std::mem::take(&mut self.unreported);
        if self.pace.report(steps, self.query_bytes()) { Ok(()) } else { Err(Stop::Work) }
    }

    pub(super) const fn query_bytes(&self) -> usize {
        self.held_bytes + self.bytes + self.made
    }

    /// Counts bytes that were just allocated, so that the node knows of them before the query yields.
    pub(super) fn hold(&mut self, bytes: usize) -> Result<(), Stop> {
        self.made += bytes;
        if self.bytes + self.made > self.bytes_max { Err(Stop::Memory) } else { Ok(()) }
    }

    /// Checks that so many more bytes fit, and counts the work of writing them.
    pub(super) fn reserve(&mut self, bytes: usize) -> Result<(), Stop> {
        self.made = self.made.max(bytes);
        if self.bytes + bytes > self.bytes_max { Err(Stop::Memory) } else { self.handle(bytes) }
    }

    /// Evaluates an expression with the work that is left.
    #[inline]
    pub(super) fn eval(&mut self, expr: &Expr, row: &[Value]) -> Result<Value, Stop> {
        let input = Input::new(row, self.work_max.saturating_sub(self.work));
        let input = input.paced(&self.pace, self.query_bytes()).zoned(&self.zones);
        let input = input.lenient(self.on_failure != OnFailure::Stop);
        let value = expr.eval(&input);
        let steps = input.steps();
        let failure = input.into_failure();
        // A value with a single owner was just allocated, and is not counted yet.
        match &value {
            Ok(new @ Value::String(text)) if Arc::strong_count(text) == 1 => {
                self.hold(new.heap_bytes())?
            }
            Ok(new @ Value::List(items)) if Arc::strong_count(items) == 1 => {
                self.hold(new.heap_bytes())?
            }
            _ => {}
        }
        self.spend(steps)?;
        self.count_failure(failure, self.retracts)?;
        Ok(value?)
    }

    /// Counts the failure, if any, in a row that is added or retracted, or else stops the query.
    #[inline]
    pub(super) fn count_failure(
        &mut self,
        failure: Option<EvalError>,
        retracts: bool,
    ) -> Result<(), Stop> {
        let Some(error) = failure else { return Ok(()) };
        match self.on_failure {
            OnFailure::Stop => return Err(Stop::Evaluation(error)),
            OnFailure::CountPermanently if retracts => {}
            _ => self.failures.add(&error, if retracts { -1 } else { 1 }),
        }
        Ok(())
    }

    /// Whether the condition is TRUE.
    #[inline]
    pub(super) fn holds(&mut self, condition: &Expr, row: &[Value]) -> Result<bool, Stop> {
        Ok(matches!(self.eval(condition, row)?, Value::Bool(true)))
    }

    /// Counts the work on a row of this size.
    pub(super) fn handle(&mut self, bytes: usize) -> Result<(), Stop> {
        self.spend(steps(bytes))
    }
}

pub(super) const fn steps(bytes: usize) -> u64 {
    1 + (bytes / STEP_BYTES) as u64
}

/// The input of a stage on which a row arrives.
#[derive(Clone, Copy, Debug)]
pub(super) struct Port {
    /// 0, or 1 for the right input of a join.
    pub(super) side: usize,
    /// The watermark of this input alone.
    pub(super) watermark: Time,
    /// Whether no row will arrive on the other input of a join, and no row is ever retracted.
    pub(super) other_has_ended: bool,
}

/// What a timer does to its row. At one instant rows leave before others enter, so that two versions
/// of a row are never in the result together. The numbers are part of stored keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Transition {
    Leave = 0,
    Enter = 1,
}

/// An operator with state. Unlike `quorate_dataflow::Operator`, it can fail.
pub(super) trait Stage: Stateful + Send {
    fn change(&mut self, port: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop>;

    /// Continues the last change, after its rows so far were passed on.
    fn next_page(&mut self, _out: &mut Out) -> Result<(), Stop> {
        Ok(())
    }

    /// Drops the rows of a join's input, which were looked up for the last change.
    fn forget(&mut self, _side: usize) {}

    /// As `Operator::watermark`: None asks for another call.
    fn watermark(&mut self, time: Time, _out: &mut Out) -> Result<Option<Time>, Stop> {
        Ok(Some(time))
    }

    /// Whether it holds results back until the watermark advances.
    fn awaits_watermark(&self) -> bool {
        false
    }

    /// The log time at which the next row enters or leaves a filter on the current time.
    fn next_timer(&self) -> Option<(Time, Transition)> {
        None
    }

    /// Emits the change of the timer that [`Stage::next_timer`] returns.
    fn fire(&mut self, _out: &mut Out) -> Result<(), Stop> {
        Ok(())
    }

    /// The row of an aggregate over no rows, if it is due.
    fn missing_row(&self) -> Option<Row> {
        None
    }

    /// Records that the engine emits the row of [`Stage::missing_row`].
    fn mark_row_emitted(&mut self) {}

    /// All rows of an event have arrived. It must not emit.
    fn settle(&mut self, _out: &mut Out) {}

    /// The bytes of the state, and of its changes since the last flush.
    fn sizes(&mut self) -> (usize, usize) {
        let mut sizes = (0, 0);
        self.parts(&mut |part| sizes = (sizes.0 + part.bytes(), sizes.1 + part.changed_bytes()));
        sizes
    }
}

/// The value of a time column.
pub(super) fn time_of(row: &[Value], column: usize) -> Result<Time, Stop> {
    match row[column] {
        Value::Int(time) => Ok(time),
        _ => {
            Err(Stop::Unfit(EvalError("a time column is NULL; filter such rows out first".into())))
        }
    }
}

/// The watermark of a stage that may still emit rows from `delay` before its input's watermark.
pub(super) const fn held_back(watermark: Time, delay: i64) -> Time {
    if watermark == END { END } else { watermark.saturating_sub(delay).saturating_sub(1) }
}
