//! GROUP BY, with and without windows, and the window functions on their own.
//!
//! The operators are those of `quorate-dataflow`; these stages give them keys and times.

use core::time::Duration;

use quorate_dataflow::{
    Aggregate, Change, END, KeyedAggregate, Operator, Part, Record, SessionAggregate, Stateful,
    Time, Weigh, WindowAggregate, Windowed, Windows,
};
use serde::{Deserialize, Serialize};

use super::calls::{Aggregated, Calls};
use super::key::{Key, KeyWriter};
use super::stage::{Out, Port, Stage, Stop, time_of};
use crate::expr::{EvalError, TIMESTAMP_RANGE};
use crate::plan::{Aggregation, Call, Window};
use crate::rewrite::scalar::MAX_DURATION;
use crate::value::{Row, Value};
use crate::zone::Zone;

/// GROUP BY without a window.
pub(super) struct Grouping {
    keys: Vec<usize>,
    operator: KeyedAggregate<Key, Row, Calls>,
    /// Whether only final results are emitted. Then an intermediate one cannot fail the query.
    deferred: bool,
    /// Without keys: the result if the input is empty at its end.
    empty: Option<Row>,
    /// Which row the readers have: `NO_ROW`, `EMPTY_ROW` or `ACTUAL_ROW`. It is a number because
    /// the stored state has it as one. None unless `empty` is also the result before the end.
    emitted: Option<u64>,
    writer: KeyWriter,
}

const NO_ROW: u64 = 0;
const EMPTY_ROW: u64 = 1;
const ACTUAL_ROW: u64 = 2;

impl Grouping {
    pub(super) fn new(keys: &[usize], calls: &[Call], retracts: bool, deferred: bool) -> Self {
        let nothing = |call: &Call| match call.function {
            Aggregation::Count => Value::Int(0),
            _ => Value::Null,
        };
        let mut function = Calls::new(keys, calls, retracts);
        function.muted = deferred;
        Self {
            keys: keys.to_vec(),
            operator: KeyedAggregate::new(function),
            deferred,
            empty: keys.is_empty().then(|| calls.iter().map(nothing).collect()),
            emitted: None,
            writer: KeyWriter::default(),
        }
    }

    /// If `enabled`, an aggregate without keys has a row at all times, also while its input is
    /// empty.
    pub(super) fn always_with_row(self, enabled: bool) -> Self {
        Self { emitted: (enabled && self.keys.is_empty()).then_some(NO_ROW), ..self }
    }
}

impl Stage for Grouping {
    fn missing_row(&self) -> Option<Row> {
        self.emitted.filter(|emitted| *emitted == NO_ROW).and_then(|_| self.empty.clone())
    }

    fn mark_row_emitted(&mut self) {
        self.emitted = Some(EMPTY_ROW);
    }

    fn change(&mut self, _: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        let key = self.writer.of(&change.row, &self.keys).key();
        let emit = |Change { kind, row }: Change<Aggregated>| {
            if self.deferred {
                return Ok(());
            }
            let row = row.into_row(!kind.adds(), out)?;
            let now = if kind.adds() { ACTUAL_ROW } else { NO_ROW };
            match self.emitted.as_mut().map(|emitted| std::mem::replace(emitted, now)) {
                Some(EMPTY_ROW) => Change::between(self.empty.clone(), Some(row))
                    .try_for_each(|change| out.push(change)),
                _ => out.push(Change { kind, row }),
            }
        };
        if change.kind.adds() {
            self.operator.add(key, &change.row).try_for_each(emit)?;
        } else {
            self.operator.retract(&key, &change.row).try_for_each(emit)?;
        }
        self.operator.function().charge(out)
    }

    fn watermark(&mut self, time: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        if time == END {
            self.operator.function().muted = false;
            if let Some(row) = self.empty.take()
                && self.emitted != Some(EMPTY_ROW)
                && self.operator.get(&Key::default()).is_none()
            {
                out.push(Change::insert(row))?;
            }
            if self.deferred
                && let Some((_, row)) = self.operator.pop()
            {
                self.operator.function().charge(out)?;
                let row = row.into_row(false, out)?;
                out.push(Change::insert(row))?;
                return Ok(None);
            }
        }
        Ok(Some(time))
    }
}

impl Stateful for Grouping {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        self.operator.parts(visit);
        if let Some(emitted) = &mut self.emitted {
            visit(emitted);
        }
    }
}

const fn duration(millis: i64) -> Duration {
    Duration::from_millis(millis.unsigned_abs())
}

/// A window of the plan, in the terms of `quorate-dataflow`.
enum Shape {
    Fixed(Windows),
    Session { gap: Duration },
}

fn shape(window: Window) -> Shape {
    match window {
        Window::Tumble { size, offset } => {
            Shape::Fixed(Windows::tumbling(duration(size)).aligned_to(offset))
        }
        Window::Hop { slide, size, offset } => {
            Shape::Fixed(Windows::hopping(duration(slide), duration(size)).aligned_to(offset))
        }
        Window::Cumulate { step, size, offset } => {
            Shape::Fixed(Windows::cumulating(duration(step), duration(size)).aligned_to(offset))
        }
        Window::Session { gap } => Shape::Session { gap: duration(gap) },
    }
}

/// Checks that the bounds of all windows of a row are timestamps. It is done when the row arrives, so
/// that a persistent query can skip its event.
fn check_bounds(window: Window, time: Time, out: &mut Out) -> Result<(), Stop> {
    let fits = |start, end| TIMESTAMP_RANGE.contains(&start) && TIMESTAMP_RANGE.contains(&end);
    if fits(time - MAX_DURATION, time + MAX_DURATION) {
        return Ok(());
    }
    let all_fit = match shape(window) {
        Shape::Fixed(windows) => {
            out.spend(windows.containing(time).count() as u64)?;
            windows.containing(time).all(|window| fits(window.start, window.end))
        }
        Shape::Session { gap } => fits(time, time + gap.as_millis() as Time),
    };
    let message = "overflow: a bound of the window is out of range for TIMESTAMP(3)";
    if all_fit { Ok(()) } else { Err(Stop::Unfit(EvalError(message.into()))) }
}

fn with_window(mut row: Row, window: quorate_dataflow::Window) -> Row {
    row.reserve_exact(3);
    row.extend([window.start, window.end, window.end - 1].map(Value::Int));
    row
}

/// The result of a window, as rows.
trait Rows: Send + 'static {
    type Each: IntoIterator<Item = Row>;

    fn rows(self, retracts: bool, out: &mut Out) -> Result<Self::Each, Stop>;
}

impl Rows for Aggregated {
    type Each = [Row; 1];

    fn rows(self, retracts: bool, out: &mut Out) -> Result<[Row; 1], Stop> {
        Ok([self.into_row(retracts, out)?])
    }
}

impl Rows for Vec<Row> {
    type Each = Self;

    fn rows(self, _: bool, _: &mut Out) -> Result<Self, Stop> {
        Ok(self)
    }
}

/// A window operator as a stage.
struct Windowing<O, T> {
    operator: O,
    time: usize,
    window: Window,
    keys: Vec<usize>,
    calls: fn(&mut O) -> Option<&mut Calls>,
    results: Vec<Change<Windowed<Key, T>>>,
    writer: KeyWriter,
}

impl<O, T: Rows> Windowing<O, T> {
    fn new(
        operator: O,
        time: usize,
        window: Window,
        keys: &[usize],
        calls: fn(&mut O) -> Option<&mut Calls>,
    ) -> Box<Self> {
        let writer = KeyWriter::default();
        Box::new(Self {
            operator,
            time,
            window,
            keys: keys.to_vec(),
            calls,
            results: Vec::new(),
            writer,
        })
    }

    /// Calls the operator within the work that is left, and emits its results.
    fn step<R>(&mut self, out: &mut Out, call: impl FnOnce(&mut Self) -> R) -> Result<R, Stop> {
        // One step more than is left, so that merging that uses them all fails in `spend` below.
        let allowed = out.work_max.saturating_sub(out.work) + 1;
        if let Some(calls) = (self.calls)(&mut self.operator) {
            calls.steps_left = allowed;
            calls.query_bytes = out.query_bytes();
            calls.pace.follow(&out.pace);
        }
        let returned = call(self);
        if let Some(calls) = (self.calls)(&mut self.operator) {
            out.spend(allowed - calls.steps_left)?;
            calls.charge(out)?;
        }
        for Change { kind, row: result } in self.results.drain(..) {
            for row in result.value.rows(!kind.adds(), out)? {
                out.push(Change { kind, row: with_window(row, result.window) })?;
            }
        }
        Ok(returned)
    }
}

impl<O, T: Rows> Stage for Windowing<O, T>
where
    O: Operator<In = Record<Key, Row>, Out = Change<Windowed<Key, T>>> + Stateful + Send,
{
    fn change(
        &mut self,
        _: Port,
        Change { row, .. }: Change<Row>,
        out: &mut Out,
    ) -> Result<(), Stop> {
        let time = time_of(&row, self.time)?;
        let record = Record::new(self.writer.of(&row, &self.keys).key(), time, row);
        match self.step(out, |node| node.operator.event(record, &mut node.results))? {
            Ok(()) => check_bounds(self.window, time, out)?,
            Err(_) => out.late = true,
        }
        Ok(())
    }

    fn watermark(&mut self, time: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        self.step(out, |node| node.operator.watermark(time, &mut node.results))
    }

    fn awaits_watermark(&self) -> bool {
        self.operator.awaits_watermark()
    }
}

impl<O: Stateful, T> Stateful for Windowing<O, T> {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        self.operator.parts(visit);
    }
}

/// GROUP BY with a window.
pub(super) fn window_aggregate(
    time: usize,
    window: Window,
    lateness: i64,
    keys: &[usize],
    calls: &[Call],
) -> Box<dyn Stage> {
    let calls = Calls::new(keys, calls, false);
    match shape(window) {
        Shape::Fixed(windows) => {
            let operator =
                WindowAggregate::new(windows, calls).allowed_lateness(duration(lateness));
            Windowing::new(operator, time, window, keys, |operator| Some(operator.function()))
        }
        Shape::Session { gap } => {
            let operator = SessionAggregate::new(gap, calls)
                .closing_like_flink()
                .allowed_lateness(duration(lateness));
            Windowing::new(operator, time, window, keys, |operator| Some(operator.function()))
        }
    }
}

/// A window function without GROUP BY. Only sessions need state: their bounds are known when they close.
pub(super) fn windows(time: usize, window: Window, partition: &[usize]) -> Box<dyn Stage> {
    match shape(window) {
        Shape::Fixed(windows) => Box::new(Assign { time, window, windows }),
        Shape::Session { gap } => {
            let operator = SessionAggregate::new(gap, Collect).closing_like_flink();
            Windowing::new(operator, time, window, partition, |_| None)
        }
    }
}

struct Assign {
    time: usize,
    window: Window,
    windows: Windows,
}

impl Stage for Assign {
    fn change(&mut self, _: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        let Change { kind, mut row } = change;
        let time = time_of(&row, self.time)?;
        check_bounds(self.window, time, out)?;
        let mut windows = self.windows.containing(time).peekable();
        while let Some(window) = windows.next() {
            let row = if windows.peek().is_some() { row.clone() } else { std::mem::take(&mut row) };
            out.push(Change { kind, row: with_window(row, window) })?;
        }
        Ok(())
    }
}

impl Stateful for Assign {
    fn parts(&mut self, _: &mut dyn FnMut(&mut dyn Part)) {}
}

/// Appends the local time of a row, and translates the watermark to local time.
pub(super) struct LocalTime {
    pub(super) time: usize,
    pub(super) zone: String,
}

impl LocalTime {
    fn zone(&self, out: &Out) -> Result<Zone, EvalError> {
        out.zones.get(&self.zone).map_err(|message| EvalError(message.into()))
    }
}

impl Stage for LocalTime {
    fn change(&mut self, _: Port, mut change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        let local = self.zone(out)?.local(time_of(&change.row, self.time)?);
        change.row.push(Value::Int(local));
        out.push(change)
    }

    fn watermark(&mut self, time: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        // No row is near such a watermark, and the sums below could overflow.
        if !(TIMESTAMP_RANGE.start() - MAX_DURATION..TIMESTAMP_RANGE.end() + MAX_DURATION)
            .contains(&time)
        {
            return Ok(Some(time));
        }
        Ok(Some(self.zone(out)?.least_local_from(time + 1) - 1))
    }
}

impl Stateful for LocalTime {
    fn parts(&mut self, _: &mut dyn FnMut(&mut dyn Part)) {}
}

/// Keeps the rows of a session.
struct Collect;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Collected {
    rows: Vec<Row>,
    bytes: usize,
}

impl Weigh for Collected {
    fn heap_bytes(&self) -> usize {
        self.bytes
    }
}

impl Aggregate<Row> for Collect {
    type Accumulator = Collected;
    type Out = Vec<Row>;

    fn create(&mut self, row: &Row) -> Collected {
        Collected { rows: vec![row.clone()], bytes: row.weight() }
    }

    fn add(&mut self, into: &mut Collected, row: &Row) {
        into.bytes += row.weight();
        into.rows.push(row.clone());
    }

    fn merge(&mut self, into: &mut Collected, from: &Collected) {
        from.rows.iter().for_each(|row| self.add(into, row));
    }

    fn result(&self, collected: &Collected) -> Vec<Row> {
        collected.rows.clone()
    }
}
