//! Which events a query that ends must read, and whether it can read its inputs one after another.
//!
//! A join keeps the rows of one input only until the other has ended. So a caller that begins with the
//! smaller inputs keeps none of the largest. The bounds may include needless events, so filters stay.

use core::ops::RangeInclusive;

use crate::expr::Expr;
use crate::lookup::ViewInput;
use crate::plan::{Inequality, Plan, Stamp, Step, Timing};
use crate::query::Query;
use crate::source::{Origin, Selection, Source};

const ALL: RangeInclusive<i64> = i64::MIN..=i64::MAX;

/// Inputs that a query reads together: the rows of views, and then events in the order of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pass {
    /// The views, with the keys to read.
    pub views: Vec<ViewInput>,
    /// The events.
    pub selections: Vec<Selection>,
    /// The query needs no event with another position.
    pub positions: RangeInclusive<i64>,
    /// The same for record times, in milliseconds since 1970.
    pub record_times: RangeInclusive<i64>,
}

impl Query {
    /// The passes of a query that ends, at least one. They may run in any order, each after
    /// [`Engine::begin_pass`](crate::Engine::begin_pass).
    pub fn passes(&self) -> Vec<Pass> {
        let pass = |views, selections: Vec<Selection>| Pass {
            views,
            positions: self.bounds(&selections, Origin::Position),
            record_times: self.bounds(&selections, Origin::RecordTime),
            selections,
        };
        let views = self.views();
        let selections = self.selections();
        if views.len() + selections.len() < 2 || !self.joins_in_any_order() {
            return vec![pass(views, selections)];
        }
        let of_views = views.into_iter().map(|view| pass(vec![view], Vec::new()));
        of_views
            .chain(selections.into_iter().map(|events| pass(Vec::new(), vec![events])))
            .collect()
    }

    /// Whether the query ends and has a join, and its rows do not depend on when each input or each final
    /// upsert arrives.
    pub(crate) fn joins_in_any_order(&self) -> bool {
        !self.is_continuous()
            && has_join(&self.plan)
            && self.plan.operators().all(|plan| match &plan.step {
                Step::Scan { .. } | Step::View(_) | Step::Values(_) | Step::Upsert { .. } => true,
                Step::Filter(_) | Step::Project(_) | Step::Unnest { .. } => true,
                Step::Union
                | Step::SetOperation { .. }
                | Step::Join { timing: Timing::Always, .. } => true,
                Step::Aggregate { calls, .. } => {
                    calls.iter().all(|call| !call.function.is_ordered())
                }
                // Equal rows are ranked by their content if the input updates, and otherwise by arrival.
                Step::TopN { window_end: None, .. } => {
                    let input = &plan.inputs[0];
                    input.updating || input.operators().all(|below| below.inputs.len() < 2)
                }
                _ => false,
            })
    }

    /// The values that the filters of all scans of these events allow for one of their fields.
    fn bounds(&self, selections: &[Selection], origin: Origin) -> RangeInclusive<i64> {
        let mut found = Vec::new();
        let mut open = vec![(&self.plan, None)];
        while let Some((plan, condition)) = open.pop() {
            if let Step::Scan { source, .. } = &plan.step
                && selections.contains(&source.selection)
            {
                found.push(condition.map_or(ALL, |condition| allowed(condition, source, origin)));
            }
            let condition = if let Step::Filter(own) = &plan.step { Some(own) } else { None };
            open.extend(plan.inputs.iter().map(|input| (input, condition)));
        }
        // An event that a filter rejects still moves the watermark.
        if self.has_watermark() && self.plan.operators().any(uses_watermark) {
            return ALL;
        }
        found.into_iter().reduce(hull).unwrap_or(ALL)
    }
}

fn has_join(plan: &Plan) -> bool {
    plan.operators().any(|plan| matches!(plan.step, Step::Join { .. }))
}

const fn uses_watermark(plan: &Plan) -> bool {
    match &plan.step {
        Step::Windows { .. }
        | Step::WindowAggregate { .. }
        | Step::Over { .. }
        | Step::Match(_) => true,
        Step::Stamp(stamp) => matches!(stamp, Stamp::Watermark),
        Step::Join { timing, .. } => !matches!(timing, Timing::Always),
        _ => false,
    }
}

fn hull(a: RangeInclusive<i64>, b: RangeInclusive<i64>) -> RangeInclusive<i64> {
    *a.start().min(b.start())..=*a.end().max(b.end())
}

/// The values of an event's field in the rows that meet a condition. The range may be empty.
fn allowed(condition: &Expr, source: &Source, origin: Origin) -> RangeInclusive<i64> {
    let is_field = |expr: &Expr| {
        let field = expr.as_column().and_then(|column| source.fields.get(column));
        field.is_some_and(|field| field.origin == origin)
    };
    let of = |part| allowed(part, source, origin);
    match condition.as_call() {
        Some(("AND", parts)) => {
            parts.iter().map(of).fold(ALL, |a, b| *a.start().max(b.start())..=*a.end().min(b.end()))
        }
        Some(("OR", parts)) => parts.iter().map(of).reduce(hull).unwrap_or(ALL),
        Some(("IN", [field, items @ ..])) if is_field(field) => {
            items.iter().map(|item| compared("=", item)).reduce(hull).unwrap_or(ALL)
        }
        Some((operator, [field, constant])) if is_field(field) => compared(operator, constant),
        Some((operator, [constant, field])) if is_field(field) => match operator {
            "=" => compared("=", constant),
            _ => Inequality::from_symbol(operator)
                .map_or(ALL, |sign| compared(sign.swapped().symbol(), constant)),
        },
        _ => ALL,
    }
}

/// The values `v` for which `v operator constant` can be true.
fn compared(operator: &str, constant: &Expr) -> RangeInclusive<i64> {
    let Some(value) = constant.as_integer() else { return ALL };
    match operator {
        "=" => value..=value,
        "<" => i64::MIN..=value.saturating_sub(1),
        "<=" => i64::MIN..=value,
        ">" => value.saturating_add(1)..=i64::MAX,
        ">=" => value..=i64::MAX,
        _ => ALL,
    }
}
