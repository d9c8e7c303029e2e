//! Joins whose right side is only looked up: those for IN and EXISTS, and those with a table without a key.
//!
//! The right side keeps each distinct row once, with its count. It has only the columns that the join
//! reads, so that it is often no larger than the set of its keys.

use quorate_dataflow::{Change, ChangeKind, END, Part, State, Stateful, Time, Weigh};

use super::key::Key;
use super::pairing::{LEFT, Pairing, RIGHT};
use super::stage::{Out, Port, Stage, Stop};
use crate::plan::JoinKind;
use crate::value::Row;

/// Rows by key and content, each with a number.
type Counted = State<Key, (Row, i64)>;

/// Counts a change of the right side. Returns whether its row has appeared or disappeared.
fn count(rows: &mut Counted, pairing: &mut Pairing, change: &Change<Row>) -> bool {
    let Change { kind, row } = change;
    if pairing.has_null_key(RIGHT, row) {
        return false;
    }
    let key = pairing.key(RIGHT, row).values(row).key();
    let before = rows.remove(&key).map_or(0, |(_, count)| count);
    let after = before + if kind.adds() { 1 } else { -1 };
    if after > 0 {
        rows.insert(key, (row.clone(), after));
    }
    before == 0 || after == 0
}

/// A mark, semi or anti join without bounds in time.
pub(super) struct Marking {
    pairing: Pairing,
    updating: [bool; 2],
    /// Whether all rows wait for the end.
    deferred: bool,
    arrivals: i64,
    /// As in a regular join; the number is that of the row's distinct partners.
    left: Counted,
    right: Counted,
}

impl Marking {
    pub(super) fn new(pairing: Pairing, updating: [bool; 2], deferred: bool) -> Self {
        let (left, right) = Default::default();
        Self { pairing, updating, deferred, arrivals: 0, left, right }
    }

    /// Whether a left row must be kept.
    fn keeps(&self, partners: i64) -> bool {
        partners == 0 || self.deferred || self.counts_all_partners()
    }

    /// Otherwise the first partner decides. A condition can fail, and a retraction undoes that only if
    /// it meets the same rows as its insertion has.
    const fn counts_all_partners(&self) -> bool {
        self.updating[RIGHT] || (self.updating[LEFT] && self.pairing.condition.is_some())
    }

    fn change_left(
        &mut self,
        port: Port,
        Change { kind, row }: Change<Row>,
        out: &mut Out,
    ) -> Result<(), Stop> {
        let mut partners = 0;
        for (_, entry) in self.right.range(self.pairing.key(LEFT, &row).range()) {
            partners += i64::from(self.pairing.meets(LEFT, &row, &entry.0, out)?);
            if partners > 0 && !self.counts_all_partners() {
                break;
            }
        }
        if !self.deferred || port.other_has_ended {
            self.pairing.marked(kind, &row, partners > 0, out)?;
        }
        // The writer still holds the row's join key from the probe above.
        if self.updating[LEFT] {
            self.pairing.writer.values(&row);
        }
        if !kind.adds() {
            self.left.pop_in(self.pairing.writer.range());
        } else if self.keeps(partners) && !port.other_has_ended {
            self.arrivals += 1;
            self.left.insert(self.pairing.writer.int(self.arrivals).key(), (row, partners));
        }
        Ok(())
    }
}

impl Stage for Marking {
    fn change(&mut self, port: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        if port.side == LEFT {
            return self.change_left(port, change, out);
        }
        // If no left row follows, only those that wait need this one.
        if port.other_has_ended
            && self.left.range(self.pairing.key(RIGHT, &change.row).range()).next().is_none()
        {
            return Ok(());
        }
        let is_distinct_change = count(&mut self.right, &mut self.pairing, &change);
        if !is_distinct_change {
            return Ok(());
        }
        let adds = change.kind.adds();
        let (retraction, addition) = match self.pairing.kind {
            JoinKind::Mark => (ChangeKind::UpdateBefore, ChangeKind::UpdateAfter),
            _ => (ChangeKind::Delete, ChangeKind::Insert),
        };
        let mut touched = Vec::new();
        for (key, entry) in self.left.range(self.pairing.key(RIGHT, &change.row).range()) {
            let (row, partners) = &*entry;
            if self.pairing.meets(LEFT, row, &change.row, out)? {
                // The mark flips when the first partner appears, or the last one disappears.
                let flips = if adds { *partners == 0 } else { *partners == 1 };
                if !self.deferred && flips {
                    self.pairing.marked(retraction, row, !adds, out)?;
                    self.pairing.marked(addition, row, adds, out)?;
                }
                out.handle(key.weight())?;
                touched.push(key.into_owned());
            }
        }
        for key in touched {
            let (row, before) = self.left.remove(&key).ok_or(Stop::Unreadable)?;
            let partners = before + if adds { 1 } else { -1 };
            if self.keeps(partners) {
                self.left.insert(key, (row, partners));
            }
        }
        Ok(())
    }

    fn watermark(&mut self, time: Time, out: &mut Out) -> Result<Option<Time>, Stop> {
        let Some((_, (row, partners))) = self.left.pop_if(|_| self.deferred && time == END) else {
            return Ok(Some(time));
        };
        self.pairing.marked(ChangeKind::Insert, &row, partners > 0, out).map(|()| None)
    }

    fn forget(&mut self, _: usize) {
        self.right.remove_in(.., drop);
    }
}

impl Stateful for Marking {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.arrivals);
        visit(&mut self.left);
        visit(&mut self.right);
    }
}

/// The join of `Timing::Recorded`: a left row meets the rows that the table has when it arrives.
pub(super) struct Probing {
    pairing: Pairing,
    table: Counted,
    /// The table's changes from the current event, which its own rows must not meet.
    unsettled: Vec<Change<Row>>,
}

impl Probing {
    pub(super) fn new(pairing: Pairing) -> Self {
        Self { pairing, table: State::default(), unsettled: Vec::new() }
    }
}

impl Stage for Probing {
    fn change(&mut self, port: Port, change: Change<Row>, out: &mut Out) -> Result<(), Stop> {
        if port.side == RIGHT {
            out.bytes += change.weight();
            out.unsettled = true;
            self.unsettled.push(change);
            // Checks the bytes just added against the memory limit.
            return out.reserve(0);
        }
        let mut is_alone = true;
        for (_, entry) in self.table.range(self.pairing.key(LEFT, &change.row).range()) {
            let (other, count) = &*entry;
            if let Some(pair) = self.pairing.pair(LEFT, &change.row, other, out)? {
                is_alone = false;
                (0..*count).try_for_each(|_| out.push(Change::insert(pair.clone())))?;
            }
        }
        if is_alone {
            self.pairing.alone(LEFT, ChangeKind::Insert, &change.row, out)
        } else {
            Ok(())
        }
    }

    fn settle(&mut self, out: &mut Out) {
        for change in std::mem::take(&mut self.unsettled) {
            out.bytes -= change.weight();
            count(&mut self.table, &mut self.pairing, &change);
        }
    }
}

impl Stateful for Probing {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.table);
    }
}
