//! Flink's expressions for `sqlparser`, with bounds on their depth and on the parser's work.
//!
//! The parser limits only its own recursion. A chain such as `1 + 1 + ...` needs none, but gives a
//! tree whose `Drop` overflows the stack. So the dialect measures each node while it is parsed.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;

use sqlparser::ast::Expr;
use sqlparser::dialect::Dialect;
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use super::forms;
pub(super) use super::forms::is_among;
use crate::error::SqlError;

/// The longest path in the tree of an expression, in nodes.
const MAX_HEIGHT: usize = 100;
/// The stack for one expression in KiB. The costs of nodes were measured without optimisation.
const MAX_STACK: usize = 1100;
const POSITION_STACK: usize = 130;
const WORD_STACK: usize = 90;
const INFIX_STACK: usize = 55;
const OTHER_STACK: usize = 40;
/// Skipping so many tokens of a subquery counts as parsing one node.
const TOKENS_PER_ATTEMPT: usize = 16;
/// How many nodes of one statement are parsed, including those that backtracking discards.
const MAX_ATTEMPTS: usize = 50_000;

/// Words that are names only in backticks. Flink reserves all of them.
pub(crate) const RESERVED: &str = "AND AS BY CROSS DISTINCT ELSE END EXCEPT FETCH FOR FROM FULL \
    GROUP HAVING INNER INTERSECT JOIN LATERAL LEFT LIMIT MATCH_RECOGNIZE MINUS NATURAL OFFSET ON OR \
    ORDER OUTER QUALIFY RIGHT SELECT TABLESAMPLE THEN UNION USING WHEN WHERE WINDOW WITH";

/// The other words of the language, without its scalar functions.
pub(crate) const KEYWORDS: &str = "ALL ARRAY ASC AVG BETWEEN BIGINT BOOLEAN CASE CHANGES COUNT \
    CREATE CUMULATE CURRENT DATE DAY DECIMAL DESC DESCRIBE DESCRIPTOR DOUBLE DROP EMIT ENFORCED \
    EXISTS EXPLAIN FALSE FILTER FIRST HOP HOUR IF IN INSERT INT INTERVAL INTO IS KEY LAG LAST LEAD \
    LIKE MATERIALIZED MAX \
    METADATA MIN MINUTE NOT NULL NULLS OF OVER PARTITION PAUSE PRECEDING PREFIX PRIMARY \
    PROCTIME QUERIES QUERY RANGE RESUME ROW ROWS ROW_NUMBER SECOND SESSION SHOW SINCE SOURCE SOURCES \
    STREAM STREAMS STRING SUM SYSTEM_TIME TABLE TEMPORARY TIMESTAMP TRUE \
    TUMBLE UNBOUNDED VALUES VIEW VIEWS WATERMARK \
    CURRENT_DATE CURRENT_TIME CURRENT_TIMESTAMP LOCALTIME LOCALTIMESTAMP";

/// The dialect for one statement.
#[derive(Debug, Default)]
pub(super) struct Flink {
    /// Set while a hook calls the parser, which calls the same hook first.
    reentered: Cell<bool>,
    /// The height of the node that was completed last.
    last: Cell<usize>,
    /// The greatest height among the children of the node that is being parsed.
    children: Cell<usize>,
    attempts: Cell<usize>,
    /// The estimated stack of the unfinished nodes, in KiB.
    stack: Cell<usize>,
    /// The first tokens of the subqueries that were skipped, and that the reader has yet to parse.
    pub(super) subqueries: RefCell<BTreeSet<usize>>,
    /// An error that backtracking must not hide.
    pub(super) refusal: OnceCell<SqlError>,
}

impl Flink {
    /// Records the first refusal, which the reader reports in place of the returned error.
    fn refuse(&self, parser: &Parser<'_>, message: &str) -> Result<Expr, ParserError> {
        self.refusal.get_or_init(|| SqlError::at(parser.peek_token_ref().span, message));
        Err(ParserError::RecursionLimitExceeded)
    }

    /// Leaves a placeholder for a subquery, which [`subquery_id`] recognises.
    fn skip_subquery(&self, parser: &mut Parser<'_>) -> Result<Expr, ParserError> {
        let start = parser.index();
        let span = parser.peek_token_ref().span;
        let end = closing(parser, start);
        self.attempts.update(|attempts| attempts + (end - start) / TOKENS_PER_ATTEMPT);
        self.measure(parser, 0, 0, |parser| {
            self.reentered.set(false);
            (start..end).for_each(|_| parser.advance_token());
            self.subqueries.borrow_mut().insert(start);
            let id = sqlparser::ast::Value::Placeholder(start.to_string());
            Ok(Expr::Value(id.with_span(span)))
        })
    }

    /// Parses one node within the limits. `left` is the height of its left operand, which is parsed
    /// already, and `stack` is its cost in KiB.
    fn measure(
        &self,
        parser: &mut Parser<'_>,
        left: usize,
        stack: usize,
        parse: impl FnOnce(&mut Parser<'_>) -> Result<Expr, ParserError>,
    ) -> Result<Expr, ParserError> {
        self.attempts.set(self.attempts.get() + 1);
        if self.attempts.get() > MAX_ATTEMPTS || self.refusal.get().is_some() {
            return self.refuse(parser, "the expression is too complex");
        }
        let outer = self.stack.get();
        if outer > MAX_STACK {
            return self.refuse(parser, "the expression is nested too deeply");
        }
        self.stack.set(outer + stack);
        let siblings = self.children.replace(left);
        self.reentered.set(true);
        let parsed = parse(parser);
        self.stack.set(outer);
        let height = self.children.get()
            + match &parsed {
                Ok(Expr::CompoundFieldAccess { access_chain, .. }) => 1 + access_chain.len(),
                _ => 1,
            };
        self.last.set(height);
        self.children.set(siblings.max(height));
        if height > MAX_HEIGHT {
            let message = format!("the expression chains more than {MAX_HEIGHT} operations");
            return self.refuse(parser, &message);
        }
        parsed
    }
}

/// The index of the parenthesis that closes the one before `start`, or else of the end.
fn closing(parser: &Parser<'_>, start: usize) -> usize {
    let mut depth = 0;
    let closes = |index: &usize| {
        let token = &parser.token_at(*index).token;
        depth += i32::from(*token == Token::LParen) - i32::from(*token == Token::RParen);
        depth < 0 || *token == Token::EOF
    };
    (start..).find(closes).unwrap_or(start)
}

/// Whether a query begins at this token. It distinguishes `(SELECT ..) UNION ..` from `(SELECT ..) a JOIN ..`.
pub(super) fn starts_query(parser: &Parser<'_>, index: usize) -> bool {
    let token = |index| &parser.token_at(index).token;
    let first = (index..).find(|index| *token(*index) != Token::LParen).unwrap_or(index);
    is_among(token(first), "SELECT VALUES WITH")
        && (first == index
            || is_among(
                token(closing(parser, index + 1) + 1),
                "UNION INTERSECT EXCEPT MINUS ORDER LIMIT OFFSET FETCH",
            ))
}

/// The subquery that an expression stands for.
pub(crate) fn subquery_id(ast: &Expr) -> Option<usize> {
    let Expr::Value(value) = ast else { return None };
    let sqlparser::ast::Value::Placeholder(id) = &value.value else { return None };
    id.parse().ok()
}

impl Dialect for Flink {
    fn supports_window_function_null_treatment_arg(&self) -> bool {
        true
    }

    fn is_delimited_identifier_start(&self, c: char) -> bool {
        c == '`'
    }

    fn is_identifier_start(&self, c: char) -> bool {
        c.is_alphabetic() || c == '_'
    }

    fn is_identifier_part(&self, c: char) -> bool {
        c.is_alphanumeric() || c == '_' || c == '$'
    }

    /// Also allows `TRIM(LEADING FROM text)`.
    fn supports_comma_separated_trim(&self) -> bool {
        true
    }

    fn supports_filter_during_aggregation(&self) -> bool {
        true
    }

    fn supports_named_fn_args_with_rarrow_operator(&self) -> bool {
        false
    }

    /// After an error in one of these, a second attempt as a name would hide the error's position.
    fn is_reserved_for_identifier(&self, keyword: Keyword) -> bool {
        use Keyword::{ARRAY, CASE, CAST, EXTRACT, INTERVAL, NOT, TRIM, TRY_CAST};
        matches!(keyword, ARRAY | CASE | CAST | EXTRACT | INTERVAL | NOT | TRIM | TRY_CAST)
    }

    fn parse_prefix(&self, parser: &mut Parser<'_>) -> Option<Result<Expr, ParserError>> {
        if self.reentered.take() {
            return None;
        }
        let [next, after] = parser.peek_tokens_ref();
        let before = &parser.get_current_token().token;
        if *before == Token::LParen && starts_query(parser, parser.index()) {
            return Some(self.skip_subquery(parser));
        }
        let own = forms::prefix(parser);
        let call = after.token == Token::LParen && is_among(&next.token, "LEFT RIGHT");
        // After a period the parser recurses without counting, so only a plain name may follow.
        if *before == Token::Period || is_among(&next.token, RESERVED) && !call {
            return Some(parser.expected_ref("an expression", next));
        }
        let stack = match &next.token {
            word if is_among(word, "POSITION") => POSITION_STACK,
            Token::Word(_) => WORD_STACK,
            _ => OTHER_STACK,
        };
        Some(self.measure(parser, 0, stack, |parser| {
            self.reentered.set(own.is_none());
            let root = if let Some(own) = own { own(parser) } else { parser.parse_prefix() };
            parser.parse_compound_expr(root?, Vec::new())
        }))
    }

    fn parse_infix(
        &self,
        parser: &mut Parser<'_>,
        left: &Expr,
        precedence: u8,
    ) -> Option<Result<Expr, ParserError>> {
        (!self.reentered.take()).then(|| {
            let parse = |parser: &mut Parser<'_>| {
                if forms::sees_between(parser) {
                    self.reentered.set(false);
                    return forms::between(parser, left.clone());
                }
                let parsed = parser.parse_infix(left.clone(), precedence)?;
                if matches!(parsed, Expr::IsJson { .. }) && forms::sees(parser, "WITH UNIQUE") {
                    return self
                        .refuse(parser, "UNIQUE KEYS is not supported; the last key counts");
                }
                Ok(parsed)
            };
            self.measure(parser, self.last.get(), INFIX_STACK, parse)
        })
    }
}
