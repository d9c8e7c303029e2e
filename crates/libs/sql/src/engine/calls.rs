//! The aggregate functions of one operator, with DISTINCT and FILTER, as one function over rows.
//!
//! Some calls need all values of a group: DISTINCT, percentiles and collections always, and MIN, MAX,
//! FIRST_VALUE and LAST_VALUE if rows can be retracted. Each such value is an entry of its own, so that a
//! commit has only those that changed.

use std::collections::BTreeSet;
use std::ops::{Bound, Range};
use std::{borrow::Cow, cell, cmp::Ordering};

use quorate_dataflow::{Aggregate, Part, Retract, State, Weigh};
use serde::{Deserialize, Serialize};

use super::exact::Dyadic;
use super::key::{Key, KeyWriter, compare};
use super::moments;
use super::stage::{Out, Stop, steps};
use crate::decimal::Decimal;
use crate::expr::{EvalError, fit_decimal, fit_float, fit_integer};
use crate::pace::{Pace, REPORT_STEPS};
use crate::plan::{Aggregation, Call, SortKey};
use crate::value::{Row, Type, Value};

/// The number of values, and their sum, moments or extreme. If the order matters: the number of the
/// chosen value's arrival, and that value.
pub(super) type Cell = (i64, Value);

/// The steps of copying an entry of an ordered call.
const COPY_STEPS: u64 = 4;

/// The accumulator of a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Group {
    /// Names the group's entries in `Calls::values`.
    id: i64,
    /// One for each call, then the values of the keys.
    cells: Vec<Cell>,
}

impl Weigh for Group {
    fn heap_bytes(&self) -> usize {
        self.cells.heap_bytes()
    }

    fn size_on_64_bits() -> usize {
        <(i64, Vec<Cell>)>::size_on_64_bits()
    }
}

/// The result of a group. A call whose value does not fit its type has NULL.
#[derive(Default, PartialEq)]
pub(super) struct Aggregated {
    row: Row,
    overflow: Option<EvalError>,
}

impl Aggregated {
    /// The row, which the caller adds or retracts.
    #[inline]
    pub(super) fn into_row(self, retracts: bool, out: &mut Out) -> Result<Row, Stop> {
        out.count_failure(self.overflow, retracts)?;
        Ok(self.row)
    }
}

/// Its result has the keys, then one value for each call.
#[derive(Debug)]
pub(super) struct Calls {
    keys: Vec<usize>,
    /// Each call, and whether it keeps all values.
    calls: Vec<(Call, bool)>,
    keeps_values: bool,
    /// Numbers groups and arrivals.
    last_id: i64,
    /// By group, call and value: how often it occurs, and the value. For an ordered call, by group,
    /// call, sort keys and arrival: the arrival, and a list of the value and its sort keys.
    values: State<Key, Cell>,
    writer: KeyWriter,
    /// The steps of reading `values` that [`Calls::charge`] has yet to count.
    searched: cell::Cell<u64>,
    /// While it is set, results are empty and cost nothing.
    pub(super) muted: bool,
    /// The steps that merging may still take. At 0 it stops, and the stage must fail.
    pub(super) steps_left: u64,
    /// Where merging reports its work, and the memory of the query before it began.
    pub(super) pace: Pace,
    pub(super) query_bytes: usize,
}

impl Calls {
    pub(super) fn new(keys: &[usize], calls: &[Call], retracts: bool) -> Self {
        let keeps = |call: &Call| match call.function {
            Aggregation::Min | Aggregation::Max => retracts,
            Aggregation::First { .. } | Aggregation::Last { .. } => {
                retracts || !call.order.is_empty()
            }
            Aggregation::Percentile { .. } | Aggregation::Collect | Aggregation::Array { .. } => {
                true
            }
            _ => call.distinct,
        };
        Self {
            keys: keys.to_vec(),
            calls: calls.iter().map(|call| (call.clone(), keeps(call))).collect(),
            keeps_values: calls.iter().any(keeps),
            last_id: 0,
            values: State::default(),
            writer: KeyWriter::default(),
            searched: cell::Cell::new(0),
            muted: false,
            steps_left: u64::MAX,
            pace: Pace::default(),
            query_bytes: 0,
        }
    }

    /// Counts the work of results and retractions since the last call.
    #[inline]
    pub(super) fn charge(&self, out: &mut Out) -> Result<(), Stop> {
        if self.keeps_values { out.spend(self.searched.take()) } else { Ok(()) }
    }

    /// The bytes of the values that calls keep.
    pub(super) fn kept_bytes(&self) -> usize {
        self.values.bytes()
    }

    /// Counts the work of merging, and returns whether it may continue.
    fn spend(&mut self, steps: u64) -> bool {
        let before = self.steps_left;
        self.steps_left = before.saturating_sub(steps);
        if before / REPORT_STEPS != self.steps_left / REPORT_STEPS
            && !self.pace.report(steps.max(REPORT_STEPS), self.query_bytes)
        {
            self.steps_left = 0;
        }
        self.steps_left > 0
    }

    /// A group without rows.
    pub(super) fn empty(&mut self, keys: impl Iterator<Item = Cell>) -> Group {
        // Only a group with entries in `values` needs an id of its own.
        self.last_id += i64::from(self.keeps_values);
        let mut cells = Vec::with_capacity(self.calls.len() + self.keys.len());
        cells.resize(self.calls.len(), (0, Value::Null));
        cells.extend(keys);
        Group { id: self.last_id, cells }
    }

    /// Adds a row if `sign` is 1, and removes it if it is -1.
    fn apply(&mut self, group: &mut Group, row: &[Value], sign: i64) {
        for index in 0..self.calls.len() {
            let (call, keeps) = &self.calls[index];
            if call.filter.is_some_and(|column| !matches!(row[column], Value::Bool(true))) {
                continue;
            }
            match call.argument.map(|column| &row[column]) {
                None => group.cells[index].0 += sign,
                Some(Value::Null) if !takes_null(call) => {}
                Some(value) if call.function.is_ordered() && !keeps => {
                    self.last_id += 1;
                    choose(call, &mut group.cells[index], &(self.last_id, value.clone()));
                }
                Some(_) if call.function.is_ordered() => {
                    let item =
                        Value::List(call.values().map(|column| row[column].clone()).collect());
                    if sign > 0 {
                        self.last_id += 1;
                        self.enqueue(group.id, index, (self.last_id, item));
                    } else {
                        self.dequeue(group.id, index, &item);
                    }
                }
                Some(value) if *keeps => match call.frequency.map(|column| &row[column]) {
                    None => self.keep(group, index, value, sign),
                    Some(Value::Int(times @ 1..)) => self.keep(group, index, value, sign * times),
                    Some(_) => {}
                },
                Some(value) => include(call, &mut group.cells[index], value, sign),
            }
        }
    }

    /// Writes the key of an ordered call's entry, without the arrival.
    fn position(&mut self, id: i64, index: usize, item: &Value) -> &mut KeyWriter {
        self.writer.start().int(id).int(index as i64);
        for (key, column) in self.calls[index].0.order.iter().zip(1..) {
            self.writer.sorted(items(item), &[SortKey { column, ..*key }]);
        }
        &mut self.writer
    }

    fn enqueue(&mut self, id: i64, index: usize, entry: Cell) {
        let key = self.position(id, index, &entry.1).int(entry.0).key();
        self.values.insert(key, entry);
    }

    /// Removes the earliest equal entry, which is the one that leaves a sliding frame.
    fn dequeue(&mut self, id: i64, index: usize, item: &Value) {
        let range = self.position(id, index, item).range();
        let found = self.entries(range, false).find(|(_, entry)| entry.1 == *item);
        if let Some(key) = found.map(|(key, _)| key.into_owned()) {
            self.values.remove(&key);
        }
    }

    fn entries(
        &self,
        range: Range<Key>,
        backwards: bool,
    ) -> impl Iterator<Item = (Cow<'_, Key>, Cow<'_, Cell>)> {
        let entries =
            if backwards { self.values.range_back(range) } else { self.values.range(range) };
        entries.inspect(|(_, entry)| self.searched.update(|n| n + steps(entry.1.weight())))
    }

    /// The result of a call that is computed from all its values.
    fn gather(&self, id: i64, index: usize) -> Value {
        let call = &self.calls[index].0;
        let mut writer = KeyWriter::default();
        let range = writer.int(id).int(index as i64).range();
        let entries = |backwards| self.entries(range.clone(), backwards).map(|(_, entry)| entry);
        let counted = |backwards| {
            entries(backwards)
                .map(|entry| (if call.distinct { 1 } else { entry.0 }, entry.1.clone()))
        };
        let ordered = |backwards| entries(backwards).map(|entry| items(&entry.1)[0].clone());
        let list: Vec<_> = match call.function {
            Aggregation::First { .. } => return ordered(false).next().unwrap_or_default(),
            Aggregation::Last { .. } => return ordered(true).next().unwrap_or_default(),
            Aggregation::Percentile { fraction, discrete, descending } => {
                let total = counted(false).map(|(count, _)| count).sum();
                return moments::percentile(counted(descending), total, fraction, discrete);
            }
            Aggregation::Collect => counted(false)
                .map(|(count, value)| Value::List([value, Value::Int(count)].into()))
                .collect(),
            _ => {
                let mut seen = BTreeSet::new();
                ordered(false)
                    .filter(|value| {
                        !call.distinct || seen.insert(writer.start().value(value).key())
                    })
                    .collect()
            }
        };
        if list.is_empty() { Value::Null } else { Value::List(list.into()) }
    }

    /// Changes how often a value occurs. The cell changes if the value appears or disappears.
    fn keep(&mut self, group: &mut Group, index: usize, value: &Value, change: i64) {
        let key = self.writer.start().int(group.id).int(index as i64).value(value).key();
        let mut count = change;
        self.values.update(key, |entry| {
            let Some((occurs, _)) = entry else { return Some((change, value.clone())) };
            *occurs += change;
            count = *occurs;
            None
        });
        let (call, _) = &self.calls[index];
        let cell = &mut group.cells[index];
        // The count equals the change only if the value is new.
        if count == change {
            include(call, cell, value, 1);
        } else if count == 0 {
            self.values.remove(&self.writer.key());
            include(call, cell, value, -1);
            if is_extreme(call) && cell.1 == *value {
                let rest = self.writer.start().int(group.id).int(index as i64).range();
                let is_min = call.function == Aggregation::Min;
                let mut rest =
                    if is_min { self.values.range(rest) } else { self.values.range_back(rest) };
                cell.1 = rest.next().map_or(Value::Null, |(_, entry)| entry.1.clone());
            }
        }
    }
}

const fn is_extreme(call: &Call) -> bool {
    matches!(call.function, Aggregation::Min | Aggregation::Max)
}

const fn takes_null(call: &Call) -> bool {
    use Aggregation::{Array, First, Last};
    matches!(call.function, First { nulls: true } | Last { nulls: true } | Array { nulls: true })
}

pub(super) fn items(list: &Value) -> &[Value] {
    if let Value::List(items) = list { items } else { &[] }
}

/// Keeps the earlier value for FIRST_VALUE, or else the later one. Arrivals count from 1, so a cell
/// with 0 has no value yet.
fn choose(call: &Call, cell: &mut Cell, other: &Cell) {
    let wants_first = matches!(call.function, Aggregation::First { .. });
    if other.0 > 0 && (cell.0 == 0 || (other.0 < cell.0) == wants_first) {
        cell.clone_from(other);
    }
}

/// As `combine`, for one value.
#[inline]
pub(super) fn include(call: &Call, cell: &mut Cell, value: &Value, sign: i64) {
    match call.function {
        Aggregation::Spread { .. } => combine(call, cell, &moments::of(value), sign),
        _ => combine(call, cell, value, sign),
    }
}

/// Adds `count` values whose sum, moments or extreme is `value`. A negative count removes them, but leaves an
/// extreme to the caller.
fn combine(call: &Call, cell: &mut Cell, value: &Value, count: i64) {
    cell.0 += count;
    let better = |order| count > 0 && compare(value, &cell.1) == order;
    cell.1 = match call.function {
        Aggregation::Count | Aggregation::Percentile { .. } | Aggregation::Collect => return,
        _ if cell.0 == 0 => Value::Null,
        // The cell was empty before.
        _ if cell.0 == count => value.clone(),
        Aggregation::Min if better(Ordering::Less) => value.clone(),
        Aggregation::Max if better(Ordering::Greater) => value.clone(),
        Aggregation::Sum | Aggregation::Avg => sum(&cell.1, value, count > 0),
        Aggregation::Spread { .. } => moments::plus(&cell.1, value, count > 0),
        _ => return,
    };
}

/// Each sum is exact, and continues with more bits, so that only the result has to fit its type.
fn sum(total: &Value, value: &Value, adds: bool) -> Value {
    match (total, value) {
        (Value::Double(_) | Value::List(_), _) => {
            return Dyadic::read(total).plus(Dyadic::read(value), adds).write();
        }
        (Value::Int(a), Value::Int(b)) => {
            if let Some(sum) = if adds { a.checked_add(*b) } else { a.checked_sub(*b) } {
                return Value::Int(sum);
            }
        }
        _ => {}
    }
    let value = exact(value);
    Value::Decimal(exact(total).plus(&if adds { value } else { value.negated() }))
}

fn exact(value: &Value) -> Decimal {
    match value {
        Value::Int(number) => (*number).into(),
        Value::Decimal(number) => number.clone(),
        _ => unreachable!("a sum has numbers of one type"),
    }
}

/// The result of a call; None if it does not fit its type.
#[inline]
pub(super) fn finish(call: &Call, (count, value): &Cell) -> Option<Value> {
    let divisor = match call.function {
        Aggregation::Count => return Some(Value::Int(*count)),
        Aggregation::Spread { sample, root } => {
            return moments::spread(value, *count, sample, root, &call.ty);
        }
        Aggregation::Sum if *count > 0 => 1,
        Aggregation::Avg if *count > 0 => *count,
        _ => return Some(value.clone()),
    };
    let whole = match (value, &call.ty) {
        (Value::Double(_) | Value::List(_), _) => {
            return fit_float(Dyadic::read(value).rounded() / divisor as f64, &call.ty).ok();
        }
        (_, Type::Decimal(_, scale)) => {
            let mean = match divisor {
                1 => exact(value),
                _ => exact(value).quotient(&divisor.into(), *scale)?,
            };
            return fit_decimal(mean, &call.ty).ok();
        }
        (Value::Int(sum), _) => sum / divisor,
        _ => (exact(value).unscaled() / i128::from(divisor)).try_into().ok()?,
    };
    fit_integer(whole, &call.ty).ok()
}

/// The failure of a call whose result does not fit its type.
pub(super) fn overflow_of(Call { function, ty, .. }: &Call) -> EvalError {
    let advice = if ty.is_integer() { "; CAST the argument to a larger type" } else { "" };
    let what = if matches!(function, Aggregation::Spread { .. }) { "variance" } else { "sum" };
    EvalError(format!("overflow: a {what} does not fit {ty}{advice}").into())
}

impl Aggregate<Row> for Calls {
    type Accumulator = Group;
    type Out = Aggregated;

    fn create(&mut self, row: &Row) -> Group {
        let mut group = self.empty(std::iter::empty());
        group.cells.extend(self.keys.iter().map(|&column| (0, row[column].clone())));
        self.apply(&mut group, row, 1);
        group
    }

    fn add(&mut self, group: &mut Group, row: &Row) {
        self.apply(group, row, 1);
    }

    fn merge(&mut self, into: &mut Group, from: &Group) {
        // Without calls, visiting the pane is still work.
        self.spend(u64::from(self.calls.is_empty()));
        for (index, (count, value)) in from.cells.iter().enumerate().take(self.calls.len()) {
            if !self.spend(1) {
                return;
            }
            let (call, keeps) = &self.calls[index];
            let is_ordered = call.function.is_ordered();
            if *keeps {
                let all = self.writer.start().int(from.id).int(index as i64).range();
                let mut rest = (Bound::Included(all.start), Bound::Excluded(all.end));
                loop {
                    let next = self.values.range((rest.0.as_ref(), rest.1.as_ref())).next();
                    let Some((key, entry)) = next else { break };
                    let (count, value) = entry.into_owned();
                    rest.0 = Bound::Excluded(key.into_owned());
                    if !self.spend(steps(value.weight()) + u64::from(is_ordered) * COPY_STEPS) {
                        return;
                    } else if is_ordered {
                        self.enqueue(into.id, index, (count, value));
                    } else {
                        self.keep(into, index, &value, count);
                    }
                }
            } else if is_ordered {
                choose(call, &mut into.cells[index], &from.cells[index]);
            } else if *count > 0 {
                combine(call, &mut into.cells[index], value, *count);
            }
        }
    }

    fn result(&self, group: &Group) -> Self::Out {
        if self.muted {
            return Aggregated::default();
        }
        let mut overflow = None;
        let (cells, keys) = group.cells.split_at(self.calls.len());
        let mut row = Vec::with_capacity(group.cells.len());
        row.extend(keys.iter().map(|(_, value)| value.clone()));
        for (index, ((call, keeps), cell)) in self.calls.iter().zip(cells).enumerate() {
            use Aggregation::{Collect, Percentile};
            let function = call.function;
            if *keeps && (function.is_ordered() || matches!(function, Percentile { .. } | Collect))
            {
                row.push(self.gather(group.id, index));
                continue;
            }
            row.push(finish(call, cell).unwrap_or_else(|| {
                overflow.get_or_insert_with(|| overflow_of(call));
                Value::Null
            }));
        }
        Aggregated { row, overflow }
    }

    fn copy(&mut self, group: &Group) -> Group {
        let mut copy = self.empty(group.cells[self.calls.len()..].iter().cloned());
        self.merge(&mut copy, group);
        copy
    }

    fn discard(&mut self, group: Group) {
        if self.keeps_values {
            self.values.remove_in(self.writer.start().int(group.id).range(), drop);
        }
    }

    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.last_id);
        visit(&mut self.values);
    }
}

impl Retract<Row> for Calls {
    fn retract(&mut self, group: &mut Group, row: &Row) {
        self.apply(group, row, -1);
    }
}
