//! Checks OVER, and chooses its operators.
//!
//! In the order of a time attribute, a row is emitted once, when the watermark passes it. Any other order
//! needs whole partitions.

use sqlparser::ast::{self, Function, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowType};
use sqlparser::tokenizer::Span;

use super::calls::arguments;
use super::relation::{Budget, check_time, constant, unknown};
use super::scope::{DEFERRED, Deferred, Found, Level, Over, Places, Scope, sort_key};
use crate::error::{Result, SqlError, fail, suggest};
use crate::expr::{AGGREGATES, Expr, WINDOW_FUNCTIONS, common_type, position};
use crate::plan::{Extent, OverCall, Plan, SortKey, Step, Unit};
use crate::rewrite::build::intern;
use crate::rewrite::group::window_end;
use crate::rewrite::roles::{Role, UNLIMITED};
use crate::value::{Type, Value};

/// The offset of LAG and LEAD, in rows.
const MAX_OFFSET: i64 = 10_000;

/// The offset of a frame, and the tiles of NTILE.
const MAX_ROWS: i64 = i32::MAX as i64;

impl Scope<'_> {
    /// A call before OVER that is no aggregate.
    pub(super) fn window_function(
        &mut self,
        function: &Function,
        name: &str,
        span: Span,
    ) -> Result<Expr> {
        let (call, ty) = match (name, &arguments(function)?[..]) {
            ("ROW_NUMBER", []) => (OverCall::RowNumber, Type::BigInt),
            ("RANK", []) => (OverCall::Rank, Type::BigInt),
            ("DENSE_RANK", []) => (OverCall::DenseRank, Type::BigInt),
            ("PERCENT_RANK", []) => (OverCall::PercentRank, Type::Double),
            ("CUME_DIST", []) => (OverCall::CumeDist, Type::Double),
            ("NTILE", [tiles]) => match self.rows(tiles, MAX_ROWS)? {
                0 => return fail(span, "NTILE needs at least 1 tile"),
                tiles => (OverCall::Ntile(tiles), Type::BigInt),
            },
            ("NTILE", _) => return fail(span, "expected NTILE(tiles)"),
            ("LAG" | "LEAD", arguments @ ([_] | [_, _] | [_, _, _])) => {
                self.neighbour(name, arguments, span)?
            }
            ("LAG" | "LEAD", _) => {
                return fail(span, format!("expected {name}(value [, offset [, default]])"));
            }
            _ if WINDOW_FUNCTIONS.contains(&name) => {
                return fail(span, format!("{name} takes no arguments"));
            }
            _ => {
                let message = format!(
                    "{name} is not supported before OVER; use an aggregate or one of {}",
                    WINDOW_FUNCTIONS.join(", ")
                );
                return fail(
                    span,
                    message + &suggest(name, [AGGREGATES, WINDOW_FUNCTIONS].concat()),
                );
            }
        };
        self.defer_over(function.over.as_ref().expect("it has OVER"), call, &ty, span)
    }

    /// LAG or LEAD.
    fn neighbour(
        &mut self,
        name: &str,
        arguments: &[&ast::Expr],
        span: Span,
    ) -> Result<(OverCall, Type)> {
        let mut value = self.located(arguments[0], Level::Aggregates)?;
        let offset = arguments.get(1).map_or(Ok(1), |ast| self.rows(ast, MAX_OFFSET))?;
        let mut default = Value::Null;
        if let Some(ast) = arguments.get(2) {
            let expr = self.located_as(ast, Level::Columns, &value.expr.ty)?.expr;
            let Some(ty) = common_type(&value.expr.ty, &expr.ty) else {
                return fail(
                    position(ast),
                    format!("expected {}, found {}", value.expr.ty, expr.ty),
                );
            };
            default = constant(expr, &ty, position(ast))?;
            value.expr = value.expr.cast(&ty).or_else(|message| fail(span, message))?;
        }
        let ty = value.expr.ty.clone();
        let column = self.over_operand(value, span)?;
        Ok(match name {
            "LAG" => (OverCall::Lag { column, offset, default }, ty),
            _ => (OverCall::Lead { column, offset, default }, ty),
        })
    }

    fn rows(&mut self, ast: &ast::Expr, most: i64) -> Result<u64> {
        let expr = self.located_as(ast, Level::Columns, &Type::BigInt)?.expr;
        match (expr.as_integer(), expr.ty) {
            (Some(rows @ 0..), Type::Int | Type::BigInt) if rows <= most => Ok(rows.unsigned_abs()),
            _ => {
                fail(position(ast), format!("expected a constant number of rows from 0 to {most}"))
            }
        }
    }

    pub(super) fn defer_over(
        &mut self,
        window: &WindowType,
        call: OverCall,
        ty: &Type,
        span: Span,
    ) -> Result<Expr> {
        let (mut specs, mut base) = match window {
            WindowType::WindowSpec(spec) => (vec![spec], spec.window_name.as_ref()),
            WindowType::NamedWindow(name) => (Vec::new(), Some(name)),
        };
        let mut known = self.windows;
        while let Some(name) = base {
            let Some(index) = known.iter().rposition(|named| named.name.value == name.value) else {
                return unknown(
                    "window",
                    name,
                    known.iter().map(|named| named.name.value.as_str()),
                );
            };
            // Each use binds the window's text again.
            self.budget.spend(known[index].bytes / 4, span)?;
            specs.push(&known[index].spec);
            base = known[index].spec.window_name.as_ref();
            known = &known[..index];
        }
        let mut partition = Vec::new();
        let mut order = Vec::new();
        let mut frame = None;
        for spec in specs {
            if !partition.is_empty() && !spec.partition_by.is_empty()
                || !order.is_empty() && !spec.order_by.is_empty()
                || frame.is_some() && spec.window_frame.is_some()
            {
                return fail(span, "a window cannot replace a clause of the window that it names");
            }
            let mut operand = |ast| {
                self.located(ast, Level::Aggregates).and_then(|expr| self.over_operand(expr, span))
            };
            for ast in &spec.partition_by {
                partition.push(operand(ast)?);
            }
            for key in &spec.order_by {
                order.push(sort_key(key, operand(&key.expr)?));
            }
            frame = frame.or(spec.window_frame.as_ref());
        }
        let mut extent = Extent { unit: Unit::Range, start: None, end: Some(0) };
        if let Some(frame) = frame {
            extent = self.extent(frame, &order, span)?;
        }
        // By the standard, a frame applies only to aggregates.
        if call.as_aggregate().is_none() {
            extent = Extent { unit: Unit::Rows, start: None, end: Some(0) };
        }
        self.defer(Deferred::Over(Over { partition, order, extent }, call), ty, span)
    }

    fn extent(&mut self, frame: &WindowFrame, order: &[SortKey], span: Span) -> Result<Extent> {
        use WindowFrameBound::{CurrentRow, Following, Preceding};
        let unit = match frame.units {
            WindowFrameUnits::Rows => Unit::Rows,
            WindowFrameUnits::Range => Unit::Range,
            WindowFrameUnits::Groups => Unit::Groups,
        };
        let key = if let [key] = order {
            Some(self.found.over_operands[key.column].expr.ty.clone())
        } else {
            None
        };
        let mut offset = |bound: &WindowFrameBound| {
            let (ast, sign) = match bound {
                CurrentRow => return Ok(Some(0)),
                Preceding(None) | Following(None) => return Ok(None),
                Preceding(Some(ast)) => (ast, -1),
                Following(Some(ast)) => (ast, 1),
            };
            let length = match (unit, &key) {
                (Unit::Range, Some(ty))
                    if ty.is_millis() || matches!(ty, Type::Date | Type::Time(_)) =>
                {
                    self.interval(ast, 0)?
                }
                (Unit::Range, Some(ty)) if ty.is_number() => {
                    self.rows(ast, i64::MAX)?.cast_signed()
                }
                (Unit::Range, _) => {
                    return fail(
                        span,
                        "RANGE with an offset needs one sort key: a number, a DATE or a TIMESTAMP(3)",
                    );
                }
                _ => self.rows(ast, MAX_ROWS)?.cast_signed(),
            };
            Ok(Some(sign * length))
        };
        let bounds = (&frame.start_bound, frame.end_bound.as_ref().unwrap_or(&CurrentRow));
        let start = offset(bounds.0)?;
        let end = offset(bounds.1)?;
        if matches!(bounds, (Following(None), _) | (_, Preceding(None)))
            || end.is_some() && start > end
        {
            return fail(span, "the frame ends before it starts");
        }
        Ok(Extent { unit, start, end })
    }
}

/// The order of the operators for OVER calls: those that keep the time attribute come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Preceding,
    Following,
    Whole,
    /// Not shared, so that a filter can limit it.
    Rank,
}

/// The calls that share an operator, each with its deferred column.
struct Shared {
    over: Over,
    stage: Stage,
    span: Span,
    calls: Vec<(usize, OverCall)>,
}

/// Appends a column for each OVER call. All partitions also get the `carried` columns. Sets `rank` to the
/// position of a ROW_NUMBER that needs a limit.
pub(super) fn overs(
    plan: Plan,
    found: Found,
    carried: &[Expr],
    budget: &mut Budget,
    rank: &mut Option<Span>,
) -> Result<(Plan, Places)> {
    let count = found
        .deferred
        .iter()
        .filter(|(deferred, _)| matches!(deferred, Deferred::Over(..)))
        .count();
    if count == 0 {
        return Ok((plan, Places::new()));
    }
    let mut exprs = plan.identity();
    let columns: Vec<_> =
        found.over_operands.into_iter().map(|operand| intern(&mut exprs, operand.expr)).collect();
    let carried: Vec<_> = carried.iter().map(|expr| intern(&mut exprs, expr.clone())).collect();
    let plan = plan.project(exprs);
    let roles = plan.roles();
    let mut operators: Vec<Shared> = Vec::new();
    for ((deferred, span), index) in found.deferred.into_iter().zip(DEFERRED..) {
        let Deferred::Over(mut over, mut call) = deferred else { continue };
        let order = over.order.iter_mut().map(|key| &mut key.column);
        order.chain(&mut over.partition).chain(call.columns_mut()).for_each(|n| *n = columns[*n]);
        over.partition.extend(&carried);
        let time =
            if over.extent.preceding().is_some() { plan.leading_time(&over.order) } else { None };
        // Alone, a ROW_NUMBER by log time may become a deduplication that keeps the watermark.
        let running = window_end(&roles, &over.partition).is_none()
            && time.is_some_and(|n| over.order.len() == 1 && roles[n].is_event_time() || count > 1);
        let stage = match call {
            OverCall::RowNumber if over.order.is_empty() => Stage::Whole,
            OverCall::RowNumber if !running => Stage::Rank,
            OverCall::Rank | OverCall::DenseRank if time.is_none() => Stage::Rank,
            OverCall::Ntile(_) | OverCall::PercentRank | OverCall::CumeDist => Stage::Whole,
            _ if time.is_none() => Stage::Whole,
            OverCall::Lead { .. } => Stage::Following,
            _ => Stage::Preceding,
        };
        let shares = |other: Stage| {
            other.max(stage) < Stage::Whole || (other, stage) == (Stage::Whole, Stage::Whole)
        };
        match operators.iter_mut().find(|operator| operator.over == over && shares(operator.stage))
        {
            Some(shared) => {
                shared.stage = shared.stage.max(stage);
                shared.calls.push((index, call));
            }
            None => operators.push(Shared { over, stage, span, calls: vec![(index, call)] }),
        }
    }
    operators.sort_by_key(|shared| shared.stage);
    append_operators(plan, operators, &roles, budget, rank)
}

/// Appends the operators to the plan in their order, and returns the column of each call.
fn append_operators(
    mut plan: Plan,
    operators: Vec<Shared>,
    roles: &[Role],
    budget: &mut Budget,
    rank: &mut Option<Span>,
) -> Result<(Plan, Places)> {
    let mut places = Places::new();
    let mut arrival = None;
    let mut restores = needs_arrival(&operators, roles, budget).into_iter().peekable();
    for (at, Shared { over, stage, span, calls }) in operators.into_iter().enumerate() {
        // Rows are numbered before the first sort, and sorted by that number again where the order
        // of arrival matters.
        if stage == Stage::Whole && arrival.is_none() && restores.peek().is_some() {
            arrival = Some(plan.columns.len());
            let all = Over { partition: Vec::new(), order: Vec::new(), extent: over.extent };
            plan = analytic(plan, all, vec![OverCall::RowNumber], span, budget)?;
        } else if let Some(column) = arrival
            && restores.next_if_eq(&at).is_some()
        {
            let order = vec![SortKey { column, descending: false, nulls_first: true }];
            plan = numbered(plan, Vec::new(), order, UNLIMITED);
        }
        let (indexes, calls): (Vec<_>, Vec<_>) = calls.into_iter().unzip();
        places.extend(indexes.into_iter().zip(plan.columns.len()..));
        let streams = stage < Stage::Whole && plan.leading_time(&over.order).is_some();
        plan = match over.extent.preceding() {
            _ if stage == Stage::Rank && calls == [OverCall::RowNumber] => {
                *rank = Some(span);
                numbered(plan, over.partition, over.order, UNLIMITED)
            }
            Some(frame) if streams => plan.over(over.partition, &over.order, frame, calls),
            _ => analytic(plan, over, calls, span, budget)?,
        };
        budget.charge(&plan, span)?;
    }
    Ok((plan, places))
}

/// The operators over whole partitions that depend on the order of arrival, but follow one that sorts.
fn needs_arrival(operators: &[Shared], roles: &[Role], budget: &Budget) -> Vec<usize> {
    let has_window = operators.iter().any(|of| window_end(roles, &of.over.partition).is_some());
    if !budget.ends || has_window {
        return Vec::new();
    }
    let mut found = Vec::new();
    let mut is_sorted = false;
    for (at, Shared { over, calls, .. }) in
        operators.iter().enumerate().filter(|(_, of)| of.stage == Stage::Whole)
    {
        let depends = calls.iter().any(|(_, call)| match call {
            OverCall::Aggregate(call) => {
                call.function.is_ordered() || over.extent.unit == Unit::Rows
            }
            other => !other.is_rank(),
        });
        found.extend((is_sorted && depends).then_some(at));
        is_sorted = is_sorted && !depends || !over.partition.is_empty() || !over.order.is_empty();
    }
    found
}

/// A continuous query gets this operator only if there is no cheaper way to write it: a forgotten
/// WATERMARK must not make it keep all rows.
fn analytic(
    plan: Plan,
    over: Over,
    calls: Vec<OverCall>,
    span: Span,
    budget: &Budget,
) -> Result<Plan> {
    let Over { partition, order, extent } = over;
    let window_end = window_end(&plan.roles(), &partition);
    let ranks = calls.iter().all(OverCall::is_rank);
    if !(budget.ends || window_end.is_some() || ranks) {
        if let Some(first) = order.first().filter(|key| !key.descending) {
            check_time(&plan, first.column, "in a continuous query, ORDER BY in OVER", span)?;
        }
        let message = "in a continuous query, OVER needs ORDER BY a time attribute, ascending, and ROWS or RANGE \
            that end at the current row; or else both bounds of a window in PARTITION BY";
        return Err(SqlError::needs_time_attribute(span, message));
    }
    Ok(plan.then(Step::Analytic { partition, order, extent, calls, limit: UNLIMITED, window_end }))
}

pub(super) fn numbered(plan: Plan, partition: Vec<usize>, order: Vec<SortKey>, limit: u64) -> Plan {
    let roles = plan.roles();
    let latest_first = matches!(order[..], [SortKey { column, descending: true, .. }]
        if roles[column].is_time() || roles[column] == Role::Spent);
    let window_end = window_end(&roles, &partition);
    plan.then(Step::TopN { partition, order, latest_first, limit, numbered: true, window_end })
}
