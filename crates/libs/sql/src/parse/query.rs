//! The clauses of a query. Every recursion here passes a parenthesis, whose nesting is bounded.

use std::sync::Arc;

use sqlparser::ast::{Expr, Ident, OrderByExpr, WindowSpec};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Span, Token};

use super::dialect::{is_among, starts_query};
use super::group::Group;
use super::pattern::Recognize;
use super::reader::Reader;
use crate::error::{Expected, Result, SqlError, fail, suggest};
use crate::plan::JoinKind;

pub(crate) struct Query {
    pub(crate) span: Span,
    pub(crate) with: Vec<(Alias, Box<Self>)>,
    /// From left to right, each with how it is combined with those before it.
    pub(crate) terms: Vec<(Span, Term, SetOperator)>,
    pub(crate) order: Vec<OrderByExpr>,
    pub(crate) limit: Option<u64>,
    pub(crate) offset: u64,
    /// Only the query of a statement can have SINCE.
    pub(crate) since: Option<Box<Expr>>,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum SetOperator {
    Union { all: bool },
    Intersect { all: bool },
    Except { all: bool },
}

/// A query inside an expression.
pub(crate) struct Subquery {
    pub(crate) id: usize,
    /// Whether it stands for one value, rather than after IN, EXISTS, ANY or ALL.
    pub(crate) is_scalar: bool,
    pub(crate) query: Box<Query>,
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
    pub(crate) group: Option<Group>,
    pub(crate) having: Option<Box<Expr>>,
    pub(crate) windows: Vec<NamedWindow>,
    pub(crate) qualify: Option<Box<Expr>>,
    /// The subqueries of all clauses but FROM.
    pub(crate) subqueries: Vec<Subquery>,
}

pub(crate) struct NamedWindow {
    pub(crate) name: Ident,
    pub(crate) spec: WindowSpec,
    /// The length of its text.
    pub(crate) bytes: usize,
}

pub(crate) enum Item {
    /// `*`, or the name of a table or a ROW before `.*`.
    All(Span, Vec<Ident>),
    /// With its alias, or else with its text.
    Expr(Box<Expr>, Option<Ident>, Option<Arc<str>>),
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
    pub(crate) natural: bool,
}

pub(crate) enum Table {
    Named(Ident),
    Query(Box<Query>),
    Joins(Vec<Join>),
    Windows(Box<Windows>),
    Recognize(Box<Self>, Box<Recognize>),
    /// A query that sees the tables before it.
    Lateral(Box<Query>),
    /// With or without ORDINALITY.
    Unnest(Box<Expr>, bool),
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
        let mut terms = self.intersection()?;
        loop {
            let is_union = self.eat("UNION");
            if !(is_union || self.skip("EXCEPT") || self.skip("MINUS")) {
                break;
            }
            let all = !self.skip("DISTINCT") && self.eat("ALL");
            let operator =
                if is_union { SetOperator::Union { all } } else { SetOperator::Except { all } };
            let span = self.span();
            let mut next = self.intersection()?;
            let term = if next.len() == 1 {
                next.remove(0).1
            } else {
                let with = Vec::new();
                let order = Vec::new();
                Term::Query(Box::new(Query {
                    span,
                    with,
                    terms: next,
                    since: None,
                    order,
                    limit: None,
                    offset: 0,
                }))
            };
            terms.push((span, term, operator));
        }
        let mut query =
            Query { span, with, terms, order: Vec::new(), limit: None, offset: 0, since: None };
        if self.eat("ORDER BY") {
            query.order = self.list(|reader| reader.with(Parser::parse_order_by_expr))?;
        }
        self.limit_and_offset(&mut query)?;
        Ok(Box::new(query))
    }

    /// Reads LIMIT, OFFSET and FETCH, if they come next.
    fn limit_and_offset(&mut self, query: &mut Query) -> Result<()> {
        if !self.skip("LIMIT ALL") && self.eat("LIMIT") {
            query.limit = Some(self.count()?);
        }
        if query.limit.is_some() && self.sees(",") {
            return fail(
                self.span(),
                "LIMIT with two numbers is not supported; use LIMIT n OFFSET m",
            );
        }
        if self.skip("OFFSET") {
            query.offset = self.count()?;
            if !self.skip("ROWS") {
                self.skip("ROW");
            }
            if query.limit.is_none() && self.skip("LIMIT") {
                query.limit = Some(self.count()?);
            }
        }
        if query.limit.is_none() && (self.skip("FETCH FIRST") || self.skip("FETCH NEXT")) {
            query.limit = Some(if is_among(self.peek(0), "ROW ROWS") { 1 } else { self.count()? });
            self.expect(if self.sees("ROW") { "ROW ONLY" } else { "ROWS ONLY" })?;
        }
        Ok(())
    }

    /// INTERSECT binds more tightly than UNION and EXCEPT.
    fn intersection(&mut self) -> Result<Vec<(Span, Term, SetOperator)>> {
        let mut terms = vec![(self.span(), self.term()?, SetOperator::Union { all: true })];
        while self.skip("INTERSECT") {
            let all = !self.skip("DISTINCT") && self.eat("ALL");
            terms.push((self.span(), self.term()?, SetOperator::Intersect { all }));
        }
        Ok(terms)
    }

    /// Parses the subqueries that the dialect has skipped since the token `start`.
    fn skipped(&mut self, start: usize) -> Result<Vec<Subquery>> {
        let end = self.parser.index();
        let ids = self.dialect.subqueries.borrow_mut().split_off(&start);
        let mut found = Vec::new();
        for id in ids.into_iter().filter(|id| *id < end) {
            // `id` is the subquery's first token, which follows a parenthesis and perhaps a
            // keyword.
            let is_scalar =
                !is_among(&self.parser.token_at(id - 2).token, "IN EXISTS ANY SOME ALL");
            self.seek(id - 1);
            found.push(Subquery { id, is_scalar, query: self.subquery()? });
        }
        self.seek(end);
        Ok(found)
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
        if self.sees("TABLE") {
            return fail(self.span(), "TABLE as a query is not supported; use SELECT * FROM");
        }
        self.expect("SELECT")?;
        let mut select = Box::<Select>::default();
        select.distinct = !self.skip("ALL") && self.skip("DISTINCT");
        let mut start = self.parser.index();
        select.items = self.list(Self::item)?;
        select.subqueries = self.skipped(start)?;
        if self.eat("FROM") {
            select.from = self.joins()?;
        }
        start = self.parser.index();
        select.filter = self.clause("WHERE")?;
        if self.eat("GROUP BY") {
            select.group = Some(self.group()?);
        }
        select.having = self.clause("HAVING")?;
        if self.skip("WINDOW") {
            select.windows = self.list(|reader| {
                let name = reader.name()?;
                reader.expect("AS (")?;
                let start = reader.parser.index();
                let spec = reader.with(Parser::parse_window_spec)?;
                let tokens = (start..reader.parser.index()).map(|at| reader.parser.token_at(at));
                Ok(NamedWindow {
                    name,
                    spec,
                    bytes: tokens.map(|token| token.to_string().len()).sum(),
                })
            })?;
        }
        select.qualify = self.clause("QUALIFY")?;
        select.subqueries.extend(self.skipped(start)?);
        Ok(Term::Select(select))
    }

    fn clause(&mut self, keyword: &'static str) -> Result<Option<Box<Expr>>> {
        self.eat(keyword).then(|| self.expr()).transpose()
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
        let names = (0..).step_by(2).take_while(|n| *self.peek(n + 1) == Token::Period).count();
        if *self.peek(2 * names) == Token::Mul {
            let mut path = Vec::new();
            for _ in 0..names {
                path.push(self.name()?);
                self.expect(".")?;
            }
            return self.expect("*").map(|()| Item::All(span, path));
        }
        let start = self.parser.index();
        let expr = self.expr()?;
        let tokens = start..self.parser.index();
        let alias = self.alias()?;
        let title = alias.is_none().then(|| self.title(tokens).into());
        Ok(Item::Expr(expr, alias, title))
    }

    fn alias(&mut self) -> Result<Option<Ident>> {
        // As aliases, these would turn the clauses of other systems into something else.
        let bare = self.sees_name() && !is_among(self.peek(0), "ANTI ASOF EMIT SEMI");
        (self.skip("AS") || bare && !self.sees_since()).then(|| self.name()).transpose()
    }

    /// SINCE is also a name, so it begins a clause only before something that cannot follow a name.
    pub(super) fn sees_since(&self) -> bool {
        let times = "NOW CURRENT_TIMESTAMP CURRENT_DATE LOCALTIMESTAMP TIMESTAMP DATE CAST FLOOR";
        let next = self.peek(1);
        let is_value = matches!(next, Token::SingleQuotedString(_) | Token::Placeholder(_));
        self.sees("SINCE") && (is_value || is_among(next, times))
    }

    fn joins(&mut self) -> Result<Vec<Join>> {
        let mut joins = Vec::new();
        loop {
            let cross = joins.is_empty() || self.eat(",") || self.skip("CROSS JOIN");
            let natural = !cross && self.skip("NATURAL");
            let kind = if cross { Some(JoinKind::Inner) } else { self.join_kind()? };
            let Some(kind) = kind else {
                return if natural { self.expected("JOIN") } else { Ok(joins) };
            };
            let span = self.span();
            let mut table = self.table()?;
            if let Some(clause) = self.recognize()? {
                table = Table::Recognize(Box::new(table), clause);
            }
            let mut join = Join {
                span,
                kind,
                table,
                as_of: None,
                alias: None,
                on: None,
                using: Vec::new(),
                natural,
            };
            if self.skip("FOR") {
                self.expect("SYSTEM_TIME AS OF")?;
                join.as_of = Some(self.expr()?);
            }
            if let Some(name) = self.alias()? {
                join.alias = Some(Alias { name, columns: self.names()? });
            }
            if !cross && !natural {
                join.on = self.clause("ON")?;
                if join.on.is_none() {
                    if is_among(self.peek(0), "JOIN INNER LEFT RIGHT FULL") {
                        let message = "a JOIN before the ON of another is not supported; add that ON, \
                            or put the inner join in parentheses";
                        return fail(self.span(), message);
                    }
                    self.expect("USING")?;
                    join.using = self.tuple(Self::name)?;
                    if self.sees("AS") {
                        return fail(
                            self.span(),
                            "an alias after USING is not supported; name its columns alone",
                        );
                    }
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
        let lateral = self.skip("LATERAL");
        if self.sees("(") && starts_query(&self.parser, self.parser.index() + 1) {
            return self.subquery().map(if lateral { Table::Lateral } else { Table::Query });
        } else if self.skip("UNNEST (") {
            let list = self.expr()?;
            if self.sees(",") {
                let message = "UNNEST of several arrays is not supported; unnest one WITH ORDINALITY, \
                    and use that as an index of the others";
                return fail(self.span(), message);
            }
            return self.expect(")").map(|()| Table::Unnest(list, self.skip("WITH ORDINALITY")));
        }
        let table = if *self.peek(3) == Token::RParen && self.skip("( TABLE") {
            Table::Named(self.name()?)
        } else if self.skip("(") {
            Table::Joins(self.joins()?)
        } else if self.skip("TABLE (") {
            self.windows()?
        } else if *self.peek(1) == Token::LParen {
            return self.windows();
        } else {
            return self.object_name().map(Table::Named);
        };
        self.expect(")")?;
        Ok(table)
    }

    fn windows(&mut self) -> Result<Table> {
        let function = self.name()?;
        if function.value.eq_ignore_ascii_case("UNNEST") {
            return fail(function.span, "write UNNEST(...) without TABLE(...) around it");
        }
        let found = FUNCTIONS.iter().find(|(name, _)| name.eq_ignore_ascii_case(&function.value));
        let Some(&(name, parameters)) = found else {
            let hint = suggest(&function.value, FUNCTIONS.map(|(name, _)| name));
            let message = format!(
                "the table function `{}` is not supported; use TUMBLE, HOP, CUMULATE, SESSION or \
                UNNEST, and FOR SYSTEM_TIME AS OF for a temporal table{hint}",
                function.value
            );
            return fail(function.span, message);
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
            let is_plain = reader.sees_name() && *reader.peek(1) == Token::Comma;
            if index < 2 && is_plain {
                let step =
                    if matches!(name, "HOP" | "CUMULATE") { "INTERVAL '5' MINUTE, " } else { "" };
                let word = ["TABLE", "DESCRIPTOR"][index];
                let found = reader.peek(0);
                let form =
                    format!("{name}(TABLE name, DESCRIPTOR(column), {step}INTERVAL '1' HOUR)");
                let message = format!("expected {word}, found `{found}`; write {form}");
                return Err(SqlError::unexpected(reader.span(), Expected::Other, message));
            }
            match parameters[index] {
                "DATA" => data = Some(reader.table_argument(name == "SESSION")?),
                "TIMECOL" => {
                    reader.expect("DESCRIPTOR (")?;
                    time = Some(reader.name()?);
                    reader.expect(")")?;
                }
                "ZONE" => zone = Some(reader.string()?),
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
        let table = if self.sees("(") { self.table()? } else { Table::Named(self.object_name()?) };
        let mut partition = Vec::new();
        if session && self.eat("PARTITION BY") {
            partition = if self.sees("(") { self.names()? } else { vec![self.name()?] };
        }
        if self.sees("ORDER BY") {
            return fail(
                self.span(),
                "ORDER BY of a table argument is not supported; leave it out",
            );
        } else if !partition.is_empty() && self.sees(",") && *self.peek(2) == Token::Comma {
            return fail(self.span(), "PARTITION BY needs parentheses around several columns");
        }
        Ok((table, partition))
    }
}
