//! Decides whether Flink can write a result as upserts, at least once.
//!
//! After a failure Flink repeats its input since the last checkpoint, and interleaves partitions in
//! another order. A key that it wrote before the failure is corrected only if the replay meets it again.
//! So each key must follow from the events of single partitions, whatever their order. This file lists
//! the shapes for which that holds.

use super::scalar::{Result, refuse};
use crate::expr::Expr;
use crate::plan::{Aggregation, JoinKind, Plan, Step, Timing};
use crate::value::Column;

/// What every order of the input has in common.
struct Replay {
    /// The columns whose combinations of values appear in every order, if they appear in one.
    stable: Vec<bool>,
    /// Whether no such combination disappears again.
    grows: bool,
}

impl Replay {
    fn decides(&self, expr: &Expr) -> bool {
        expr.reads().all(|column| self.stable[column])
    }
}

/// Refuses a result in which a row with this key could stay although it should be deleted.
pub(super) fn check_key(plan: &Plan, columns: &[Column], key: &[usize]) -> Result<()> {
    let replay = replay(plan)?;
    match key.iter().find(|column| !replay.stable[**column]) {
        None => Ok(()),
        Some(column) => refuse(
            format!("the key `{}`", columns[*column].name),
            "its values depend on the order of events, so a replay could leave a row that is never deleted",
        ),
    }
}

/// Whether an aggregate gets retractions. Flink omits a result that has not changed, although it may have
/// written another one before a failure.
pub(super) fn aggregates_updates(plan: &Plan) -> bool {
    plan.operators()
        .any(|plan| matches!(plan.step, Step::Aggregate { .. }) && plan.inputs[0].updating)
}

fn replay(plan: &Plan) -> Result<Replay> {
    let width = plan.columns.len();
    // Without late events, a result that only inserts has the same rows in every order.
    if !plan.updating || matches!(plan.step, Step::Upsert { .. }) {
        return Ok(Replay { stable: vec![true; width], grows: !plan.updating });
    }
    let inputs = plan.inputs.iter().map(replay).collect::<Result<Vec<_>>>()?;
    let grows = inputs.iter().all(|input| input.grows);
    let stable = match (&plan.step, &inputs[..]) {
        (Step::Project(exprs), [input]) => exprs.iter().map(|expr| input.decides(expr)).collect(),
        (Step::Filter(condition), [input]) => {
            let mut parts = condition.clone().conjuncts().into_iter();
            if !parts.all(|part| input.decides(&part) || stays_true(&part, &plan.inputs[0])) {
                return refuse(
                    "a condition on an aggregate, a rank, or the right side of a LEFT JOIN",
                    "a replay in another order could leave a row that is never deleted; select the value, \
                     and filter in a view that reads the result",
                );
            }
            input.stable.clone()
        }
        (Step::Union, _) => {
            (0..width).map(|column| inputs.iter().all(|input| input.stable[column])).collect()
        }
        (Step::Aggregate { keys, .. }, [input]) => (0..width)
            .map(|column| keys.get(column).is_some_and(|key| input.stable[*key]))
            .collect(),
        // With only inserts, a partition never has fewer rows than before.
        (Step::TopN { partition, .. }, [input]) if !plan.inputs[0].updating => (0..width)
            .map(|column| partition.contains(&column) || column == input.stable.len())
            .collect(),
        (Step::Join { kind: JoinKind::Left, timing: Timing::Always, .. }, [left, right]) => {
            return Ok(Replay {
                stable: [left.stable.clone(), vec![false; right.stable.len()]].concat(),
                grows: left.grows,
            });
        }
        (Step::Join { kind: JoinKind::Right, timing: Timing::Always, .. }, [left, right]) => {
            return Ok(Replay {
                stable: [vec![false; left.stable.len()], right.stable.clone()].concat(),
                grows: right.grows,
            });
        }
        (Step::Join { kind, keys, condition, .. }, [left, right]) => {
            let both = Replay { stable: [&left.stable[..], &right.stable].concat(), grows };
            let has_stable_keys = keys.iter().all(|(l, r)| left.stable[*l] && right.stable[*r]);
            if *kind != JoinKind::Inner
                || !grows
                || !has_stable_keys
                || !condition.iter().all(|on| both.decides(on))
            {
                return refuse(
                    "a FULL JOIN, or an inner join with rows that can be replaced or deleted,",
                    "a replay in another order could leave a row that is never deleted; use LEFT JOIN",
                );
            }
            both.stable
        }
        _ => {
            return refuse(
                "EXCEPT or INTERSECT that updates, or a top-N of rows that can be replaced or deleted,",
                "a replay in another order could leave a row that is never deleted",
            );
        }
    };
    Ok(Replay { stable, grows })
}

/// Whether a condition is a lower bound on a count of rows that are never retracted.
fn stays_true(condition: &Expr, below: &Plan) -> bool {
    let Step::Aggregate { keys, calls } = &below.step else { return false };
    let Some((">" | ">=", count, bound) | ("<" | "<=", bound, count)) = condition.as_binary()
    else {
        return false;
    };
    let call = count.as_column().and_then(|column| calls.get(column.checked_sub(keys.len())?));
    let is_count = call.is_some_and(|call| call.function == Aggregation::Count);
    is_count && bound.as_integer().is_some() && !below.inputs[0].updating
}
