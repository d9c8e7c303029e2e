//! The forms of Flink's expressions that `sqlparser` lacks. Each becomes an ordinary call.

use sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident,
};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

type Parsed<T = Expr> = Result<T, ParserError>;

fn call(name: Ident, arguments: Vec<Expr>) -> Function {
    let args = arguments.into_iter().map(|it| FunctionArg::Unnamed(FunctionArgExpr::Expr(it)));
    Function {
        name: name.into(),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args: args.collect(),
            clauses: Vec::new(),
        }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    }
}

/// Whether RUNNING or FINAL comes next, before a call of MATCH_RECOGNIZE.
pub(super) fn sees_semantics(parser: &Parser<'_>) -> bool {
    let is = |token: &Token, words: &[&str]| matches!(token, Token::Word(word) if words.iter().any(|it| it.eq_ignore_ascii_case(&word.value)));
    let [prefix, name, open] = parser.peek_tokens_ref().map(|it| &it.token);
    is(prefix, &["RUNNING", "FINAL"])
        && is(name, &["FIRST", "LAST", "COUNT", "SUM", "AVG", "MIN", "MAX"])
        && *open == Token::LParen
}

pub(super) fn semantics(parser: &mut Parser<'_>) -> Parsed {
    let prefix = parser.parse_identifier()?;
    Ok(Expr::Prefixed { prefix, value: Box::new(parser.parse_prefix()?) })
}

/// Distinguishes `MAP[key, value]` from an element of a column named `map`.
pub(super) fn lists_pairs(parser: &Parser<'_>) -> bool {
    let mut depth = 0;
    for token in (parser.index() + 2..).map(|at| &parser.token_at(at).token) {
        match token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket if depth > 0 => depth -= 1,
            Token::Comma if depth == 0 => return true,
            Token::RParen | Token::RBracket | Token::EOF => break,
            _ => {}
        }
    }
    false
}

pub(super) fn map(parser: &mut Parser<'_>) -> Parsed {
    let name = parser.parse_identifier()?;
    parser.expect_token(&Token::LBracket)?;
    let arguments = parser.parse_comma_separated(Parser::parse_expr)?;
    parser.expect_token(&Token::RBracket)?;
    Ok(Expr::Function(call(name, arguments)))
}
