//! Places comparisons with the current time: below regular joins, so that their state expires too.
//! They also precede conditions that often fail, so that a failure expires with its row.

use crate::expr::Expr;
use crate::plan::{Edge, Plan, Step, Timing};
use crate::value::Type;

/// Whether an expression divides by a column, or converts text.
pub(super) fn often_fails(expr: &Expr) -> bool {
    expr.parts().any(|part| match part.as_call() {
        Some(("/" | "%" | "MOD", [_, divisor])) => divisor.reads().next().is_some(),
        Some(("CAST", [value])) => value.ty == Type::String,
        _ => false,
    })
}

impl Plan {
    /// Whether it has a filter on the current time.
    pub(crate) fn slides(&self) -> bool {
        self.operators().any(|plan| matches!(plan.step, Step::Slide(..)))
    }

    /// Keeps each row while its `time` compares with the current time as `edge` demands.
    pub(crate) fn slide(mut self, time: Expr, edge: Edge) -> Self {
        if let Some((side, time)) = self.towards_join(&time) {
            let input = self.inputs.remove(side);
            self.inputs.insert(side, input.slide(time, edge));
        } else if let Step::Slide(times, edges) = &mut self.step {
            times.push(time);
            edges.push(edge);
        } else {
            return self.then(Step::Slide(vec![time], vec![edge]));
        }
        Self::node(self.step, self.inputs)
    }

    /// The input through which `time` reaches one side of a regular join or such a condition, and its form there.
    fn towards_join(&self, time: &Expr) -> Option<(usize, Expr)> {
        let mut time = time.clone();
        match &self.step {
            Step::Join { kind, timing: Timing::Always, .. } => {
                let width = self.inputs[0].columns.len();
                let side = usize::from(time.reads().any(|n| n >= width));
                if kind.pads(side) || side == 1 && time.reads().any(|n| n < width) {
                    return None;
                }
                time.renumber(|n| n - side * width);
                return Some((side, time));
            }
            Step::Project(exprs) if time.reads().all(|n| exprs[n].weight() == 1) => {
                time.inline(exprs);
            }
            Step::Filter(condition) if often_fails(condition) => return Some((0, time)),
            Step::Filter(_) => {}
            _ => return None,
        }
        self.inputs[0].towards_join(&time).map(|_| (0, time))
    }
}
