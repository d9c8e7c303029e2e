//! What all joins share: their keys, their condition, and the rows that they make.

use quorate_dataflow::{Change, ChangeKind, Weigh};

use super::key::KeyWriter;
use super::stage::{Out, Stop};
use crate::expr::Expr;
use crate::plan::{JoinKind, Plan};
use crate::value::{Row, Value};

/// The sides of a join, as in `Port::side`.
pub(super) const LEFT: usize = 0;
pub(super) const RIGHT: usize = 1;

/// Matches and combines the rows of two inputs. Its arrays are indexed by side.
pub(super) struct Pairing {
    pub(super) kind: JoinKind,
    keys: [Vec<usize>; 2],
    widths: [usize; 2],
    /// Whether a row without a partner may be in the result.
    pub(super) outer: [bool; 2],
    pub(super) condition: Option<Expr>,
    pub(super) writer: KeyWriter,
}

impl Pairing {
    pub(super) fn new(
        inputs: &[Plan],
        kind: JoinKind,
        keys: &[(usize, usize)],
        condition: Option<Expr>,
    ) -> Self {
        Self {
            kind,
            keys: <(Vec<_>, Vec<_>)>::from_iter(keys.iter().copied()).into(),
            widths: [LEFT, RIGHT].map(|side| inputs[side].columns.len()),
            outer: [kind.pads(RIGHT), kind.pads(LEFT)],
            condition,
            writer: KeyWriter::default(),
        }
    }

    /// Starts a key in `writer` with the row's join columns. The caller may extend it later.
    pub(super) fn key(&mut self, side: usize, row: &[Value]) -> &mut KeyWriter {
        self.writer.of(row, &self.keys[side])
    }

    pub(super) fn has_null_key(&self, side: usize, row: &[Value]) -> bool {
        self.keys[side].iter().any(|&column| matches!(row[column], Value::Null))
    }

    /// A row with one of the other side, if they fulfil the condition.
    pub(super) fn pair(
        &self,
        side: usize,
        row: &[Value],
        other: &[Value],
        out: &mut Out,
    ) -> Result<Option<Row>, Stop> {
        let pair = if side == LEFT { [row, other] } else { [other, row] }.concat();
        let Some(condition) = &self.condition else { return Ok(Some(pair)) };
        out.handle(pair.weight())?;
        Ok(out.holds(condition, &pair)?.then_some(pair))
    }

    /// Whether two rows fulfil the condition.
    pub(super) fn meets(
        &self,
        side: usize,
        row: &[Value],
        other: &[Value],
        out: &mut Out,
    ) -> Result<bool, Stop> {
        out.spend(1)?;
        Ok(self.condition.is_none() || self.pair(side, row, other, out)?.is_some())
    }

    /// Emits a row without a partner, if its side is outer.
    pub(super) fn alone(
        &self,
        side: usize,
        kind: ChangeKind,
        row: &[Value],
        out: &mut Out,
    ) -> Result<(), Stop> {
        if !self.outer[side] {
            return Ok(());
        } else if self.kind.marks() {
            return self.marked(kind, row, false, out);
        }
        let mut padded = vec![Value::Null; self.widths[LEFT] + self.widths[RIGHT]];
        padded[side * self.widths[LEFT]..][..row.len()].clone_from_slice(row);
        out.push(Change { kind, row: padded })
    }

    /// Emits a left row with its mark, if the result has such rows.
    pub(super) fn marked(
        &self,
        kind: ChangeKind,
        row: &[Value],
        mark: bool,
        out: &mut Out,
    ) -> Result<(), Stop> {
        let rejecting_kind = if mark { JoinKind::Anti } else { JoinKind::Semi };
        if self.kind == rejecting_kind {
            return Ok(());
        }
        out.push(Change { kind, row: [row, &[Value::Bool(mark)]].concat() })
    }
}
