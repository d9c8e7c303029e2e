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
    /// Groups by `keys`. The output has the key columns, then one column for each aggregate call.
    pub(crate) fn group(self, keys: Vec<usize>, calls: Vec<Call>) -> Self {
        let roles = self.roles();
        let Some(end) = window_end(&roles, &keys) else {
            return self.then(Step::Aggregate { keys, calls });
        };
        let mut operator_keys: Vec<_> =
            keys.iter().copied().filter(|n| !roles[*n].is_window()).collect();
        let reads_window = calls.iter().flat_map(Call::values).any(|n| roles[n].is_window());
        let fused = strip_windows(&self)
            .filter(|stripped| !reads_window && stripped.allows_grouping_by(&operator_keys));
        let lateness = lateness(&self, fused.is_some());
        let (input, time, window) = if let Some(Stripped { input, window, .. }) = fused {
            (input, end, window)
        } else {
            // The rows have their windows already. A tumbling window of 1 ms over the last
            // millisecond closes at the same time, and the real start stays a key.
            for start in keys.iter().filter(|n| roles[**n] == Role::Start) {
                intern(&mut operator_keys, *start);
            }
            let last = Expr::call("-", vec![self.column(end), integer(1, Type::Interval)]);
            let input = self.append(last.expect("the end of a window is a timestamp"));
            (input, roles.len(), Window::Tumble { size: 1, offset: 0 })
        };
        // The operator outputs its keys, the calls and three window columns. This restores the
        // order of `keys`.
        let start_column = operator_keys.len() + calls.len();
        let end_column = start_column + 1;
        let last_column = start_column + 2;
        let position = |key: &usize| match roles[*key] {
            Role::End => end_column,
            Role::Last => last_column,
            _ => operator_keys.iter().position(|other| other == key).unwrap_or(start_column),
        };
        let call_columns = operator_keys.len()..start_column;
        let output: Vec<_> = keys.iter().map(position).chain(call_columns).collect();
        let step = Step::WindowAggregate { time, window, lateness, keys: operator_keys, calls };
        input.then(step).pick(output)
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

/// A plan from which the window function was removed.
struct Stripped {
    /// It has the time in place of each window column.
    input: Plan,
    window: Window,
    partition: Vec<usize>,
}

impl Stripped {
    /// Whether an aggregation by `keys` would assign the same windows. It forms sessions for each key.
    fn allows_grouping_by(&self, keys: &[usize]) -> bool {
        let keys_equal_partition = keys.iter().all(|n| self.partition.contains(n))
            && self.partition.iter().all(|n| keys.contains(n));
        keys_equal_partition || !self.has_sessions()
    }

    fn has_sessions(&self) -> bool {
        matches!(self.window, Window::Session { .. })
    }

    fn then(self, step: Step) -> Self {
        Self { input: self.input.then(step), ..self }
    }
}

/// Removes the window function from a plan. None if a step above it depends on the windows.
fn strip_windows(plan: &Plan) -> Option<Stripped> {
    let input = plan.inputs.first()?;
    let roles = input.roles();
    let independent = |expr: &Expr| !expr.reads().any(|n| roles[n].is_window());
    match &plan.step {
        Step::Windows { time, window, partition } => {
            let columns = (0..input.columns.len()).chain([*time; 3]);
            let input = input.clone().pick(columns);
            Some(Stripped { input, window: *window, partition: partition.clone() })
        }
        Step::Project(exprs)
            if exprs.iter().all(|expr| expr.as_column().is_some() || independent(expr)) =>
        {
            let Stripped { input, window, partition } = strip_windows(input)?;
            let find = |n| exprs.iter().position(|expr| expr.as_column() == Some(n));
            let partition = partition.into_iter().map(find).collect::<Option<_>>()?;
            Some(Stripped { input: input.project(exprs.clone()), window, partition })
        }
        // As in Flink, the rows that the filter removes then do not extend a session.
        Step::Filter(condition) if independent(condition) => {
            Some(strip_windows(input)?.then(plan.step.clone()))
        }
        // A row without elements would no longer extend a session.
        Step::Unnest { .. } => {
            let stripped = strip_windows(input)?;
            if stripped.has_sessions() { None } else { Some(stripped.then(plan.step.clone())) }
        }
        _ => None,
    }
}
