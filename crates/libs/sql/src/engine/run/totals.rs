//! Gives an aggregate without GROUP BY its row while it has no input.
//!
//! The row appears between events, so that an update of the only input row does not pass through it.

use quorate_dataflow::Change;

use super::flow::project;
use super::{Engine, Mode};
use crate::engine::failures::OnFailure;
use crate::engine::graph::Work;
use crate::engine::stage::Stop;
use crate::value::Row;

impl Engine {
    pub(super) fn emit_empty_totals(&mut self) -> Result<(), Stop> {
        for number in 0..self.stages.len() {
            let index = self.stages[number];
            let Work::Stage(stage) = &self.saved.nodes[index].work else { continue };
            let Some(row) = stage.missing_row() else { continue };
            // Otherwise `100 * errors / COUNT(*)` would stop a query before its first event.
            if self.mode != Mode::Materialized {
                self.out.on_failure = OnFailure::Stop;
                match self.evaluate_above(index, &row) {
                    Err(Stop::Evaluation(_)) => continue,
                    other => other?,
                }
            }
            if let Work::Stage(stage) = &mut self.saved.nodes[index].work {
                stage.mark_row_emitted();
            }
            self.emit(index, Change::insert(row))?;
        }
        Ok(())
    }

    /// Passes a row through the filters and projections that follow a node, without any effect.
    fn evaluate_above(&mut self, from: usize, row: &Row) -> Result<(), Stop> {
        for (reader, _) in self.saved.nodes[from].readers.clone() {
            let row = match &self.saved.nodes[reader].work {
                Work::Filter(condition) if self.out.holds(condition, row)? => row.clone(),
                Work::Project(values) => project(values, row.clone(), &mut self.out)?,
                _ => continue,
            };
            self.evaluate_above(reader, &row)?;
        }
        Ok(())
    }
}
