//! OVER windows in the order of event time: running aggregates, ranks, LAG and LEAD.
//!
//! A row waits until the watermark has passed its time; rows with equal sort keys keep their order of arrival.
//! A partition numbers its rows from 0, and keeps those that a frame, LAG or LEAD still needs.

use quorate_dataflow::{Aggregate, Change, END, Part, Retract, State, Stateful, Time, Weigh};
use serde::{Deserialize, Serialize};

use super::calls::{Calls, Group};
use super::key::{Key, KeyWriter, ties};
use super::stage::{Out, Port, Stage, Stop, held_back, time_of};
use crate::plan::{Frame, OverCall, SortKey};
use crate::value::{Row, Value};

#[derive(Clone, Serialize, Deserialize)]
struct Partition {
    /// Names the partition's entries in `Over::rows`.
    id: u64,
    frame: Group,
    /// The numbers of the next row, the first one in the frame, and the first one not yet emitted.
    next: u64,
    framed: u64,
    emitted: u64,
    /// The time of the last row.
    time: Time,
}

impl Weigh for Partition {
    fn heap_bytes(&self) -> usize {
        self.frame.heap_bytes()
    }
}

pub(super) struct Over {
    time: usize,
    ties: Vec<SortKey>,
    keys: Vec<usize>,
    frame: Frame,
    calls: Vec<OverCall>,
    aggregates: Calls,
    /// The largest offsets of LAG and LEAD.
    lag: u64,
    lead: u64,
    /// How long after its last row a partition can still influence a result, if that is limited.
    lifetime: Option<i64>,
    arrivals: u64,
    waiting: State<(Time, Key, u64), Row>,
    partitions: State<Key, Partition>,
    /// By partition and number; with the results, but without those of LAG and LEAD.
    rows: State<(u64, u64), Row>,
    /// The partitions with a lifetime, by the time of their last row.
    expiries: State<(Time, Key), ()>,
    writer: KeyWriter,
}

impl Over {
    pub(super) fn new(
        time: usize,
        ties: &[SortKey],
        keys: &[usize],
        frame: Frame,
        calls: &[OverCall],
    ) -> Self {
        let mut aggregates = Vec::new();
        let mut lag = 0;
        let mut lead = 0;
        for call in calls {
            match call {
                OverCall::Aggregate(call) => aggregates.push(call.clone()),
                OverCall::Lag { offset, .. } => lag = lag.max(*offset),
                OverCall::Lead { offset, .. } => lead = lead.max(*offset),
                // A rank continues that of the row before.
                OverCall::Rank | OverCall::DenseRank => lag = lag.max(1),
                _ => {}
            }
        }
        Self {
            time,
            ties: ties.to_vec(),
            keys: keys.to_vec(),
            frame,
            calls: calls.to_vec(),
            aggregates: Calls::new(
                &[],
                &aggregates,
                !matches!(frame, Frame::Rows(None) | Frame::Range(None)),
            ),
            lag,
            lead,
            lifetime: match frame {
                Frame::Range(length) if aggregates.len() == calls.len() => length,
                _ => None,
            },
            arrivals: 0,
            waiting: State::default(),
            partitions: State::default(),
            rows: State::default(),
            expiries: State::default(),
            writer: KeyWriter::default(),
        }
    }

    /// Retracts the rows that are outside of the frame of the next row.
    fn shrink_frame(&mut self, partition: &mut Partition, out: &mut Out) -> Result<(), Stop> {
        while partition.framed < partition.next {
            let oldest =
                self.rows.get(&(partition.id, partition.framed)).ok_or(Stop::Unreadable)?;
            let outside = match self.frame {
                Frame::Rows(length) => Some(partition.next - partition.framed) > length,
                Frame::Range(length) => {
                    Some(partition.time - time_of(&oldest, self.time)?) > length
                }
            };
            if !outside {
                break;
            }
            out.handle(oldest.weight())?;
            self.aggregates.retract(&mut partition.frame, &oldest);
            partition.framed += 1;
        }
        Ok(())
    }

    /// Adds rows to the aggregates, within the memory limit.
    fn extend_frame(
        &mut self,
        partition: &mut Partition,
        peers: &[Row],
        out: &mut Out,
    ) -> Result<(), Stop> {
        let mut unmeasured = 0;
        for row in peers {
            let before = self.aggregates.kept_bytes();
            self.aggregates.add(&mut partition.frame, row);
            let added = self.aggregates.kept_bytes().saturating_sub(before);
            unmeasured += added;
            if out.bytes + unmeasured > out.bytes_max {
                return Err(Stop::Memory);
            }
            out.handle(added + self.calls.len() * size_of::<Value>())?;
        }
        Ok(())
    }

    /// Adds rows that share one frame to their partition.
    fn append(
        &mut self,
        partition: &mut Partition,
        peers: Vec<Row>,
        out: &mut Out,
    ) -> Result<(), Stop> {
        self.shrink_frame(partition, out)?;
        self.extend_frame(partition, &peers, out)?;
        let results = self.aggregates.result(&partition.frame).into_row(false, out)?;
        self.aggregates.charge(out)?;
        for mut row in peers {
            let mut results = results.iter().cloned();
            let before = if self.lag > 0 { partition.next.checked_sub(1) } else { None };
            let before = before.and_then(|number| self.rows.get(&(partition.id, number)));
            let before = before.as_deref();
            let tied = before.filter(|before| {
                before[self.time] == row[self.time] && ties(before, &row, &self.ties)
            });
            let ranks = (row.len()..).zip(&self.calls);
            row.reserve_exact(self.calls.len());
            row.extend(ranks.map(|(column, call)| {
                match (call, tied, before.map(|before| &before[column])) {
                    (OverCall::Aggregate(_), ..) => results.next().unwrap_or_default(),
                    (OverCall::Rank | OverCall::DenseRank, Some(peer), _) => peer[column].clone(),
                    (OverCall::DenseRank, _, Some(Value::Int(rank))) => Value::Int(rank + 1),
                    // The row's number. For LAG and LEAD it is a placeholder that `emit` replaces.
                    _ => Value::Int(partition.next as i64 + 1),
                }
            }));
            self.rows.insert((partition.id, partition.next), row);
            partition.next += 1;
            self.emit(partition, self.lead, out)?;
        }
        if matches!(self.frame, Frame::Rows(None) | Frame::Range(None)) {
            // An unbounded frame never retracts a row, so it needs none of them kept.
            partition.framed = partition.next;
        }
        self.forget(partition.id, partition.framed.min(partition.emitted.saturating_sub(self.lag)));
        Ok(())
    }

    /// Emits all rows but the last `held`.
    fn emit(&self, partition: &mut Partition, held: u64, out: &mut Out) -> Result<(), Stop> {
        while partition.emitted + held < partition.next {
            let number = partition.emitted;
            let at = |number| self.rows.get(&(partition.id, number));
            let mut row = at(number).ok_or(Stop::Unreadable)?.into_owned();
            for (result, call) in row.iter_mut().rev().zip(self.calls.iter().rev()) {
                let (other, column, default) = match call {
                    OverCall::Lag { column, offset, default } => {
                        (number.checked_sub(*offset), column, default)
                    }
                    OverCall::Lead { column, offset, default } => {
                        (Some(number + offset), column, default)
                    }
                    _ => continue,
                };
                *result =
                    other.and_then(at).as_ref().map_or(default, |other| &other[*column]).clone();
            }
            out.push(Change::insert(row))?;
            partition.emitted += 1;
        }
        Ok(())
    }

    fn forget(&mut self, id: u64, before: u64) {
        self.rows.remove_in((id, 0)..(id, before), drop);
    }

    /// Takes a partition that no further row will need.
    fn finished(&mut self, watermark: Time) -> Option<Partition> {
        match self.lifetime {
            Some(lifetime) => {
                let ((_, key), ()) =
                    self.expiries.pop_if(|(last, _)| last.saturating_add(lifetime) < watermark)?;
                self.partitions.remove(&key)
            }
            None => self.partitions.pop_if(|_| watermark == END).map(|(_, partition)| partition),
        }
    }
}

impl Stage for Over {
    fn awaits_watermark(&self) -> bool {
        !self.waiting.is_empty() || (self.lead > 0 && !self.partitions.is_empty())
    }

    fn change(
        &mut self,
        port: Port,
        Change { row, .. }: Change<Row>,
        out: &mut Out,
    ) -> Result<(), Stop> {
        let time = time_of(&row, self.time)?;
        if time < port.watermark {
            out.late = true;
        } else {
            self.arrivals += 1;
            self.waiting.insert((time, self.writer.of(&row, &self.keys).key(), self.arrivals), row);
        }
        Ok(())
    }

    fn watermark(&mut self, watermark: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        let Some(((time, key, id), row)) = self.waiting.pop_if(|(time, ..)| *time < watermark)
        else {
            let Some(mut partition) = self.finished(watermark) else {
                return Ok(Some(held_back(watermark, 0)));
            };
            self.emit(&mut partition, 0, out)?;
            self.forget(partition.id, partition.next);
            self.aggregates.discard(partition.frame);
            return Ok(None);
        };
        let mut peers = vec![row];
        let by_range = matches!(self.frame, Frame::Range(_));
        while (by_range || !self.ties.is_empty())
            && let Some((_, row)) = self.waiting.pop_if(|next| next.0 == time && next.1 == key)
        {
            peers.push(row);
        }
        let mut partition = self.partitions.remove(&key).unwrap_or_else(|| {
            let frame = self.aggregates.empty(std::iter::empty());
            Partition { id, frame, next: 0, framed: 0, emitted: 0, time }
        });
        if self.lifetime.is_some() {
            self.expiries.remove(&(partition.time, key.clone()));
            self.expiries.insert((time, key.clone()), ());
        }
        partition.time = time;
        if !self.ties.is_empty() {
            out.spend(4 * peers.len() as u64)?;
            peers.sort_by_cached_key(|row| self.writer.start().sorted(row, &self.ties).key());
            let mut rows = peers.into_iter().peekable();
            while let Some(row) = rows.next() {
                let mut peers = vec![row];
                while let Some(peer) =
                    rows.next_if(|next| by_range && ties(next, &peers[0], &self.ties))
                {
                    peers.push(peer);
                }
                self.append(&mut partition, peers, out)?;
            }
        } else {
            self.append(&mut partition, peers, out)?;
        }
        self.partitions.insert(key, partition);
        Ok(None)
    }
}

impl Stateful for Over {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.arrivals);
        visit(&mut self.waiting);
        visit(&mut self.partitions);
        visit(&mut self.rows);
        visit(&mut self.expiries);
        self.aggregates.parts(visit);
    }
}
