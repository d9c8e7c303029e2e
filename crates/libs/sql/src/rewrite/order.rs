//! Orders regular inner joins so that none lacks keys needlessly, and names a join that has none.
//!
//! There are no statistics, so the written order stays unless another has fewer joins without keys. A
//! regular join never becomes a join by time here, which would drop late rows.

use std::collections::BTreeSet;

use super::join::equation;
use super::scalar::all_of;
use crate::expr::Expr;
use crate::plan::{JoinKind, Plan, Step, Timing};
use crate::query::Query;

/// A set of inputs, as bits.
type Inputs = u128;

/// Adjacent joins. Their columns are numbered through all inputs.
#[derive(Default)]
struct Joins<'a> {
    inputs: Vec<&'a Plan>,
    /// The input of each column.
    owners: Vec<usize>,
    conditions: Vec<Expr>,
    /// The number of joins without an equation, in the written order.
    keyless: usize,
}

/// Whether it is a regular inner join, or only picks columns of one.
fn is_movable(plan: &Plan) -> bool {
    match &plan.step {
        Step::Project(exprs) => {
            exprs.iter().all(|expr| expr.as_column().is_some()) && is_movable(&plan.inputs[0])
        }
        step => matches!(step, Step::Join { kind: JoinKind::Inner, timing: Timing::Always, .. }),
    }
}

impl<'a> Joins<'a> {
    /// Returns the number of each column of the plan.
    fn add(&mut self, plan: &'a Plan) -> Vec<usize> {
        match &plan.step {
            Step::Project(exprs) if is_movable(plan) => {
                let columns = self.add(&plan.inputs[0]);
                exprs.iter().filter_map(Expr::as_column).map(|n| columns[n]).collect()
            }
            Step::Join { condition, .. } if is_movable(plan) => {
                let columns = [self.add(&plan.inputs[0]), self.add(&plan.inputs[1])].concat();
                let mut own = condition.clone().map(Expr::conjuncts).unwrap_or_default();
                let width = plan.inputs[0].columns.len();
                self.keyless += usize::from(own.iter().all(|expr| equation(expr, width).is_none()));
                own.iter_mut().for_each(|expr| expr.renumber(|n| columns[n]));
                self.conditions.append(&mut own);
                columns
            }
            _ => {
                let start = self.owners.len();
                self.owners.resize(start + plan.columns.len(), self.inputs.len());
                self.inputs.push(plan);
                (start..self.owners.len()).collect()
            }
        }
    }

    fn read_by(&self, expr: &Expr) -> Inputs {
        expr.reads().fold(0, |inputs, n| inputs | (1 << self.owners[n]))
    }

    /// Takes the first input that an equation connects with those so far, or else the first one.
    fn better_order(&self) -> Option<Vec<usize>> {
        if self.keyless == 0 || self.inputs.len() > Inputs::BITS as usize {
            return None;
        }
        let mut equations = Vec::new();
        for condition in &self.conditions {
            if let Some(("=", a, b)) = condition.as_binary() {
                let a = self.read_by(a);
                let b = self.read_by(b);
                equations.extend([(a, b), (b, a)]);
            }
        }
        // An equation can add an input only if one side reads exactly that input: a single bit.
        equations.retain(|(known, next)| *known != 0 && next.is_power_of_two());
        let mut order = vec![0];
        let mut joined: Inputs = 1;
        let mut keyless = 0;
        while order.len() < self.inputs.len() {
            let fitting =
                equations.iter().filter(|(known, next)| known & !joined == 0 && next & joined == 0);
            let next = fitting.map(|(_, next)| next.trailing_zeros()).min();
            keyless += usize::from(next.is_none());
            let next = next.unwrap_or(joined.trailing_ones());
            joined |= 1 << next;
            order.push(next as usize);
        }
        (keyless < self.keyless).then_some(order)
    }

    /// Joins the inputs in this order, each condition as early as possible, and picks `output`.
    fn build(&self, order: &[usize], output: &[usize]) -> Plan {
        let mut places = vec![0; self.owners.len()];
        let owned = |input: usize| (0..self.owners.len()).filter(move |n| self.owners[*n] == input);
        for (place, column) in order.iter().copied().flat_map(owned).enumerate() {
            places[column] = place;
        }
        let mut open: Vec<_> =
            self.conditions.iter().map(|expr| (self.read_by(expr), expr)).collect();
        let mut plan = self.inputs[0].clone();
        let mut joined: Inputs = 1;
        for &next in &order[1..] {
            joined |= 1 << next;
            let due = open.extract_if(.., |(read, _)| *read & !joined == 0);
            let mut condition = all_of(due.map(|(_, expr)| expr.clone()).collect());
            condition.iter_mut().for_each(|expr| expr.renumber(|n| places[n]));
            let kind = JoinKind::Inner;
            let timing = Timing::Always;
            let step = Step::Join { kind, keys: Vec::new(), condition, timing };
            plan = Plan::node(step, vec![plan, self.inputs[next].clone()]);
        }
        plan.pick(output.iter().map(|n| places[*n]))
    }
}

/// Reorders all runs of inner joins. Call it after all filters, and before the keys are found.
pub(crate) fn reorder(plan: &mut Plan) {
    let mut joins = Joins::default();
    let output = joins.add(plan);
    if let Some(better) = joins.better_order().map(|order| joins.build(&order, &output)) {
        *plan = better;
    }
    reorder_inputs(plan);
}

fn reorder_inputs(plan: &mut Plan) {
    let is_joined = is_movable(plan);
    for input in &mut plan.inputs {
        if is_joined && is_movable(input) { reorder_inputs(input) } else { reorder(input) }
    }
}

/// Whether it has at most one row.
fn is_single(plan: &Plan) -> bool {
    match &plan.step {
        Step::Values(rows) => rows.len() <= 1,
        Step::Aggregate { keys, .. } => keys.is_empty(),
        Step::TopN { partition, limit, .. } => partition.is_empty() && *limit == 1,
        Step::Project(_) | Step::Filter(_) | Step::Join { .. } => plan.inputs.iter().all(is_single),
        _ => false,
    }
}

impl Query {
    /// For an error on memory or work: which join pairs all rows of its sides, if one does.
    pub fn keyless_join(&self) -> Option<String> {
        let join = self.plan.operators().find(|plan| {
            matches!(&plan.step, Step::Join { kind, keys, .. } if keys.is_empty() && !kind.marks())
                && !plan.inputs.iter().any(is_single)
        })?;
        let [left, right] = [0, 1].map(|side| {
            let names = join.inputs[side].operators().filter_map(|plan| match &plan.step {
                Step::Scan { source, .. } => Some(format!("`{}`", source.name)),
                Step::View(view) => Some(format!("`{}`", view.name)),
                Step::Values(_) => Some("VALUES".to_owned()),
                _ => None,
            });
            Vec::from_iter(names.collect::<BTreeSet<_>>()).join(", ")
        });
        Some(format!(
            "the join of {left:.100} with {right:.100} has no keys, so it pairs all their rows: add \
             an equation between its sides, and check with EXPLAIN"
        ))
    }
}
