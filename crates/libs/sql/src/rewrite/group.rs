//! Chooses the operator for GROUP BY.
//!
//! Grouping by both bounds of a window gives one final row when the window closes. If possible, the
//! aggregation assigns the windows itself, so that a row is not copied for each of them.

use super::build::intern;
use super::roles::Role;
use super::scalar::integer;
use crate::expr::Expr;
use crate::plan::{Call, Plan, Step, Window};
use crate::value::Type;

impl Plan {
    /// Gives the keys, then the calls.
    pub(crate) fn group(self, keys: Vec<usize>, calls: Vec<Call>) -> Self {
        let roles = self.roles();
        let Some(end) = window_end(&roles, &keys) else {
            return self.then(Step::Aggregate { keys, calls });
        };
        let mut own: Vec<_> = keys.iter().copied().filter(|n| !roles[*n].is_window()).collect();
        let reads_window = calls.iter().flat_map(Call::values).any(|n| roles[n].is_window());
        let fused = unassigned(&self).filter(|(_, window, partition)| {
            let same = || {
                own.iter().all(|n| partition.contains(n))
                    && partition.iter().all(|n| own.contains(n))
            };
            !reads_window && (!matches!(window, Window::Session { .. }) || same())
        });
        let lateness = lateness(&self, fused.is_some());
        let (input, time, window) = if let Some((input, window, _)) = fused {
            (input, end, window)
        } else {
            // The rows have their windows already. A tumbling window of 1 ms over the last
            // millisecond closes at the same time, and the real start stays a key.
            for start in keys.iter().filter(|n| roles[**n] == Role::Start) {
                intern(&mut own, *start);
            }
            let last = Expr::call("-", vec![self.column(end), integer(1, Type::Interval)]);
            let input = self.append(last.expect("the end of a window is a timestamp"));
            (input, roles.len(), Window::Tumble { size: 1, offset: 0 })
        };
        // The operator gives its keys, the calls and the window columns. This restores the order of
        // `keys`.
        let start = own.len() + calls.len();
        let position = |key: &usize| match roles[*key] {
            Role::End => start + 1,
            Role::Last => start + 2,
            _ => own.iter().position(|other| other == key).unwrap_or(start),
        };
        let output: Vec<_> = keys.iter().map(position).chain(own.len()..start).collect();
        input.then(Step::WindowAggregate { time, window, lateness, keys: own, calls }).pick(output)
    }

    pub(crate) fn distinct(self) -> Self {
        let keys = (0..self.columns.len()).collect();
        self.group(keys, Vec::new())
    }
}

/// The end of a window among `keys`, if they also contain its start.
pub(crate) fn window_end(roles: &[Role], keys: &[usize]) -> Option<usize> {
    let find = |role| keys.iter().copied().find(|key| roles[*key] == role);
    find(Role::Start).and(find(Role::End))
}

/// The allowed lateness of the rows of a window function. A session that is not `fused` has none.
fn lateness(plan: &Plan, fused: bool) -> i64 {
    match plan.step {
        Step::Project(_) | Step::Filter(_) | Step::Unnest { .. } => {
            lateness(&plan.inputs[0], fused)
        }
        Step::Windows { window: Window::Session { .. }, .. } if !fused => 0,
        Step::Windows { time, .. } => match plan.inputs[0].roles()[time] {
            Role::Time { lateness } => lateness,
            _ => 0,
        },
        _ => 0,
    }
}

/// The plan without its window function and with the time in place of each window column, then the
/// window and its partition. None if anything in between depends on the windows.
fn unassigned(plan: &Plan) -> Option<(Plan, Window, Vec<usize>)> {
    let input = plan.inputs.first()?;
    let roles = input.roles();
    let independent = |expr: &Expr| !expr.reads().any(|n| roles[n].is_window());
    match &plan.step {
        Step::Windows { time, window, partition } => {
            let columns = (0..input.columns.len()).chain([*time; 3]);
            Some((input.clone().pick(columns), *window, partition.clone()))
        }
        Step::Project(exprs)
            if exprs.iter().all(|expr| expr.as_column().is_some() || independent(expr)) =>
        {
            let (input, window, partition) = unassigned(input)?;
            let find = |n| exprs.iter().position(|expr| expr.as_column() == Some(n));
            let partition = partition.into_iter().map(find).collect::<Option<_>>()?;
            Some((input.project(exprs.clone()), window, partition))
        }
        // As in Flink, the rows that the filter removes then do not extend a session.
        Step::Filter(condition) if independent(condition) => {
            let (input, window, partition) = unassigned(input)?;
            Some((input.then(plan.step.clone()), window, partition))
        }
        // A row without elements would no longer extend a session.
        Step::Unnest { .. } => {
            let (input, window, partition) = unassigned(input)?;
            let is_fixed = !matches!(window, Window::Session { .. });
            is_fixed.then(|| (input.then(plan.step.clone()), window, partition))
        }
        _ => None,
    }
}
