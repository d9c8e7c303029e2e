//! The filter on the current time: it keeps each row until log time lets it enter or leave the result.
//!
//! A row's period follows from its values alone, so a retraction finds its timer. The engine fires the
//! timers of all filters in one order, so the changes do not depend on when it learns the log time.

use quorate_dataflow::{Change, ChangeKind, Part, State, Stateful, Time, Weigh};
use serde::{Deserialize, Serialize};

use super::key::{Key, KeyWriter};
use super::stage::{Out, Port, Stage, Stop, Transition};
use crate::expr::Expr;
use crate::plan::{Edge, Inequality};
use crate::value::{Row, Value};

/// The end of a period that has none.
const NEVER: Time = Time::MAX;
const MILLI_NANOS: i128 = 1_000_000;

/// The log times at which a row is in the result, without `until` itself.
#[derive(Clone, Copy)]
struct Period {
    from: Time,
    until: Time,
}

/// The next change of a row. Checkpoints store the fields in this order.
#[derive(Clone, Serialize, Deserialize)]
struct Timer {
    row: Row,
    due: Time,
    /// When the row leaves the result.
    until: Time,
}

impl Timer {
    const fn transition(&self) -> Transition {
        if self.due < self.until { Transition::Enter } else { Transition::Leave }
    }
}

impl Weigh for Timer {
    fn heap_bytes(&self) -> usize {
        self.row.heap_bytes()
    }

    fn size_on_64_bits() -> usize {
        <(Row, Time, Time)>::size_on_64_bits()
    }
}

/// Runs `Step::Slide`.
pub(super) struct Slide {
    comparisons: Vec<(Expr, Edge)>,
    retracts: bool,
    arrivals: i64,
    /// By due time, transition, content if rows can be retracted, and arrival.
    timers: State<Key, Timer>,
    writer: KeyWriter,
}

impl Slide {
    pub(super) fn new(times: &[Expr], edges: &[Edge], retracts: bool) -> Self {
        let comparisons = times.iter().cloned().zip(edges.iter().copied()).collect();
        Self {
            comparisons,
            retracts,
            arrivals: 0,
            timers: State::default(),
            writer: KeyWriter::default(),
        }
    }

    /// The log times at which all comparisons hold. None if they never do, or a time is NULL.
    fn period(&self, row: &[Value], out: &mut Out) -> Result<Option<Period>, Stop> {
        let mut from = Time::MIN;
        let mut until = NEVER;
        for (time, Edge { operator, shift }) in &self.comparisons {
            let nanos = match out.eval(time, row)? {
                Value::Int(millis) => i128::from(millis) * MILLI_NANOS,
                Value::Decimal(precise) => precise.unscaled().as_i128(),
                _ => return Ok(None),
            };
            // The last nanosecond before the comparison flips, and the first millisecond after that.
            let last = match operator {
                Inequality::Greater | Inequality::LessOrEqual => nanos - 1,
                Inequality::GreaterOrEqual | Inequality::Less => nanos,
            };
            let flips_at = last.div_euclid(MILLI_NANOS) as Time + 1 - shift;
            if operator.expires() {
                until = until.min(flips_at);
            } else {
                from = from.max(flips_at);
            }
        }
        Ok((from < until).then_some(Period { from, until }))
    }

    /// Writes the key of a timer, without its arrival.
    fn key_prefix(&mut self, row: &[Value], due: Time, transition: Transition) -> &mut KeyWriter {
        let writer = self.writer.start().int(due).int(transition as i64);
        if self.retracts { writer.values(row) } else { writer }
    }

    fn schedule(&mut self, timer: Timer) {
        self.arrivals += 1;
        let arrival = self.arrivals;
        let key = self.key_prefix(&timer.row, timer.due, timer.transition()).int(arrival).key();
        self.timers.insert(key, timer);
    }

    /// Removes one timer of the row, and returns whether there was one.
    fn cancel(&mut self, row: &[Value], due: Time, transition: Transition) -> bool {
        let range = self.key_prefix(row, due, transition).range();
        self.timers.pop_in(range).is_some()
    }

    /// Cancels the row's timer, and passes the retraction on if the row is in the result. The timers
    /// decide that, not the time, because those of this instant may not have fired yet.
    fn retract(&mut self, change: Change<Row>, period: Period, out: &mut Out) -> Result<(), Stop> {
        let was_waiting = self.cancel(&change.row, period.from, Transition::Enter);
        if was_waiting {
            return Ok(());
        }
        if period.until == NEVER {
            return out.push(change);
        }
        let was_in_result = self.cancel(&change.row, period.until, Transition::Leave);
        if was_in_result { out.push(change) } else { Ok(()) }
    }

    fn enter(&mut self, change: Change<Row>, until: Time, out: &mut Out) -> Result<(), Stop> {
        if until < NEVER {
            self.schedule(Timer { row: change.row.clone(), due: until, until });
        }
        out.push(change)
    }
}

impl Stage for Slide {
    fn change(&mut self, _: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        let Some(period) = self.period(&change.row, out)? else { return Ok(()) };
        if !change.kind.adds() {
            return self.retract(change, period, out);
        }
        let now = out.log_time.max(out.began);
        if now < period.from {
            self.schedule(Timer { row: change.row, due: period.from, until: period.until });
        } else if now < period.until {
            self.enter(change, period.until, out)?;
        }
        Ok(())
    }

    /// Rows can follow at any time, even if the input is complete.
    fn watermark(&mut self, _: Time, _: &mut Out) -> Result<Option<Time>, Stop> {
        Ok(Some(Time::MIN))
    }

    fn next_timer(&self) -> Option<(Time, Transition)> {
        self.timers.range(..).next().map(|(_, timer)| (timer.due, timer.transition()))
    }

    fn fire(&mut self, out: &mut Out) -> Result<(), Stop> {
        let Some((_, timer)) = self.timers.pop_if(|_| true) else { return Ok(()) };
        match timer.transition() {
            Transition::Enter => self.enter(Change::insert(timer.row), timer.until, out),
            Transition::Leave => out.push(Change { kind: ChangeKind::Delete, row: timer.row }),
        }
    }
}

impl Stateful for Slide {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.arrivals);
        visit(&mut self.timers);
    }
}
