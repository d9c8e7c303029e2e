//! Rewrites for a query that ends: finds the equations in a join's condition, and filters upserts early.
//!
//! A stored query does not get them, because its plan must keep fitting its stored state.

use super::scalar::{all_of, call};
use crate::expr::Expr;
use crate::plan::{Plan, Step, Timing};

/// A condition with more nodes stays as it is, because factoring takes quadratic time.
const MAX_WEIGHT: usize = 2_048;

/// Call it after all filters, and before joins are ordered.
pub(crate) fn simplify(plan: &mut Plan) {
    plan.inputs.iter_mut().for_each(simplify);
    match &mut plan.step {
        Step::Join { condition: Some(condition), timing: Timing::Always, .. }
            if condition.weight() <= MAX_WEIGHT =>
        {
            if let Some(simpler) = all_of(conjuncts(condition, true)) {
                *condition = simpler;
            }
        }
        Step::Filter(condition) => filter_requests(condition, &mut plan.inputs[0]),
        _ => {}
    }
}

/// Conditions that are all TRUE exactly if this one has the value `wanted`.
fn conjuncts(condition: &Expr, wanted: bool) -> Vec<Expr> {
    match (condition.as_call(), wanted) {
        (Some(("NOT", [inner])), _) => conjuncts(inner, !wanted),
        (Some(("IS TRUE", [inner])), true) => conjuncts(inner, true),
        (Some(("IS FALSE", [inner])), true) => conjuncts(inner, false),
        (Some(("AND", parts)), true) | (Some(("OR", parts)), false) => {
            parts.iter().flat_map(|part| conjuncts(part, wanted)).collect()
        }
        (Some(("OR", [a, b])), true) | (Some(("AND", [a, b])), false) => {
            factored(conjuncts(a, wanted), conjuncts(b, wanted))
        }
        (Some(("<>", [a, b])), false) | (Some(("IN", [a, b])), true) => {
            match Expr::call("=", vec![a.clone(), b.clone()]) {
                Ok(equation) => vec![equation],
                Err(_) => unchanged(condition, wanted),
            }
        }
        _ => unchanged(condition, wanted),
    }
}

fn unchanged(condition: &Expr, wanted: bool) -> Vec<Expr> {
    if wanted { condition.clone().conjuncts() } else { vec![call("NOT", [condition.clone()])] }
}

/// Turns `(x AND a) OR (x AND b)` into `x AND (a OR b)`.
fn factored(mut left: Vec<Expr>, mut right: Vec<Expr>) -> Vec<Expr> {
    let mut common: Vec<_> =
        left.extract_if(.., |own| right.iter().any(|other| is_same(own, other))).collect();
    right.retain(|other| !common.iter().any(|own| is_same(own, other)));
    if let (Some(left), Some(right)) = (all_of(left), all_of(right)) {
        common.push(call("OR", [left, right]));
    }
    common
}

fn is_same(a: &Expr, b: &Expr) -> bool {
    match (a.as_binary(), b.as_binary()) {
        (Some(("=", a1, a2)), Some(("=", b1, b2))) if a1 == b2 && a2 == b1 => true,
        _ => a == b,
    }
}

/// Copies the conditions on the key of an upsert below it, so that it keeps only those rows.
fn filter_requests(condition: &Expr, upsert: &mut Plan) {
    let Step::Upsert { key, is_primary: true, .. } = &upsert.step else { return };
    let mut on_key = condition.clone().conjuncts();
    on_key.retain(|part| part.reads().all(|column| key.contains(&column)) && cannot_fail(part));
    if let Some(on_key) = all_of(on_key) {
        let requests = upsert.inputs.remove(0);
        upsert.inputs.push(requests.then(Step::Filter(on_key)));
    }
}

/// The key of a deleted row must not fail the query.
fn cannot_fail(condition: &Expr) -> bool {
    const TESTS: [&str; 15] = [
        "AND",
        "OR",
        "NOT",
        "=",
        "<>",
        "<",
        "<=",
        ">",
        ">=",
        "IN",
        "BETWEEN",
        "IS NULL",
        "IS NOT NULL",
        "LIKE",
        "STARTSWITH",
    ];
    condition.parts().all(|part| match part.as_call() {
        Some(("CAST", _)) => part.as_widened().is_some(),
        Some((name, _)) => TESTS.contains(&name),
        None => true,
    })
}
