//! The note for an average or a variance of integers whose type the user did not choose.

use std::collections::BTreeSet;

use crate::expr::Expr;
use crate::plan::{Aggregation, Call, OverCall, Plan, Step};
use crate::source::Origin;

pub(super) fn truncated(plan: &Plan, is_inferred: &dyn Fn(&str) -> bool) -> BTreeSet<String> {
    let mut notes = BTreeSet::new();
    for operator in plan.operators() {
        let calls: Vec<&Call> = match &operator.step {
            Step::Aggregate { calls, .. } | Step::WindowAggregate { calls, .. } => {
                calls.iter().collect()
            }
            Step::Over { calls, .. } | Step::Analytic { calls, .. } => {
                calls.iter().filter_map(OverCall::as_aggregate).collect()
            }
            _ => continue,
        };
        for call in calls {
            if matches!(call.function, Aggregation::Avg | Aggregation::Spread { .. })
                && call.ty.is_integer()
                && let Some(field) =
                    origin(&operator.inputs[0], call.argument.into_iter().collect(), is_inferred)
            {
                notes.insert(format!(
                    "`{field}` was inferred as BIGINT, so {} drops the fraction; for that, write \
                     CAST(`{field}` AS DOUBLE)",
                    call.function.name()
                ));
            }
        }
    }
    notes
}

/// The field of an inferred source from which one of these columns has its type.
fn origin(
    plan: &Plan,
    columns: BTreeSet<usize>,
    is_inferred: &dyn Fn(&str) -> bool,
) -> Option<String> {
    let width = plan.inputs.first().map_or(0, |input| input.columns.len());
    let below = |side: usize, n: usize| -> Vec<usize> {
        match &plan.step {
            Step::Project(exprs) => typed_by(&exprs[n]),
            Step::Aggregate { keys, calls } | Step::WindowAggregate { keys, calls, .. } => {
                let call = n.checked_sub(keys.len()).and_then(|n| calls.get(n));
                let call = call.filter(|call| call.function != Aggregation::Count);
                keys.get(n).copied().or(call.and_then(|call| call.argument)).into_iter().collect()
            }
            Step::Match(_) => Vec::new(),
            Step::Join { .. } if side == 1 => n.checked_sub(width).into_iter().collect(),
            _ => Vec::from_iter((n < width).then_some(n)),
        }
    };
    if let Step::Scan { source, .. } = &plan.step {
        let mut fields = columns.iter().filter_map(|n| source.fields.get(*n));
        let field = fields.find(|field| field.origin == Origin::Data && is_inferred(&source.name));
        return field.map(|field| field.column.name.clone());
    }
    plan.inputs.iter().enumerate().find_map(|(side, input)| {
        origin(input, columns.iter().flat_map(|n| below(side, *n)).collect(), is_inferred)
    })
}

/// The columns that give an integer its type.
fn typed_by(expr: &Expr) -> Vec<usize> {
    match expr.as_call() {
        _ if !expr.ty.is_integer() => Vec::new(),
        Some((".", _)) => expr.reads().collect(),
        Some(("CAST" | "TRY_CAST", _)) => Vec::new(),
        Some((_, operands)) => operands.iter().flat_map(typed_by).collect(),
        None => expr.reads().collect(),
    }
}
