//! Moves conditions towards the sources.
//!
//! Watermarks are computed at the scan, so a filter never changes them. A condition never passes an
//! operator for which it would change other rows: a session, a top-N, OVER, the versions of a table.

use super::join::timed;
use super::roles::UNLIMITED;
use super::scalar::all_of;
use super::slide::often_fails;
use crate::expr::Expr;
use crate::plan::{JoinKind, OverCall, Plan, SortKey, Step, Timing, Window};

/// Conditions are copied or expanded only while they have at most this many nodes together.
const MAX_COPIED_WEIGHT: usize = 64;

impl Plan {
    pub(crate) fn filter(self, condition: Option<Expr>) -> Self {
        push(self, condition.map(Expr::conjuncts).unwrap_or_default(), true)
    }

    /// A regular join, or the window or interval join that the condition describes.
    pub(crate) fn join(self, right: Self, kind: JoinKind, on: Vec<Expr>) -> Self {
        let mut conditions = on;
        // Rows that are kept without a match must reach the join.
        let open = [!kind.pads(1), !kind.pads(0)];
        let [for_left, for_right] = sides(&mut conditions, self.columns.len(), open);
        let inputs = vec![push(self, for_left, true), push(right, for_right, true)];
        timed(inputs, kind, conditions)
    }
}

/// Filters `plan`. It may become updating only if it is `free`: no operator above needs its time.
fn push(mut plan: Plan, mut conditions: Vec<Expr>, free: bool) -> Plan {
    if conditions.is_empty() {
        return plan;
    }
    let below = distribute(&mut plan, &mut conditions, free);
    let free = free
        && matches!(
            plan.step,
            Step::Filter(_)
                | Step::Project(_)
                | Step::Union
                | Step::Join { timing: Timing::Always, .. }
        );
    for (index, conditions) in below.into_iter().enumerate() {
        let input = plan.inputs.remove(index);
        plan.inputs.insert(index, push(input, conditions, free));
    }
    rebuild(plan, conditions)
}

/// Derives an operator again after its inputs have changed, and adds the remaining conditions.
fn rebuild(mut plan: Plan, conditions: Vec<Expr>) -> Plan {
    let plan = match plan.step {
        Step::Scan { .. } | Step::View(_) | Step::Values(_) => plan,
        Step::Filter(_) => plan.inputs.remove(0),
        Step::Join { kind, condition, timing: Timing::Always, .. } => {
            timed(plan.inputs, kind, condition.map(Expr::conjuncts).unwrap_or_default())
        }
        step => Plan::node(step, plan.inputs),
    };
    match all_of(conditions) {
        Some(condition) => plan.then(Step::Filter(condition)),
        None => plan,
    }
}

/// Removes the conditions that the operator absorbs, and those for each input, which are returned.
fn distribute(plan: &mut Plan, conditions: &mut Vec<Expr>, free: bool) -> Vec<Vec<Expr>> {
    let Some(width) = plan.inputs.first().map(|input| input.columns.len()) else {
        return Vec::new();
    };
    let weight: usize = conditions.iter().map(Expr::weight).sum();
    match &mut plan.step {
        Step::Filter(first) => {
            vec![[first.clone().conjuncts(), std::mem::take(conditions)].concat()]
        }
        Step::Project(definitions) => {
            let growth: Vec<_> = definitions.iter().map(|expr| expr.weight() - 1).collect();
            let total: usize = conditions.iter().flat_map(Expr::reads).map(|n| growth[n]).sum();
            let mut below =
                take(conditions, |n| growth[n] == 0 || weight + total <= MAX_COPIED_WEIGHT);
            below.iter_mut().for_each(|condition| condition.inline(definitions));
            vec![below.into_iter().flat_map(Expr::conjuncts).collect()]
        }
        Step::Union | Step::SetOperation { .. } if weight <= MAX_COPIED_WEIGHT => {
            vec![std::mem::take(conditions); plan.inputs.len()]
        }
        Step::Windows { window: Window::Session { .. }, .. }
        | Step::WindowAggregate { window: Window::Session { .. }, .. } => Vec::new(),
        Step::Slide(..) if conditions.iter().any(often_fails) => Vec::new(),
        Step::LogTime
        | Step::LocalTime { .. }
        | Step::Stamp(_)
        | Step::Slide(..)
        | Step::Settle { .. }
        | Step::Unnest { .. }
        | Step::Windows { .. } => vec![take(conditions, |n| n < width)],
        Step::Aggregate { keys, .. } | Step::WindowAggregate { keys, .. } if !keys.is_empty() => {
            let mut below = take(conditions, |n| n < keys.len());
            below.iter_mut().for_each(|condition| condition.renumber(|n| keys[n]));
            vec![below]
        }
        Step::Join { kind, condition, timing, .. } => {
            let versioned = matches!(timing, Timing::AsOf { .. } | Timing::Latest);
            let below = sides(conditions, width, [!kind.pads(0), !kind.pads(1) && !versioned]);
            if *kind == JoinKind::Inner {
                let own = condition.take().into_iter().flat_map(Expr::conjuncts);
                *condition = all_of(own.chain(conditions.drain(..)).collect());
            }
            absorb_mark(kind, conditions, width);
            below.into()
        }
        Step::TopN { numbered: true, limit, .. } => {
            *limit = take_limit(conditions, width, *limit);
            Vec::new()
        }
        Step::Analytic { calls, limit, .. }
            if matches!(calls[..], [OverCall::Rank | OverCall::DenseRank]) =>
        {
            *limit = take_limit(conditions, width, *limit);
            Vec::new()
        }
        // The first row by event time stays an OVER, which only inserts, like Flink's deduplication.
        Step::Over { time, ties, partition, calls, .. }
            if free && ties.is_empty() && *calls == [OverCall::RowNumber] =>
        {
            if (2..UNLIMITED).contains(&take_limit(&mut conditions.clone(), width, UNLIMITED)) {
                plan.step = Step::TopN {
                    partition: std::mem::take(partition),
                    order: vec![SortKey { column: *time, descending: false, nulls_first: true }],
                    latest_first: false,
                    limit: take_limit(conditions, width, UNLIMITED),
                    numbered: true,
                    window_end: None,
                };
            }
            Vec::new()
        }
        _ => Vec::new(),
    }
}

/// Turns a mark join into a semi or anti join if a condition tests its mark, and removes that
/// condition. The mark follows the `width` columns of the left input.
fn absorb_mark(kind: &mut JoinKind, conditions: &mut Vec<Expr>, width: usize) {
    if *kind != JoinKind::Mark {
        return;
    }
    let is_mark = |expr: &Expr| expr.as_column() == Some(width);
    let found =
        conditions.iter().enumerate().find_map(|(at, condition)| match condition.as_call() {
            Some(("NOT", [mark])) if is_mark(mark) => Some((at, JoinKind::Anti)),
            _ if is_mark(condition) => Some((at, JoinKind::Semi)),
            _ => None,
        });
    if let Some((at, narrowed)) = found {
        *kind = narrowed;
        conditions.remove(at);
    }
}

/// Removes and returns the conditions that read only `allowed` columns.
fn take(conditions: &mut Vec<Expr>, allowed: impl Fn(usize) -> bool) -> Vec<Expr> {
    conditions.extract_if(.., |condition| condition.reads().all(&allowed)).collect()
}

/// Removes and returns the conditions on each `open` side of a join.
fn sides(conditions: &mut Vec<Expr>, width: usize, open: [bool; 2]) -> [Vec<Expr>; 2] {
    let left = if open[0] { take(conditions, |n| n < width) } else { Vec::new() };
    let mut right = if open[1] { take(conditions, |n| n >= width) } else { Vec::new() };
    right.iter_mut().for_each(|condition| condition.renumber(|n| n - width));
    [left, right]
}

/// Lowers `limit` to what the conditions allow for the row's `number`, but not below 1, and removes
/// the conditions that this makes true.
fn take_limit(conditions: &mut Vec<Expr>, number: usize, mut limit: u64) -> u64 {
    conditions.retain(|condition| {
        let is_number = |expr: &Expr| expr.as_column() == Some(number);
        let (operator, bound) = match condition.as_binary() {
            Some((operator @ ("<" | "<=" | "="), a, b)) if is_number(a) => (operator, b),
            Some((operator @ (">" | ">=" | "="), a, b)) if is_number(b) => (operator, a),
            _ => return true,
        };
        let Some(bound) = bound.as_integer() else { return true };
        let is_strict = matches!(operator, "<" | ">");
        let most = if is_strict { bound.saturating_sub(1) } else { bound };
        limit = limit.min(most.max(1).unsigned_abs());
        // The condition stays if it rejects even the first row, or selects a single later one.
        most < 1 || operator == "=" && most > 1
    });
    limit
}
