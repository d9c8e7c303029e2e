//! Binds the expressions of one SELECT against its input.
//!
//! The result of an aggregate or of an OVER call is not a column of that input. It stands in the
//! expression as a column from `DEFERRED` on, until its operator is planned.

use std::collections::BTreeMap;

use sqlparser::ast::{self, Ident, OrderByExpr, OrderBySort};
use sqlparser::tokenizer::Span;

use super::relation::{Budget, Relation, check_width};
use crate::error::{Result, fail};
use crate::expr::{self, Expr, position};
use crate::parse::query::NamedWindow;
use crate::plan::{Call, Frame, OverCall, SortKey, Window};
use crate::rewrite::build::intern;
use crate::rewrite::scalar::{MAX_DURATION, column};
use crate::value::Type;

pub(super) const DEFERRED: usize = 1 << 20;

#[derive(PartialEq)]
pub(super) enum Deferred {
    /// Its columns are positions in `Scope::operands`.
    Aggregate(Call),
    /// TUMBLE_START or the like: the time, the window, and which of its three columns is meant.
    Bound(Expr, Window, usize),
    /// Its columns are positions in `Scope::over_operands`.
    Over(Over, OverCall),
}

#[derive(Clone, PartialEq)]
pub(super) struct Over {
    pub(super) partition: Vec<usize>,
    pub(super) order: Vec<SortKey>,
    pub(super) frame: Frame,
}

/// What an expression may contain. Each level includes those before it.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Level {
    Columns,
    Clock,
    Aggregates,
    Over,
}

/// An expression with the positions of the columns that it names.
pub(super) struct Located {
    pub(super) expr: Expr,
    pub(super) mentions: BTreeMap<usize, Span>,
}

pub(super) struct Scope<'a> {
    pub(super) input: &'a Relation,
    pub(super) budget: &'a mut Budget,
    pub(super) windows: &'a [NamedWindow],
    /// The select list, in the clauses that see its names.
    pub(super) aliases: Vec<(String, Expr)>,
    pub(super) level: Level,
    pub(super) found: Found,
    mentions: BTreeMap<usize, Span>,
}

/// What the expressions need besides the columns of the input.
#[derive(Default)]
pub(super) struct Found {
    /// PROCTIME(), as the column after those of the input.
    pub(super) clock: Option<Span>,
    pub(super) deferred: Vec<(Deferred, Span)>,
    /// The input of the aggregation: keys, arguments and filters.
    pub(super) operands: Vec<Expr>,
    /// The arguments, partitions and sort keys of OVER calls.
    pub(super) over_operands: Vec<Located>,
}

impl<'a> Scope<'a> {
    pub(super) fn new(input: &'a Relation, budget: &'a mut Budget) -> Self {
        Self {
            input,
            budget,
            windows: &[],
            aliases: Vec::new(),
            level: Level::Columns,
            found: Found::default(),
            mentions: BTreeMap::new(),
        }
    }

    pub(super) fn located(&mut self, ast: &ast::Expr, level: Level) -> Result<Located> {
        let outer_level = std::mem::replace(&mut self.level, level);
        let outer_mentions = std::mem::take(&mut self.mentions);
        let expr = expr::bind(ast, self)?;
        self.level = outer_level;
        self.budget.spend(expr.weight(), Span::empty())?;
        Ok(Located { expr, mentions: std::mem::replace(&mut self.mentions, outer_mentions) })
    }

    pub(super) fn bind(&mut self, ast: &ast::Expr, level: Level) -> Result<Expr> {
        Ok(self.located(ast, level)?.expr)
    }

    pub(super) fn condition(
        &mut self,
        ast: Option<&ast::Expr>,
        level: Level,
    ) -> Result<Option<Located>> {
        let Some(ast) = ast else { return Ok(None) };
        let mut condition = self.located(ast, level)?;
        let ty = std::mem::replace(&mut condition.expr.ty, Type::Boolean);
        if !matches!(ty, Type::Boolean | Type::Null) {
            return fail(position(ast), format!("expected a BOOLEAN condition, found {ty}"));
        }
        Ok(Some(condition))
    }

    /// A constant interval in milliseconds, of at least `least`.
    pub(super) fn interval(&mut self, ast: &ast::Expr, least: i64) -> Result<i64> {
        let expr = self.bind(ast, Level::Columns)?;
        match expr.as_integer().filter(|_| expr.ty == Type::Interval) {
            None => {
                fail(position(ast), "expected a constant interval, such as INTERVAL '10' SECOND")
            }
            Some(millis) if !(-MAX_DURATION..=MAX_DURATION).contains(&millis) => {
                fail(position(ast), "expected an interval of at most 100000 days")
            }
            Some(millis) if millis < least => fail(position(ast), "expected a positive interval"),
            Some(millis) => Ok(millis),
        }
    }

    pub(super) fn operand(&mut self, expr: Expr, span: Span) -> Result<usize> {
        let index = intern(&mut self.found.operands, expr);
        check_width(index + 1, span).map(|()| index)
    }

    pub(super) fn over_operand(&mut self, operand: Located, span: Span) -> Result<usize> {
        let index = place(&mut self.found.over_operands, operand);
        check_width(index + 1, span).map(|()| index)
    }

    pub(super) fn defer(&mut self, call: Deferred, ty: &Type, span: Span) -> Result<Expr> {
        let deferred = &mut self.found.deferred;
        let index = deferred.iter().position(|(other, _)| *other == call).unwrap_or(deferred.len());
        if index == deferred.len() {
            deferred.push((call, span));
        }
        check_width(deferred.len(), span).map(|()| column(DEFERRED + index, ty))
    }

    fn name(&mut self, path: &[Ident]) -> Result<Expr> {
        let Ident { value, span, .. } = &path[0];
        let mut aliased =
            self.aliases.iter().filter(|(alias, _)| path.len() == 1 && alias == value);
        // In the arguments of calls, a column of the input has priority.
        let shadowed = || self.input.names.iter().any(|name| name.column == *value);
        if let Some((_, expr)) = aliased.next()
            && (self.level == Level::Over || self.level == Level::Aggregates && !shadowed())
        {
            self.budget.copy(expr, *span)?;
            if aliased.any(|(_, other)| other != expr) {
                return fail(*span, format!("the column `{value}` is ambiguous; use an alias"));
            }
            let mut calls = expr.reads().filter_map(|n| n.checked_sub(DEFERRED));
            if self.level < Level::Over
                && calls.any(|n| matches!(self.found.deferred[n].0, Deferred::Over(..)))
            {
                return fail(*span, "OVER cannot be nested; use a subquery");
            }
            return Ok(expr.clone());
        }
        let expr = self.input.resolve(path)?;
        if expr.ty.is_nested() {
            self.budget.copy(&expr, *span)?;
        }
        self.mentions.extend(expr.reads().map(|index| (index, *span)));
        Ok(expr)
    }
}

impl expr::Scope for Scope<'_> {
    fn resolve(&mut self, ast: &ast::Expr) -> Result<Option<Expr>> {
        self.budget.spend(expr::cost(ast), Span::empty())?;
        match ast {
            ast::Expr::Identifier(name) => self.name(std::slice::from_ref(name)).map(Some),
            ast::Expr::CompoundIdentifier(path) => self.name(path).map(Some),
            ast::Expr::Function(function) => self.function(function),
            _ => Ok(None),
        }
    }
}

/// The position of an expression in `list`, to which it is added if it is missing.
pub(super) fn place(list: &mut Vec<Located>, item: Located) -> usize {
    list.iter().position(|other| other.expr == item.expr).unwrap_or_else(|| {
        list.push(item);
        list.len() - 1
    })
}

pub(super) fn sort_key(key: &OrderByExpr, column: usize) -> SortKey {
    let descending = key.options.sort == Some(OrderBySort::Desc);
    SortKey { column, descending, nulls_first: key.options.nulls_first.unwrap_or(!descending) }
}
