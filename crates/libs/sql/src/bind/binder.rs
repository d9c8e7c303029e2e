//! Follows the nesting of one statement: subqueries, WITH, views and sources.
//!
//! Each definition is planned once, and its plan is copied for each use.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::ast::{self, Ident, OrderByExpr};
use sqlparser::tokenizer::Span;

use super::pattern::recognize;
use super::relation::{Budget, Name, Relation, unknown_relation};
use super::scope::{Outer, Subplan};
use super::select::{Nesting, Selected, limited, select};
use super::{correlation, from, now, source};
use crate::error::{Result, SqlError, SqlErrorKind, fail};
use crate::expr::{Expr, position};
use crate::lookup::StoredView;
use crate::pace::Pace;
use crate::parse::query::{Alias, Item, Join, Query, Select, SetOperator, Subquery, Table, Term};
use crate::parse::statement::{Definition, Syntax, parse};
use crate::parse::{MAX_TOKENS, hints};
use crate::plan::Step;
use crate::query;
use crate::rewrite::order::reorder;
use crate::rewrite::roles::UNLIMITED;
use crate::rewrite::simplify::simplify;
use crate::source::Origin;

/// Queries, views and joins in parentheses inside each other.
const MAX_DEPTH: usize = 16;
/// The tokens of all definitions that a statement uses.
const MAX_DEFINITION_TOKENS: usize = 4 * MAX_TOKENS;
const MAX_NOTED_HINTS: usize = 8;

pub(super) struct Binder<'a> {
    definitions: &'a BTreeMap<String, String>,
    pub(super) views: Option<&'a BTreeMap<String, StoredView>>,
    /// The metadata that each source has without a declaration.
    offered: &'a [(&'a str, Origin)],
    /// The definitions that were used, each after those that it uses.
    used: Vec<(String, Relation)>,
    /// The visible names of WITH, the innermost last.
    with: Vec<(String, Relation)>,
    pub(super) budget: Budget,
    depth: usize,
    tokens: usize,
    has_subquery: bool,
    /// The position of the last ROW_NUMBER that needs a limit, or of the view that contains it.
    rank: Option<Span>,
}

impl<'a> Binder<'a> {
    pub(super) fn new(
        definitions: &'a BTreeMap<String, String>,
        offered: &'a [(&'a str, Origin)],
        pace: &Pace,
        now: Option<i64>,
    ) -> Self {
        // A caller that has read the definitions has a copy of them.
        let held_bytes = 2 * definitions.values().map(String::len).sum::<usize>();
        let budget = Budget::new(pace.clone(), held_bytes, now);
        Self {
            definitions,
            views: None,
            offered,
            used: Vec::new(),
            with: Vec::new(),
            budget,
            depth: 0,
            tokens: 0,
            has_subquery: false,
            rank: None,
        }
    }

    pub(super) fn uses(&self) -> Vec<String> {
        self.used.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Checks a new definition whose text has this size, within the limits of a query that selects it.
    pub(super) fn create(
        &mut self,
        alias: &Alias,
        definition: &Definition,
        size: usize,
    ) -> Result<Relation> {
        /// That query charges the plan in FROM, as a SELECT, and as its result.
        const CHARGES: usize = 3;
        let span = alias.name.span;
        self.tokens += size;
        let relation = self.nested(span, |binder| binder.definition(alias, definition))?;
        (0..CHARGES).try_for_each(|_| self.budget.charge(&relation.plan, span))?;
        Ok(relation)
    }

    /// Plans the query of a statement.
    pub(super) fn outermost(
        &mut self,
        query: &Query,
        continuous: bool,
        text: &str,
    ) -> Result<query::Query> {
        self.budget.ends = !continuous;
        let (relation, table) = if continuous {
            (self.query(query)?, None)
        } else {
            let (selected, table) = self.unlimited(query, None)?;
            (selected.relation, Some(table))
        };
        let columns = relation.columns();
        let titles = relation.names.into_iter().map(|name| name.title).collect();
        let mut plan = relation.plan;
        if !continuous {
            simplify(&mut plan);
        }
        reorder(&mut plan);
        let plan = plan.complete();
        self.budget.charge(&plan, query.span)?;
        let is_unlimited =
            |step: &_| matches!(step, Step::TopN { limit: UNLIMITED, window_end: None, .. });
        if continuous && plan.operators().any(|operator| is_unlimited(&operator.step)) {
            let message = "in a continuous query, ROW_NUMBER needs a limit such as `<= 10`, in QUALIFY or in \
                the WHERE of the next query, unless its order begins with a time attribute, ascending";
            return Err(SqlError::needs_time_attribute(self.rank.unwrap_or(query.span), message));
        }
        let definitions: Vec<_> =
            self.used.iter().filter_map(|(name, _)| self.definitions.get(name).cloned()).collect();
        let hints: BTreeSet<_> =
            definitions.iter().map(String::as_str).chain([text]).flat_map(hints).collect();
        let notes = hints
            .iter()
            .take(MAX_NOTED_HINTS)
            .map(|hint| format!("the hint {hint} has no effect"))
            .chain(now::note(&plan, &self.budget))
            .collect();
        let since = query.since.as_deref().map(|time| now::since(time, &mut self.budget));
        Ok(query::Query {
            key: if continuous { plan.key() } else { None },
            key_is_declared: false,
            is_materialized: false,
            began: self.budget.now,
            since: since.transpose()?,
            plan,
            columns,
            titles,
            table,
            definitions,
            uses: self.uses(),
            has_subquery: self.has_subquery,
            notes,
        })
    }

    fn nested<T>(&mut self, span: Span, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth == MAX_DEPTH {
            return fail(span, format!("more than {MAX_DEPTH} queries and views are nested"));
        }
        self.depth += 1;
        let bound = bind(self).map_err(|error| error.or_at(span));
        self.depth -= 1;
        bound
    }

    fn definition(&mut self, alias: &Alias, definition: &Definition) -> Result<Relation> {
        let mut relation = match definition {
            Definition::Source(schema, selection) => {
                source::source(&alias.name, schema, selection, self.offered, &mut self.budget)?
            }
            Definition::View(query) => self.query(query)?,
        };
        relation.rename(alias)?;
        let columns = relation.columns();
        for (Name { column, .. }, unique) in relation.names.iter_mut().zip(columns) {
            *column = unique.name;
        }
        Ok(relation)
    }

    /// What a name in FROM stands for.
    pub(super) fn named(&mut self, name: &Ident) -> Result<Relation> {
        let mut known = self.with.iter().rev().chain(&self.used);
        if let Some((_, relation)) = known.find(|(other, _)| *other == name.value) {
            return Ok(relation.clone());
        }
        let Some(text) = self.definitions.get(&name.value) else {
            if let Some(view) = self.views.and_then(|views| views.get(&name.value)) {
                return self.stored(name, view);
            }
            let names = self.with.iter().map(|(name, _)| name).chain(self.definitions.keys());
            let names = names.chain(self.views.into_iter().flat_map(BTreeMap::keys));
            return Err(unknown_relation(name, names.map(String::as_str).collect()));
        };
        let with = std::mem::take(&mut self.with);
        let rank = self.rank.take();
        let relation = parse(text).and_then(|(syntax, size)| {
            self.tokens += size;
            match syntax {
                _ if self.tokens > MAX_DEFINITION_TOKENS => {
                    fail(name.span, "the definitions that the query uses are too long together")
                }
                Syntax::Create { alias, definition, .. } => self.definition(&alias, &definition),
                _ => fail(name.span, "expected a source or view"),
            }
        });
        // Positions and unknown columns in the text of a definition mean nothing in this statement.
        let relation = relation.map_err(|SqlError { message, missing, kind, .. }| SqlError {
            missing,
            kind,
            ..SqlError::at(name.span, format!("in `{}`: {message}", name.value))
        })?;
        self.rank = self.rank.map(|_| name.span).or(rank);
        self.with = with;
        self.used.push((name.value.clone(), relation.clone()));
        Ok(relation)
    }

    fn stored(&mut self, name: &Ident, view: &StoredView) -> Result<Relation> {
        let plan = view.plan(&name.value, self.budget.ends).or_else(|why| fail(name.span, why))?;
        let names = plan.columns.iter().map(|column| Name::new(&column.name)).collect();
        let mut relation = Relation { plan, names };
        relation.rename(&Alias { name: name.clone(), columns: Vec::new() })?;
        self.used.push((name.value.clone(), relation.clone()));
        Ok(relation)
    }

    fn query(&mut self, query: &Query) -> Result<Relation> {
        self.correlated(query, None).map(|(relation, ..)| relation)
    }

    /// As `limited` returns it, and whether it has at most one row for each row of the `outer` query.
    fn correlated(
        &mut self,
        query: &Query,
        outer: Option<&Outer<'_>>,
    ) -> Result<(Relation, Vec<Expr>, bool)> {
        self.has_subquery |= outer.is_some();
        let (selected, table) = self.unlimited(query, outer)?;
        let is_single = selected.is_single || table.limit == Some(1);
        let span = query.order.first().map_or(query.span, |key| position(&key.expr));
        let limited = limited(selected, table, span, &self.budget);
        limited
            .map(|(relation, on)| (relation, on, is_single))
            .map_err(|error| error.or_at(query.span))
    }

    /// A query without its ORDER BY, OFFSET and LIMIT, and these clauses.
    fn unlimited(
        &mut self,
        query: &Query,
        around: Option<&Outer<'_>>,
    ) -> Result<(Selected, query::Table)> {
        let around =
            around.map(|outer| Outer { keyed: outer.keyed || query.limit.is_some(), ..*outer });
        self.nested(query.span, |binder| {
            let outer = binder.with.len();
            for (alias @ Alias { name, .. }, query) in &query.with {
                if binder.with[outer..].iter().any(|(other, _)| *other == name.value) {
                    return fail(name.span, format!("WITH defines `{}` twice", name.value));
                }
                let mut relation = binder.query(query)?;
                relation.rename(alias)?;
                binder.with.push((name.value.clone(), relation));
            }
            let Query { order, offset, limit, .. } = query;
            let table = |mut selected: Selected| {
                let order = std::mem::take(&mut selected.order);
                (selected, query::Table { order, offset: *offset, limit: *limit, key_order: None })
            };
            let bound = match &query.terms[..] {
                [(_, Term::Query(inner), _)]
                    if order.is_empty() && *offset == 0 && limit.is_none() =>
                {
                    binder.unlimited(inner, around.as_ref())
                }
                [(span, Term::Select(select), _)] => {
                    binder.select(select, order, around.as_ref(), *span).map(table)
                }
                _ => binder
                    .combined(query)
                    .map(table)
                    .map_err(|error| out_of_reach(error, around.as_ref())),
            };
            binder.with.truncate(outer);
            bound
        })
    }

    fn combined(&mut self, query: &Query) -> Result<Selected> {
        let mut all = Relation::unit();
        for (index, (span, term, operator)) in query.terms.iter().enumerate() {
            let next = match term {
                Term::Select(select) => {
                    self.select(select, &[], None, *span).map(|selected| selected.relation)
                }
                Term::Values(rows) => from::values(rows, &mut self.budget),
                Term::Query(query) => self.query(query),
            }?;
            // Removing duplicates once, at the last of several unions, is enough.
            let operators = query.terms[index + 1..].iter().map(|(.., operator)| *operator);
            let mut unions =
                operators.take_while(|later| matches!(later, SetOperator::Union { .. }));
            let operator = match operator {
                SetOperator::Union { all } => SetOperator::Union {
                    all: *all || unions.any(|later| later == SetOperator::Union { all: false }),
                },
                other => *other,
            };
            all = if index == 0 { next } else { from::combine(all, next, operator, *span)? };
            self.budget.charge(&all.plan, *span)?;
        }
        let everything =
            Select { items: vec![Item::All(query.span, Vec::new())], ..Select::default() };
        select(all, &everything, &query.order, Nesting::default(), &mut self.budget, &mut self.rank)
    }

    fn select(
        &mut self,
        syntax: &Select,
        order: &[OrderByExpr],
        outer: Option<&Outer<'_>>,
        span: Span,
    ) -> Result<Selected> {
        let filter = syntax.filter.as_deref();
        let input = self.joins(&syntax.from, filter).map_err(|error| out_of_reach(error, outer))?;
        let subplans = &self.subplans(syntax, &input, outer)?;
        let nesting = Nesting { outer, subplans };
        let selected = select(input, syntax, order, nesting, &mut self.budget, &mut self.rank);
        let selected = selected.map_err(|error| error.or_at(span))?;
        self.budget.charge(&selected.relation.plan, span).map(|()| selected)
    }

    fn subplans(
        &mut self,
        syntax: &Select,
        input: &Relation,
        parent: Option<&Outer<'_>>,
    ) -> Result<Vec<Subplan>> {
        if syntax.subqueries.is_empty() {
            return Ok(Vec::new());
        }
        let rows = &correlation::filtered(input, syntax.filter.as_deref(), false, &mut self.budget);
        let subplan = |subquery: &Subquery| {
            let outer = Outer { input, rows, parent, keyed: subquery.is_scalar };
            let (relation, on, is_single) = self.correlated(&subquery.query, Some(&outer))?;
            correlation::subplan(subquery, relation, on, is_single)
        };
        syntax.subqueries.iter().map(subplan).collect()
    }

    /// `filter` is the WHERE that follows.
    fn joins(&mut self, joins: &[Join], filter: Option<&ast::Expr>) -> Result<Relation> {
        let mut all = Relation::unit();
        for (index, join) in joins.iter().enumerate() {
            let (mut next, lateral) = match &join.table {
                Table::Unnest(list, numbered) => {
                    all = from::unnest(all, list, *numbered, join, &mut self.budget)?;
                    self.budget.charge(&all.plan, join.span)?;
                    continue;
                }
                Table::Lateral(query) if index > 0 => {
                    // A later join could replace a missing row by NULLs, which the filter accepts.
                    let is_padded = joins[index..].iter().any(|of| of.kind.pads(0));
                    let filter = if is_padded { None } else { filter };
                    let rows = &correlation::filtered(&all, filter, true, &mut self.budget);
                    let outer = Outer { input: &all, rows, parent: None, keyed: false };
                    self.correlated(query, Some(&outer)).map(|(next, on, _)| (next, on))?
                }
                table => (self.table(table, join.span)?, Vec::new()),
            };
            if let Some(alias) = &join.alias {
                next.rename(alias)?;
            }
            all = match (index, &join.as_of) {
                (0, None) => Ok(next),
                (0, _) => {
                    fail(join.span, "FOR SYSTEM_TIME AS OF belongs on the right side of a join")
                }
                _ => from::join(all, next, lateral, join, &mut self.budget),
            }?;
            self.budget.charge(&all.plan, join.span)?;
        }
        Ok(all)
    }

    fn table(&mut self, table: &Table, span: Span) -> Result<Relation> {
        match table {
            Table::Named(name) => self.named(name),
            Table::Query(query) | Table::Lateral(query) => self.query(query),
            Table::Unnest(..) => fail(span, "UNNEST is not supported here; use it in a subquery"),
            Table::Joins(joins) => self.nested(span, |binder| binder.joins(joins, None)),
            Table::Recognize(input, clause) => {
                recognize(&self.table(input, span)?, clause, &mut self.budget)
            }
            Table::Windows(call) => {
                from::windows(self.table(&call.table, span)?, call, &mut self.budget)
            }
        }
    }
}

/// Explains the error for a name of an enclosing query, in a part of a subquery that does not see it.
fn out_of_reach(mut error: SqlError, outer: Option<&Outer<'_>>) -> SqlError {
    let Some(name) = error.unknown_column.as_deref().map(Ident::new) else { return error };
    // With a path of two parts, `knows` looks for the name among both columns and tables.
    let path = [name.clone(), name.clone()];
    let mut around = std::iter::successors(outer, |level| level.parent);
    if around.any(|level| level.input.knows(&path)) {
        error.unknown_column = None;
        error.kind = SqlErrorKind::Other;
        error.message = format!(
            "`{name}` of the enclosing query is not supported in FROM, WITH or a set operation of a \
            subquery; use it in the subquery's WHERE, or write a join"
        );
    }
    error
}
