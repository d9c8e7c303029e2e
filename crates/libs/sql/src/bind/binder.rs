//! Follows the nesting of one statement: subqueries, WITH, views and sources.
//!
//! Each definition is planned once, and its plan is copied for each use.

use std::collections::BTreeMap;

use sqlparser::ast::{Ident, OrderByExpr};
use sqlparser::tokenizer::Span;

use super::pattern::recognize;
use super::relation::{Budget, Name, Relation, unknown};
use super::select::{Ordered, limited, select};
use super::{from, source};
use crate::error::{Result, SqlError, fail};
use crate::expr::position;
use crate::pace::Pace;
use crate::parse::MAX_TOKENS;
use crate::parse::query::{Alias, Item, Join, Query, Select, Table, Term};
use crate::parse::statement::{Definition, Syntax, parse};
use crate::plan::{self, Step};
use crate::rewrite::roles::UNLIMITED;

/// Queries, views and joins in parentheses inside each other.
const MAX_DEPTH: usize = 16;
/// The tokens of all definitions that a statement uses.
const MAX_DEFINITION_TOKENS: usize = 4 * MAX_TOKENS;

pub(super) struct Binder<'a> {
    definitions: &'a BTreeMap<String, String>,
    /// The definitions that were used, each after those that it uses.
    used: Vec<(String, Relation)>,
    /// The visible names of WITH, the innermost last.
    with: Vec<(String, Relation)>,
    budget: Budget,
    depth: usize,
    tokens: usize,
    /// The position of the last ROW_NUMBER that needs a limit, or of the view that contains it.
    rank: Option<Span>,
}

impl<'a> Binder<'a> {
    pub(super) fn new(definitions: &'a BTreeMap<String, String>, pace: &Pace) -> Self {
        // A caller that has read the definitions has a copy of them.
        let held_bytes = 2 * definitions.values().map(String::len).sum::<usize>();
        let budget = Budget::new(pace.clone(), held_bytes);
        Self {
            definitions,
            used: Vec::new(),
            with: Vec::new(),
            budget,
            depth: 0,
            tokens: 0,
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
    pub(super) fn outermost(&mut self, query: &Query, continuous: bool) -> Result<plan::Query> {
        let (relation, table) = if continuous {
            (self.query(query)?, None)
        } else {
            let (relation, table) = self.unlimited(query)?;
            (relation, Some(table))
        };
        let columns = relation.columns();
        let plan = relation.plan.complete();
        self.budget.charge(&plan, query.span)?;
        if plan.operators().any(|it| matches!(it.step, Step::TopN { limit: UNLIMITED, .. })) {
            let message = "ROW_NUMBER needs a limit such as `<= 10`, in QUALIFY or in the WHERE of the \
                next query, unless it sorts by one time attribute, ascending";
            return fail(self.rank.unwrap_or(query.span), message);
        }
        let definitions =
            self.used.iter().map(|(name, _)| self.definitions[name].clone()).collect();
        Ok(plan::Query { plan, columns, table, definitions, uses: self.uses(), notes: Vec::new() })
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
                source::source(&alias.name, schema, selection, &mut self.budget)?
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
            let names = self.with.iter().map(|(name, _)| name).chain(self.definitions.keys());
            let missing = Some(name.value.as_str().into());
            return unknown("source or view", name, names.map(String::as_str))
                .map_err(|error| SqlError { missing, ..error });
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
        // Positions in the text of a definition mean nothing in this statement.
        let relation = relation.map_err(|SqlError { message, missing, .. }| SqlError {
            missing,
            ..SqlError::at(name.span, format!("in `{}`: {message}", name.value))
        })?;
        self.rank = self.rank.map(|_| name.span).or(rank);
        self.with = with;
        self.used.push((name.value.clone(), relation.clone()));
        Ok(relation)
    }

    fn query(&mut self, query: &Query) -> Result<Relation> {
        let (relation, table) = self.unlimited(query)?;
        let span = query.order.first().map_or(query.span, |key| position(&key.expr));
        limited(relation, table, span).map_err(|error| error.or_at(query.span))
    }

    /// A query without its ORDER BY, OFFSET and LIMIT, and these clauses.
    fn unlimited(&mut self, query: &Query) -> Result<(Relation, plan::Table)> {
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
            let table = |(relation, order)| {
                (relation, plan::Table { order, offset: *offset, limit: *limit })
            };
            let bound = match &query.terms[..] {
                [(_, Term::Query(inner), _)]
                    if order.is_empty() && *offset == 0 && limit.is_none() =>
                {
                    binder.unlimited(inner)
                }
                [(span, Term::Select(select), _)] => binder.select(select, order, *span).map(table),
                _ => binder.union(query).map(table),
            };
            binder.with.truncate(outer);
            bound
        })
    }

    fn union(&mut self, query: &Query) -> Result<Ordered> {
        // Removing duplicates once, at the last UNION without ALL, is enough.
        let distinct = query.terms.iter().rposition(|(_, _, distinct)| *distinct);
        let mut all = Relation::unit();
        for (index, (span, term, _)) in query.terms.iter().enumerate() {
            let next = match term {
                Term::Select(select) => {
                    self.select(select, &[], *span).map(|(relation, _)| relation)
                }
                Term::Values(rows) => from::values(rows, &mut self.budget),
                Term::Query(query) => self.query(query),
            }?;
            all = if index == 0 {
                next
            } else {
                from::union(all, next, distinct == Some(index), *span)?
            };
            self.budget.charge(&all.plan, *span)?;
        }
        let everything = Select { items: vec![Item::All(query.span, None)], ..Select::default() };
        select(all, &everything, &query.order, &mut self.budget, &mut self.rank)
    }

    fn select(&mut self, syntax: &Select, order: &[OrderByExpr], span: Span) -> Result<Ordered> {
        let input = self.joins(&syntax.from)?;
        let ordered = select(input, syntax, order, &mut self.budget, &mut self.rank);
        let ordered = ordered.map_err(|error| error.or_at(span))?;
        self.budget.charge(&ordered.0.plan, span).map(|()| ordered)
    }

    fn joins(&mut self, joins: &[Join]) -> Result<Relation> {
        let mut all = Relation::unit();
        for (index, join) in joins.iter().enumerate() {
            let mut next = self.table(&join.table, join.span)?;
            if let Some(alias) = &join.alias {
                next.rename(alias)?;
            }
            all = match (index, &join.as_of) {
                (0, None) => Ok(next),
                (0, _) => {
                    fail(join.span, "FOR SYSTEM_TIME AS OF belongs on the right side of a join")
                }
                _ => from::join(all, next, join, &mut self.budget),
            }?;
            self.budget.charge(&all.plan, join.span)?;
        }
        Ok(all)
    }

    fn table(&mut self, table: &Table, span: Span) -> Result<Relation> {
        match table {
            Table::Named(name) => self.named(name),
            Table::Query(query) => self.query(query),
            Table::Joins(joins) => self.nested(span, |binder| binder.joins(joins)),
            Table::Recognize(input, clause) => {
                recognize(&self.table(input, span)?, clause, &mut self.budget)
            }
            Table::Windows(call) => {
                from::windows(self.table(&call.table, span)?, call, &mut self.budget)
            }
        }
    }
}
