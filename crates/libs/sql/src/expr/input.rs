//! The row that an expression reads, and the work that it may do on it.
//!
//! Work is counted from the values alone, so a replay reaches a limit at the same event.

use std::cell::{Cell, OnceCell};

use super::scalar::{EvalError, Outcome, failure, weight};
use crate::pace::{Pace, REPORT_STEPS};
use crate::value::Value;
use crate::zone::Zones;

// The ticks of reading or making a value. A string adds one for each byte.
const STRING_TICKS: usize = 8;
const DECIMAL_TICKS: usize = 16;
const SCALAR_TICKS: usize = 2;

/// A step of the engine takes about 100 ns; a tick is the work on one byte.
const STEP_TICKS: u64 = 32;

pub(crate) struct Input<'a> {
    pub(super) values: &'a [Value],
    ticks: Cell<u64>,
    max_steps: u64,
    /// The steps beyond which `check` is due, and those at the last report.
    due: Cell<u64>,
    reported: Cell<u64>,
    /// Where work is reported, and the bytes of the query's memory to report with it.
    pace: Option<(&'a Pace, usize)>,
    /// None while a query is planned.
    pub(super) zones: Option<&'a Zones>,
    /// Whether a call that fails gives NULL, and the first such failure.
    is_lenient: bool,
    failure: OnceCell<EvalError>,
}

impl<'a> Input<'a> {
    pub(crate) fn new(values: &'a [Value], max_steps: u64) -> Self {
        let due = Cell::new(max_steps.min(REPORT_STEPS));
        Self {
            values,
            ticks: Cell::new(0),
            max_steps,
            due,
            reported: Cell::new(0),
            pace: None,
            zones: None,
            is_lenient: false,
            failure: OnceCell::new(),
        }
    }

    /// Reports long work. If `pace` ends it, it counts as beyond the limit.
    pub(crate) const fn paced(mut self, pace: &'a Pace, bytes: usize) -> Self {
        self.pace = Some((pace, bytes));
        self
    }

    pub(crate) const fn zoned(mut self, zones: &'a Zones) -> Self {
        self.zones = Some(zones);
        self
    }

    pub(crate) const fn lenient(mut self, is_lenient: bool) -> Self {
        self.is_lenient = is_lenient;
        self
    }

    pub(crate) fn into_failure(self) -> Option<EvalError> {
        self.failure.into_inner()
    }

    /// The outcome of a call that has failed. Too much work always ends the evaluation.
    #[cold]
    pub(super) fn recover(&self, error: EvalError) -> Outcome {
        if !self.is_lenient || self.steps() > self.max_steps {
            return Err(error);
        }
        self.failure.get_or_init(|| error);
        Ok(Value::Null)
    }

    /// The work so far. It is above the limit if that has ended an evaluation.
    pub(crate) fn steps(&self) -> u64 {
        self.ticks.get() / STEP_TICKS
    }

    #[inline]
    pub(super) fn spend(&self, ticks: usize) -> Outcome<()> {
        self.ticks.update(|spent| spent + ticks as u64);
        if self.steps() > self.due.get() { self.check() } else { Ok(()) }
    }

    /// Counts the comparisons that sorting or searching these values takes.
    pub(super) fn spend_on_sorting<'v>(
        &self,
        values: impl Iterator<Item = &'v Value> + Clone,
    ) -> Outcome<()> {
        let rounds = values.clone().count().max(1).ilog2() as usize;
        self.spend(values.map(weight).sum::<usize>() * rounds)
    }

    #[cold]
    fn check(&self) -> Outcome<()> {
        let steps = self.steps();
        if steps <= self.max_steps
            && let Some((pace, bytes)) = self.pace
            && !pace.report(steps - self.reported.replace(steps), bytes)
        {
            // The pace has ended the work, which callers see as exceeding the limit.
            self.ticks.set((self.max_steps + 1).saturating_mul(STEP_TICKS));
        }
        if self.steps() > self.max_steps {
            return Err(failure("the expression takes too much work"));
        }
        self.due.set(self.max_steps.min(steps + REPORT_STEPS));
        Ok(())
    }

    /// Counts a value that is read or made. The next call checks the limit.
    #[inline]
    pub(super) fn touch(&self, value: &Value) {
        let ticks = match value {
            Value::String(text) => STRING_TICKS + text.len(),
            Value::List(_) => weight(value),
            Value::Decimal(_) => DECIMAL_TICKS,
            _ => SCALAR_TICKS,
        };
        self.ticks.update(|spent| spent + ticks as u64);
    }
}
