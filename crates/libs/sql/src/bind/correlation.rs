//! Plans a subquery once for all rows of the enclosing query, and joins the two.
//!
//! Where it can, a condition on outer columns moves from the subquery's WHERE to that join. Otherwise the
//! subquery is first joined with the distinct values of those columns, its *domain* (Neumann and Kemper,
//! "Unnesting Arbitrary Queries", 2015). The columns that the join needs pass through all its operators.

use std::collections::BTreeSet;

use sqlparser::ast::{self, BinaryOperator};

use super::relation::{Budget, Relation, check_width};
use super::scope::{
    Attached, DEFERRED, Deferred, Found, INNER, Level, OUTER, Outer, Places, Scope, Subplan,
    relocate,
};
use crate::error::{Result, fail};
use crate::expr::Expr;
use crate::parse::query::Subquery;
use crate::plan::{Aggregation, Call, JoinKind, Plan, Step};
use crate::rewrite::build::intern;
use crate::rewrite::scalar::{all_of, call, column, integer};
use crate::value::Type;

/// Which rows of a subquery belong to a row of the enclosing query.
#[derive(Default)]
pub(super) struct Link {
    /// Values of the subquery's current operator.
    pub(super) inner: Vec<Expr>,
    /// Conditions on those values, from `INNER` on, and on the outer columns.
    on: Vec<Expr>,
    /// Whether `inner` are the columns of the domain.
    has_domain: bool,
}

fn is_outer(column: usize) -> bool {
    column >= OUTER
}

fn outer_columns<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> Vec<usize> {
    let columns = exprs.into_iter().flat_map(Expr::reads).filter(|n| is_outer(*n));
    columns.collect::<BTreeSet<_>>().into_iter().collect()
}

/// The rows of `input` that pass the parts of WHERE which need only its columns. If it `is_part` of FROM,
/// the name of an implicit column or of a ROW may still get another meaning.
pub(super) fn filtered(
    input: &Relation,
    filter: Option<&ast::Expr>,
    is_part: bool,
    budget: &mut Budget,
) -> Plan {
    let mut open = Vec::from_iter(filter);
    let mut conditions = Vec::new();
    let is_certain = |n: usize| {
        !is_part || !input.names[n].implicit && !matches!(input.plan.columns[n].ty, Type::Row(_))
    };
    while let Some(next) = open.pop() {
        match next {
            ast::Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                open.extend([&**right, left]);
            }
            ast::Expr::Nested(inner) => open.push(inner),
            // A real error is reported when the whole clause is bound.
            _ => {
                let bound = Scope::new(input, budget).condition(Some(next), Level::Columns);
                let bound = bound.ok().flatten().map(|bound| bound.expr);
                conditions.extend(bound.filter(|expr| expr.reads().all(is_certain)));
            }
        }
    }
    input.plan.clone().filter(all_of(conditions))
}

/// The distinct values of ascending outer columns.
fn domain(outer: &Outer<'_>, columns: &[usize]) -> Plan {
    let levels = std::iter::successors(Some(outer), |level| level.parent).zip(1..);
    let parts = levels.filter_map(|(level, depth)| {
        let own: Vec<_> =
            columns.iter().filter(|n| *n / OUTER == depth).map(|n| n % OUTER).collect();
        (!own.is_empty()).then(|| level.rows.clone().pick(own).distinct())
    });
    parts.reduce(|a, b| a.join(b, JoinKind::Inner, Vec::new())).unwrap_or(Relation::unit().plan)
}

/// The inner side of an equation between the subquery and the enclosing query.
fn inner_side(condition: &Expr) -> Option<&Expr> {
    let ("=", a, b) = condition.as_binary()? else { return None };
    let only = |expr: &Expr, outer| {
        expr.reads().next().is_some() && expr.reads().all(|n| is_outer(n) == outer)
    };
    [(a, b), (b, a)]
        .into_iter()
        .find(|(a, b)| only(a, false) && only(b, true))
        .map(|(inner, _)| inner)
}

/// Removes the outer columns from the `conditions` of WHERE, or says where they and those in `others`
/// are found in the returned plan. If the rows are `keyed` by the link, it may have only equations.
pub(super) fn decorrelate(
    plan: Plan,
    conditions: &mut Vec<Expr>,
    others: &[&mut Expr],
    outer: Option<&Outer<'_>>,
    keyed: bool,
) -> (Plan, Link, Places) {
    let Some(outer) = outer else { return (plan, Link::default(), Places::new()) };
    let is_correlated = |expr: &Expr| expr.reads().any(is_outer);
    let moves = |expr: &Expr| !keyed || !is_correlated(expr) || inner_side(expr).is_some();
    if !conditions.iter().all(moves) || others.iter().any(|expr| is_correlated(expr)) {
        let columns = outer_columns(others.iter().map(|expr| &**expr).chain(&*conditions));
        let width = plan.columns.len();
        let plan = plan.join(domain(outer, &columns), JoinKind::Inner, Vec::new());
        let link = Link::by_domain(&columns, plan.identity().split_off(width));
        return (plan, link, columns.into_iter().zip(width..).collect());
    }
    let mut link = Link::default();
    for mut condition in conditions.extract_if(.., |expr| is_correlated(expr)) {
        // The largest parts without outer columns are computed in the subquery.
        condition.replace(&mut |part| {
            let is_inner = part.reads().next().is_some() && !is_correlated(part);
            is_inner.then(|| column(INNER + intern(&mut link.inner, part.clone()), &part.ty))
        });
        link.on.push(condition);
    }
    (plan, link, Places::new())
}

impl Link {
    fn by_domain(columns: &[usize], inner: Vec<Expr>) -> Self {
        let same = |(index, (outer, Expr { ty, .. })): (usize, (&usize, &Expr))| {
            column(*outer, ty).same_as(column(INNER + index, ty))
        };
        let on = columns.iter().zip(&inner).enumerate().map(same).collect();
        Self { inner, on, has_domain: true }
    }

    /// Gives an aggregate without GROUP BY its row also for the outer rows that no input belongs to.
    /// `plan` has the columns of the link, then the calls.
    pub(super) fn pad(&mut self, plan: Plan, outer: &Outer<'_>) -> Plan {
        let calls = plan.operators().find_map(|node| match &node.step {
            Step::Aggregate { calls, .. } | Step::WindowAggregate { calls, .. } => Some(calls),
            _ => None,
        });
        let counts = calls.into_iter().flatten().map(|call| call.function == Aggregation::Count);
        let counts: Vec<_> = counts.collect();
        let columns = outer_columns(&self.on);
        let width = columns.len();
        let mut places: Places = columns.iter().copied().zip(0..).collect();
        places.extend(
            (INNER..).zip(self.inner.iter().filter_map(Expr::as_column).map(|n| width + n)),
        );
        self.on.iter_mut().for_each(|expr| relocate(expr, &places));
        let keys = plan.columns.len() - counts.len();
        let plan = domain(outer, &columns).join(plan, JoinKind::Left, std::mem::take(&mut self.on));
        // The columns of the domain move to the end. In a padded row, a COUNT is 0 instead of NULL.
        let mut exprs = plan.identity();
        exprs.rotate_left(width);
        for (expr, _) in exprs[keys..].iter_mut().zip(counts).filter(|(_, is_count)| *is_count) {
            *expr = call("COALESCE", [expr.clone(), integer(0, Type::BigInt)]);
        }
        if self.has_domain {
            exprs[..keys].clone_from_slice(&plan.identity()[..width]);
        }
        let plan = plan.project(exprs);
        *self = Self::by_domain(&columns, plan.identity().split_off(plan.columns.len() - width));
        plan
    }

    /// The conditions in the numbers of the enclosing query, if the link's columns follow `width` others.
    pub(super) fn conditions(mut self, width: usize) -> Vec<Expr> {
        self.on
            .iter_mut()
            .for_each(|expr| expr.renumber(|n| n.checked_sub(OUTER).unwrap_or(n + width)));
        self.on
    }
}

/// Prepares a subquery for its use in expressions.
pub(super) fn subplan(
    subquery: &Subquery,
    relation: Relation,
    on: Vec<Expr>,
    is_single: bool,
) -> Result<Subplan> {
    let Relation { mut plan, names } = relation;
    let id = subquery.id;
    let width = names.len();
    let ty = plan.columns[0].ty.clone();
    if !subquery.is_scalar {
        // NOT IN asks whether there is a NULL. For that, its join needs only two distinct rows.
        let is_null = call("IS NULL", [plan.column(0)]);
        return Ok(Subplan { id, plan: plan.append(is_null), width, on, value: None });
    } else if width != 1 {
        return fail(
            subquery.query.span,
            format!("expected one column in a scalar subquery, found {width}"),
        );
    }
    let mut value = column(INNER, &ty);
    // Counts the rows for each outer row, so that a second one is an error at run time.
    if !is_single {
        let keys = plan.columns.len() - 1;
        let first = Call::new(Aggregation::First { nulls: true }, Some(0), ty);
        let calls = vec![first, Call::new(Aggregation::Count, None, Type::BigInt)];
        plan = plan
            .group((1..=keys).collect(), calls)
            .pick([keys].into_iter().chain(0..keys).chain([keys + 1]));
        value = value.single(column(INNER + keys + 1, &Type::BigInt));
    }
    Ok(Subplan { id, plan, width, on, value: Some(value) })
}

/// Appends the `early` attached columns, or else the others, and adds them to `places`.
pub(super) fn attach(
    mut plan: Plan,
    found: &Found,
    early: bool,
    subplans: &[Subplan],
    places: &mut Places,
    budget: &mut Budget,
) -> Result<Plan> {
    for ((deferred, span), index) in found.deferred.iter().zip(DEFERRED..) {
        let column = match deferred {
            Deferred::Attached { column, early: own } if *own == early => column,
            _ => continue,
        };
        let width = plan.columns.len();
        check_width(width, *span)?;
        plan = match column {
            Attached::Stamp(_) if plan.waits_for_log_time() => {
                let message = "the current time would differ in a replay, because these rows wait for log \
                    time or an idle timeout; use window_time";
                return fail(*span, message);
            }
            Attached::Stamp(stamp) => plan.then(Step::Stamp(*stamp)),
            Attached::Join { subplan, kind, on } => {
                let Subplan { plan: inner, value, .. } = &subplans[*subplan];
                let placed = |expr: &Expr| {
                    let mut expr = expr.clone();
                    relocate(&mut expr, places);
                    expr.renumber(|n| n.checked_sub(INNER).map_or(n, |n| width + n));
                    expr
                };
                let exprs = plan.identity().into_iter().chain(value.iter().map(placed)).collect();
                let on = on.iter().flat_map(|expr| placed(expr).conjuncts()).collect();
                let joined = plan.join(inner.clone(), *kind, on);
                if kind.marks() { joined } else { joined.project(exprs) }
            }
        };
        places.insert(index, width);
        budget.charge(&plan, *span)?;
    }
    Ok(plan)
}
