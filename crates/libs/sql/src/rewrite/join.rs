//! Finds in the condition of a join its keys, and the times at which rows can meet.

use super::build::intern;
use super::roles::Role;
use super::scalar::{all_of, integer};
use crate::expr::{Expr, common_type, exact_digits};
use crate::plan::{JoinKind, Plan, Step, Timing};
use crate::value::Type;

/// A join with the narrowest timing that its conditions allow. [`keyed`] finds its keys later.
pub(super) fn timed(mut inputs: Vec<Plan>, kind: JoinKind, mut conditions: Vec<Expr>) -> Plan {
    let left = inputs[0].roles();
    let right = inputs[1].roles();
    let bounds: Vec<_> = conditions.iter().filter_map(|expr| Bound::of(expr, left.len())).collect();
    let roles = |bound: &Bound| (left[bound.times.0], right[bound.times.1]);
    let equal = |role| {
        bounds
            .iter()
            .find(|bound| roles(bound) == (role, role) && (bound.lower, bound.upper) == (0, 0))
    };
    let mut comparable = bounds.iter().filter(|bound| match roles(bound) {
        // The watermark also bounds the end of a window.
        (Role::End, other) | (other, Role::End) => other.is_event_time(),
        (a, b) => a.is_event_time() && b.is_event_time() || a.is_clock() && b.is_clock(),
    });
    let interval = comparable.find_map(|Bound { times, .. }| {
        let same = || bounds.iter().filter(|bound| bound.times == *times);
        let lower = same().map(|bound| bound.lower).max().filter(|lower| *lower > i64::MIN)?;
        let upper = same().map(|bound| bound.upper).min().filter(|upper| *upper < i64::MAX)?;
        Some(Bound { times: *times, lower, upper })
    });
    let mut timing = Timing::Always;
    if let (Some(_), Some(end)) = (equal(Role::Start), equal(Role::End)) {
        conditions.retain(|expr| Bound::of(expr, left.len()).as_ref() != Some(end));
        timing = Timing::Window { ends: end.times };
    } else if let Some(Bound { times, lower, upper }) = interval {
        // If the interval is empty, the conditions stay and reject every pair.
        if lower <= upper {
            conditions.retain(|expr| {
                Bound::of(expr, left.len()).is_none_or(|bound| bound.times != times)
            });
        }
        timing = Timing::Interval { times, lower, upper: upper.max(lower) };
        let sides = inputs.into_iter().zip([times.0, times.1]);
        inputs = sides.map(|(input, time)| input.driven_by(time)).collect();
    }
    Plan::node(Step::Join { kind, keys: Vec::new(), condition: all_of(conditions), timing }, inputs)
}

/// A condition of the form `lower <= right - left <= upper`.
#[derive(PartialEq)]
struct Bound {
    times: (usize, usize),
    lower: i64,
    upper: i64,
}

impl Bound {
    fn of(condition: &Expr, width: usize) -> Option<Self> {
        let (operator, a, b) = condition.as_binary()?;
        let (a, shift_a) = a.as_shifted()?;
        let (b, shift_b) = b.as_shifted()?;
        let (times, at) = match (a < width, b < width) {
            (true, false) => ((a, b - width), shift_a - shift_b),
            (false, true) => ((b, a - width), shift_b - shift_a),
            _ => return None,
        };
        let (lower, upper) = match (operator, a < width) {
            ("=", _) => (at, at),
            ("<=", true) | (">=", false) => (at, i64::MAX),
            ("<", true) | (">", false) => (at + 1, i64::MAX),
            (">=", true) | ("<=", false) => (i64::MIN, at),
            (">", true) | ("<", false) => (i64::MIN, at - 1),
            _ => return None,
        };
        Some(Self { times, lower, upper })
    }
}

/// The sides of an equation between the inputs, with one type, each over its own input.
pub(super) fn equation(condition: &Expr, width: usize) -> Option<[Expr; 2]> {
    let ("=", a, b) = condition.as_binary()? else { return None };
    let (left, right) = if a.reads().next()? < width { (a, b) } else { (b, a) };
    if left.reads().max()? >= width || right.reads().min()? < width {
        return None;
    }
    let ty = common_type(&left.ty, &right.ty)?;
    // A key must not overflow where the comparison would be false.
    let whole = |of: &Type| exact_digits(of).map(|(whole, _)| whole);
    if whole(&ty).is_some() && whole(&left.ty).max(whole(&right.ty)) > whole(&ty) {
        return None;
    }
    let mut right = right.clone();
    right.renumber(|n| n - width);
    Some([left.clone().cast(&ty).ok()?, right.cast(&ty).ok()?])
}

/// A join whose keys are the equations whose right side `accept` accepts.
pub(super) fn keyed(
    inputs: Vec<Plan>,
    kind: JoinKind,
    mut conditions: Vec<Expr>,
    timing: Timing,
    mut accept: impl FnMut(&Expr) -> bool,
) -> Plan {
    let mut left = inputs[0].identity();
    let mut right = inputs[1].identity();
    let width = left.len();
    let total = width + if kind.marks() { 1 } else { right.len() };
    let mut keys = Vec::new();
    // An accepted equation becomes a key, whose sides the inputs compute as columns.
    conditions.retain(|condition| {
        let key = equation(condition, width).filter(|[_, right]| accept(right));
        let Some([a, b]) = key else { return true };
        keys.push((intern(&mut left, a), intern(&mut right, b)));
        false
    });
    let added = left.len() - width;
    let moved = |n: usize| if n < width { n } else { n + added };
    conditions.iter_mut().for_each(|condition| condition.renumber(moved));
    let inputs = inputs.into_iter().zip([left, right]).map(|(input, exprs)| input.project(exprs));
    let step = Step::Join { kind, keys, condition: all_of(conditions), timing };
    Plan::node(step, inputs.collect()).pick((0..total).map(moved))
}

/// FOR SYSTEM_TIME AS OF the event time in the column `time` of `left`, or as of log time.
pub(crate) fn temporal(
    left: Plan,
    right: Plan,
    kind: JoinKind,
    on: Vec<Expr>,
    time: Option<usize>,
) -> Result<Plan, String> {
    if kind.pads(0) {
        return Err("expected JOIN or LEFT JOIN with FOR SYSTEM_TIME AS OF".into());
    }
    if left.updating {
        return Err("the left side of FOR SYSTEM_TIME AS OF must only insert".into());
    }
    if time.is_none() && !is_versioned(&right) {
        return Ok(keyed(vec![left, right], kind, on, Timing::Recorded, |_| true));
    }
    let (right, mut missing) = versions(right, time.is_none())?;
    let timing = match (time, right.roles().iter().position(|role| role.is_event_time())) {
        (None, _) => Timing::Latest,
        (Some(left), Some(right)) => Timing::AsOf { times: (left, right) },
        (Some(_), None) => return Err("the versioned table needs a column with a WATERMARK".into()),
    };
    let columns = right.columns.clone();
    let plan = keyed(vec![left, right], kind, on, timing, |key| {
        // A cast that only widens keeps different keys different.
        let key = key.as_widened().unwrap_or(key);
        // Only an equation with a column of the primary key is accepted, once for each column.
        missing.extract_if(.., |n| key.as_column() == Some(*n)).count() > 0
    });
    match missing.first().map(|n| &columns[*n].name) {
        Some(name) => Err(format!("expected an equation with the primary key `{name}` in ON")),
        None => Ok(plan),
    }
}

/// Whether a later row of a table replaces an earlier one with the same key.
fn is_versioned(plan: &Plan) -> bool {
    match &plan.step {
        Step::Scan { source, .. } => !source.primary_key.is_empty(),
        Step::Upsert { is_primary, .. } => *is_primary,
        Step::Project(_) | Step::Filter(_) | Step::Slide(..) => is_versioned(&plan.inputs[0]),
        step => matches!(step, Step::TopN { latest_first: true, limit: 1, window_end: None, .. }),
    }
}

/// All versions of the rows of a table, and its primary key.
fn versions(mut plan: Plan, by_clock: bool) -> Result<(Plan, Vec<usize>), &'static str> {
    match plan.step {
        Step::Scan { ref source, .. } if !source.primary_key.is_empty() => {
            let key = source.primary_key.clone();
            Ok((plan, key))
        }
        // The join itself keeps a row for each key, so it takes the requests of the scan.
        Step::Upsert { key, is_primary: true, content } if content.is_empty() => {
            Ok((plan.inputs.remove(0), key))
        }
        Step::Upsert { ref key, is_primary: true, .. } if by_clock => {
            let key = key.clone();
            Ok((plan, key))
        }
        Step::Upsert { is_primary: true, .. } => {
            Err("the format 'changes' has no versions by event time; use 'upsert' or PROCTIME()")
        }
        Step::Project(exprs) => {
            let (input, key) = versions(plan.inputs.remove(0), by_clock)?;
            let find = |n| exprs.iter().position(|expr| expr.as_column() == Some(n));
            let key: Option<_> = key.into_iter().map(find).collect();
            Ok((
                input.project(exprs),
                key.ok_or("the versioned table must select its primary key")?,
            ))
        }
        Step::TopN { partition, order, latest_first: true, limit: 1, window_end: None, .. } => {
            let input = plan.inputs.remove(0);
            if input.roles()[order[0].column].is_clock() != by_clock {
                return Err(
                    "AS OF and the view's ORDER BY must both use event time, or both PROCTIME()",
                );
            }
            // The join replaces the top-1, so the row number is the constant 1.
            Ok((input.append(integer(1, Type::BigInt)), partition))
        }
        Step::Filter(_) | Step::Slide(..) => {
            Err("a versioned table cannot be filtered; move the condition to ON")
        }
        _ => Err(
            "expected a source with a PRIMARY KEY, or a view that keeps the latest row of each \
            key with ROW_NUMBER",
        ),
    }
}
