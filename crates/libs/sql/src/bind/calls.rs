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
    match first_clause(function) {
        Some(clause) => {
            fail(function.name.span(), format!("{} does not support {clause}", name_of(function)))
        }
        None => operands(function),
    }
}

/// The text that names a clause of the call, if it has any.
fn first_clause(function: &Function) -> Option<String> {
    let list = if let FunctionArguments::List(list) = &function.args { Some(list) } else { None };
    if let Some(clause) = list.and_then(|list| list.clauses.first()) {
        Some(clause.to_string())
    } else if let Some(nulls) = function.null_treatment {
        Some(nulls.to_string())
    } else if let Some(duplicates) = list.and_then(|list| list.duplicate_treatment) {
        Some(duplicates.to_string())
    } else if !function.within_group.is_empty() {
        Some("WITHIN GROUP".into())
    } else if function.filter.is_some() {
        Some("FILTER".into())
    } else {
        None
    }
}

/// The error for a window function without OVER.
fn missing_over(function: &Function, name: &str, span: Span) -> Result<Expr> {
    if function.within_group.is_empty() {
        fail(span, format!("expected OVER after {name}(..)"))
    } else {
        fail(span, format!("{name} with WITHIN GROUP is not supported; use COUNT with FILTER"))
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

    /// Binds a call. Returns `None` for a scalar function, which the caller binds.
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
            _ if WINDOW_FUNCTIONS.contains(&name.as_str()) => missing_over(function, &name, span),
            "EXISTS" => self.exists(&arguments(function)?, span),
            "GROUPING" | "GROUPING_ID" | "GROUP_ID" => {
                self.grouping(&name, &arguments(function)?, span)
            }
            "PROCTIME" => self.proctime(function, span),
            // With arguments, it converts a text and does not read the clock.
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
            _ if GROUP_WINDOWS.contains(&stem) => self.group_window_bound(function, stem, suffix),
            _ => return Ok(None),
        }
        .map(Some)
    }

    fn proctime(&mut self, function: &Function, span: Span) -> Result<Expr> {
        self.needs(Level::Clock, "PROCTIME()", "a SELECT or as a whole column of a source", span)?;
        if !arguments(function)?.is_empty() || self.input.plan.updating {
            let message = "PROCTIME() takes no arguments, and needs an input that only inserts";
            return fail(span, message);
        }
        self.found.clock.get_or_insert(span);
        Ok(column(self.input.names.len(), &Type::Timestamp))
    }

    /// A call such as `TUMBLE_START(..)`, whose name has the parts `kind` and `suffix`.
    fn group_window_bound(
        &mut self,
        function: &Function,
        kind: &str,
        suffix: &str,
    ) -> Result<Expr> {
        let span = function.name.span();
        let bound = match suffix {
            "START" => WindowColumn::Start,
            "END" => WindowColumn::End,
            "ROWTIME" | "PROCTIME" => WindowColumn::Time,
            _ => return fail(span, format!("expected {kind}_START, {kind}_END or {kind}_ROWTIME")),
        };
        self.needs(Level::Aggregates, &name_of(function), AFTER_GROUPING, span)?;
        let (time, window) = self.time_and_window(function, kind)?;
        self.defer(Deferred::Bound(time, window, bound), &Type::Timestamp, span)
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
        let has_step = kind == "HOP" || kind == "CUMULATE";
        let from_size = if has_step { &intervals[1..] } else { intervals };
        let step = self.interval(intervals[0], 1)?;
        let size = self.interval(from_size[0], 1)?;
        // An offset may follow the size, and may be negative.
        let offset = match from_size.get(1) {
            Some(offset) => self.interval(offset, i64::MIN)?,
            None => 0,
        };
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
                    position(from_size[0]),
                    "expected a size that is a multiple of the step",
                );
            }
        })
    }
}
