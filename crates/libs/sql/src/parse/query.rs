//! The clauses of a query. Every recursion here passes a parenthesis, whose nesting is bounded.

use sqlparser::ast::{Expr, Ident, OrderByExpr, WindowSpec};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Span, Token};

use super::dialect::is_among;
use super::pattern::Recognize;
use super::reader::Reader;
use crate::error::{Result, fail, suggest};
use crate::plan::JoinKind;

pub(crate) struct Query {
    pub(crate) span: Span,
    pub(crate) with: Vec<(Alias, Box<Self>)>,
    /// The parts of a union, each with whether duplicates are removed after adding it.
    pub(crate) terms: Vec<(Span, Term, bool)>,
    pub(crate) order: Vec<OrderByExpr>,
    pub(crate) limit: Option<u64>,
    pub(crate) offset: u64,
}

pub(crate) enum Term {
    Select(Box<Select>),
    Values(Vec<(Span, Vec<Expr>)>),
    Query(Box<Query>),
}

#[derive(Default)]
pub(crate) struct Select {
    pub(crate) distinct: bool,
    pub(crate) items: Vec<Item>,
    pub(crate) from: Vec<Join>,
    pub(crate) filter: Option<Box<Expr>>,
    pub(crate) group: Vec<Expr>,
    pub(crate) having: Option<Box<Expr>>,
    pub(crate) windows: Vec<NamedWindow>,
    pub(crate) qualify: Option<Box<Expr>>,
}

pub(crate) struct NamedWindow {
    pub(crate) name: Ident,
    pub(crate) spec: WindowSpec,
    /// The length of its text.
    pub(crate) bytes: usize,
}

pub(crate) enum Item {
    /// `*` or `table.*`.
    All(Span, Option<Ident>),
    Expr(Box<Expr>, Option<Ident>),
}

pub(crate) struct Alias {
    pub(crate) name: Ident,
    pub(crate) columns: Vec<Ident>,
}

/// A table in FROM, and how it is joined with those before it.
pub(crate) struct Join {
    pub(crate) span: Span,
    pub(crate) kind: JoinKind,
    pub(crate) table: Table,
    pub(crate) as_of: Option<Box<Expr>>,
    pub(crate) alias: Option<Alias>,
    pub(crate) on: Option<Box<Expr>>,
    pub(crate) using: Vec<Ident>,
}

pub(crate) enum Table {
    Named(Ident),
    Query(Box<Query>),
    Joins(Vec<Join>),
    Windows(Box<Windows>),
    Recognize(Box<Self>, Box<Recognize>),
}

/// A call of a window table function.
pub(crate) struct Windows {
    pub(crate) function: Ident,
    pub(crate) table: Table,
    pub(crate) partition: Vec<Ident>,
    pub(crate) time: Ident,
    pub(crate) intervals: Vec<Expr>,
    pub(crate) zone: Option<Ident>,
}

/// The window table functions and their parameters. OFFSET and ZONE are optional.
const FUNCTIONS: [(&str, &[&str]); 4] = [
    ("TUMBLE", &["DATA", "TIMECOL", "SIZE", "OFFSET", "ZONE"]),
    ("HOP", &["DATA", "TIMECOL", "SLIDE", "SIZE", "OFFSET", "ZONE"]),
    ("CUMULATE", &["DATA", "TIMECOL", "STEP", "SIZE", "OFFSET", "ZONE"]),
    ("SESSION", &["DATA", "TIMECOL", "GAP"]),
];

impl Reader<'_> {
    pub(super) fn query(&mut self) -> Result<Box<Query>> {
        let span = self.span();
        let with = if self.eat("WITH") { self.list(Self::named_query)? } else { Vec::new() };
        let mut terms = vec![(self.span(), self.term()?, false)];
        while self.eat("UNION") {
            let distinct = self.skip("DISTINCT") || !self.eat("ALL");
            terms.push((self.span(), self.term()?, distinct));
        }
        let mut query = Query { span, with, terms, order: Vec::new(), limit: None, offset: 0 };
        if self.eat("ORDER BY") {
            query.order = self.list(|reader| reader.with(Parser::parse_order_by_expr))?;
        }
        if self.eat("LIMIT") {
            query.limit = Some(self.count()?);
        }
        if self.skip("OFFSET") {
            query.offset = self.count()?;
            let _ = self.skip("ROWS") || self.skip("ROW");
        }
        if query.limit.is_none() && (self.skip("FETCH FIRST") || self.skip("FETCH NEXT")) {
            query.limit = Some(if self.sees("ROW") { 1 } else { self.count()? });
            self.expect(if self.sees("ROW") { "ROW ONLY" } else { "ROWS ONLY" })?;
        }
        Ok(Box::new(query))
    }

    fn named_query(&mut self) -> Result<(Alias, Box<Query>)> {
        if self.sees("RECURSIVE") {
            return fail(self.span(), "WITH RECURSIVE is not supported");
        }
        let alias = Alias { name: self.name()?, columns: self.names()? };
        self.expect("AS")?;
        Ok((alias, self.subquery()?))
    }

    fn subquery(&mut self) -> Result<Box<Query>> {
        self.expect("(")?;
        let query = self.query()?;
        self.expect(")")?;
        Ok(query)
    }

    fn term(&mut self) -> Result<Term> {
        if self.sees("(") {
            return self.subquery().map(Term::Query);
        }
        if self.eat("VALUES") {
            return self.list(Self::row).map(Term::Values);
        }
        self.expect("SELECT")?;
        let mut select = Box::<Select>::default();
        select.distinct = !self.skip("ALL") && self.skip("DISTINCT");
        select.items = self.list(Self::item)?;
        if self.eat("FROM") {
            select.from = self.joins()?;
        }
        select.filter = self.clause("WHERE")?;
        if self.eat("GROUP BY") {
            select.group = self.list(Self::key)?;
        }
        select.having = self.clause("HAVING")?;
        if self.skip("WINDOW") {
            select.windows = self.list(|reader| {
                let name = reader.name()?;
                reader.expect("AS (")?;
                let start = reader.parser.index();
                let spec = reader.with(Parser::parse_window_spec)?;
                let tokens = (start..reader.parser.index()).map(|at| reader.parser.token_at(at));
                Ok(NamedWindow { name, spec, bytes: tokens.map(|it| it.to_string().len()).sum() })
            })?;
        }
        select.qualify = self.clause("QUALIFY")?;
        Ok(Term::Select(select))
    }

    fn clause(&mut self, keyword: &'static str) -> Result<Option<Box<Expr>>> {
        self.eat(keyword).then(|| self.expr()).transpose()
    }

    fn key(&mut self) -> Result<Expr> {
        if ["GROUPING SETS", "ROLLUP (", "CUBE ("].iter().any(|phrase| self.sees(phrase)) {
            let message = "GROUPING SETS, ROLLUP and CUBE are not supported; use UNION ALL";
            return fail(self.span(), message);
        }
        self.with(Parser::parse_expr)
    }

    fn row(&mut self) -> Result<(Span, Vec<Expr>)> {
        let span = self.span();
        if self.skip("ROW") || self.sees("(") {
            return Ok((span, self.tuple(|reader| reader.with(Parser::parse_expr))?));
        }
        Ok((span, vec![*self.expr()?]))
    }

    fn item(&mut self) -> Result<Item> {
        let span = self.span();
        if self.skip("*") {
            return Ok(Item::All(span, None));
        }
        if (self.peek(1), self.peek(2)) == (&Token::Period, &Token::Mul) {
            let table = self.name()?;
            self.expect(". *")?;
            return Ok(Item::All(span, Some(table)));
        }
        Ok(Item::Expr(self.expr()?, self.alias()?))
    }

    fn alias(&mut self) -> Result<Option<Ident>> {
        // As aliases, these would turn the clauses of other systems into something else.
        let bare = self.sees_name() && !is_among(self.peek(0), "ANTI ASOF EMIT SEMI");
        (self.skip("AS") || bare).then(|| self.name()).transpose()
    }

    fn joins(&mut self) -> Result<Vec<Join>> {
        let mut joins = Vec::new();
        loop {
            let cross = joins.is_empty() || self.eat(",") || self.skip("CROSS JOIN");
            let kind = if cross { Some(JoinKind::Inner) } else { self.join_kind()? };
            let Some(kind) = kind else { return Ok(joins) };
            let span = self.span();
            let mut table = self.table()?;
            if let Some(clause) = self.recognize()? {
                table = Table::Recognize(Box::new(table), clause);
            }
            let mut join =
                Join { span, kind, table, as_of: None, alias: None, on: None, using: Vec::new() };
            if self.skip("FOR") {
                self.expect("SYSTEM_TIME AS OF")?;
                join.as_of = Some(self.expr()?);
            }
            if let Some(name) = self.alias()? {
                join.alias = Some(Alias { name, columns: self.names()? });
            }
            if !cross {
                join.on = self.clause("ON")?;
                if join.on.is_none() {
                    self.expect("USING")?;
                    join.using = self.tuple(Self::name)?;
                }
            }
            joins.push(join);
        }
    }

    fn join_kind(&mut self) -> Result<Option<JoinKind>> {
        use JoinKind::{Full, Inner, Left, Right};
        for (word, kind) in [("LEFT", Left), ("RIGHT", Right), ("FULL", Full)] {
            if self.skip(word) {
                self.eat("OUTER");
                return self.expect("JOIN").map(|()| Some(kind));
            }
        }
        Ok((self.eat("JOIN") || self.skip("INNER JOIN")).then_some(Inner))
    }

    fn table(&mut self) -> Result<Table> {
        if self.sees_subquery() {
            return self.subquery().map(Table::Query);
        }
        let table = if self.skip("(") {
            Table::Joins(self.joins()?)
        } else if self.skip("TABLE (") {
            self.windows()?
        } else if *self.peek(1) == Token::LParen {
            return self.windows();
        } else {
            return self.name().map(Table::Named);
        };
        self.expect(")")?;
        Ok(table)
    }

    /// Distinguishes `((SELECT ..) UNION ..)` from `((SELECT ..) a JOIN ..)`.
    fn sees_subquery(&self) -> bool {
        if !self.sees("( (") {
            return self.sees("(") && is_among(self.peek(1), "SELECT VALUES WITH");
        }
        let mut depth = 0;
        let after = (self.parser.index() + 1..self.tokens).find_map(|index| {
            let token = &self.parser.token_at(index).token;
            depth += i32::from(*token == Token::LParen) - i32::from(*token == Token::RParen);
            (depth == 0).then(|| &self.parser.token_at(index + 1).token)
        });
        after.is_some_and(|token| is_among(token, "UNION ORDER LIMIT OFFSET FETCH"))
    }

    fn windows(&mut self) -> Result<Table> {
        if self.sees("UNNEST") {
            return fail(self.span(), "UNNEST is not supported; use ARRAY_CONTAINS or array[1]");
        }
        let function = self.name()?;
        let found = FUNCTIONS.iter().find(|(name, _)| name.eq_ignore_ascii_case(&function.value));
        let Some(&(name, parameters)) = found else {
            let hint = suggest(&function.value, FUNCTIONS.map(|(name, _)| name));
            let expected = "expected TUMBLE, HOP, CUMULATE or SESSION";
            return fail(function.span, format!("{expected}, found `{}`{hint}", function.value));
        };
        let usage = format!("{name} takes {}", parameters.join(", "));
        let mut data = None;
        let mut time = None;
        let mut zone = None;
        let mut intervals = vec![None; parameters.len()];
        let mut given = Vec::new();
        self.tuple(|reader| {
            let span = reader.span();
            let mut index = given.len();
            if *reader.peek(1) == Token::RArrow {
                let word = reader.with(Parser::parse_identifier)?.value.to_uppercase();
                reader.expect("=>")?;
                index = parameters.iter().position(|name| *name == word).unwrap_or(usize::MAX);
            }
            if index >= parameters.len() || given.contains(&index) {
                return fail(span, format!("unexpected argument; {usage}"));
            }
            given.push(index);
            match index {
                0 => data = Some(reader.table_argument(name == "SESSION")?),
                1 => {
                    reader.expect("DESCRIPTOR (")?;
                    time = Some(reader.name()?);
                    reader.expect(")")?;
                }
                _ if parameters[index] == "ZONE" => zone = Some(reader.string()?),
                _ => intervals[index] = Some(*reader.expr()?),
            }
            Ok(())
        })?;
        let complete = (0..parameters.len())
            .all(|n| given.contains(&n) || matches!(parameters[n], "OFFSET" | "ZONE"));
        let (Some((table, partition)), Some(time), true) = (data, time, complete) else {
            return fail(function.span, format!("an argument is missing; {usage}"));
        };
        let intervals = intervals.into_iter().flatten().collect();
        Ok(Table::Windows(Box::new(Windows { function, table, partition, time, intervals, zone })))
    }

    fn table_argument(&mut self, session: bool) -> Result<(Table, Vec<Ident>)> {
        if !self.sees("(") {
            self.expect("TABLE")?;
        }
        let table = if self.sees("(") { self.table()? } else { Table::Named(self.name()?) };
        let mut partition = Vec::new();
        if session && self.eat("PARTITION BY") {
            partition = if self.sees("(") { self.names()? } else { vec![self.name()?] };
        }
        Ok((table, partition))
    }
}
