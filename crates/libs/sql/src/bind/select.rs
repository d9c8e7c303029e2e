//! Plans one SELECT over its input.
//!
//! All clauses are bound first. Then come the operators, in the order of the standard: WHERE, GROUP BY,
//! HAVING, OVER, QUALIFY, the select list, DISTINCT.

use sqlparser::ast::{self, Ident, OrderByExpr};
use sqlparser::tokenizer::Span;

use super::correlation::{Link, attach, decorrelate};
use super::group::{aggregate, ordinal};
use super::now::slide;
use super::over::{numbered, overs};
use super::relation::{Budget, Name, Relation, check_width, unknown};
use super::scope::{Deferred, Level, Located, Outer, Scope, Subplan, place, relocate, sort_key};
use crate::error::{Result, SqlError, fail};
use crate::expr::{Expr, position};
use crate::parse::query::{Item, NamedWindow, Select};
use crate::plan::{Frame, OverCall, SortKey, Step};
use crate::query::Table;
use crate::rewrite::roles::UNLIMITED;
use crate::rewrite::scalar::{all_of, call, integer};
use crate::value::Type;

/// The result of a query before ORDER BY, OFFSET and LIMIT.
pub(super) struct Selected {
    pub(super) relation: Relation,
    pub(super) order: Vec<SortKey>,
    /// Its `inner` expressions are columns of the plan.
    pub(super) link: Link,
    /// Whether it has at most one row for each row of the enclosing query.
    pub(super) is_single: bool,
}

/// What a SELECT has around and inside it.
#[derive(Clone, Copy, Default)]
pub(super) struct Nesting<'a> {
    pub(super) outer: Option<&'a Outer<'a>>,
    pub(super) subplans: &'a [Subplan],
}

/// Sets `rank` to the position of a ROW_NUMBER that needs a limit.
pub(super) fn select(
    input: Relation,
    select: &Select,
    order: &[OrderByExpr],
    Nesting { outer, subplans }: Nesting<'_>,
    budget: &mut Budget,
    rank: &mut Option<Span>,
) -> Result<Selected> {
    let mut scope = Scope::new(&input, budget);
    scope.windows = &select.windows;
    scope.outer = outer;
    scope.subplans = subplans;
    check_window_names(&select.windows)?;
    [&select.filter, &select.having].into_iter().flatten().for_each(|clause| scope.require(clause));
    scope.group_by(select)?;
    let (names, mut outputs) = items(&mut scope, &select.items)?;
    let (filter, mut filter_times) =
        scope.sliding_condition(select.filter.as_deref(), Level::Clock)?;
    scope.aliases = names
        .iter()
        .map(|name| name.column.clone())
        .zip(outputs.iter().map(|output| output.expr.clone()))
        .collect();
    let (mut having, mut having_times) =
        scope.sliding_condition(select.having.as_deref(), Level::Aggregates)?;
    let (mut qualify, mut qualify_times) =
        scope.sliding_condition(select.qualify.as_deref(), Level::Over)?;
    let order = order.iter().map(|key| order_key(&mut scope, key, &mut outputs, select.distinct));
    let order = order.collect::<Result<_>>()?;
    let mut found = scope.found;

    check_proctime(found.clock, &input)?;
    let has =
        |test: fn(&Deferred) -> bool| found.deferred.iter().any(|(deferred, _)| test(deferred));
    let groups =
        has(|deferred| !matches!(deferred, Deferred::Over(..) | Deferred::Attached { .. }))
            || having.is_some()
            || select.group.is_some();
    let is_single = groups && select.group.is_none();
    let keyed = groups || select.distinct || has(|deferred| matches!(deferred, Deferred::Over(..)));
    let keyed = keyed || outer.is_some_and(|outer| outer.keyed);
    let mut later: Vec<_> = outputs.iter_mut().chain(&mut having).chain(&mut qualify).collect();
    later.extend(having_times.iter_mut().chain(&mut qualify_times).map(|(time, _)| time));
    let mut conditions = filter.map(|bound| bound.expr.conjuncts()).unwrap_or_default();
    let mut plan = if found.clock.is_some() { input.plan.then(Step::LogTime) } else { input.plan };

    let others = later.iter_mut().map(|bound| &mut bound.expr).chain(found.exprs());
    let others = others.chain(filter_times.iter_mut().map(|(time, _)| &mut time.expr));
    let (mut link, mut places);
    (plan, link, places) =
        decorrelate(plan, &mut conditions, &others.collect::<Vec<_>>(), outer, keyed);
    plan = attach(plan, &found, true, subplans, &mut places, budget)?;
    let exprs = later.iter_mut().map(|bound| &mut bound.expr).chain(found.exprs());
    exprs.chain(&mut conditions).chain(&mut link.inner).for_each(|expr| relocate(expr, &places));
    let placed = |Located { mut expr, .. }, places: &_| {
        relocate(&mut expr, places);
        expr
    };
    plan = slide(plan.filter(all_of(conditions)), filter_times, |time| placed(time, &places));
    if groups {
        plan = aggregate(plan, &mut found, later, &mut link, &input.names, budget)?;
        if let Some(outer) = outer
            && is_single
        {
            plan = link.pad(plan, outer);
        }
    }
    plan = attach(plan, &found, false, subplans, &mut places, budget)?;
    found.exprs().for_each(|expr| relocate(expr, &places));
    plan = plan.filter(having.map(|bound| placed(bound, &places)));
    plan = slide(plan, having_times, |time| placed(time, &places));
    let (plan, over_places) = overs(plan, found, &link.inner, budget, rank)?;
    places.extend(over_places);

    let mut outputs: Vec<_> = outputs.into_iter().map(|bound| placed(bound, &places)).collect();
    let width = outputs.len();
    outputs.append(&mut link.inner);
    let plan = plan.filter(qualify.map(|bound| placed(bound, &places)));
    let plan = slide(plan, qualify_times, |time| placed(time, &places)).project(outputs);
    let plan = if select.distinct { plan.distinct() } else { plan };
    link.inner = plan.identity().split_off(width);
    let relation = Relation { plan, names };
    Ok(Selected { relation, order, link, is_single })
}

fn check_window_names(windows: &[NamedWindow]) -> Result<()> {
    for (index, NamedWindow { name, .. }) in windows.iter().enumerate() {
        if windows[..index].iter().any(|other| other.name.value == name.value) {
            return fail(name.span, format!("the window `{}` is defined twice", name.value));
        }
    }
    Ok(())
}

/// Refuses a call of PROCTIME() whose result would not be deterministic.
fn check_proctime(call: Option<Span>, input: &Relation) -> Result<()> {
    if let Some(span) = call
        && input.plan.waits_for_log_time()
    {
        let message = "PROCTIME() would differ in a replay, because these rows wait for log time or \
            an idle timeout; use window_time, or a PROCTIME() column of the source";
        return fail(span, message);
    }
    Ok(())
}

fn items(scope: &mut Scope<'_>, items: &[Item]) -> Result<(Vec<Name>, Vec<Located>)> {
    let mut outputs = Vec::new();
    for item in items {
        match item {
            Item::Expr(ast, alias, title) => {
                let name = alias.as_ref().or(match &**ast {
                    ast::Expr::Identifier(name) => Some(name),
                    ast::Expr::CompoundIdentifier(path) => path.last(),
                    _ => None,
                });
                let name = match name {
                    Some(name) => Name::new(&name.value),
                    None => Name {
                        title: title.clone(),
                        ..Name::new(format!("EXPR${}", outputs.len()))
                    },
                };
                outputs.push((name, scope.located(ast, Level::Over)?));
            }
            Item::All(span, path) => {
                for (name, expr) in expand(scope, path, *span)? {
                    let mentions = expr.reads().map(|index| (index, *span)).collect();
                    outputs.push((name, Located { expr, mentions }));
                }
            }
        }
        check_width(outputs.len(), Span::empty())?;
    }
    Ok(outputs.into_iter().unzip())
}

/// The columns of `*` or `table.*`, or the fields of `row.*`.
fn expand(scope: &mut Scope<'_>, path: &[Ident], span: Span) -> Result<Vec<(Name, Expr)>> {
    let input = scope.input;
    let names = input
        .names
        .iter()
        .enumerate()
        .filter(|(_, name)| path.len() < 2 && name.is_in(path.first()) && !name.implicit);
    let copy = |name: &Name| Name { title: name.title.clone(), ..Name::new(&name.column) };
    let columns: Vec<_> = names.map(|(n, name)| (copy(name), input.plan.column(n))).collect();
    match path {
        _ if !columns.is_empty() => return Ok(columns),
        [] => return fail(span, "expected FROM after SELECT *"),
        [table] if !input.knows(path) => return unknown("table", table, input.tables()),
        _ => {}
    }
    let row = scope.column(path)?;
    let Type::Row(fields) = &row.ty else {
        return fail(span, format!("expected a table or a ROW before `.*`, found {}", row.ty));
    };
    check_width(fields.len(), span)?;
    Ok(fields
        .iter()
        .enumerate()
        .map(|(n, field)| (Name::new(&field.name), row.clone().field(n)))
        .collect())
}

fn order_key(
    scope: &mut Scope<'_>,
    key: &OrderByExpr,
    outputs: &mut Vec<Located>,
    distinct: bool,
) -> Result<SortKey> {
    let selected = scope.aliases.len();
    let span = position(&key.expr);
    let column = match ordinal(&key.expr) {
        Some(number) if (1..=selected).contains(&number) => number - 1,
        Some(_) => return fail(span, format!("expected a column number from 1 to {selected}")),
        None => place(outputs, scope.located(&key.expr, Level::Over)?),
    };
    if distinct && column >= selected {
        return fail(span, "with DISTINCT, ORDER BY can use only what is selected");
    }
    check_width(outputs.len(), span).map(|()| sort_key(key, column))
}

/// Applies ORDER BY, OFFSET and LIMIT to a result that changes, for each row of an enclosing query. The
/// result has the selected columns, and then those of the link, whose conditions are returned too.
pub(super) fn limited(
    selected: Selected,
    table: Table,
    span: Span,
    budget: &Budget,
) -> Result<(Relation, Vec<Expr>)> {
    let Selected { relation: Relation { mut plan, names }, link, .. } = selected;
    let carried: Vec<_> = link.inner.iter().filter_map(Expr::as_column).collect();
    if let Some(limit) = table.limit {
        let number = plan.columns.len();
        plan = numbered(plan, carried.clone(), table.order, (table.offset + limit).max(1));
        // A top-N has at least one row, so LIMIT 0 skips that row.
        let skipped = table.offset.max(u64::from(limit == 0));
        if skipped > 0 {
            let is_kept =
                call(">", [plan.column(number), integer(skipped.cast_signed(), Type::BigInt)]);
            plan = plan.filter(Some(is_kept));
        }
    } else if table.offset > 0 {
        return fail(span, "in a continuous query or a subquery, OFFSET needs a LIMIT");
    } else if plan.leading_time(&table.order).is_some() {
        plan = plan.over(Vec::new(), &table.order, Frame::Rows(None), vec![OverCall::RowNumber]);
    } else if !table.order.is_empty() {
        if !budget.ends {
            let message = "in a continuous query, ORDER BY needs a LIMIT, unless it begins with a \
                time attribute, ascending";
            return Err(SqlError::needs_time_attribute(span, message));
        }
        plan = numbered(plan, Vec::new(), table.order, UNLIMITED);
    }
    let on = link.conditions(names.len());
    Ok((Relation { plan: plan.pick((0..names.len()).chain(carried)), names }, on))
}
