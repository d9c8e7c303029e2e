//! Checks the calls that are not scalar: aggregates, OVER, PROCTIME() and windows.

use sqlparser::ast::{
    self, DuplicateTreatment, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident,
    Spanned, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowType,
};
use sqlparser::tokenizer::Span;

use super::relation::{constant, unknown};
use super::scope::{Deferred, Level, Located, Over, Scope, sort_key};
use crate::error::{Result, fail, suggest};
use crate::expr::{Expr, common_type, position};
use crate::plan::{Aggregation, Call, Frame, OverCall, Window};
use crate::rewrite::scalar::column;
use crate::value::{Type, Value};

/// The windows that one row is in.
const MAX_OVERLAP: i64 = 10_000;
/// The offset of LAG and LEAD, in rows.
const MAX_OFFSET: i64 = 10_000;

const AGGREGATES: [(&str, Aggregation); 5] = [
    ("COUNT", Aggregation::Count),
    ("SUM", Aggregation::Sum),
    ("AVG", Aggregation::Avg),
    ("MIN", Aggregation::Min),
    ("MAX", Aggregation::Max),
];
const ONLY_OVER: [&str; 3] = ["ROW_NUMBER", "LAG", "LEAD"];
const GROUP_WINDOWS: [&str; 3] = ["TUMBLE", "HOP", "SESSION"];

pub(super) fn is_proctime(ast: &ast::Expr) -> bool {
    matches!(ast, ast::Expr::Function(call) if call.to_string().eq_ignore_ascii_case("PROCTIME()"))
}

fn name_of(function: &Function) -> String {
    match &function.name.0[..] {
        [ast::ObjectNamePart::Identifier(name)] => name.value.to_uppercase(),
        _ => function.name.to_string(),
    }
}

/// The arguments of a call (none for `COUNT(*)`), and whether it has DISTINCT. Refuses all other clauses.
fn arguments(function: &Function, aggregate: bool) -> Result<(Vec<&ast::Expr>, bool)> {
    let name = name_of(function);
    let refuse = |what: &str| fail(function.name.span(), format!("{name} does not support {what}"));
    let FunctionArguments::List(list) = &function.args else { return refuse("these arguments") };
    if let Some(clause) = list.clauses.first() {
        return refuse(&clause.to_string());
    } else if let Some(nulls) = function.null_treatment {
        return refuse(&nulls.to_string());
    } else if !function.within_group.is_empty() {
        return refuse("WITHIN GROUP");
    } else if !aggregate && (function.filter.is_some() || list.duplicate_treatment.is_some()) {
        return refuse("FILTER, DISTINCT or ALL");
    }
    let distinct = list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
    if aggregate && list.args.len() != 1 {
        let message = format!("{name} takes 1 argument, found {}", list.args.len());
        return fail(function.name.span(), message);
    }
    let mut found = Vec::new();
    for argument in &list.args {
        match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => found.push(expr),
            FunctionArg::Unnamed(FunctionArgExpr::Wildcard) if name == "COUNT" && !distinct => {}
            other => return refuse(&format!("the argument `{other}`")),
        }
    }
    Ok((found, distinct))
}

impl Scope<'_> {
    /// None for a scalar function.
    pub(super) fn function(&mut self, function: &Function) -> Result<Option<Expr>> {
        let name = name_of(function);
        let span = function.name.span();
        let level = self.level;
        let needs = |least, what: &str, clauses| {
            let message = format!("{what} is not allowed here, only in {clauses}; use a subquery");
            if level >= least { Ok(()) } else { fail(span, message) }
        };
        let (stem, suffix) = name.split_once('_').unwrap_or((&name, ""));
        let (call, ty) = if let Some(window) = &function.over {
            needs(Level::Over, "OVER", "the select list, QUALIFY and ORDER BY")?;
            let (call, ty) = self.over_call(function, span)?;
            (Deferred::Over(self.over(window, &call, span)?, call), ty)
        } else if let Some((_, aggregation)) = AGGREGATES.iter().find(|(it, _)| *it == name) {
            needs(
                Level::Aggregates,
                &name,
                "the select list, HAVING and ORDER BY, outside of other aggregates",
            )?;
            let call = self.aggregate(function, *aggregation, span)?;
            (Deferred::Aggregate(call.clone()), call.ty)
        } else if ONLY_OVER.contains(&name.as_str()) {
            return fail(span, format!("expected OVER after {name}(..)"));
        } else if name == "PROCTIME" {
            needs(Level::Clock, "PROCTIME()", "a SELECT or as a whole column of a source")?;
            if !arguments(function, false)?.0.is_empty() || self.input.plan.updating {
                return fail(
                    span,
                    "PROCTIME() takes no arguments, and needs an input that only inserts",
                );
            }
            self.found.clock.get_or_insert(span);
            return Ok(Some(column(self.input.names.len(), &Type::Timestamp)));
        } else if GROUP_WINDOWS.contains(&stem) {
            let Some(which) = ["START", "END", "ROWTIME"].iter().position(|it| *it == suffix)
            else {
                let expected = format!("expected {stem}_START, {stem}_END or {stem}_ROWTIME");
                return match suffix {
                    "PROCTIME" => {
                        fail(span, format!("{name} is not supported; use {stem}_ROWTIME"))
                    }
                    _ => fail(span, expected),
                };
            };
            needs(Level::Aggregates, &name, "the select list, HAVING and ORDER BY")?;
            let (time, window) = self.time_and_window(function, stem)?;
            (Deferred::Bound(time, window, which), Type::Timestamp)
        } else {
            return Ok(None);
        };
        self.defer(call, &ty, span).map(Some)
    }

    fn aggregate(&mut self, ast: &Function, function: Aggregation, span: Span) -> Result<Call> {
        use Aggregation::{Avg, Count, Max, Min, Sum};
        let (arguments, distinct) = arguments(ast, true)?;
        let level = if ast.over.is_some() { Level::Aggregates } else { Level::Clock };
        let mut argument = arguments.first().map(|it| self.located(it, level)).transpose()?;
        let filter = self.condition(ast.filter.as_deref(), level)?;
        // COUNT(1) is COUNT(*).
        argument.take_if(|it| function == Count && !distinct && it.expr.as_integer().is_some());
        let ty = match (function, argument.as_ref().map_or(&Type::Null, |it| &it.expr.ty)) {
            (Count, _) => Type::BigInt,
            (Sum, Type::Decimal(_, scale)) => Type::Decimal(38, *scale),
            (Avg, Type::Decimal(_, scale)) => Type::Decimal(38, (*scale).max(6)),
            (Sum | Avg, ty @ (Type::Int | Type::BigInt | Type::Double)) => ty.clone(),
            (Sum | Avg, ty) => {
                return fail(span, format!("{} takes a number, found {ty}", name_of(ast)));
            }
            (Min | Max, ty @ (Type::Array(_) | Type::Row(_))) => {
                return fail(span, format!("{} takes a scalar, found {ty}", name_of(ast)));
            }
            (Min | Max, ty) => ty.clone(),
        };
        let mut add = |operand: Located| match ast.over {
            Some(_) => self.over_operand(operand, span),
            None => self.operand(operand.expr, span),
        };
        Ok(Call {
            function,
            argument: argument.map(&mut add).transpose()?,
            distinct: distinct && !matches!(function, Min | Max),
            filter: filter.map(add).transpose()?,
            ty,
        })
    }

    fn over_call(&mut self, function: &Function, span: Span) -> Result<(OverCall, Type)> {
        let name = name_of(function);
        if let Some((_, aggregation)) = AGGREGATES.iter().find(|(it, _)| *it == name) {
            let call = self.aggregate(function, *aggregation, span)?;
            return Ok((OverCall::Aggregate(call.clone()), call.ty));
        }
        let arguments = arguments(function, false)?.0;
        match (name.as_str(), arguments.len()) {
            ("ROW_NUMBER", 0) => return Ok((OverCall::RowNumber, Type::BigInt)),
            ("ROW_NUMBER", _) => return fail(span, "ROW_NUMBER takes no arguments"),
            ("LAG" | "LEAD", 1..=3) => {}
            ("LAG" | "LEAD", _) => {
                return fail(span, format!("expected {name}(value [, offset [, default]])"));
            }
            _ => {
                let names = [&AGGREGATES.map(|(name, _)| name)[..], &ONLY_OVER].concat();
                let message =
                    format!("expected one of {} before OVER, found {name}", names.join(", "));
                return fail(span, message + &suggest(&name, names));
            }
        }
        let mut value = self.located(arguments[0], Level::Aggregates)?;
        let offset = arguments.get(1).map_or(Ok(1), |ast| self.rows(ast, MAX_OFFSET))?;
        let mut default = Value::Null;
        if let Some(ast) = arguments.get(2) {
            let expr = self.bind(ast, Level::Columns)?;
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
        Ok(match name.as_str() {
            "LAG" => (OverCall::Lag { column, offset, default }, ty),
            _ => (OverCall::Lead { column, offset, default }, ty),
        })
    }

    fn rows(&mut self, ast: &ast::Expr, most: i64) -> Result<u64> {
        let expr = self.bind(ast, Level::Columns)?;
        match (expr.as_integer(), expr.ty) {
            (Some(rows @ 0..), Type::Int | Type::BigInt) if rows <= most => Ok(rows.unsigned_abs()),
            _ => {
                fail(position(ast), format!("expected a constant number of rows from 0 to {most}"))
            }
        }
    }

    fn over(&mut self, window: &WindowType, call: &OverCall, span: Span) -> Result<Over> {
        let (mut specs, mut base) = match window {
            WindowType::WindowSpec(spec) => (vec![spec], spec.window_name.as_ref()),
            WindowType::NamedWindow(name) => (Vec::new(), Some(name)),
        };
        let mut known = self.windows;
        while let Some(name) = base {
            let Some(index) = known.iter().rposition(|it| it.name.value == name.value) else {
                return unknown("window", name, known.iter().map(|it| it.name.value.as_str()));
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
                self.located(ast, Level::Aggregates).and_then(|it| self.over_operand(it, span))
            };
            for ast in &spec.partition_by {
                partition.push(operand(ast)?);
            }
            for key in &spec.order_by {
                order.push(sort_key(key, operand(&key.expr)?));
            }
            frame = frame.or(spec.window_frame.as_ref());
        }
        if order.is_empty() {
            return fail(span, "expected ORDER BY in OVER");
        }
        let frame = frame.map_or(Ok(Frame::Range(None)), |frame| self.frame(frame, span))?;
        // By the standard, a frame applies only to aggregates.
        let frame = if matches!(call, OverCall::Aggregate(_)) { frame } else { Frame::Rows(None) };
        Ok(Over { partition, order, frame })
    }

    fn frame(&mut self, frame: &WindowFrame, span: Span) -> Result<Frame> {
        use WindowFrameBound::{CurrentRow, Preceding};
        use WindowFrameUnits::{Range, Rows};
        Ok(
            match (frame.units, &frame.start_bound, frame.end_bound.as_ref().unwrap_or(&CurrentRow))
            {
                (Rows, CurrentRow, CurrentRow) => Frame::Rows(Some(0)),
                (Range, CurrentRow, CurrentRow) => Frame::Range(Some(0)),
                (Rows, Preceding(rows), CurrentRow) => Frame::Rows(
                    rows.as_ref().map(|ast| self.rows(ast, i32::MAX.into())).transpose()?,
                ),
                (Range, Preceding(range), CurrentRow) => {
                    Frame::Range(range.as_ref().map(|ast| self.interval(ast, 0)).transpose()?)
                }
                _ => {
                    return fail(
                        span,
                        "expected ROWS or RANGE BETWEEN .. PRECEDING AND CURRENT ROW",
                    );
                }
            },
        )
    }

    /// The time and window of a key such as `TUMBLE(ts, INTERVAL '1' HOUR)`, Flink's older syntax.
    pub(super) fn group_window(&mut self, key: &ast::Expr) -> Result<Option<(Expr, Window)>> {
        let ast::Expr::Function(function @ Function { over: None, .. }) = key else {
            return Ok(None);
        };
        let name = name_of(function);
        GROUP_WINDOWS
            .contains(&name.as_str())
            .then(|| self.time_and_window(function, &name))
            .transpose()
    }

    fn time_and_window(&mut self, function: &Function, kind: &str) -> Result<(Expr, Window)> {
        let span = function.name.span();
        let arguments = arguments(function, false)?.0;
        let (count, usage) =
            if kind == "HOP" { (3, "time, slide, size") } else { (2, "time, interval") };
        if arguments.len() != count {
            return fail(span, format!("expected {}({usage})", name_of(function)));
        }
        let time = self.bind(arguments[0], Level::Clock)?;
        Ok((time, self.window(&Ident::with_span(span, kind), &arguments[1..])?))
    }

    /// The window of a function with these intervals, whose number was checked.
    pub(super) fn window(&mut self, function: &Ident, intervals: &[&ast::Expr]) -> Result<Window> {
        let kind = function.value.to_uppercase();
        let last = usize::from(kind == "HOP" || kind == "CUMULATE");
        let step = self.interval(intervals[0], 1)?;
        let size = self.interval(intervals[last], 1)?;
        let offset = intervals.get(last + 1).map_or(Ok(0), |ast| self.interval(ast, i64::MIN))?;
        if size > step * MAX_OVERLAP {
            return fail(
                function.span,
                format!("a row would be in more than {MAX_OVERLAP} windows"),
            );
        }
        Ok(match kind.as_str() {
            "TUMBLE" => Window::Tumble { size, offset },
            "HOP" => Window::Hop { slide: step, size, offset },
            "SESSION" => Window::Session { gap: size },
            _ if size % step == 0 => Window::Cumulate { step, size, offset },
            _ => {
                return fail(
                    position(intervals[last]),
                    "expected a size that is a multiple of the step",
                );
            }
        })
    }
}
