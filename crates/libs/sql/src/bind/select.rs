//! Plans one SELECT over its input.
//!
//! All clauses are bound first. Then come the operators, in the order of the standard: WHERE, GROUP BY,
//! HAVING, OVER, QUALIFY, the select list, DISTINCT.

use std::collections::BTreeMap;

use sqlparser::ast::{self, OrderByExpr};
use sqlparser::tokenizer::Span;

use super::relation::{Budget, Name, Relation, check_time, check_width, unknown};
use super::scope::{DEFERRED, Deferred, Found, Level, Located, Over, Scope, place, sort_key};
use crate::error::{Result, fail};
use crate::expr::{Expr, position};
use crate::parse::query::{Item, NamedWindow, Select};
use crate::plan::{Frame, OverCall, Plan, SortKey, Step, Table, Window};
use crate::rewrite::build::intern;
use crate::rewrite::group::window_end;
use crate::rewrite::roles::{Role, UNLIMITED};
use crate::rewrite::scalar::integer;
use crate::value::Type;

/// A relation, and the order of ORDER BY, which is not applied yet.
pub(super) type Ordered = (Relation, Vec<SortKey>);

/// GROUP BY. Its columns are positions in `Found::operands`.
#[derive(Default)]
struct Grouping {
    keys: Vec<usize>,
    window: Option<(usize, Window, Span)>,
}

/// Sets `rank` to the position of a ROW_NUMBER that needs a limit.
pub(super) fn select(
    input: Relation,
    select: &Select,
    order: &[OrderByExpr],
    budget: &mut Budget,
    rank: &mut Option<Span>,
) -> Result<Ordered> {
    let mut scope = Scope::new(&input, budget);
    scope.windows = &select.windows;
    for (index, NamedWindow { name, .. }) in select.windows.iter().enumerate() {
        if select.windows[..index].iter().any(|other| other.name.value == name.value) {
            return fail(name.span, format!("the window `{}` is defined twice", name.value));
        }
    }
    let grouping = grouping(&mut scope, &select.group)?;
    let (names, mut outputs) = items(&mut scope, &select.items)?;
    let filter = scope.condition(select.filter.as_deref(), Level::Clock)?;
    let mut having = scope.condition(select.having.as_deref(), Level::Aggregates)?;
    scope.aliases = names.iter().cloned().zip(outputs.iter().map(|it| it.expr.clone())).collect();
    let mut qualify = scope.condition(select.qualify.as_deref(), Level::Over)?;
    let order = order.iter().map(|key| order_key(&mut scope, key, &mut outputs, select.distinct));
    let order = order.collect::<Result<_>>()?;
    let mut found = scope.found;

    if let Some(span) = found.clock
        && input.plan.waits_for_log_time()
    {
        let message = "PROCTIME() would differ in a replay, because these rows wait for log time or \
            an idle timeout; use window_time, or a PROCTIME() column of the source";
        return fail(span, message);
    }
    let mut plan = if found.clock.is_some() { input.plan.then(Step::LogTime) } else { input.plan };
    plan = plan.filter(filter.map(|it| it.expr));
    let aggregates = found.deferred.iter().any(|(call, _)| !matches!(call, Deferred::Over(..)));
    if aggregates || having.is_some() || !select.group.is_empty() {
        let places;
        (plan, places) = aggregate(plan, &grouping, &found)?;
        let keys: Vec<_> = grouping.keys.iter().map(|key| &found.operands[*key]).collect();
        let later = outputs.iter_mut().chain(&mut having).chain(&mut qualify);
        for located in later.chain(&mut found.over_operands) {
            regroup(located, &keys, &places, &input.names)?;
        }
        plan = plan.filter(having.map(|it| it.expr));
    }
    let (plan, places) = overs(plan, found, budget, rank)?;
    let placed = |Located { mut expr, .. }| {
        expr.renumber(|n| *places.get(&n).unwrap_or(&n));
        expr
    };
    let plan = plan.filter(qualify.map(placed)).project(outputs.into_iter().map(placed).collect());
    let plan = if select.distinct { plan.distinct() } else { plan };
    Ok((Relation { plan, names: names.into_iter().map(Name::new).collect() }, order))
}

fn items(scope: &mut Scope<'_>, items: &[Item]) -> Result<(Vec<String>, Vec<Located>)> {
    let input = scope.input;
    let mut outputs = Vec::new();
    for item in items {
        let before = outputs.len();
        match item {
            Item::Expr(ast, alias) => {
                let name = alias.as_ref().or(match &**ast {
                    ast::Expr::Identifier(name) => Some(name),
                    ast::Expr::CompoundIdentifier(path) => path.last(),
                    _ => None,
                });
                let name = name.map_or_else(|| format!("EXPR${before}"), |name| name.value.clone());
                outputs.push((name, scope.located(ast, Level::Over)?));
            }
            Item::All(span, table) => {
                let names = input.names.iter().enumerate();
                for (index, name) in names.filter(|(_, name)| name.is_in(table.as_ref())) {
                    let mentions = [(index, *span)].into();
                    outputs.push((
                        name.column.clone(),
                        Located { expr: input.plan.column(index), mentions },
                    ));
                }
                match table {
                    _ if outputs.len() > before => {}
                    Some(table) => return unknown("table", table, input.tables()),
                    None => return fail(*span, "expected FROM after SELECT *"),
                }
            }
        }
        check_width(outputs.len(), Span::empty())?;
    }
    Ok(outputs.into_iter().unzip())
}

fn ordinal(ast: &ast::Expr) -> Option<usize> {
    if let ast::Expr::Value(value) = ast { value.to_string().parse().ok() } else { None }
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

fn grouping(scope: &mut Scope<'_>, keys: &[ast::Expr]) -> Result<Grouping> {
    let mut grouping = Grouping::default();
    for key in keys {
        let span = position(key);
        if ordinal(key).is_some() {
            return fail(span, "GROUP BY takes no column numbers; repeat the expression");
        } else if let Some((time, window)) = scope.group_window(key)? {
            if grouping.window.replace((scope.operand(time, span)?, window, span)).is_some() {
                return fail(span, "GROUP BY takes at most one window");
            }
        } else {
            let expr = scope.bind(key, Level::Clock)?;
            intern(&mut grouping.keys, scope.operand(expr, span)?);
        }
    }
    Ok(grouping)
}

/// The columns that deferred calls have become.
type Places = BTreeMap<usize, usize>;

fn aggregate(plan: Plan, grouping: &Grouping, found: &Found) -> Result<(Plan, Places)> {
    let mut plan = plan.project(found.operands.clone());
    let mut keys = grouping.keys.clone();
    if let Some((time, window, span)) = grouping.window {
        check_time(&plan, time, "a window", span)?;
        let partition = if let Window::Session { .. } = window { keys.clone() } else { Vec::new() };
        plan = plan.driven_by(time).then(Step::Windows { time, window, partition });
        keys.extend(found.operands.len()..plan.columns.len());
    }
    let grouped = grouping.window.map(|(time, window, _)| (&found.operands[time], window));
    let mut calls = Vec::new();
    let mut places = Places::new();
    for ((deferred, span), index) in found.deferred.iter().zip(DEFERRED..) {
        let place = match deferred {
            Deferred::Aggregate(call) => keys.len() + intern(&mut calls, call.clone()),
            Deferred::Bound(time, window, which) if grouped == Some((time, *window)) => {
                grouping.keys.len() + which
            }
            Deferred::Bound(..) => return fail(*span, "expected the same window in GROUP BY"),
            Deferred::Over(..) => index,
        };
        places.insert(index, place);
    }
    Ok((plan.group(keys, calls), places))
}

/// Rewrites an expression over the input of an aggregation to one over its output.
fn regroup(located: &mut Located, keys: &[&Expr], places: &Places, names: &[Name]) -> Result<()> {
    let mut ungrouped = None;
    located.expr.replace(&mut |part| {
        let key = keys.iter().position(|key| *key == part && part.reads().next().is_some());
        let place = key.or_else(|| places.get(&part.as_column()?).copied());
        if place.is_none() {
            ungrouped = ungrouped.or(part.as_column());
        }
        place.map(|place| crate::rewrite::scalar::column(place, &part.ty))
    });
    let Some(index) = ungrouped else { return Ok(()) };
    let name = names.get(index).map_or("PROCTIME()", |name| &name.column);
    let span = located.mentions.get(&index).copied().unwrap_or(Span::empty());
    fail(span, format!("`{name}` must be in GROUP BY or inside an aggregate"))
}

/// The order of the operators for OVER calls: those that keep the time attribute come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Preceding,
    Following,
    Rank,
}

/// The calls that share an operator, each with its deferred column.
struct Shared {
    over: Over,
    stage: Stage,
    span: Span,
    calls: Vec<(usize, OverCall)>,
}

/// Appends a column for each OVER call.
fn overs(
    plan: Plan,
    found: Found,
    budget: &mut Budget,
    rank: &mut Option<Span>,
) -> Result<(Plan, Places)> {
    let mut places = Places::new();
    let count = found.deferred.iter().filter(|(it, _)| matches!(it, Deferred::Over(..))).count();
    if count == 0 {
        return Ok((plan, places));
    }
    let mut exprs = plan.identity();
    let columns: Vec<_> =
        found.over_operands.into_iter().map(|it| intern(&mut exprs, it.expr)).collect();
    let mut plan = plan.project(exprs);
    let roles = plan.roles();
    let mut operators: Vec<Shared> = Vec::new();
    for ((deferred, span), index) in found.deferred.into_iter().zip(DEFERRED..) {
        let Deferred::Over(mut over, mut call) = deferred else { continue };
        let order = over.order.iter_mut().map(|key| &mut key.column);
        order.chain(&mut over.partition).chain(call.columns_mut()).for_each(|n| *n = columns[*n]);
        // Alone, a ROW_NUMBER by log time may become a deduplication that keeps the watermark.
        let running = window_end(&roles, &over.partition).is_none()
            && ascending(&over.order)
                .is_some_and(|n| roles[n].is_event_time() || roles[n].is_clock() && count > 1);
        let stage = match call {
            OverCall::RowNumber if !running => Stage::Rank,
            OverCall::Lead { .. } => Stage::Following,
            _ => Stage::Preceding,
        };
        match operators.iter_mut().find(|it| it.over == over && it.stage.max(stage) < Stage::Rank) {
            Some(shared) => {
                shared.stage = shared.stage.max(stage);
                shared.calls.push((index, call));
            }
            None => operators.push(Shared { over, stage, span, calls: vec![(index, call)] }),
        }
    }
    operators.sort_by_key(|shared| shared.stage);
    for Shared { over, stage, span, calls } in operators {
        let (indexes, calls): (Vec<_>, _) = calls.into_iter().unzip();
        places.extend(indexes.into_iter().zip(plan.columns.len()..));
        plan = if stage == Stage::Rank {
            *rank = Some(span);
            numbered(plan, over.partition, over.order, UNLIMITED)
        } else {
            let Some(time) = ascending(&over.order) else {
                return fail(span, "expected OVER with ORDER BY one time attribute, ascending");
            };
            check_time(&plan, time, "ORDER BY in OVER", span)?;
            let Over { partition, frame, .. } = over;
            plan.driven_by(time).then(Step::Over { time, partition, frame, calls })
        };
        budget.charge(&plan, span)?;
    }
    Ok((plan, places))
}

fn ascending(order: &[SortKey]) -> Option<usize> {
    if let [SortKey { column, descending: false, .. }] = order { Some(*column) } else { None }
}

fn numbered(plan: Plan, partition: Vec<usize>, order: Vec<SortKey>, limit: u64) -> Plan {
    let roles = plan.roles();
    let latest_first = matches!(order[..], [SortKey { column, descending: true, .. }]
        if roles[column].is_time() || roles[column] == Role::Spent);
    let window_end = window_end(&roles, &partition);
    plan.then(Step::TopN { partition, order, latest_first, limit, numbered: true, window_end })
}

/// Applies ORDER BY, OFFSET and LIMIT to a result that changes.
pub(super) fn limited(
    Relation { mut plan, names }: Relation,
    table: Table,
    span: Span,
) -> Result<Relation> {
    if let Some(limit) = table.limit {
        let number = plan.columns.len();
        plan = numbered(plan, Vec::new(), table.order, (table.offset + limit).max(1));
        let skipped = table.offset.max(u64::from(limit == 0));
        if skipped > 0 {
            let operands = vec![plan.column(number), integer(skipped.cast_signed(), Type::BigInt)];
            plan = plan.filter(Some(Expr::call(">", operands).expect("both are BIGINT")));
        }
    } else if table.offset > 0 {
        return fail(span, "in a continuous query or a subquery, OFFSET needs a LIMIT");
    } else if !table.order.is_empty() {
        let Some(time) = ascending(&table.order).filter(|n| plan.roles()[*n].is_time()) else {
            let message = "in a continuous query or a subquery, ORDER BY needs a LIMIT, \
                unless it sorts by one time attribute, ascending";
            return fail(span, message);
        };
        let calls = vec![OverCall::RowNumber];
        let step = Step::Over { time, partition: Vec::new(), frame: Frame::Rows(None), calls };
        plan = plan.driven_by(time).then(step);
    }
    Ok(Relation { plan: plan.pick(0..names.len()), names })
}
