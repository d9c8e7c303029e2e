//! Advances the partial matches of one partition by one row.
//!
//! Each row starts an attempt. An attempt runs all its branches at once, in the order of preference,
//! as Pike's virtual machine does for regular expressions. So it finds the match that backtracking
//! would find, without keeping rows.

use std::collections::BTreeSet;
use std::ops::Range;

use quorate_dataflow::{Time, Weigh};
use serde::{Deserialize, Serialize};

use super::calls::{Cell, finish, include, items, overflow_of};
use super::key::{Key, KeyWriter};
use super::stage::{Out, Stop};
use crate::plan::Aggregation::{self, Max, Min, Sum};
use crate::plan::{Fold, Pattern, Register, Skip};
use crate::value::{Row, Value};

/// One way to map the rows so far.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Branch {
    /// The position of its last row in the automaton.
    position: usize,
    cells: Vec<Cell>,
}

/// The search for the match that starts at one row.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Attempt {
    /// The number of that row.
    pub(super) start: i64,
    /// Its rows are before this time.
    pub(super) deadline: Time,
    /// Each is preferred to the next, and to `found`. Without any, the attempt is decided.
    pub(super) branches: Vec<Branch>,
    /// The registers of the best match so far.
    pub(super) found: Option<Vec<Cell>>,
}

impl Weigh for Branch {
    fn heap_bytes(&self) -> usize {
        self.cells.heap_bytes()
    }
}

impl Weigh for Attempt {
    fn heap_bytes(&self) -> usize {
        self.branches.heap_bytes() + self.found.heap_bytes()
    }
}

pub(super) struct Matcher {
    pub(super) pattern: Pattern,
    /// The cells of each register.
    places: Vec<Range<usize>>,
    /// The number of cells, and of the first ones, which DEFINE reads.
    cells: usize,
    deciding: usize,
    /// For each variable, its name and the registers that its condition reads.
    variables: Vec<(Value, Vec<usize>)>,
    /// The current row, with all of `Pattern::columns`.
    row: Row,
    /// The column of `row` that holds the name of the row's variable.
    classifier: usize,
    /// For the current row, the results of the conditions that read no register.
    known: Vec<Option<bool>>,
    writer: KeyWriter,
}

impl Matcher {
    pub(super) fn new(pattern: &Pattern) -> Self {
        let mut cells = 0;
        let places = pattern.registers.iter().map(|register| {
            let start = cells;
            cells += if let Fold::Last(offset) = register.fold { offset + 1 } else { 1 };
            start..cells
        });
        let places: Vec<_> = places.collect();
        let base = pattern.columns.len() - places.len();
        let variables = pattern.automaton.variables.iter().zip(&pattern.exprs);
        let variables = variables.map(|(name, condition)| {
            let read = condition.reads().filter_map(|n| n.checked_sub(base));
            (Value::String(name.as_str().into()), Vec::from_iter(BTreeSet::from_iter(read)))
        });
        Self {
            pattern: pattern.clone(),
            cells,
            deciding: places.get(pattern.deciding).map_or(cells, |place| place.start),
            places,
            variables: variables.collect(),
            row: Vec::new(),
            classifier: base - pattern.lags.len() - 1,
            known: vec![None; pattern.automaton.variables.len()],
            writer: KeyWriter::default(),
        }
    }

    /// Makes a row the current one. `history` has the values that each PREV will need, oldest first.
    pub(super) fn load(
        &mut self,
        number: i64,
        row: Row,
        history: &mut Vec<Row>,
        out: &mut Out,
    ) -> Result<(), Stop> {
        out.made = 0;
        self.row = row;
        self.row.extend([Value::Int(number), Value::Null]);
        history.resize(self.pattern.lags.len(), Vec::new());
        for (&(argument, offset), values) in self.pattern.lags.iter().zip(history) {
            out.handle(size_of_val(&values[..]))?;
            self.row.push(if values.len() == offset { values.remove(0) } else { Value::Null });
            values.push(out.eval(&self.pattern.exprs[argument], &self.row)?);
        }
        self.row.resize(self.pattern.columns.len(), Value::Null);
        self.known.fill(None);
        Ok(())
    }

    /// Offers the current row to the attempts, and then to `new`, which starts with it.
    pub(super) fn advance(
        &mut self,
        attempts: &mut Vec<Attempt>,
        new: Attempt,
        out: &mut Out,
    ) -> Result<(), Stop> {
        let exclusive = self.pattern.skip == Skip::PastLastRow;
        let newest = new.start;
        let mut earlier = BTreeSet::new();
        for mut attempt in std::mem::take(attempts).into_iter().chain([new]) {
            out.spend(1)?;
            let is_new = attempt.start == newest;
            let accepts = self.step(&mut attempt, is_new, out)?;
            // An attempt that can only succeed together with an earlier one will be skipped. With
            // WITHIN, it may outlive that one.
            let mut unique_branches = attempt.branches.len();
            if exclusive && self.pattern.within.is_none() {
                for branch in &attempt.branches {
                    let is_unique = earlier.insert(self.future(branch));
                    if !is_unique {
                        unique_branches -= 1;
                    }
                }
            }
            if unique_branches > 0 || attempt.found.is_some() {
                attempts.push(attempt);
            }
            // Its match will include the current row, and so the starts of all later attempts.
            if exclusive && accepts {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether the current row completes a better match.
    fn step(&mut self, attempt: &mut Attempt, is_new: bool, out: &mut Out) -> Result<bool, Stop> {
        let empty = is_new.then(|| (None, vec![(0, Value::Null); self.cells]));
        let old = std::mem::take(&mut attempt.branches);
        let mut accepts = false;
        'all: for (from, cells) in
            old.into_iter().map(|old| (Some(old.position), old.cells)).chain(empty)
        {
            for index in 0..self.pattern.automaton.after(from).len() {
                let position = self.pattern.automaton.after(from)[index];
                let variable = self.pattern.automaton.positions[position].variable;
                let Some(cells) = self.map(variable, &cells, out)? else { continue };
                let reached = &self.pattern.automaton.positions[position];
                accepts = reached.accepts;
                if accepts {
                    attempt.found = Some(cells.clone());
                }
                if !reached.next.is_empty() {
                    attempt.branches.push(Branch { position, cells });
                }
                if accepts {
                    break 'all;
                }
            }
        }
        if attempt.branches.len() > 1 {
            let mut seen = BTreeSet::new();
            attempt.branches.retain(|branch| seen.insert(self.future(branch)));
        }
        attempt.branches.shrink_to_fit();
        Ok(accepts)
    }

    /// Equal for branches that accept the same further rows.
    fn future(&mut self, branch: &Branch) -> Key {
        self.writer.start().int(branch.position as i64);
        for (count, value) in &branch.cells[..self.deciding] {
            self.writer.int(*count).value(value);
        }
        self.writer.key()
    }

    /// The cells after the current row is mapped to a variable; None if it fails the condition.
    fn map(
        &mut self,
        variable: usize,
        before: &[Cell],
        out: &mut Out,
    ) -> Result<Option<Vec<Cell>>, Stop> {
        out.spend(1)?;
        let (name, reads) = &self.variables[variable];
        let condition = &self.pattern.exprs[variable];
        self.row[self.classifier] = name.clone();
        if reads.is_empty() {
            let holds = self.known[variable].map_or_else(|| out.holds(condition, &self.row), Ok)?;
            self.known[variable] = Some(holds);
            if !holds {
                return Ok(None);
            }
        }
        let mut cells = before.to_vec();
        out.handle(size_of_val(before) + before.heap_bytes())?;
        self.update(0..self.pattern.deciding, variable, &mut cells, out)?;
        let base = self.row.len() - self.places.len();
        for &register in reads {
            self.row[base + register] = self.value(register, &cells, out)?;
        }
        if !reads.is_empty() && !out.holds(condition, &self.row)? {
            return Ok(None);
        }
        self.update(self.pattern.deciding..self.places.len(), variable, &mut cells, out)?;
        out.hold(size_of::<Attempt>() + cells.weight())?;
        out.handle(cells.weight()).map(|()| Some(cells))
    }

    /// Folds the current row into those of `registers` that include `variable`. The cell of FIRST
    /// counts rows until its offset is reached. The cells of LAST hold the latest values, oldest
    /// first.
    fn update(
        &self,
        registers: Range<usize>,
        variable: usize,
        cells: &mut [Cell],
        out: &mut Out,
    ) -> Result<(), Stop> {
        for index in registers {
            let Register { members, argument, fold } = &self.pattern.registers[index];
            if !members[variable] {
                continue;
            }
            let mut value = || out.eval(&self.pattern.exprs[*argument], &self.row);
            let cells = &mut cells[self.places[index].clone()];
            match fold {
                Fold::First(offset) if cells[0].0 > *offset as i64 => {}
                Fold::First(offset) if cells[0].0 < *offset as i64 => cells[0].0 += 1,
                Fold::First(_) => cells[0] = (cells[0].0 + 1, value()?),
                Fold::Last(_) => {
                    cells[0].1 = value()?;
                    cells.rotate_left(1);
                }
                Fold::Aggregate(call) => match value()? {
                    Value::Null if call.function != (Aggregation::Array { nulls: true }) => {}
                    value if call.function.is_ordered() => {
                        let all = items(&cells[0].1).iter().cloned().chain([value]);
                        cells[0].1 = Value::List(all.collect());
                    }
                    value => {
                        include(call, &mut cells[0], &value, 1);
                        // A count that nothing needs would keep branches apart.
                        if matches!(call.function, Sum | Min | Max) {
                            cells[0].0 = 1;
                        }
                    }
                },
            }
        }
        Ok(())
    }

    pub(super) fn value(
        &self,
        register: usize,
        cells: &[Cell],
        out: &mut Out,
    ) -> Result<Value, Stop> {
        let cell = &cells[self.places[register].start];
        let Fold::Aggregate(call) = &self.pattern.registers[register].fold else {
            return Ok(cell.1.clone());
        };
        let value = finish(call, cell);
        if value.is_none() {
            out.count_failure(Some(overflow_of(call)), false)?;
        }
        Ok(value.unwrap_or_default())
    }
}
