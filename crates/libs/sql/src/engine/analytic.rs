//! OVER in any order and with any frame. It keeps all rows, and computes a partition as a whole.
//!
//! A query that ends does that once, and so does a window when it closes. Otherwise each change computes
//! its partition before and after, and emits the rows that differ. With a limit on the rank, only the
//! first rows are visited, and the others are kept only if a retraction could bring them back.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::{Bound, Range};

use quorate_dataflow::{Aggregate, Change, Part, Retract, State, Stateful, Time, Weigh};

use super::calls::Calls;
use super::key::{Key, KeyWriter, compare, ties};
use super::stage::{Out, Port, Stage, Stop};
use super::top::{Emit, Ranking};
use crate::decimal::Decimal;
use crate::plan::{Call, Extent, OverCall, SortKey, Unit};
use crate::value::{Row, Value};

pub(super) struct Analytic {
    ranking: Ranking,
    extent: Extent,
    calls: Vec<OverCall>,
    aggregates: Vec<Call>,
    arrivals: i64,
    /// By partition, order and arrival.
    rows: State<Key, Row>,
    writer: KeyWriter,
}

/// A row with its place among the others of its partition.
struct Placed<'a> {
    key: Cow<'a, Key>,
    row: Cow<'a, Row>,
    /// The number of its group of peers, from 0, and the first row of that group.
    group: usize,
    first: usize,
}

impl Analytic {
    pub(super) fn new(ranking: Ranking, extent: Extent, calls: &[OverCall]) -> Self {
        Self {
            ranking: ranking.by_window(),
            extent,
            calls: calls.to_vec(),
            aggregates: calls.iter().filter_map(OverCall::as_aggregate).cloned().collect(),
            arrivals: 0,
            rows: State::default(),
            writer: KeyWriter::default(),
        }
    }

    /// The rows of a partition whose rank is within the limit.
    fn ranked(&self, partition: &Range<Key>, out: &mut Out) -> Result<Vec<Placed<'_>>, Stop> {
        let mut placed = Vec::<Placed<'_>>::new();
        for (index, (key, row)) in self.rows.range(&partition.start..&partition.end).enumerate() {
            out.handle(key.weight())?;
            let (group, first) = match placed.last() {
                Some(last) if ties(&last.row, &row, &self.ranking.order) => {
                    (last.group, last.first)
                }
                last => (last.map_or(0, |last| last.group + 1), index),
            };
            let rank = if self.calls[0] == OverCall::DenseRank { group } else { first };
            if rank as u64 >= self.ranking.limit {
                break;
            }
            placed.push(Placed { key, row, group, first });
        }
        Ok(placed)
    }

    /// How `other` lies to the bound that is `offset` away from the row at `index`.
    fn locate(&self, rows: &[Placed<'_>], other: usize, index: usize, offset: i64) -> Ordering {
        let distance = |a: usize, b: usize| (a as i64 - b as i64).cmp(&offset);
        match (self.extent.unit, &self.ranking.order[..]) {
            (Unit::Rows, _) => distance(other, index),
            (Unit::Range, &[SortKey { column, descending, .. }]) if offset != 0 => {
                let offset = if descending { -offset } else { offset };
                let order = match (&rows[other].row[column], &rows[index].row[column]) {
                    (Value::Null, _) | (_, Value::Null) => {
                        return rows[other].group.cmp(&rows[index].group);
                    }
                    (Value::Int(a), Value::Int(b)) => {
                        i128::from(*a).cmp(&(i128::from(*b) + i128::from(offset)))
                    }
                    (Value::Double(a), Value::Double(b)) => a.total_cmp(&(b + offset as f64)),
                    (Value::Decimal(a), Value::Decimal(b)) => {
                        a.cmp(&b.plus(&Decimal::from(offset)))
                    }
                    (a, b) => compare(a, b),
                };
                if descending { order.reverse() } else { order }
            }
            _ => distance(rows[other].group, rows[index].group),
        }
    }

    /// The rows of a partition with their results. Until they are dropped, `out.bytes` includes them.
    /// If they are the old ones, it `retracts` their failures.
    fn compute(
        &self,
        partition: &Range<Key>,
        retracts: bool,
        out: &mut Out,
    ) -> Result<Vec<(Key, Row)>, Stop> {
        let rows = self.ranked(partition, out)?;
        let Extent { start, end, .. } = self.extent;
        let mut aggregates = Calls::new(&[], &self.aggregates, start.is_some());
        let mut group = aggregates.empty(std::iter::empty());
        let mut frame = 0..0;
        let mut results = None;
        let mut computed = Vec::with_capacity(rows.len());
        for (index, placed) in rows.iter().enumerate() {
            let lies = |other, offset| self.locate(&rows, other, index, offset);
            // Moves the frame forward one row at a time, until it is the frame of this row.
            while !self.aggregates.is_empty() && frame.start < rows.len() {
                if start.is_some_and(|start| lies(frame.start, start).is_lt()) {
                    if !frame.is_empty() {
                        aggregates.retract(&mut group, &rows[frame.start].row);
                    }
                    frame = frame.start + 1..frame.end.max(frame.start + 1);
                } else if frame.end < rows.len()
                    && end.is_none_or(|end| lies(frame.end, end).is_le())
                {
                    aggregates.add(&mut group, &rows[frame.end].row);
                    frame.end += 1;
                } else {
                    break;
                }
                results = None;
                out.handle(
                    rows[frame.end - 1].row.weight() + self.calls.len() * size_of::<Value>(),
                )?;
                aggregates.charge(out)?;
                if out.bytes + aggregates.kept_bytes() > out.bytes_max {
                    return Err(Stop::Memory);
                }
            }
            let results = match &mut results {
                Some(results) => results,
                stale => stale.insert(aggregates.result(&group).into_row(retracts, out)?),
            };
            aggregates.charge(out)?;
            let mut results = results.iter();
            let values = self.calls.iter().map(|call| match call {
                OverCall::Aggregate(_) => results.next().cloned().unwrap_or_default(),
                _ => evaluate(call, &rows, index),
            });
            let entry: (Key, Row) =
                (Key::clone(&placed.key), placed.row.iter().cloned().chain(values).collect());
            out.reserve(entry.weight())?;
            out.bytes += entry.weight();
            computed.push(entry);
        }
        Ok(computed)
    }
}

/// The value of a call that is no aggregate (SQL:2016 part 2, 6.10).
fn evaluate(call: &OverCall, rows: &[Placed<'_>], index: usize) -> Value {
    let Placed { group, first, .. } = rows[index];
    let at = |other: Option<usize>, column: usize, default: &Value| {
        other.and_then(|other| rows.get(other)).map_or(default, |other| &other.row[column]).clone()
    };
    let share = |part: usize, whole: usize| Value::Double(part as f64 / whole.max(1) as f64);
    let before = match call {
        OverCall::Lag { column, offset, default } => {
            return at(index.checked_sub(*offset as usize), *column, default);
        }
        OverCall::Lead { column, offset, default } => {
            return at(Some(index + *offset as usize), *column, default);
        }
        OverCall::PercentRank => return share(first, rows.len() - 1),
        OverCall::CumeDist => {
            return share(rows.partition_point(|peer| peer.group <= group), rows.len());
        }
        OverCall::Rank => first,
        OverCall::DenseRank => group,
        // The first tiles have one more row than the others.
        OverCall::Ntile(tiles) => {
            let size = rows.len() / *tiles as usize;
            let larger = rows.len() % *tiles as usize;
            if index < larger * (size + 1) { index / (size + 1) } else { (index - larger) / size }
        }
        OverCall::RowNumber | OverCall::Aggregate(_) => index,
    };
    Value::Int(before as i64 + 1)
}

/// Takes a computed row out of the count of memory.
fn release(entry: (Key, Row), out: &mut Out) -> Row {
    out.bytes -= entry.weight();
    entry.1
}

/// Merges two results that are sorted by key, and emits the changes from `old` to `new`.
fn emit_differences(old: Vec<(Key, Row)>, new: Vec<(Key, Row)>, out: &mut Out) -> Result<(), Stop> {
    let [mut old, mut new] = [old, new].map(|rows| rows.into_iter().peekable());
    while let Some(key) =
        [old.peek(), new.peek()].into_iter().flatten().map(|entry| &entry.0).min().cloned()
    {
        let [old, new] = [&mut old, &mut new]
            .map(|rows| rows.next_if(|entry| entry.0 == key).map(|entry| release(entry, out)));
        Change::between(old, new).try_for_each(|change| out.push(change))?;
    }
    Ok(())
}

impl Stage for Analytic {
    fn awaits_watermark(&self) -> bool {
        self.ranking.emit != Emit::Changes && !self.rows.is_empty()
    }

    fn change(
        &mut self,
        port: Port,
        Change { kind, row }: Change<Row>,
        out: &mut Out,
    ) -> Result<(), Stop> {
        let Some(partition) = self.ranking.locate(&row, port, &mut self.writer)? else {
            out.late = true;
            return Ok(());
        };
        let is_live = self.ranking.emit == Emit::Changes;
        let old = if is_live { self.compute(&partition, true, out)? } else { Vec::new() };
        // `locate` has left the row's key in the writer.
        if kind.adds() {
            self.arrivals += 1;
            self.rows.insert(self.writer.int(self.arrivals).key(), row);
        } else {
            self.rows.pop_in(self.writer.range());
        }
        if !is_live {
            return Ok(());
        }
        let new = self.compute(&partition, false, out)?;
        // Without retractions, a row beyond the limit can never return.
        if let Some((last, _)) = new.last()
            && !self.ranking.retracts
        {
            let beyond = (Bound::Excluded(last), Bound::Excluded(&partition.end));
            self.rows.remove_in(beyond, drop);
        }
        emit_differences(old, new, out)
    }

    fn watermark(&mut self, time: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        let closed = self.ranking.closed(time, &mut self.writer);
        let Some((_, row)) = closed.and_then(|closed| self.rows.range(..closed).next()) else {
            return Ok(Some(time));
        };
        let partition = self.writer.of(&row, &self.ranking.partition).range();
        for entry in self.compute(&partition, false, out)? {
            let row = release(entry, out);
            out.push(Change::insert(row))?;
        }
        self.rows.remove_in(partition, drop);
        Ok(None)
    }
}

impl Stateful for Analytic {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.arrivals);
        visit(&mut self.rows);
    }
}
