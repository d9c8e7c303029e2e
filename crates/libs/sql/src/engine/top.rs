//! Top-N, and the final result of a query, which is a top-N that is emitted at the end of the input.
//!
//! Without row numbers, a change costs logarithmic time. Rows outside of the first N are kept only if
//! a retraction could bring them back.

use std::{borrow::Cow, ops::Range};

use quorate_dataflow::{Change, END, Part, State, Stateful, Time, Weigh};

use super::key::{Key, KeyWriter};
use super::stage::{Out, Port, Stage, Stop, time_of};
use crate::plan::SortKey;
use crate::value::{Row, Value};

/// When the first rows are emitted.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Emit {
    Changes,
    /// Once, when the window closes whose end is in this column.
    AtWindowEnd(usize),
    AtEnd,
}

/// As `Step::TopN`.
pub(super) struct Ranking {
    pub(super) partition: Vec<usize>,
    pub(super) order: Vec<SortKey>,
    pub(super) latest_first: bool,
    pub(super) limit: u64,
    pub(super) numbered: bool,
    pub(super) emit: Emit,
    /// Whether the input has retractions. Equal rows are then ordered by content, so that they are found.
    pub(super) retracts: bool,
}

impl Ranking {
    /// Sorts the partitions by the end of their window.
    pub(super) fn by_window(mut self) -> Self {
        if let Emit::AtWindowEnd(column) = self.emit {
            self.partition.retain(|other| *other != column);
            self.partition.insert(0, column);
        }
        self
    }

    /// Writes the key of a row without its arrival, and returns its partition. None if the row is late.
    pub(super) fn locate(
        &self,
        row: &[Value],
        port: Port,
        writer: &mut KeyWriter,
    ) -> Result<Option<Range<Key>>, Stop> {
        if let Emit::AtWindowEnd(column) = self.emit
            && time_of(row, column)? - 1 <= port.watermark
        {
            return Ok(None);
        }
        let partition = writer.of(row, &self.partition).range();
        writer.sorted(row, &self.order);
        if self.retracts {
            writer.values(row);
        }
        Ok(Some(partition))
    }

    /// The key below which partitions are due at this watermark.
    pub(super) fn closed(&self, time: Time, writer: &mut KeyWriter) -> Option<Key> {
        match self.emit {
            Emit::AtWindowEnd(_) => Some(writer.start().int(time.saturating_add(1)).end()),
            Emit::AtEnd if time == END => Some(writer.start().end()),
            _ => None,
        }
    }
}

pub(super) struct TopN {
    ranking: Ranking,
    arrivals: i64,
    /// The first rows, by window, partition, order and arrival.
    first: State<Key, Row>,
    others: State<Key, Row>,
    /// The number of first rows of each partition.
    sizes: State<Key, u64>,
    /// The rows emitted so far of the partition that is closing, and its size.
    emitted: u64,
    closing_size: u64,
    writer: KeyWriter,
}

/// How one change has affected the first rows of a partition.
#[derive(Default)]
struct Exchange {
    left: Option<(Key, Row)>,
    entered: Option<Key>,
}

impl TopN {
    pub(super) fn new(ranking: Ranking) -> Self {
        Self {
            ranking: ranking.by_window(),
            arrivals: 0,
            first: State::default(),
            others: State::default(),
            sizes: State::default(),
            emitted: 0,
            closing_size: 0,
            writer: KeyWriter::default(),
        }
    }

    fn insert(&mut self, partition: &Range<Key>, key: Key, row: Row) -> Exchange {
        let size = self.sizes.get(&partition.start).map_or(0, |size| *size);
        if size < self.ranking.limit {
            self.sizes.insert(partition.start.clone(), size + 1);
            self.first.insert(key.clone(), row);
            return Exchange { left: None, entered: Some(key) };
        }
        let last =
            self.first.range_back(&key..&partition.end).next().map(|(key, _)| key.into_owned());
        let Some((displaced, last)) = last.and_then(|last| Some((self.first.remove(&last)?, last)))
        else {
            if self.ranking.retracts {
                self.others.insert(key, row);
            }
            return Exchange::default();
        };
        if self.ranking.retracts {
            self.others.insert(last.clone(), displaced.clone());
        }
        self.first.insert(key.clone(), row);
        Exchange { left: Some((last, displaced)), entered: Some(key) }
    }

    fn retract(&mut self, partition: &Range<Key>, equal: Range<Key>) -> Exchange {
        if self.others.pop_in(&equal.start..&equal.end).is_some() {
            return Exchange::default();
        }
        let Some(removed) = self.first.pop_in(equal) else { return Exchange::default() };
        if let Some((key, row)) = self.others.pop_in(&partition.start..&partition.end) {
            self.first.insert(key.clone(), row);
            return Exchange { left: Some(removed), entered: Some(key) };
        }
        if let Some(size @ 2..) = self.sizes.remove(&partition.start) {
            self.sizes.insert(partition.start.clone(), size - 1);
        }
        Exchange { left: Some(removed), entered: None }
    }

    /// Emits a change for each number whose row differs after an exchange.
    fn renumber(
        &self,
        partition: Range<Key>,
        Exchange { left, entered }: Exchange,
        out: &mut Out,
    ) -> Result<(), Stop> {
        let entries: Vec<_> = self.first.range(partition).collect();
        let new: Vec<_> = entries.iter().map(|(key, row)| (&**key, &**row)).collect();
        let mut old = new.clone();
        old.retain(|(key, _)| Some(*key) != entered.as_ref());
        if let Some((key, row)) = &left {
            old.insert(old.partition_point(|(other, _)| *other < key), (key, row));
        }
        out.spend(new.len() as u64)?;
        for index in 0..old.len().max(new.len()) {
            let [old, new] = [&old, &new].map(|rows| rows.get(index).map(|(_, row)| *row));
            for Change { kind, row } in Change::between(old, new) {
                out.push(Change {
                    kind,
                    row: [row, &[Value::Int(index as i64 + 1)][..]].concat(),
                })?;
            }
        }
        Ok(())
    }
}

impl Stage for TopN {
    fn awaits_watermark(&self) -> bool {
        self.ranking.emit != Emit::Changes && !self.first.is_empty()
    }

    fn change(&mut self, port: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        let Change { kind, row } = change;
        let Some(partition) = self.ranking.locate(&row, port, &mut self.writer)? else {
            out.late = true;
            return Ok(());
        };
        let exchange = if kind.adds() {
            // The arrival ends the key, so counting down sorts later rows first among equal ones.
            self.arrivals += if self.ranking.latest_first { -1 } else { 1 };
            // `locate` has left the row's key in the writer.
            let key = self.writer.int(self.arrivals).key();
            out.handle(key.weight())?;
            self.insert(&partition, key, row)
        } else {
            let equal = self.writer.range();
            self.retract(&partition, equal)
        };
        match exchange {
            Exchange { left: None, entered: None } => Ok(()),
            _ if self.ranking.emit != Emit::Changes => Ok(()),
            _ if self.ranking.numbered => self.renumber(partition, exchange, out),
            Exchange { left, entered } => {
                let entered = entered.and_then(|key| self.first.get(&key).map(Cow::into_owned));
                Change::between(left.map(|(_, row)| row), entered)
                    .try_for_each(|change| out.push(change))
            }
        }
    }

    fn watermark(&mut self, time: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        if self.emitted == self.closing_size {
            let Some(closed) = self.ranking.closed(time, &mut self.writer) else {
                return Ok(Some(time));
            };
            let Some((_, size)) = self.sizes.pop_if(|key| *key < closed) else {
                while self.others.pop_if(|key| *key < closed).is_some() {}
                return Ok(Some(time));
            };
            self.emitted = 0;
            self.closing_size = size;
        }
        self.emitted += 1;
        let (_, mut row) = self.first.pop_if(|_| true).ok_or(Stop::Unreadable)?;
        row.extend(self.ranking.numbered.then_some(Value::Int(self.emitted as i64)));
        out.push(Change::insert(row)).map(|()| None)
    }
}

impl Stateful for TopN {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.arrivals);
        visit(&mut self.first);
        visit(&mut self.others);
        visit(&mut self.sizes);
    }
}
