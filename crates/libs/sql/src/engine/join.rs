//! Joins. A symmetric join keeps the rows of both inputs by key, and each new row probes the other side.
//!
//! With bounds in time, the watermark deletes the rows that can find no further partner. Joins with the
//! latest values are the operators of `quorate-dataflow`.

use std::ops::Bound;

use quorate_dataflow::{
    AsOfJoin, Change, ChangeKind, END, LatestJoin, Operator, Part, Record, Side, State, Stateful,
    Time, Weigh,
};

use super::key::Key;
use super::pairing::{LEFT, Pairing, RIGHT};
use super::semijoin::{Marking, Probing};
use super::stage::{Out, Port, Stage, Stop, held_back, time_of};
use crate::plan::Timing;
use crate::value::Row;

/// A row meets at most this many partners before their pairs are passed on.
const PAGE_PARTNERS: usize = 1_024;

/// `updating` tells which inputs retract rows. If `deferred`, only the final result is needed.
pub(super) fn join(
    pairing: Pairing,
    timing: Timing,
    updating: [bool; 2],
    deferred: bool,
) -> Box<dyn Stage> {
    let (times, lower, upper, windows) = match timing {
        Timing::Always => {
            if pairing.kind.marks() {
                return Box::new(Marking::new(pairing, updating, deferred));
            }
            return Box::new(Regular {
                pairing,
                updating,
                deferred,
                arrivals: 0,
                rows: Default::default(),
                paused: None,
            });
        }
        Timing::Recorded => return Box::new(Probing::new(pairing)),
        Timing::Latest => {
            return Lookup::new(pairing, None, LatestJoin::<Key, Row, Row>::default());
        }
        Timing::AsOf { times } => {
            return Lookup::new(pairing, Some(times.into()), AsOfJoin::<Key, Row, Row>::default());
        }
        Timing::Interval { times, lower, upper } => (times, lower, upper, false),
        Timing::Window { ends } => (ends, 0, 0, true),
    };
    Box::new(Bounded {
        pairing,
        times: times.into(),
        reach: [(lower, upper), (upper.saturating_neg(), lower.saturating_neg())],
        windows,
        watermark: Time::MIN,
        arrivals: 0,
        rows: Default::default(),
        expiries: State::default(),
    })
}

/// A join without bounds in time. It keeps each row, unless the other input has ended.
struct Regular {
    pairing: Pairing,
    updating: [bool; 2],
    /// Whether rows without a partner wait for the end, so that one that finds a partner later cannot
    /// fail an expression.
    deferred: bool,
    arrivals: i64,
    /// By key, then by content if rows can be retracted, then by arrival. On an outer side, the number
    /// is that of the row's partners.
    rows: [State<Key, (Row, i64)>; 2],
    /// The probe that has further pages.
    paused: Option<Probe>,
}

/// A change that meets the rows of the other side.
struct Probe {
    port: Port,
    change: Change<Row>,
    partners: i64,
    /// The last row that it has met, after its first page.
    after: Option<Key>,
}

impl Regular {
    /// Pairs a change with one page of the other side.
    fn probe(&mut self, mut probe: Probe, out: &mut Out) -> Result<(), Stop> {
        let side = probe.port.side;
        let other = 1 - side;
        let kind = probe.change.kind;
        let row = &probe.change.row;
        let equal = self.pairing.key(side, row).range();
        let start = probe.after.take().map_or(Bound::Included(equal.start), Bound::Excluded);
        let mut touched = Vec::new();
        for (number, (key, entry)) in
            (1..=PAGE_PARTNERS).zip(self.rows[other].range((start, Bound::Excluded(equal.end))))
        {
            if number == PAGE_PARTNERS {
                probe.after = Some(Key::clone(&key));
            }
            let (candidate, others) = &*entry;
            let Some(pair) = self.pairing.pair(side, row, candidate, out)? else { continue };
            probe.partners += 1;
            // The first partner replaces the candidate's padded row, which returns with the last
            // one gone.
            if !self.deferred && kind.adds() && *others == 0 {
                self.pairing.alone(other, ChangeKind::Delete, candidate, out)?;
            }
            out.push(Change { kind, row: pair })?;
            if !self.deferred && !kind.adds() && *others == 1 {
                self.pairing.alone(other, ChangeKind::Insert, candidate, out)?;
            }
            if self.pairing.outer[other] {
                touched.push(key.into_owned());
            }
        }
        count_partner(&mut self.rows[other], touched, if kind.adds() { 1 } else { -1 });
        if probe.after.is_none() {
            return self.complete(probe, out);
        }
        self.paused = Some(probe);
        out.has_next_page = true;
        Ok(())
    }

    /// Keeps or removes the row of a probe that has met all its partners.
    fn complete(&mut self, probe: Probe, out: &mut Out) -> Result<(), Stop> {
        let Probe { port, change: Change { kind, row }, partners, .. } = probe;
        let side = port.side;
        if partners == 0 && (!self.deferred || port.other_has_ended) {
            self.pairing.alone(side, kind, &row, out)?;
        }
        // The writer still holds the row's join key from the probe.
        if self.updating[side] {
            self.pairing.writer.values(&row);
        }
        if !kind.adds() {
            self.rows[side].pop_in(self.pairing.writer.range());
        } else if !port.other_has_ended {
            self.arrivals += 1;
            self.rows[side].insert(self.pairing.writer.int(self.arrivals).key(), (row, partners));
        }
        Ok(())
    }
}

impl Stage for Regular {
    fn change(&mut self, port: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        if self.pairing.has_null_key(port.side, &change.row) {
            return self.pairing.alone(port.side, change.kind, &change.row, out);
        }
        self.probe(Probe { port, change, partners: 0, after: None }, out)
    }

    fn next_page(&mut self, out: &mut Out) -> Result<(), Stop> {
        self.paused.take().map_or(Ok(()), |probe| self.probe(probe, out))
    }

    fn forget(&mut self, side: usize) {
        self.rows[side].remove_in(.., drop);
    }

    fn watermark(&mut self, time: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        for side in [LEFT, RIGHT] {
            let is_due = self.deferred && time == END && self.pairing.outer[side];
            if is_due && let Some((_, (row, partners))) = self.rows[side].pop_if(|_| true) {
                if partners == 0 {
                    self.pairing.alone(side, ChangeKind::Insert, &row, out)?;
                }
                return Ok(None);
            }
        }
        Ok(Some(time))
    }
}

fn count_partner(rows: &mut State<Key, (Row, i64)>, keys: Vec<Key>, change: i64) {
    for key in keys {
        rows.update(key, |entry| {
            entry?.1 += change;
            None
        });
    }
}

impl Stateful for Regular {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.arrivals);
        self.rows.iter_mut().for_each(|rows| visit(rows));
    }
}

/// An interval join or a window join. It only inserts.
struct Bounded {
    pairing: Pairing,
    times: [usize; 2],
    /// How far from a row's time the times of its partners can be.
    reach: [(i64, i64); 2],
    /// Whether the times are the ends of windows.
    windows: bool,
    watermark: Time,
    arrivals: i64,
    /// By key, time and arrival. On an outer side, the number is 0 until the row has a partner.
    rows: [State<Key, (Row, i64)>; 2],
    /// The side and key of each row, by the last time of its partners and by arrival.
    expiries: State<(Time, i64), (usize, Key)>,
}

impl Stage for Bounded {
    fn awaits_watermark(&self) -> bool {
        let has_single = |side: usize| self.rows[side].may_have(|(_, partners)| *partners == 0);
        [LEFT, RIGHT].into_iter().any(|side| self.pairing.outer[side] && has_single(side))
    }

    fn change(
        &mut self,
        port: Port,
        Change { row, .. }: Change<Row>,
        out: &mut Out,
    ) -> Result<(), Stop> {
        let side = port.side;
        let other = 1 - port.side;
        let time = time_of(&row, self.times[side])?;
        // The last watermark at which a window is open is 2 before its end.
        let (time, watermark) =
            if self.windows { (time - 2, self.watermark) } else { (time, port.watermark) };
        if time < watermark {
            out.late = true;
            return Ok(());
        }
        let (lower, upper) = self.reach[side];
        let first = time.saturating_add(lower);
        let last = time.saturating_add(upper);
        if first > last || self.pairing.has_null_key(side, &row) {
            return self.pairing.alone(side, ChangeKind::Insert, &row, out);
        }
        let start = self.pairing.key(side, &row).int(first).key();
        let end = self.pairing.key(side, &row).int(last).end();
        let mut partners = 0;
        let mut touched = Vec::new();
        let marks = self.pairing.kind.marks();
        for (key, entry) in self.rows[other].range(start..end) {
            let (candidate, others) = &*entry;
            if marks {
                if !self.pairing.meets(side, &row, candidate, out)? {
                    continue;
                }
                // One partner decides, so the left row is emitted and no longer kept.
                let left = if side == LEFT { &row } else { candidate };
                self.pairing.marked(ChangeKind::Insert, left, true, out)?;
                if side == LEFT {
                    return Ok(());
                }
                touched.push(key.into_owned());
                continue;
            }
            let Some(pair) = self.pairing.pair(side, &row, candidate, out)? else { continue };
            partners += 1;
            out.push(Change::insert(pair))?;
            if self.pairing.outer[other] && *others == 0 {
                touched.push(key.into_owned());
            }
        }
        if marks {
            touched.iter().for_each(|key| drop(self.rows[other].remove(key)));
        } else {
            count_partner(&mut self.rows[other], touched, 1);
        }
        if last >= self.watermark {
            self.arrivals += 1;
            let key = self.pairing.key(side, &row).int(time).int(self.arrivals).key();
            self.expiries.insert((last, self.arrivals), (side, key.clone()));
            self.rows[side].insert(key, (row, partners));
        } else if partners == 0 {
            self.pairing.alone(side, ChangeKind::Insert, &row, out)?;
        }
        Ok(())
    }

    fn watermark(&mut self, time: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        self.watermark = time;
        let Some((_, (side, key))) = self.expiries.pop_if(|(last, _)| *last < time || time == END)
        else {
            let longest = self.reach[LEFT].1.max(self.reach[RIGHT].1).max(0);
            return Ok(Some(if self.windows { time } else { held_back(time, longest) }));
        };
        if let Some((row, 0)) = self.rows[side].remove(&key) {
            self.pairing.alone(side, ChangeKind::Insert, &row, out)?;
        }
        Ok(None)
    }
}

impl Stateful for Bounded {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.watermark);
        visit(&mut self.arrivals);
        self.rows.iter_mut().for_each(|rows| visit(rows));
        visit(&mut self.expiries);
    }
}

type Found = Record<Key, (Row, Option<Row>)>;

type Version = Record<Key, Row>;

/// An operator that joins rows with the versions of a table.
trait Versioned: Operator<In = Side<Version, Version>, Out = Found> + Stateful + Send {
    fn delete(&mut self, key: Key, time: Time);

    /// Applies a change of the table, which is never late and emits nothing.
    fn apply(&mut self, kind: ChangeKind, version: Version) {
        if kind.adds() {
            self.event(Side::Right(version), &mut Vec::new()).ok();
        } else {
            self.delete(version.key, version.time);
        }
    }
}

impl Versioned for LatestJoin<Key, Row, Row> {
    fn delete(&mut self, key: Key, _: Time) {
        self.remove(&key);
    }
}

/// A deletion stays as an empty version. An older one can arrive at any time, and must not revive the row.
impl Versioned for AsOfJoin<Key, Row, Row> {
    fn delete(&mut self, key: Key, time: Time) {
        self.apply(ChangeKind::Insert, Record::new(key, time, Row::new()));
    }
}

/// FOR SYSTEM_TIME AS OF.
struct Lookup<O> {
    pairing: Pairing,
    times: Option<[usize; 2]>,
    operator: O,
    found: Vec<Found>,
    /// As of log time: the versions from the current event, which its own rows must not meet.
    versions: Vec<(ChangeKind, Version)>,
}

impl<O> Lookup<O> {
    fn new(pairing: Pairing, times: Option<[usize; 2]>, operator: O) -> Box<Self> {
        Box::new(Self { pairing, times, operator, found: Vec::new(), versions: Vec::new() })
    }

    fn emit(&mut self, out: &mut Out) -> Result<(), Stop> {
        for Record { value: (left, right), .. } in self.found.drain(..) {
            // As of log time, a row is empty if the query reads none of its columns.
            let right = right.filter(|right| self.times.is_none() || !right.is_empty());
            match right.map_or(Ok(None), |right| self.pairing.pair(LEFT, &left, &right, out))? {
                Some(pair) => out.push(Change::insert(pair))?,
                None => self.pairing.alone(LEFT, ChangeKind::Insert, &left, out)?,
            }
        }
        Ok(())
    }
}

impl<O: Versioned> Stage for Lookup<O> {
    fn change(
        &mut self,
        port: Port,
        Change { kind, row }: Change<Row>,
        out: &mut Out,
    ) -> Result<(), Stop> {
        let time = self.times.map_or(Ok(END), |times| time_of(&row, times[port.side]))?;
        let key = self.pairing.key(port.side, &row).key();
        let record = Record::new(key, time, row);
        match port.side {
            LEFT if time < port.watermark => out.late = true,
            LEFT => out.late |= self.operator.event(Side::Left(record), &mut self.found).is_err(),
            _ if self.pairing.has_null_key(RIGHT, &record.value) => {}
            _ if self.times.is_none() => {
                out.bytes += record.weight();
                out.unsettled = true;
                self.versions.push((kind, record));
            }
            _ => self.operator.apply(kind, record),
        }
        self.emit(out)
    }

    fn settle(&mut self, out: &mut Out) {
        for (kind, version) in std::mem::take(&mut self.versions) {
            out.bytes -= version.weight();
            self.operator.apply(kind, version);
        }
    }

    fn watermark(&mut self, time: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        let watermark = self.operator.watermark(time, &mut self.found);
        self.emit(out).map(|()| watermark)
    }

    fn awaits_watermark(&self) -> bool {
        self.operator.awaits_watermark()
    }
}

impl<O: Stateful> Stateful for Lookup<O> {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        self.operator.parts(visit);
    }
}
