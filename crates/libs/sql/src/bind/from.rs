//! Plans what makes and combines tables: VALUES, set operations, window functions, UNNEST and joins.

use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::calls::is_proctime;
use super::relation::{Budget, Name, Relation, check_time, check_width, constant, windowed};
use super::scope::{INNER, Level, Scope};
use crate::error::{Result, SqlError, fail};
use crate::expr::{Expr, common_type, position};
use crate::parse::query::{Alias, Join, SetOperator, Windows};
use crate::plan::{JoinKind, Plan, Step};
use crate::rewrite::build::{WINDOW_COLUMNS, element_type};
use crate::rewrite::join::temporal;
use crate::value::{Column, MapKind, Type};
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
        let row =
            row.into_iter().zip(&columns).map(|(expr, column)| constant(expr, &column.ty, span));
        rows.push(row.collect::<Result<_>>()?);
    }
    let names = columns.iter().map(|column| Name::new(&column.name)).collect();
    Ok(Relation { plan: Plan::leaf(Step::Values(rows), columns), names })
}

pub(super) fn combine(
    left: Relation,
    right: Relation,
    operator: SetOperator,
    span: Span,
) -> Result<Relation> {
    let mut columns = left.plan.columns.clone();
    widen(&mut columns, &right.plan.identity(), span)?;
    let step = match operator {
        SetOperator::Union { .. } => Step::Union,
        SetOperator::Intersect { all } => Step::SetOperation { except: false, all },
        SetOperator::Except { all } => Step::SetOperation { except: true, all },
    };
    let mut inputs = Vec::new();
    for plan in [left.plan, right.plan] {
        let casts =
            plan.identity().into_iter().zip(&columns).map(|(expr, column)| expr.cast(&column.ty));
        let casts = casts.collect::<Result<_, _>>().or_else(|message| fail(span, message))?;
        match plan.project(casts) {
            Plan { step: Step::Union, inputs: parts, .. } if step == Step::Union => {
                inputs.extend(parts)
            }
            plan => inputs.push(plan),
        }
    }
    let plan = Plan::node(step, inputs);
    let distinct = operator == SetOperator::Union { all: false };
    Ok(Relation { plan: if distinct { plan.distinct() } else { plan }, names: left.names })
}

pub(super) fn windows(input: Relation, call: &Windows, budget: &mut Budget) -> Result<Relation> {
    let time = input.find(None, &call.time)?;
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
    if let Some(zone) = call.zone.as_ref()
        && input.plan.columns[time].ty == Type::Date
    {
        return fail(
            zone.span,
            "a DATE has no time of day that ZONE could convert; leave ZONE out",
        );
    }
    let width = input.plan.columns.len();
    let (mut plan, mut time) = windowed(input.plan, time, call.time.span, budget)?;
    if let Some(zone) = &call.zone {
        // The lookup only checks the name. The running query pins the rules itself.
        Zones::default().get(&zone.value).or_else(|message| fail(zone.span, message))?;
        plan = plan.then(Step::LocalTime { time, zone: zone.value.clone() });
        time = plan.columns.len() - 1;
    }
    let bounds = plan.columns.len();
    let plan = plan.then(Step::Windows { time, window, partition });
    Ok(Relation { plan: plan.pick((0..width).chain(bounds..bounds + WINDOW_COLUMNS.len())), names })
}

/// Joins each row with the elements of its own array or map.
pub(super) fn unnest(
    left: Relation,
    list: &ast::Expr,
    numbered: bool,
    join: &Join,
    budget: &mut Budget,
) -> Result<Relation> {
    let expr = Scope::new(&left, budget).bind(list, Level::Columns)?;
    let Some(element) = element_type(&expr.ty) else {
        return fail(position(list), format!("UNNEST takes an ARRAY or a MAP, found {}", expr.ty));
    };
    let is_map = matches!(expr.ty, Type::Map(_, MapKind::Plain));
    let column = left.names.len();
    let mut exprs = left.plan.identity();
    let outer = join.kind == JoinKind::Left;
    let plan = left.plan.append(expr).then(Step::Unnest { column, outer, kept: true });
    let given = join.alias.as_ref().map_or(0, |alias| alias.columns.len());
    let mut names = Vec::new();
    match &element {
        // One name stands for the whole ROW.
        Type::Row(fields) if given != 1 + usize::from(numbered) || fields.len() == 1 => {
            // The columns of a map are KEY and VALUE, as in Flink.
            let name = |field: &Column| {
                if is_map { field.name.to_uppercase() } else { field.name.clone() }
            };
            names.extend(fields.iter().map(|field| Name::new(name(field))));
            exprs.extend((0..fields.len()).map(|n| plan.column(column + 1).field(n)));
        }
        _ => {
            names.push(Name::new(join.alias.as_ref().map_or("EXPR$0", |alias| &alias.name.value)));
            exprs.push(plan.column(column + 1));
        }
    }
    if numbered {
        names.push(Name::new("ORDINALITY"));
        exprs.push(plan.column(column + 2));
    }
    let mut right = Relation { names, ..Relation::unit() };
    join.alias.iter().try_for_each(|alias: &Alias| right.rename(alias))?;
    let both =
        Relation { plan: plan.project(exprs), names: joined_names(&left.names, &right, join)? };
    let on = Scope::new(&both, budget).condition(join.on.as_deref(), Level::Columns)?;
    let on = on.map(|bound| bound.expr).filter(|on| !on.clone().conjuncts().is_empty());
    if outer && on.is_some() {
        let message = "LEFT JOIN UNNEST with a condition is not supported; use ON TRUE, \
            and the condition in WHERE or CASE";
        return fail(join.span, message);
    } else if join.kind.pads(0) || join.natural || !join.using.is_empty() || join.as_of.is_some() {
        let message =
            "this join with UNNEST is not supported; use CROSS JOIN or LEFT JOIN .. ON TRUE";
        return fail(join.span, message);
    }
    Ok(Relation { plan: both.plan.filter(on), names: both.names })
}

fn joined_names(left: &[Name], right: &Relation, join: &Join) -> Result<Vec<Name>> {
    check_width(left.len() + right.names.len(), join.span)?;
    if let Some(table) =
        right.tables().find(|table| left.iter().any(|name| name.table.as_deref() == Some(table)))
    {
        return fail(join.span, format!("FROM has two tables named `{table}`; use an alias"));
    }
    Ok([left, &right.names].concat())
}

/// A LATERAL subquery has the conditions `lateral`, and columns for them after its named ones.
pub(super) fn join(
    left: Relation,
    right: Relation,
    mut lateral: Vec<Expr>,
    join: &Join,
    budget: &mut Budget,
) -> Result<Relation> {
    if !lateral.is_empty() && (join.kind.pads(0) || join.as_of.is_some()) {
        return fail(join.span, "this join with LATERAL is not supported; use JOIN or LEFT JOIN");
    }
    let columns = [&left.plan.columns[..], &right.plan.columns].concat();
    // This relation only resolves the names in ON and USING; its plan is never run.
    let mut both = Relation {
        plan: Plan::leaf(Step::Values(Vec::new()), columns),
        names: joined_names(&left.names, &right, join)?,
    };
    let names = left.names.iter().filter(|name| join.natural && !name.hidden);
    let names = names.map(|name| ast::Ident::with_span(join.span, &name.column));
    let shared = names.filter(|name| right.knows(std::slice::from_ref(name)));
    let using: Vec<_> = shared.chain(join.using.iter().cloned()).collect();
    let on = Scope::new(&both, budget).condition(join.on.as_deref(), Level::Columns)?;
    let mut on = on.map(|bound| bound.expr.conjuncts()).unwrap_or_default();
    let width = left.names.len();
    lateral
        .iter_mut()
        .for_each(|expr| expr.renumber(|n| n.checked_sub(INNER).map_or(n, |n| width + n)));
    on.append(&mut lateral);
    let mut merged = Vec::new();
    for name in &using {
        let pair = [left.find(None, name)?, left.names.len() + right.find(None, name)?];
        if both.names[pair[0]].hidden && !both.names[pair[0]].implicit {
            return fail(name.span, format!("USING names `{}` twice", name.value));
        }
        for index in pair {
            both.names[index].hidden = true;
            both.names[index].implicit = false;
        }
        let pair = pair.map(|index| both.plan.column(index));
        let call =
            |function| Expr::call(function, pair.to_vec()).or_else(|error| fail(name.span, error));
        on.push(call("=")?);
        merged.push(match join.kind {
            JoinKind::Full => call("COALESCE")?,
            JoinKind::Right => pair[1].clone(),
            _ => pair[0].clone(),
        });
    }
    let plan = match &join.as_of {
        None => left.plan.join(right.plan, join.kind, on),
        Some(ast) => {
            let time = as_of(&left, ast, budget)?;
            temporal(left.plan, right.plan, join.kind, on, time)
                .or_else(|error| fail(join.span, error))?
        }
    };
    merged.extend(plan.identity().into_iter().take(both.names.len()));
    let names = using.iter().map(|name| Name::new(&name.value)).chain(both.names).collect();
    Ok(Relation { plan: plan.project(merged), names })
}

/// The column of event time after FOR SYSTEM_TIME AS OF; none for log time.
fn as_of(left: &Relation, ast: &ast::Expr, budget: &mut Budget) -> Result<Option<usize>> {
    if is_proctime(ast) {
        return Ok(None);
    }
    let Some(time) = Scope::new(left, budget).bind(ast, Level::Columns)?.as_column() else {
        let message = "expected a time attribute of the left side, or PROCTIME()";
        return Err(SqlError::needs_time_attribute(position(ast), message));
    };
    check_time(&left.plan, time, "FOR SYSTEM_TIME AS OF", position(ast))?;
    Ok(left.plan.roles()[time].is_event_time().then_some(time))
}
