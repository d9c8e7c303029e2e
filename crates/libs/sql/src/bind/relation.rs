//! A plan with the names under which a query sees its columns, and the limits of its size.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sqlparser::ast::Ident;
use sqlparser::tokenizer::Span;

use crate::error::{Result, SqlError, SqlErrorKind, fail, suggest};
use crate::expr::{Expr, ExprKind, FROM_NUMBER, Input, Parameters};
use crate::pace::Pace;
use crate::parse::query::Alias;
use crate::plan::{Plan, Step};
use crate::rewrite::scalar::call;
use crate::source::METADATA;
use crate::value::{Column, Type, Value};

/// The columns of one table, and the keys and calls of one SELECT.
const MAX_COLUMNS: usize = 512;
const MAX_OPERATORS: usize = 256;
/// The columns and expression nodes of all intermediate plans of a statement together.
const MAX_WORK: usize = 250_000;
/// Types are shared, so that the fields of a ROW cost only time.
const FIELDS_PER_NODE: usize = 4;
/// The memory of one unit of work in bytes, and its time in steps.
const WORK_BYTES: usize = 128;
const WORK_STEPS: u64 = 16;

/// Bounds the time and memory of planning, since names let a short text stand for a large plan.
pub(super) struct Budget {
    /// Whether the query ends. It may then wait for the end of its input.
    pub(super) ends: bool,
    /// When the query begins, if that is known.
    pub(super) now: Option<i64>,
    pub(super) parameters: Parameters,
    spent: usize,
    pace: Pace,
    /// The memory of the catalog.
    held_bytes: usize,
}

impl Budget {
    pub(super) const fn new(pace: Pace, held_bytes: usize, now: Option<i64>) -> Self {
        Self { ends: true, now, parameters: Parameters::none(), spent: 0, pace, held_bytes }
    }

    /// Counts the nodes of an expression and the fields in their types.
    pub(super) fn copy(&mut self, expr: &Expr, span: Span) -> Result<()> {
        let fields: usize = expr.parts().map(|part| fields(&part.ty)).sum();
        self.spend(expr.weight() + fields / FIELDS_PER_NODE, span)
    }

    pub(super) fn spend(&mut self, work: usize, span: Span) -> Result<()> {
        self.spent += work;
        let bytes = self.held_bytes + self.spent * WORK_BYTES;
        if self.spent > MAX_WORK {
            return fail(span, "the query is too large with its views expanded; split it");
        } else if !self.pace.report(work as u64 * WORK_STEPS, bytes) {
            return fail(span, "planning was interrupted");
        }
        Ok(())
    }

    pub(super) fn charge(&mut self, plan: &Plan, span: Span) -> Result<()> {
        for (index, operator) in plan.operators().enumerate() {
            if index == MAX_OPERATORS {
                return fail(span, format!("the query has more than {MAX_OPERATORS} operators"));
            }
            let (exprs, rows) = match &operator.step {
                Step::Project(exprs) | Step::Slide(exprs, _) => (&exprs[..], 1),
                Step::Scan { source, .. } => (&source.computed[..], 1),
                Step::Filter(expr) | Step::Join { condition: Some(expr), .. } => {
                    (std::slice::from_ref(expr), 1)
                }
                Step::Match(pattern) => {
                    self.spend(pattern.weight(), span)?;
                    (&pattern.exprs[..], 1)
                }
                Step::Values(rows) => (&[][..], rows.len()),
                _ => (&[][..], 1),
            };
            self.spend(1 + rows * operator.columns.len(), span)?;
            for column in &operator.columns {
                self.spend(fields(&column.ty) / FIELDS_PER_NODE, span)?;
            }
            exprs.iter().try_for_each(|expr| self.copy(expr, span))?;
        }
        Ok(())
    }
}

/// The fields in a type, at all levels.
fn fields(ty: &Type) -> usize {
    match ty {
        Type::Array(element) => fields(element),
        Type::Map(types, _) => 1 + fields(&types.0) + fields(&types.1),
        Type::Row(columns) => columns.iter().map(|column| 1 + fields(&column.ty)).sum(),
        _ => 0,
    }
}

pub(super) fn check_width(columns: usize, span: Span) -> Result<()> {
    if columns > MAX_COLUMNS {
        return fail(span, format!("expected at most {MAX_COLUMNS} columns"));
    }
    Ok(())
}

#[derive(Clone)]
pub(super) struct Name {
    pub(super) table: Option<String>,
    pub(super) column: String,
    /// USING has replaced the column, so that it needs the name of its table.
    pub(super) hidden: bool,
    /// Hidden metadata that its source does not declare. It is found if no other column has its name.
    pub(super) implicit: bool,
    /// The text of the expression, if the query did not name the column.
    pub(super) title: Option<Arc<str>>,
}

impl Name {
    pub(super) fn new(column: impl Into<String>) -> Self {
        Self { table: None, column: column.into(), hidden: false, implicit: false, title: None }
    }

    pub(super) fn is_in(&self, table: Option<&Ident>) -> bool {
        table.map_or(!self.hidden, |table| self.table.as_ref() == Some(&table.value))
    }
}

#[derive(Clone)]
pub(super) struct Relation {
    pub(super) plan: Plan,
    /// The first columns of the plan; any others only serve ORDER BY.
    pub(super) names: Vec<Name>,
}

impl Relation {
    /// One row without columns: the input of a SELECT without FROM.
    pub(super) fn unit() -> Self {
        Self { plan: Plan::leaf(Step::Values(vec![Vec::new()]), Vec::new()), names: Vec::new() }
    }

    /// The columns, with a number appended to a repeated name, as in Flink.
    pub(super) fn columns(&self) -> Vec<Column> {
        let mut taken = BTreeSet::new();
        let mut numbers = BTreeMap::new();
        let unique = |(Name { column: stem, .. }, Column { ty, .. }): (&Name, &Column)| {
            let mut name = stem.clone();
            while !taken.insert(name.clone()) {
                let number = numbers.entry(stem.clone()).and_modify(|n| *n += 1).or_insert(0);
                name = format!("{stem}{number}");
            }
            Column { name, ty: ty.clone() }
        };
        self.names.iter().zip(&self.plan.columns).map(unique).collect()
    }

    /// The columns without the implicit ones, which are last.
    pub(super) fn declared_columns(&self) -> Vec<Column> {
        let mut columns = self.columns();
        columns.truncate(self.names.iter().filter(|name| !name.implicit).count());
        columns
    }

    pub(super) fn rename(&mut self, Alias { name: table, columns }: &Alias) -> Result<()> {
        let visible: Vec<_> = self.names.iter_mut().filter(|name| !name.hidden).collect();
        if !columns.is_empty() && columns.len() != visible.len() {
            let message =
                format!("expected {} column names, found {}", visible.len(), columns.len());
            return fail(columns[0].span, message);
        }
        for (name, column) in visible.into_iter().zip(columns) {
            *name = Name::new(&column.value);
        }
        for name in &mut self.names {
            name.table = (!name.hidden || name.implicit).then(|| table.value.clone());
        }
        Ok(())
    }

    pub(super) fn find(&self, table: Option<&Ident>, column: &Ident) -> Result<usize> {
        let name = &column.value;
        let is_taken = self.names.iter().any(|known| known.is_in(table) && known.column == *name);
        let is_visible =
            |known: &Name| known.is_in(table) || known.implicit && table.is_none() && !is_taken;
        let visible = || self.names.iter().enumerate().filter(|(_, known)| is_visible(known));
        let mut found = visible().filter(|(_, known)| known.column == *name);
        match (found.next(), found.next()) {
            (Some((index, _)), None) => Ok(index),
            (Some((_, first)), Some((_, second))) => {
                let advice = match (&first.table, &second.table) {
                    (Some(a), Some(b)) if a != b => format!("write `{a}.{name}` or `{b}.{name}`"),
                    _ => "use an alias".into(),
                };
                fail(column.span, format!("the column `{name}` is ambiguous; {advice}"))
            }
            _ => unknown("column", column, visible().map(|(_, known)| known.column.as_str())),
        }
    }

    /// Whether a path begins with one of its columns, or with one of its tables.
    pub(super) fn knows(&self, path: &[Ident]) -> bool {
        self.names.iter().any(|known| !known.hidden && known.column == path[0].value)
            || path.len() > 1 && self.tables().any(|table| table == path[0].value)
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &str> {
        self.names.iter().filter_map(|name| name.table.as_deref())
    }

    /// Resolves `[table.]column[.field]...`.
    pub(super) fn resolve(&self, path: &[Ident]) -> Result<Expr> {
        let first = &path[0];
        let is_table = path.len() > 1 && self.tables().any(|table| table == first.value);
        let has = |table, column: &Ident| {
            self.names.iter().any(|known| known.is_in(table) && known.column == column.value)
        };
        let (index, fields) = if is_table && (has(Some(first), &path[1]) || !has(None, first)) {
            (self.find(Some(first), &path[1])?, &path[2..])
        } else if path.len() == 1 || has(None, first) {
            (self.find(None, first)?, &path[1..])
        } else {
            let columns = self.names.iter().map(|known| known.column.as_str());
            return unknown("table or column", first, self.tables().chain(columns));
        };
        fields.iter().try_fold(self.plan.column(index), |expr, field| {
            let Type::Row(columns) = &expr.ty else {
                return fail(
                    field.span,
                    format!("expected a ROW before `{field}`, found {}", expr.ty),
                );
            };
            match columns.iter().position(|column| column.name == field.value) {
                Some(index) => Ok(expr.field(index)),
                None => unknown("field", field, columns.iter().map(|column| column.name.as_str())),
            }
        })
    }
}

/// The error for a name that is not among the candidates: it proposes the nearest, or the first few.
pub(super) fn unknown<'a, T>(
    what: &str,
    name: &Ident,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Result<T> {
    if what == "column" && name.quote_style.is_none() && name.value.eq_ignore_ascii_case("ALL") {
        return fail(
            name.span,
            "GROUP BY ALL and ORDER BY ALL are not supported; list the columns",
        );
    }
    let candidates: Vec<_> = candidates.into_iter().collect();
    let mut hint = suggest(&name.value, candidates.iter().copied());
    let metadata = if hint.is_empty() && what == "column" { metadata_hint(name) } else { None };
    if hint.is_empty() {
        hint = list_candidates(candidates);
    }
    hint.extend(metadata);
    let message = format!("unknown {what} `{}`{hint}", name.value);
    let kind = match (0..).zip(METADATA).find(|(_, (key, _))| *key == name.value) {
        _ if what != "column" => SqlErrorKind::Other,
        Some((index, _)) => SqlErrorKind::UnknownMetadata { index },
        None => SqlErrorKind::UnknownColumn,
    };
    let is_column = matches!(what, "column" | "table or column");
    let unknown_column = if is_column { Some(name.value.as_str().into()) } else { None };
    Err(SqlError { unknown_column, kind, ..SqlError::at(name.span, message) })
}

/// The error for a source or view that is not among the candidates.
pub(super) fn unknown_relation(name: &Ident, candidates: Vec<&str>) -> SqlError {
    let mut hint = suggest(&name.value, candidates.iter().copied());
    let kind = if hint.is_empty() {
        hint = list_candidates(candidates);
        SqlErrorKind::UnknownRelation { list_bytes: hint.len() as u32 }
    } else {
        SqlErrorKind::MisspeltRelation
    };
    let message = format!("unknown source or view `{}`{hint}", name.value);
    let missing = Some(name.value.as_str().into());
    SqlError { missing, kind, ..SqlError::at(name.span, message) }
}

/// The end of a message that lists the first few candidates; empty if there are none.
fn list_candidates(mut candidates: Vec<&str>) -> String {
    const LISTED: usize = 8;
    if candidates.is_empty() {
        return String::new();
    }
    candidates.dedup();
    let more = if candidates.len() > LISTED { ", ..." } else { "" };
    candidates.truncate(LISTED);
    format!("; expected one of `{}`{more}", candidates.join("`, `"))
}

/// How to read the metadata of events that a name seems to mean.
fn metadata_hint(name: &Ident) -> Option<String> {
    let near = suggest(&name.value, METADATA.map(|(key, _)| key));
    let (key, _) = METADATA.iter().find(|(key, _)| near.contains(&format!("`{key}`")))?;
    Some(format!("; for the event's own, select `{key}` directly from its source"))
}

/// The plan with a watermark that applies to the column `time`, as `operator` needs it. In a query that
/// ends, that may be any TIMESTAMP; its rows with NULL are then left out.
pub(super) fn timed(
    plan: Plan,
    time: usize,
    operator: &str,
    span: Span,
    budget: &Budget,
) -> Result<Plan> {
    match check_time(&plan, time, operator, span) {
        Ok(()) => Ok(plan.driven_by(time)),
        Err(error) if !budget.ends => Err(error),
        Err(_) if plan.columns[time].ty.is_millis() => {
            let is_known = call("IS NOT NULL", [plan.column(time)]);
            Ok(plan.filter(Some(is_known)).then(Step::Settle { time }))
        }
        Err(_) => {
            let ty = &plan.columns[time].ty;
            let instead = if ty.is_number() { FROM_NUMBER } else { "CAST" };
            fail(span, format!("{operator} needs a TIMESTAMP(3), found {ty}; use {instead}"))
        }
    }
}

/// As [`timed`], for windows. They need only the milliseconds of a DATE or a finer TIMESTAMP, which may
/// therefore be appended. Also returns the column to use.
pub(super) fn windowed(
    plan: Plan,
    time: usize,
    span: Span,
    budget: &Budget,
) -> Result<(Plan, usize)> {
    let Column { ty, .. } = &plan.columns[time];
    let (plan, time) = match plan.column(time).cast(&Type::Timestamp) {
        Ok(millis) if budget.ends && ty.has_date() && !ty.is_millis() => {
            let width = plan.columns.len();
            (plan.append(millis), width)
        }
        _ => (plan, time),
    };
    Ok((timed(plan, time, "a window", span, budget)?, time))
}

/// Checks that a column can serve as the time of `operator`.
pub(super) fn check_time(plan: &Plan, time: usize, operator: &str, span: Span) -> Result<()> {
    if plan.slides() && !plan.roles()[time].is_time() {
        let message = format!(
            "{operator} needs a time attribute, which a filter on the current time does not keep; \
             filter afterwards, or compare with a column of the source that is PROCTIME()"
        );
        return Err(SqlError::needs_time_attribute(span, message));
    }
    if plan.updating {
        return fail(
            span,
            format!("{operator} needs an input that only inserts, but this one updates"),
        );
    }
    if plan.roles()[time].is_time() {
        return Ok(());
    }
    let mut message = format!(
        "{operator} needs a time attribute: a column with a WATERMARK, window_time or PROCTIME()"
    );
    if plan.columns[time].ty.is_millis() && !plan.inputs.is_empty() {
        message += "; such a column becomes a plain timestamp after a computation, a regular join, GROUP BY or LEAD, and beside PROCTIME()";
    }
    Err(SqlError::needs_time_attribute(span, message))
}

/// The value of an expression without columns, converted to `ty`.
pub(super) fn constant(expr: Expr, ty: &Type, span: Span) -> Result<Value> {
    if expr.reads().next().is_some() {
        return fail(span, "expected a constant");
    }
    let expr = expr.cast(ty).or_else(|message| fail(span, message))?;
    if let ExprKind::Literal(value) = expr.kind {
        return Ok(value);
    }
    // A constant is folded unless it fails or is large.
    match expr.eval(&Input::new(&[], MAX_WORK as u64)) {
        Ok(_) => fail(span, "a computed constant has at most 1 KiB; compute it in a select list"),
        Err(error) => fail(span, error.to_string()),
    }
}
