//! Checks the calls that are not scalar, and those of the clock and of windows.

use sqlparser::ast::{
    self, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Spanned,
};
use sqlparser::tokenizer::Span;

use super::scope::{Attached, Deferred, Level, Scope, WindowColumn};
use crate::error::{Result, fail};
use crate::expr::{AGGREGATES, Expr, WINDOW_FUNCTIONS, position};
use crate::plan::{Stamp, Window};
use crate::rewrite::scalar::{call, column, literal};
use crate::value::{Type, Value};

/// The windows that one row is in.
const MAX_OVERLAP: i64 = 10_000;

const GROUP_WINDOWS: [&str; 3] = ["TUMBLE", "HOP", "SESSION"];

pub(super) const AFTER_GROUPING: &str = "the select list, HAVING and ORDER BY";

pub(super) fn is_proctime(ast: &ast::Expr) -> bool {
    matches!(ast, ast::Expr::Function(call) if call.to_string().eq_ignore_ascii_case("PROCTIME()"))
}

pub(super) fn name_of(function: &Function) -> String {
    match &function.name.0[..] {
        [ast::ObjectNamePart::Identifier(name)] => name.value.to_uppercase(),
        _ => function.name.to_string(),
    }
}

/// The arguments of a call without its clauses; none for `COUNT(*)`.
pub(super) fn operands(function: &Function) -> Result<Vec<&ast::Expr>> {
    let name = name_of(function);
    let refuse = |what: &str| fail(function.name.span(), format!("{name} does not support {what}"));
    let list = match &function.args {
        FunctionArguments::List(list) => list,
        FunctionArguments::None => return Ok(Vec::new()),
        FunctionArguments::Subquery(_) => return refuse("these arguments"),
    };
    let mut found = Vec::new();
    for argument in &list.args {
        match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => found.push(expr),
            FunctionArg::Unnamed(FunctionArgExpr::Wildcard)
                if name == "COUNT"
                    && list.args.len() == 1
                    && list.duplicate_treatment.is_none() => {}
            other => return refuse(&format!("the argument `{other}`")),
        }
    }
    Ok(found)
}

/// The arguments of a call that takes no clauses.
pub(super) fn arguments(function: &Function) -> Result<Vec<&ast::Expr>> {
    let list = if let FunctionArguments::List(list) = &function.args { Some(list) } else { None };
    let clause = (list.and_then(|list| list.clauses.first()).map(ToString::to_string))
        .or(function.null_treatment.map(|nulls| nulls.to_string()))
        .or(list.and_then(|list| list.duplicate_treatment).map(|treatment| treatment.to_string()))
        .or(function.within_group.first().map(|_| "WITHIN GROUP".into()))
        .or(function.filter.as_ref().map(|_| "FILTER".into()));
    match clause {
        Some(clause) => {
            fail(function.name.span(), format!("{} does not support {clause}", name_of(function)))
        }
        None => operands(function),
    }
}

impl Scope<'_> {
    pub(super) fn needs(&self, least: Level, what: &str, clauses: &str, span: Span) -> Result<()> {
        if self.level < least {
            let message = format!("{what} is not allowed here, only in {clauses}; use a subquery");
            return fail(span, message);
        }
        Ok(())
    }

    /// None for a scalar function.
    pub(super) fn function(&mut self, function: &Function) -> Result<Option<Expr>> {
        let name = name_of(function);
        let span = function.name.span();
        let (stem, suffix) = name.split_once('_').unwrap_or((&name, ""));
        if function.over.is_some() {
            self.needs(Level::Over, "OVER", "the select list, QUALIFY and ORDER BY", span)?;
        }
        match name.as_str() {
            _ if AGGREGATES.contains(&name.as_str()) => self.aggregate(function, &name, span),
            _ if function.over.is_some() => self.window_function(function, &name, span),
            _ if WINDOW_FUNCTIONS.contains(&name.as_str()) && !function.within_group.is_empty() => {
                fail(
                    span,
                    format!("{name} with WITHIN GROUP is not supported; use COUNT with FILTER"),
                )
            }
            _ if WINDOW_FUNCTIONS.contains(&name.as_str()) => {
                fail(span, format!("expected OVER after {name}(..)"))
            }
            "EXISTS" => self.exists(&arguments(function)?, span),
            "GROUPING" | "GROUPING_ID" | "GROUP_ID" => {
                self.grouping(&name, &arguments(function)?, span)
            }
            "PROCTIME" => {
                self.needs(
                    Level::Clock,
                    "PROCTIME()",
                    "a SELECT or as a whole column of a source",
                    span,
                )?;
                if !arguments(function)?.is_empty() || self.input.plan.updating {
                    let message =
                        "PROCTIME() takes no arguments, and needs an input that only inserts";
                    return fail(span, message);
                }
                self.found.clock.get_or_insert(span);
                Ok(column(self.input.names.len(), &Type::Timestamp))
            }
            "UNIX_TIMESTAMP" if !operands(function).is_ok_and(|list| list.is_empty()) => {
                return Ok(None);
            }
            "NOW"
            | "CURRENT_TIMESTAMP"
            | "CURRENT_ROW_TIMESTAMP"
            | "LOCALTIMESTAMP"
            | "CURRENT_DATE"
            | "CURRENT_TIME"
            | "LOCALTIME"
            | "UNIX_TIMESTAMP" => self.clock(function, &name, span),
            "CURRENT_WATERMARK" => self.watermark(&arguments(function)?, span),
            _ if GROUP_WINDOWS.contains(&stem) => {
                let which = match suffix {
                    "START" => WindowColumn::Start,
                    "END" => WindowColumn::End,
                    "ROWTIME" | "PROCTIME" => WindowColumn::Time,
                    _ => {
                        let message =
                            format!("expected {stem}_START, {stem}_END or {stem}_ROWTIME");
                        return fail(span, message);
                    }
                };
                self.needs(Level::Aggregates, &name, AFTER_GROUPING, span)?;
                let (time, window) = self.time_and_window(function, stem)?;
                self.defer(Deferred::Bound(time, window, which), &Type::Timestamp, span)
            }
            _ => return Ok(None),
        }
        .map(Some)
    }

    /// NOW() and its relatives.
    fn clock(&mut self, function: &Function, name: &str, span: Span) -> Result<Expr> {
        if arguments(function)?.iter().any(|precision| precision.to_string() != "3") {
            return fail(
                span,
                format!("{name} has milliseconds, and takes no other precision; use CAST"),
            );
        }
        let now = if let Some(now) = &self.now {
            now.clone()
        } else {
            self.needs(Level::Clock, name, "the clauses of a SELECT other than FROM", span)?;
            self.attach(Attached::Stamp(Stamp::LogTime), &Type::Timestamp, span)?
        };
        match name {
            "CURRENT_DATE" => now.cast(&Type::Date),
            "CURRENT_TIME" | "LOCALTIME" => now.cast(&Type::Time(0)),
            "UNIX_TIMESTAMP" => {
                Ok(call("EXTRACT", [literal(Value::String("EPOCH".into()), Type::String), now]))
            }
            _ => Ok(now),
        }
        .or_else(|message| fail(span, message))
    }

    fn watermark(&mut self, arguments: &[&ast::Expr], span: Span) -> Result<Expr> {
        self.needs(Level::Clock, "CURRENT_WATERMARK", "a SELECT", span)?;
        let time = match arguments {
            [time] => self.bind(time, Level::Columns)?.as_column(),
            _ => None,
        };
        let roles = self.input.plan.roles();
        if !time.and_then(|time| roles.get(time)).is_some_and(|role| role.is_event_time()) {
            return fail(span, "CURRENT_WATERMARK takes a column with a WATERMARK, or window_time");
        }
        self.attach(Attached::Stamp(Stamp::Watermark), &Type::Timestamp, span)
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
        let arguments = arguments(function)?;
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
        // HOP and CUMULATE have a step before their size. For the others, one interval is both.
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
