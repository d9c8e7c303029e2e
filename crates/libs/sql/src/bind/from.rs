//! Plans what makes and combines tables: VALUES, UNION, window functions and joins.

use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::calls::is_proctime;
use super::relation::{Budget, Name, Relation, check_time, check_width, constant};
use super::scope::{Level, Scope};
use crate::error::{Result, fail};
use crate::expr::{Expr, common_type, position};
use crate::parse::query::{Join, Windows};
use crate::plan::{JoinKind, Plan, Step};
use crate::rewrite::build::WINDOW_COLUMNS;
use crate::rewrite::join::temporal;
use crate::value::{Column, Type};
use crate::zone::Zones;

/// Widens the types of `columns` so that they also hold `row`.
fn widen(columns: &mut [Column], row: &[Expr], span: Span) -> Result<()> {
    if columns.len() != row.len() {
        return fail(span, format!("expected {} columns, found {}", columns.len(), row.len()));
    }
    for ((column, Expr { ty, .. }), number) in columns.iter_mut().zip(row).zip(1..) {
        let Some(common) = common_type(&column.ty, ty) else {
            return fail(span, format!("expected {} in column {number}, found {ty}", column.ty));
        };
        column.ty = common;
    }
    Ok(())
}

pub(super) fn values(rows: &[(Span, Vec<ast::Expr>)], budget: &mut Budget) -> Result<Relation> {
    let (span, first) = &rows[0];
    check_width(first.len(), *span)?;
    let column = |index| Column { name: format!("EXPR${index}"), ty: Type::Null };
    let mut columns: Vec<_> = (0..first.len()).map(column).collect();
    let unit = Relation::unit();
    let mut scope = Scope::new(&unit, budget);
    let mut bound = Vec::new();
    for (span, row) in rows {
        let row = row.iter().map(|ast| scope.bind(ast, Level::Columns));
        let row = row.collect::<Result<Vec<_>>>()?;
        widen(&mut columns, &row, *span)?;
        bound.push((*span, row));
    }
    let mut rows = Vec::new();
    for (span, row) in bound {
        let row = row.into_iter().zip(&columns).map(|(expr, it)| constant(expr, &it.ty, span));
        rows.push(row.collect::<Result<_>>()?);
    }
    let names = columns.iter().map(|column| Name::new(&column.name)).collect();
    Ok(Relation { plan: Plan::leaf(Step::Values(rows), columns), names })
}

pub(super) fn union(
    left: Relation,
    right: Relation,
    distinct: bool,
    span: Span,
) -> Result<Relation> {
    let mut columns = left.plan.columns.clone();
    widen(&mut columns, &right.plan.identity(), span)?;
    let mut inputs = Vec::new();
    for plan in [left.plan, right.plan] {
        let casts = plan.identity().into_iter().zip(&columns).map(|(expr, it)| expr.cast(&it.ty));
        let casts = casts.collect::<Result<_, _>>().or_else(|message| fail(span, message))?;
        match plan.project(casts) {
            Plan { step: Step::Union, inputs: parts, .. } => inputs.extend(parts),
            plan => inputs.push(plan),
        }
    }
    let plan = Plan::node(Step::Union, inputs);
    Ok(Relation { plan: if distinct { plan.distinct() } else { plan }, names: left.names })
}

pub(super) fn windows(input: Relation, call: &Windows, budget: &mut Budget) -> Result<Relation> {
    let time = input.find(None, &call.time)?;
    check_time(&input.plan, time, "a window", call.time.span)?;
    let partition = call.partition.iter().map(|name| input.find(None, name));
    let partition = partition.collect::<Result<_>>()?;
    let intervals: Vec<_> = call.intervals.iter().collect();
    let window = Scope::new(&input, budget).window(&call.function, &intervals)?;
    let mut names = input.names;
    for name in &mut names {
        name.table = None;
        // The new window replaces an earlier one.
        name.hidden |= WINDOW_COLUMNS.contains(&name.column.as_str());
    }
    names.extend(WINDOW_COLUMNS.map(Name::new));
    let plan = input.plan.driven_by(time);
    let Some(zone) = &call.zone else {
        return Ok(Relation { plan: plan.then(Step::Windows { time, window, partition }), names });
    };
    Zones::default().get(&zone.value).or_else(|message| fail(zone.span, message))?;
    let local = plan.columns.len();
    let plan = plan.then(Step::LocalTime { time, zone: zone.value.clone() });
    let plan = plan.then(Step::Windows { time: local, window, partition });
    Ok(Relation { plan: plan.pick((0..=names.len()).filter(|n| *n != local)), names })
}

pub(super) fn join(
    left: Relation,
    right: Relation,
    join: &Join,
    budget: &mut Budget,
) -> Result<Relation> {
    check_width(left.names.len() + right.names.len(), join.span)?;
    if let Some(table) = right.tables().find(|table| left.tables().any(|other| other == *table)) {
        return fail(join.span, format!("FROM has two tables named `{table}`; use an alias"));
    }
    let columns = [&left.plan.columns[..], &right.plan.columns].concat();
    let mut both = Relation {
        plan: Plan::leaf(Step::Values(Vec::new()), columns),
        names: [&left.names[..], &right.names].concat(),
    };
    let on = Scope::new(&both, budget).condition(join.on.as_deref(), Level::Columns)?;
    let mut on = on.map(|it| it.expr.conjuncts()).unwrap_or_default();
    let mut merged = Vec::new();
    for name in &join.using {
        let pair = [left.find(None, name)?, left.names.len() + right.find(None, name)?];
        if both.names[pair[0]].hidden {
            return fail(name.span, format!("USING names `{}` twice", name.value));
        }
        pair.iter().for_each(|index| both.names[*index].hidden = true);
        let pair = pair.map(|index| both.plan.column(index));
        let call = |function| Expr::call(function, pair.to_vec()).or_else(|it| fail(name.span, it));
        on.push(call("=")?);
        merged.push(match join.kind {
            JoinKind::Full => call("COALESCE")?,
            kind => pair[usize::from(kind == JoinKind::Right)].clone(),
        });
    }
    let plan = match &join.as_of {
        None => left.plan.join(right.plan, join.kind, on),
        Some(ast) => {
            let time = as_of(&left, ast, budget)?;
            temporal(left.plan, right.plan, join.kind, on, time)
                .or_else(|it| fail(join.span, it))?
        }
    };
    merged.extend(plan.identity());
    let names = join.using.iter().map(|name| Name::new(&name.value)).chain(both.names).collect();
    Ok(Relation { plan: plan.project(merged), names })
}

/// The column of event time after FOR SYSTEM_TIME AS OF; none for log time.
fn as_of(left: &Relation, ast: &ast::Expr, budget: &mut Budget) -> Result<Option<usize>> {
    if is_proctime(ast) {
        return Ok(None);
    }
    let Some(time) = Scope::new(left, budget).bind(ast, Level::Columns)?.as_column() else {
        return fail(position(ast), "expected a time attribute of the left side, or PROCTIME()");
    };
    check_time(&left.plan, time, "FOR SYSTEM_TIME AS OF", position(ast))?;
    Ok(left.plan.roles()[time].is_event_time().then_some(time))
}
