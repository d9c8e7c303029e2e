//! Binds the expressions of one SELECT against its input.
//!
//! The result of an aggregate, an OVER call or a subquery is not a column of that input. It stands in the
//! expression as a column from `DEFERRED` on, until its operator is planned.

use std::collections::BTreeMap;

use sqlparser::ast::{self, Ident, OrderByExpr, OrderBySort};
use sqlparser::tokenizer::Span;

use super::relation::{Budget, Relation, check_width};
use crate::error::{Result, fail};
use crate::expr::{self, Expr, position};
use crate::parse::query::NamedWindow;
use crate::plan::{Call, Extent, JoinKind, OverCall, Plan, SortKey, Stamp, Window};
use crate::rewrite::build::intern;
use crate::rewrite::scalar::{MAX_DURATION, column, integer};
use crate::value::Type;

pub(super) const DEFERRED: usize = 1 << 20;
/// From here on, the columns of a subquery's result.
pub(super) const INNER: usize = 1 << 21;
/// In a subquery, this is added to the numbers of the enclosing query.
pub(super) const OUTER: usize = 1 << 22;

/// The columns that deferred calls, and those of enclosing queries, have become.
pub(super) type Places = BTreeMap<usize, usize>;

pub(super) fn relocate(expr: &mut Expr, places: &Places) {
    expr.renumber(|n| *places.get(&n).unwrap_or(&n));
}

/// The queries around a subquery, from the inside.
#[derive(Clone, Copy)]
pub(super) struct Outer<'a> {
    pub(super) input: &'a Relation,
    /// The rows of the input that need the subquery, or more.
    pub(super) rows: &'a Plan,
    pub(super) parent: Option<&'a Self>,
    /// Whether the result will be grouped or limited for each outer row.
    pub(super) keyed: bool,
}

/// A subquery, for all rows of the enclosing query at once.
pub(super) struct Subplan {
    pub(super) id: usize,
    pub(super) plan: Plan,
    /// The number of selected columns; the others serve `on`.
    pub(super) width: usize,
    /// Which of its rows, from `INNER` on, belong to a row of the enclosing query.
    pub(super) on: Vec<Expr>,
    /// If it stands for one value: that value.
    pub(super) value: Option<Expr>,
}

/// A column that an operator appends to the rows.
#[derive(Clone, PartialEq)]
pub(super) enum Attached {
    Stamp(Stamp),
    /// With a position in `Scope::subplans`.
    Join {
        subplan: usize,
        kind: JoinKind,
        on: Vec<Expr>,
    },
}

/// GROUP BY. Its columns are positions in `Found::operands`.
#[derive(Default)]
pub(super) struct Grouping {
    pub(super) keys: Vec<usize>,
    /// Empty without GROUP BY.
    pub(super) sets: Vec<Vec<usize>>,
    pub(super) window: Option<(usize, Window, Span)>,
    /// How many deferred columns the keys have.
    pub(super) deferred: usize,
}

/// The columns that a window function appends, in their order.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum WindowColumn {
    Start,
    End,
    Time,
}

#[derive(PartialEq)]
pub(super) enum Deferred {
    /// Its columns are positions in `Found::operands`.
    Aggregate(Call),
    /// TUMBLE_START or the like: the time, the window, and which of its three columns is meant.
    Bound(Expr, Window, WindowColumn),
    /// Its columns are positions in `Found::over_operands`.
    Over(Over, OverCall),
    /// The number of a row's grouping set, from 1.
    Set,
    /// The column is computed before WHERE if it is `early`, or else after GROUP BY.
    Attached { column: Attached, early: bool },
}

#[derive(Clone, PartialEq)]
pub(super) struct Over {
    pub(super) partition: Vec<usize>,
    pub(super) order: Vec<SortKey>,
    pub(super) extent: Extent,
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
    pub(super) outer: Option<&'a Outer<'a>>,
    pub(super) subplans: &'a [Subplan],
    /// The subqueries of the conditions that a row must fulfil, where FALSE and NULL are the same.
    pub(super) required: Vec<usize>,
    /// The current time, if it needs no operator.
    pub(super) now: Option<Expr>,
    /// The select list, in the clauses that see its names.
    pub(super) aliases: Vec<(String, Expr)>,
    pub(super) level: Level,
    pub(super) found: Found,
    pub(super) mentions: BTreeMap<usize, Span>,
}

/// What the expressions need besides the columns of the input.
#[derive(Default)]
pub(super) struct Found {
    /// PROCTIME(), as the column after those of the input.
    pub(super) clock: Option<Span>,
    pub(super) deferred: Vec<(Deferred, Span)>,
    pub(super) grouping: Grouping,
    /// The input of the aggregation: keys, arguments and filters.
    pub(super) operands: Vec<Expr>,
    /// The arguments, partitions and sort keys of OVER calls.
    pub(super) over_operands: Vec<Located>,
}

impl Found {
    pub(super) fn exprs(&mut self) -> impl Iterator<Item = &mut Expr> {
        let deferred = self.deferred.iter_mut().flat_map(|(deferred, _)| match deferred {
            Deferred::Attached { column: Attached::Join { on, .. }, .. } => &mut on[..],
            Deferred::Bound(time, ..) => std::slice::from_mut(time),
            _ => &mut [],
        });
        let over = self.over_operands.iter_mut().map(|operand| &mut operand.expr);
        deferred.chain(over).chain(&mut self.operands)
    }
}

impl<'a> Scope<'a> {
    pub(super) fn new(input: &'a Relation, budget: &'a mut Budget) -> Self {
        let now = if budget.ends { budget.now } else { None };
        Self {
            input,
            now: now.map(|now| integer(now, Type::Timestamp)),
            budget,
            windows: &[],
            outer: None,
            subplans: &[],
            required: Vec::new(),
            aliases: Vec::new(),
            level: Level::Columns,
            found: Found::default(),
            mentions: BTreeMap::new(),
        }
    }

    pub(super) fn located(&mut self, ast: &ast::Expr, level: Level) -> Result<Located> {
        self.located_as(ast, level, &Type::Null)
    }

    /// A parameter without a type gets one that fits `context`.
    pub(super) fn located_as(
        &mut self,
        ast: &ast::Expr,
        level: Level,
        context: &Type,
    ) -> Result<Located> {
        let outer_level = std::mem::replace(&mut self.level, level);
        let outer_mentions = std::mem::take(&mut self.mentions);
        let expr = expr::bind_as(ast, self, context)?;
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
        let mut condition = self.located_as(ast, level, &Type::Boolean)?;
        let ty = std::mem::replace(&mut condition.expr.ty, Type::Boolean);
        if !matches!(ty, Type::Boolean | Type::Null) {
            return fail(position(ast), format!("expected a BOOLEAN condition, found {ty}"));
        }
        Ok(Some(condition))
    }

    /// A constant interval in milliseconds, of at least `least`.
    pub(super) fn interval(&mut self, ast: &ast::Expr, least: i64) -> Result<i64> {
        let expr = self.located_as(ast, Level::Columns, &Type::Interval)?.expr;
        let millis = if expr.ty == Type::Interval { expr.as_integer() } else { None };
        match millis {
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

    /// The level of an operand that is evaluated before OVER.
    pub(super) fn operand_level(&self) -> Level {
        if self.level == Level::Over { Level::Aggregates } else { self.level }
    }

    /// Defers a column. It is computed early if its clause precedes grouping, or a key of GROUP BY
    /// has it.
    pub(super) fn attach(&mut self, column: Attached, ty: &Type, span: Span) -> Result<Expr> {
        let as_key = Deferred::Attached { column: column.clone(), early: true };
        let keys = &self.found.deferred[..self.found.grouping.deferred];
        let early = self.level <= Level::Clock || keys.iter().any(|(key, _)| *key == as_key);
        self.defer(Deferred::Attached { column, early }, ty, span)
    }

    /// A column of the input, or else of the nearest enclosing query that has it.
    pub(super) fn column(&self, path: &[Ident]) -> Result<Expr> {
        let around =
            std::iter::successors(self.outer, |outer| outer.parent).map(|level| level.input);
        let mut inputs = std::iter::once(self.input).chain(around).enumerate();
        let (depth, input) = inputs.find(|(_, input)| input.knows(path)).unwrap_or((0, self.input));
        let mut expr = input.resolve(path)?;
        expr.renumber(|n| n + depth * OUTER);
        Ok(expr)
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
                && calls
                    .any(|n| matches!(self.found.deferred.get(n), Some((Deferred::Over(..), _))))
            {
                return fail(*span, "OVER cannot be nested; use a subquery");
            }
            return Ok(expr.clone());
        }
        let expr = self.column(path)?;
        if expr.ty.is_nested() {
            self.budget.copy(&expr, *span)?;
        }
        self.mentions.extend(expr.reads().map(|index| (index, *span)));
        Ok(expr)
    }
}

impl expr::Scope for Scope<'_> {
    fn parameters(&self) -> &expr::Parameters {
        &self.budget.parameters
    }

    fn resolve(&mut self, ast: &ast::Expr) -> Result<Option<Expr>> {
        self.budget.spend(expr::cost(ast, &self.budget.parameters), Span::empty())?;
        match ast {
            ast::Expr::Identifier(name) => self.name(std::slice::from_ref(name)).map(Some),
            ast::Expr::CompoundIdentifier(path) => self.name(path).map(Some),
            ast::Expr::Function(function) => self.function(function),
            _ => self.subquery(ast),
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
