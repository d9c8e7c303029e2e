//! The filter on the current time: it keeps each row until log time lets it enter or leave the result.
//!
//! A row's period follows from its values alone, so a retraction finds its timer. The engine fires the
//! timers of all filters in one order, so the changes do not depend on when it learns the log time.

use quorate_dataflow::{Change, ChangeKind, Part, State, Stateful, Time};

use super::key::{Key, KeyWriter};
use super::stage::{Out, Port, Stage, Stop};
use crate::expr::Expr;
use crate::plan::Edge;
use crate::value::{Row, Value};

/// The end of a period that has none.
const NEVER: Time = Time::MAX;
const MILLI_NANOS: i128 = 1_000_000;

/// As `Step::Slide`.
pub(super) struct Slide {
    comparisons: Vec<(Expr, Edge)>,
    retracts: bool,
    arrivals: i64,
    /// Each row with the time of its next change, and the time at which it leaves.
    timers: State<Key, (Row, Time, Time)>,
    writer: KeyWriter,
}

impl Slide {
    pub(super) fn new(times: &[Expr], edges: &[Edge], retracts: bool) -> Self {
        let comparisons = times.iter().cloned().zip(edges.iter().copied()).collect();
        let (timers, writer) = Default::default();
        Self { comparisons, retracts, arrivals: 0, timers, writer }
    }

    /// The log times at which all comparisons hold.
    fn period(&self, row: &[Value], out: &mut Out) -> Result<(Time, Time), Stop> {
        let mut from = Time::MIN;
        let mut until = NEVER;
        for (time, Edge { operator, shift }) in &self.comparisons {
            let nanos = match out.eval(time, row)? {
                Value::Int(millis) => i128::from(millis) * MILLI_NANOS,
                Value::Decimal(precise) => precise.unscaled().as_i128(),
                _ => return Ok((NEVER, Time::MIN)),
            };
            // The first millisecond at which the comparison has changed its truth.
            let last = nanos - i128::from(matches!(*operator, ">" | "<="));
            let change = last.div_euclid(MILLI_NANOS) as Time + 1 - shift;
            if operator.starts_with('>') {
                until = until.min(change);
            } else {
                from = from.max(change);
            }
        }
        Ok((from, until))
    }

    /// Rows leave before others enter, so that two versions of a row are never in the result together.
    fn timer(&mut self, row: &[Value], due: Time, until: Time) -> &mut KeyWriter {
        let writer = self.writer.start().int(due).int(i64::from(due < until));
        if self.retracts { writer.values(row) } else { writer }
    }

    fn set(&mut self, row: Row, due: Time, until: Time) {
        self.arrivals += 1;
        let arrival = self.arrivals;
        let key = self.timer(&row, due, until).int(arrival).key();
        self.timers.insert(key, (row, due, until));
    }

    fn cancel(&mut self, row: &[Value], due: Time, until: Time) -> bool {
        let range = self.timer(row, due, until).range();
        self.timers.pop_in(range).is_some()
    }

    fn enter(&mut self, change: Change<Row>, until: Time, out: &mut Out) -> Result<(), Stop> {
        if until < NEVER {
            self.set(change.row.clone(), until, until);
        }
        out.push(change)
    }
}

impl Stage for Slide {
    fn change(&mut self, _: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        let (from, until) = self.period(&change.row, out)?;
        let now = out.log_time.max(out.began);
        if from >= until {
            return Ok(());
        } else if !change.kind.adds() {
            // The timers decide, not the time, because those of this instant may not have fired yet.
            let has_entered = !self.cancel(&change.row, from, until)
                && (until == NEVER || self.cancel(&change.row, until, until));
            return if has_entered { out.push(change) } else { Ok(()) };
        } else if now < from {
            self.set(change.row, from, until);
        } else if now < until {
            return self.enter(change, until, out);
        }
        Ok(())
    }

    /// Rows can follow at any time, even if the input is complete.
    fn watermark(&mut self, _: Time, _: &mut Out) -> Result<Option<Time>, Stop> {
        Ok(Some(Time::MIN))
    }

    fn next_timer(&self) -> Option<(Time, bool)> {
        self.timers.range(..).next().map(|(_, &(_, due, until))| (due, due < until))
    }

    fn fire(&mut self, out: &mut Out) -> Result<(), Stop> {
        match self.timers.pop_if(|_| true) {
            Some((_, (row, due, until))) if due < until => {
                self.enter(Change::insert(row), until, out)
            }
            Some((_, (row, ..))) => out.push(Change { kind: ChangeKind::Delete, row }),
            None => Ok(()),
        }
    }
}

impl Stateful for Slide {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.arrivals);
        visit(&mut self.timers);
    }
}
