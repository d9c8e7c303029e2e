//! Small operators that treat each row as a whole: UNNEST, INTERSECT and EXCEPT, upserts, the current
//! time, and the wait for the end of the input.

use quorate_dataflow::{Change, ChangeKind, END, Part, State, Stateful, Time, Weigh};

use super::calls::items;
use super::key::{Key, KeyWriter};
use super::stage::{Out, Port, Stage, Stop};
use crate::decode::{unavailable, unchanged_column};
use crate::expr::{EvalError, TIMESTAMP_RANGE};
use crate::plan::Stamp;
use crate::value::{Row, Value};

/// As `Step::Unnest`.
pub(super) struct Unnest {
    pub(super) column: usize,
    pub(super) outer: bool,
    pub(super) kept: bool,
    /// Whether the items are those of a multiset: each an element and its count.
    pub(super) repeats: bool,
}

impl Stage for Unnest {
    fn change(&mut self, _: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        let Change { kind, mut row } = change;
        let list = &mut row[self.column];
        let list = if self.kept { list.clone() } else { std::mem::take(list) };
        let base = out.rows.len();
        let shallow_bytes = size_of::<Change<Row>>() + (row.len() + 2) * size_of::<Value>();
        let mut emit = |added: [Value; 2]| {
            out.push_counted(Change { kind, row: [&row, &added[..]].concat() }, shallow_bytes)
        };
        let mut number = 0;
        for item in items(&list) {
            let (element, count) = match items(item) {
                [element, Value::Int(count)] if self.repeats => (element, *count),
                _ if self.repeats => continue,
                _ => (item, 1),
            };
            for _ in 0..count {
                number += 1;
                emit([element.clone(), Value::Int(number)])?;
            }
        }
        if self.outer && number == 0 {
            emit([Value::Null, Value::Null])?;
        }
        // All rows share the texts and lists of the input, so only the last one counts them.
        let last = if out.rows.len() > base { out.rows.pop() } else { None };
        last.map_or(Ok(()), |(change, _)| {
            out.bytes -= shallow_bytes;
            out.push_counted(change, shallow_bytes + row.heap_bytes() + list.heap_bytes())
        })
    }
}

impl Stateful for Unnest {
    fn parts(&mut self, _: &mut dyn FnMut(&mut dyn Part)) {}
}

/// INTERSECT or EXCEPT.
pub(super) struct SetOperation {
    except: bool,
    all: bool,
    /// Whether only final rows are emitted.
    deferred: bool,
    /// Each row, and how often each side has it.
    rows: State<Key, (Row, i64, i64)>,
    writer: KeyWriter,
}

impl SetOperation {
    pub(super) fn new(except: bool, all: bool, deferred: bool) -> Self {
        Self { except, all, deferred, rows: State::default(), writer: KeyWriter::default() }
    }

    /// How often the result has a row (SQL:2016 part 2, 7.17).
    fn copies(&self, counts: [i64; 2]) -> i64 {
        let [left, right] = counts.map(|count| if self.all { count } else { count.min(1) });
        if self.except { (left - right).max(0) } else { left.min(right) }
    }
}

impl Stage for SetOperation {
    fn change(&mut self, port: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        let key = self.writer.start().values(&change.row).key();
        let mut counts = self.rows.remove(&key).map_or([0; 2], |(_, left, right)| [left, right]);
        let before = self.copies(counts);
        counts[port.side] += if change.kind.adds() { 1 } else { -1 };
        let after = self.copies(counts);
        if !self.deferred && after != before {
            let kind = if after > before { ChangeKind::Insert } else { ChangeKind::Delete };
            out.push(Change { kind, row: change.row.clone() })?;
        }
        if counts != [0; 2] {
            self.rows.insert(key, (change.row, counts[0], counts[1]));
        }
        Ok(())
    }

    fn watermark(&mut self, time: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        let Some((_, (row, left, right))) = self.rows.pop_if(|_| self.deferred && time == END)
        else {
            return Ok(Some(time));
        };
        (0..self.copies([left, right])).try_for_each(|_| out.push(Change::insert(row.clone())))?;
        Ok(None)
    }
}

impl Stateful for SetOperation {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.rows);
    }
}

/// Equal rows in the order of their arrival, each with a value.
#[derive(Default)]
struct Bag {
    arrivals: i64,
    rows: State<Key, Row>,
    writer: KeyWriter,
}

impl Bag {
    fn add(&mut self, row: &[Value], value: Row) {
        self.arrivals += 1;
        self.rows.insert(self.writer.start().values(row).int(self.arrivals).key(), value);
    }

    fn remove(&mut self, row: &[Value]) -> Option<Row> {
        self.rows.pop_in(self.writer.start().values(row).range()).map(|(_, value)| value)
    }

    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.arrivals);
        visit(&mut self.rows);
    }
}

/// As `Step::Upsert`. It retracts only rows that it has emitted, so history may be missing or repeated.
#[derive(Default)]
pub(super) struct Upsert {
    key: Vec<usize>,
    is_primary: bool,
    content: Vec<usize>,
    /// Whether only the final rows are emitted.
    deferred: bool,
    /// Each row with its copies: a query may add the new row of a key before it retracts an equal one.
    keyed: State<Key, (Row, i64)>,
    unkeyed: Bag,
    writer: KeyWriter,
}

impl Upsert {
    pub(super) fn new(key: &[usize], is_primary: bool, content: &[usize], deferred: bool) -> Self {
        Self {
            key: key.to_vec(),
            is_primary,
            content: content.to_vec(),
            deferred,
            ..Self::default()
        }
    }

    /// Adds a row regardless of its key, or removes one with equal content.
    fn change_unkeyed(&mut self, kind: ChangeKind, row: Row, out: &mut Out) -> Result<(), Stop> {
        let content: Row = self.content.iter().map(|&at| row[at].clone()).collect();
        if kind.adds() {
            self.unkeyed.add(&content, row.clone());
            return self.emit(None, Some(row), out);
        }
        let removed = self.unkeyed.remove(&content);
        self.emit(removed, None, out)
    }

    fn emit(&self, old: Option<Row>, new: Option<Row>, out: &mut Out) -> Result<(), Stop> {
        if self.deferred {
            return Ok(());
        }
        Change::between(old, new).try_for_each(|change| out.push(change))
    }
}

impl Stage for Upsert {
    fn change(&mut self, _: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        let Change { kind, mut row } = change;
        if !self.is_primary && matches!(kind, ChangeKind::Insert | ChangeKind::UpdateBefore) {
            return self.change_unkeyed(kind, row, out);
        }
        let key = self.writer.of(&row, &self.key).key();
        let old = self.keyed.remove(&key);
        // A column that the event marks as unchanged takes its value from the old row.
        for (at, value) in row.iter_mut().enumerate() {
            let Some(column) = unchanged_column(value) else { continue };
            let Some((old, _)) = &old else {
                let why = unavailable(column, "but the query has no earlier row with that key");
                return Err(Stop::Unfit(EvalError(why.into())));
            };
            *value = old[at].clone();
        }
        let equal =
            old.as_ref().filter(|(old, _)| self.content.iter().all(|&at| old[at] == row[at]));
        let new = match (kind, equal) {
            (ChangeKind::Delete, _) | (ChangeKind::UpdateBefore, Some((_, 1))) => None,
            (ChangeKind::UpdateBefore, Some((kept, copies))) => Some((kept.clone(), copies - 1)),
            (ChangeKind::UpdateBefore, None) => old.clone(),
            (ChangeKind::Insert, Some((_, copies))) => Some((row, copies + 1)),
            (ChangeKind::Insert | ChangeKind::UpdateAfter, _) => Some((row, 1)),
        };
        if let Some(new) = &new {
            self.keyed.insert(key, new.clone());
        }
        self.emit(old.map(|(row, _)| row), new.map(|(row, _)| row), out)
    }

    fn watermark(&mut self, time: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        if !self.deferred || time < END {
            return Ok(Some(time));
        }
        // The last event is not the cause if an expression fails for one of these rows.
        out.failures.position = 0;
        let keyed = self.keyed.pop_if(|_| true).map(|(_, (row, _))| row);
        match keyed.or_else(|| self.unkeyed.rows.pop_if(|_| true).map(|(_, row)| row)) {
            Some(row) => out.push(Change::insert(row)).map(|()| None),
            None => Ok(Some(END)),
        }
    }
}

impl Stateful for Upsert {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.keyed);
        self.unkeyed.parts(visit);
    }
}

/// As `Step::Stamp`.
pub(super) struct Stamping {
    stamp: Stamp,
    /// If rows can be retracted: the stamp of each.
    given: Option<Bag>,
}

impl Stamping {
    pub(super) fn new(stamp: Stamp, retracts: bool) -> Self {
        Self { stamp, given: retracts.then(Bag::default) }
    }
}

impl Stage for Stamping {
    fn change(&mut self, port: Port, mut change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        let time = if self.stamp == Stamp::LogTime { out.log_time } else { port.watermark };
        let mut stamp =
            if TIMESTAMP_RANGE.contains(&time) { Value::Int(time) } else { Value::Null };
        match &mut self.given {
            Some(given) if change.kind.adds() => given.add(&change.row, vec![stamp.clone()]),
            Some(given) => {
                stamp =
                    given.remove(&change.row).and_then(|mut stamps| stamps.pop()).unwrap_or(stamp)
            }
            None => {}
        }
        change.row.push(stamp);
        out.push(change)
    }
}

impl Stateful for Stamping {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        self.given.iter_mut().for_each(|given| given.parts(visit));
    }
}

/// As `Step::Settle`.
pub(super) struct Settle {
    /// If rows can be retracted: all of them.
    waiting: Option<Bag>,
}

impl Settle {
    pub(super) fn new(retracts: bool) -> Self {
        Self { waiting: retracts.then(Bag::default) }
    }
}

impl Stage for Settle {
    fn change(&mut self, _: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        match &mut self.waiting {
            Some(waiting) if change.kind.adds() => waiting.add(&change.row, change.row.clone()),
            Some(waiting) => drop(waiting.remove(&change.row)),
            None => out.push(Change::insert(change.row))?,
        }
        Ok(())
    }

    fn watermark(&mut self, time: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        if time < END {
            return Ok(Some(Time::MIN));
        }
        match self.waiting.as_mut().and_then(|waiting| waiting.rows.pop_if(|_| true)) {
            Some((_, row)) => out.push(Change::insert(row)).map(|()| None),
            None => Ok(Some(END)),
        }
    }
}

impl Stateful for Settle {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        self.waiting.iter_mut().for_each(|waiting| waiting.parts(visit));
    }
}
