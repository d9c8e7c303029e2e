//! Completes a plan: finds the keys of joins, and removes the columns that nothing reads.
//!
//! Operators that store or copy rows get only the columns that they need. All scans of one source
//! read the same columns, so that they are equal and each event is decoded once.

use std::collections::{BTreeMap, BTreeSet};

use super::join::keyed;
use super::roles::UNLIMITED;
use super::scalar::integer;
use crate::expr::Expr;
use crate::plan::{Call, Frame, OverCall, Plan, Step, Timing};
use crate::value::Type;

type Columns = BTreeSet<usize>;

/// A plan, and the new position of each needed column by its old one.
type Pruned = (Plan, BTreeMap<usize, usize>);

impl Plan {
    pub(crate) fn complete(self) -> Self {
        let all: Columns = (0..self.columns.len()).collect();
        let mut scans = BTreeMap::new();
        let (plan, map) = prune(lower(self), &all, &mut scans);
        let mut plan = plan.pick(all.iter().map(|n| map[n]));
        let mut open = vec![&mut plan];
        while let Some(next) = open.pop() {
            if let Step::Scan { source, used } = &mut next.step {
                let mut read = scans[&source.name].clone();
                read.extend(source.watermark.map(|rule| rule.column));
                for (index, expr) in source.computed.iter().enumerate() {
                    if read.contains(&(source.fields.len() + index)) {
                        read.extend(expr.reads());
                    }
                }
                *used = (0..next.columns.len()).map(|n| read.contains(&n)).collect();
            }
            open.extend(&mut next.inputs);
        }
        plan
    }
}

/// Makes the choices that had to wait for all filters.
fn lower(mut plan: Plan) -> Plan {
    for input in std::mem::take(&mut plan.inputs) {
        plan.inputs.push(lower(input));
    }
    lower_step(plan)
}

fn lower_step(mut plan: Plan) -> Plan {
    match plan.step {
        Step::Join { timing: Timing::AsOf { .. } | Timing::Latest | Timing::Recorded, .. } => plan,
        Step::Join { kind, condition: Some(condition), timing, .. } => {
            keyed(plan.inputs, kind, condition.conjuncts(), timing, |_| true)
        }
        Step::TopN { limit: 1, numbered: ref mut numbered @ true, .. } => {
            *numbered = false;
            Plan::node(plan.step, plan.inputs).append(integer(1, Type::BigInt))
        }
        // This step numbers all rows by time.
        Step::TopN { limit: UNLIMITED, window_end: None, partition, order, .. }
            if plan.inputs[0].leading_time(&order).is_some() =>
        {
            plan.inputs.remove(0).over(
                partition,
                &order,
                Frame::Rows(None),
                vec![OverCall::RowNumber],
            )
        }
        _ => plan,
    }
}

fn prune(mut plan: Plan, needed: &Columns, scans: &mut BTreeMap<String, Columns>) -> Pruned {
    if let Step::Scan { source, .. } = &plan.step {
        scans.entry(source.name.clone()).or_default().extend(needed);
    }
    let widths: Vec<_> = plan.inputs.iter().map(|input| input.columns.len()).collect();
    let wanted = wanted(&mut plan.step, needed, &widths);
    let mut inputs = Vec::new();
    for (input, wanted) in std::mem::take(&mut plan.inputs).into_iter().zip(&wanted) {
        inputs.push(narrow(prune(input, wanted, scans), &plan.step));
    }
    rebuild(plan, inputs, needed, &widths)
}

/// The columns that a step needs from each input. Removes what the step computes in vain.
fn wanted(step: &mut Step, needed: &Columns, widths: &[usize]) -> Vec<Columns> {
    let mut read = needed.clone();
    match step {
        Step::Scan { .. } | Step::View(_) | Step::Values(_) | Step::Union => {
            return vec![read; widths.len()];
        }
        Step::SetOperation { .. } => return vec![(0..widths[0]).collect(); 2],
        Step::Join { kind, .. } if kind.marks() => read.retain(|n| *n < widths[0]),
        Step::Project(exprs) => {
            *exprs = needed.iter().map(|n| exprs[*n].clone()).collect();
            read.clear();
        }
        Step::Aggregate { .. } | Step::WindowAggregate { .. } => read.clear(),
        Step::Match(_) => read = (0..widths[0]).collect(),
        Step::TopN { numbered, .. } => *numbered &= needed.contains(&widths[0]),
        _ => {}
    }
    let Reads { left, right, exprs } = Reads::of(step);
    read.extend(left.into_iter().map(|n| *n));
    read.extend(right.into_iter().map(|n| *n + widths[0]));
    read.extend(exprs.iter().flat_map(Expr::reads));
    let part = |(width, start)| read.range(start..start + width).map(|n| n - start).collect();
    widths.iter().copied().zip([0, widths[0]]).map(part).collect()
}

/// Removes the other columns of an input, if `step` would store or copy them.
fn narrow((plan, map): Pruned, step: &Step) -> Pruned {
    match step {
        Step::Union | Step::Match(_) | Step::SetOperation { .. } => {
            (plan.pick(map.values().copied()), map.into_keys().zip(0..).collect())
        }
        Step::Join { .. }
        | Step::TopN { .. }
        | Step::Over { .. }
        | Step::Analytic { .. }
        | Step::Settle { .. }
        | Step::Upsert { .. }
        | Step::Stamp(_)
        | Step::Slide(..)
        | Step::Unnest { .. }
        | Step::Windows { .. } => {
            let kept: Vec<_> = map.values().copied().collect::<Columns>().into_iter().collect();
            let map =
                map.iter().map(|(old, new)| (*old, kept.partition_point(|n| n < new))).collect();
            (plan.pick(kept), map)
        }
        _ => (plan, map),
    }
}

fn rebuild(mut plan: Plan, inputs: Vec<Pruned>, needed: &Columns, widths: &[usize]) -> Pruned {
    let mapped = |map: &dyn Fn(usize) -> usize| needed.iter().map(|n| (*n, map(*n))).collect();
    let (mut inputs, maps): (Vec<_>, Vec<_>) = inputs.into_iter().unzip();
    let Some(width) = inputs.first().map(|input| input.columns.len()) else {
        return (plan, mapped(&|n| n));
    };
    // After the columns of the first input come those of the second, or those that the step appends.
    let moved = |n: usize| match n.checked_sub(widths[0]) {
        None => maps[0][&n],
        Some(n) => width + maps.get(1).map_or(n, |right| right[&n]),
    };
    let Reads { left, right, exprs } = Reads::of(&mut plan.step);
    left.into_iter().for_each(|n| *n = maps[0][n]);
    right.into_iter().for_each(|n| *n = maps[1][n]);
    exprs.iter_mut().for_each(|expr| expr.renumber(moved));
    match plan.step {
        Step::Project(exprs) => {
            let old = needed.iter().copied();
            match exprs.iter().map(Expr::as_column).collect::<Option<Vec<_>>>() {
                Some(columns) => (inputs.remove(0), old.zip(columns).collect()),
                None => (inputs.remove(0).project(exprs), old.zip(0..).collect()),
            }
        }
        Step::Aggregate { .. } | Step::WindowAggregate { .. } | Step::Match(_) => {
            (Plan::node(plan.step, inputs), mapped(&|n| n))
        }
        Step::Join { kind, .. } if kind.marks() => (
            Plan::node(plan.step, inputs),
            mapped(&|n| if n < widths[0] { moved(n) } else { width }),
        ),
        // Each copy of the row would count with all elements.
        Step::Unnest { column, outer, .. } => {
            let kept = needed.iter().any(|n| moved(*n) == column);
            (Plan::node(Step::Unnest { column, outer, kept }, inputs), mapped(&moved))
        }
        step => (Plan::node(step, inputs), mapped(&moved)),
    }
}

/// Every mention of an input's column in a step.
#[derive(Default)]
struct Reads<'a> {
    left: Vec<&'a mut usize>,
    right: Vec<&'a mut usize>,
    /// These see the columns of all inputs.
    exprs: &'a mut [Expr],
}

impl<'a> Reads<'a> {
    fn of(step: &'a mut Step) -> Self {
        let mut reads = Self::default();
        let left = &mut reads.left;
        match step {
            Step::Scan { .. } | Step::View(_) | Step::Values(_) | Step::Union | Step::LogTime => {}
            // Its input keeps all columns in their order.
            Step::Match(_) => {}
            Step::LocalTime { time, .. } => left.push(time),
            Step::Upsert { key, content, .. } => left.extend(key.iter_mut().chain(content)),
            Step::Stamp(_) | Step::SetOperation { .. } => {}
            Step::Settle { time: column } | Step::Unnest { column, .. } => left.push(column),
            Step::Filter(condition) => reads.exprs = std::slice::from_mut(condition),
            Step::Project(exprs) | Step::Slide(exprs, _) => reads.exprs = exprs,
            Step::Windows { time, partition, .. } => {
                left.extend(partition.iter_mut().chain([time]))
            }
            Step::WindowAggregate { time, keys, calls, .. } => {
                left.extend(calls.iter_mut().flat_map(Call::columns_mut).chain(keys).chain([time]));
            }
            Step::Aggregate { keys, calls } => {
                left.extend(calls.iter_mut().flat_map(Call::columns_mut).chain(keys));
            }
            Step::TopN { partition, order, window_end, .. } => {
                left.extend(order.iter_mut().map(|key| &mut key.column));
                left.extend(partition.iter_mut().chain(window_end));
            }
            Step::Analytic { partition, order, calls, window_end, .. } => {
                left.extend(calls.iter_mut().flat_map(OverCall::columns_mut));
                left.extend(order.iter_mut().map(|key| &mut key.column));
                left.extend(partition.iter_mut().chain(window_end));
            }
            Step::Over { time, ties, partition, calls, .. } => {
                left.extend(ties.iter_mut().map(|key| &mut key.column));
                left.extend(calls.iter_mut().flat_map(OverCall::columns_mut));
                left.extend(partition.iter_mut().chain([time]));
            }
            Step::Join { keys, condition, timing, .. } => {
                let times = match timing {
                    Timing::Interval { times, .. } | Timing::AsOf { times } => Some(times),
                    Timing::Window { ends } => Some(ends),
                    Timing::Always | Timing::Latest | Timing::Recorded => None,
                };
                (reads.left, reads.right) =
                    keys.iter_mut().chain(times).map(|(a, b)| (a, b)).unzip();
                reads.exprs = condition.as_mut_slice();
            }
        }
        reads
    }
}
