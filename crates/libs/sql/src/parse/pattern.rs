//! The clauses of MATCH_RECOGNIZE (SQL:2016, with Flink's WITHIN).
//!
//! Every recursion here passes a parenthesis, whose nesting is bounded.

use sqlparser::ast::{Expr, Ident, OrderByExpr};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Span, Token};

use super::dialect::is_among;
use super::reader::Reader;
use crate::error::{Result, fail};

pub(crate) struct Recognize {
    pub(crate) span: Span,
    pub(crate) partition: Vec<Ident>,
    pub(crate) order: Vec<OrderByExpr>,
    pub(crate) measures: Vec<(Box<Expr>, Ident)>,
    pub(crate) skip: AfterMatch,
    pub(crate) pattern: Choice,
    pub(crate) within: Option<Box<Expr>>,
    pub(crate) subsets: Vec<(Ident, Vec<Ident>)>,
    pub(crate) definitions: Vec<(Ident, Box<Expr>)>,
}

pub(crate) enum AfterMatch {
    PastLastRow,
    ToNextRow,
    ToFirst(Ident),
    ToLast(Ident),
}

/// Alternatives in the order of preference, each a sequence.
pub(crate) type Choice = Vec<Vec<Factor>>;

/// A variable or a group with its quantifier.
pub(crate) struct Factor {
    pub(crate) span: Span,
    pub(crate) primary: Primary,
    pub(crate) least: u64,
    pub(crate) most: Option<u64>,
    pub(crate) reluctant: bool,
}

pub(crate) enum Primary {
    Variable(Ident),
    Group(Choice),
}

impl Reader<'_> {
    /// The clause, if it comes next.
    pub(super) fn recognize(&mut self) -> Result<Option<Box<Recognize>>> {
        // The input may have an alias, which nothing can refer to.
        let ahead = usize::from(self.sees("AS"));
        if is_among(self.peek(ahead + 1), "MATCH_RECOGNIZE")
            && (self.skip("AS") || self.sees_name())
        {
            self.name()?;
        }
        let span = self.span();
        if !self.skip("MATCH_RECOGNIZE") {
            return Ok(None);
        }
        self.expect("(")?;
        let partition = self.items("PARTITION BY", Self::name)?;
        self.expect("ORDER BY")?;
        let order = self.list(|reader| reader.with(Parser::parse_order_by_expr))?;
        let measures = self.items("MEASURES", |reader| {
            let expr = reader.expr()?;
            reader.expect("AS")?;
            Ok((expr, reader.name()?))
        })?;
        if self.sees("ALL ROWS") {
            let message = "ALL ROWS PER MATCH is not supported; use ONE ROW PER MATCH, with \
                FIRST, LAST and aggregates";
            return fail(self.span(), message);
        }
        self.eat("ONE ROW PER MATCH");
        let skip = self.after_match()?;
        self.expect("PATTERN")?;
        let pattern = self.choice()?;
        let within = self.eat("WITHIN").then(|| self.expr()).transpose()?;
        let subsets = self.items("SUBSET", |reader| {
            let name = reader.name()?;
            reader.expect("=")?;
            Ok((name, reader.tuple(Self::name)?))
        })?;
        let definitions = self.items("DEFINE", |reader| {
            let name = reader.name()?;
            reader.expect("AS")?;
            Ok((name, reader.expr()?))
        })?;
        self.expect(")")?;
        Ok(Some(Box::new(Recognize {
            span,
            partition,
            order,
            measures,
            skip,
            pattern,
            within,
            subsets,
            definitions,
        })))
    }

    /// The list of an optional clause.
    fn items<T>(
        &mut self,
        clause: &'static str,
        item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        if self.eat(clause) { self.list(item) } else { Ok(Vec::new()) }
    }

    fn after_match(&mut self) -> Result<AfterMatch> {
        // This is Flink's default. The standard's is PAST LAST ROW.
        if !self.eat("AFTER MATCH SKIP") || self.eat("TO NEXT ROW") {
            return Ok(AfterMatch::ToNextRow);
        } else if self.eat("PAST LAST ROW") {
            return Ok(AfterMatch::PastLastRow);
        }
        self.expect("TO")?;
        if self.eat("FIRST") {
            return self.name().map(AfterMatch::ToFirst);
        }
        self.eat("LAST");
        self.name().map(AfterMatch::ToLast)
    }

    fn choice(&mut self) -> Result<Choice> {
        self.expect("(")?;
        let mut choice = Vec::new();
        while choice.is_empty() || self.eat("|") {
            let mut sequence = vec![self.factor()?];
            while !self.sees("|") && !self.sees(")") {
                sequence.push(self.factor()?);
            }
            choice.push(sequence);
        }
        self.expect(")").map(|()| choice)
    }

    fn factor(&mut self) -> Result<Factor> {
        let span = self.span();
        if self.sees("PERMUTE (") {
            return fail(span, "PERMUTE is not supported; list the orders: (A B | B A)");
        } else if self.sees("^") || self.sees("$") {
            return fail(span, "the anchors ^ and $ are not supported; use PREV(..) IS NULL for ^");
        } else if self.sees("{ -") {
            return fail(span, "an exclusion {- -} is not supported; remove its brackets");
        }
        let primary = if self.sees("(") {
            Primary::Group(self.choice()?)
        } else {
            Primary::Variable(self.name()?)
        };
        let (least, most) = if self.skip("*") {
            (0, None)
        } else if self.skip("+") {
            (1, None)
        } else if self.skip("?") {
            (0, Some(1))
        } else if self.sees("{") && *self.peek(1) != Token::Minus {
            self.bounds()?
        } else {
            (1, Some(1))
        };
        Ok(Factor { span, primary, least, most, reluctant: self.skip("?") })
    }

    fn bounds(&mut self) -> Result<(u64, Option<u64>)> {
        let span = self.span();
        self.expect("{")?;
        let least = if self.sees(",") { 0 } else { self.count()? };
        let most = if self.eat(",") {
            (!self.sees("}")).then(|| self.count()).transpose()?
        } else {
            Some(least)
        };
        if most.is_some_and(|most| most < least.max(1)) {
            return fail(span, format!("expected an upper bound of at least {}", least.max(1)));
        }
        self.expect("}").map(|()| (least, most))
    }
}
