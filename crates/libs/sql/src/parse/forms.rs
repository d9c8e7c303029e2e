//! The forms of Flink's expressions that `sqlparser` lacks. Each becomes an ordinary call.

use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    CaseWhen, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr,
    FunctionArgumentList, FunctionArguments, Ident, UnaryOperator, Value, WindowType,
};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

type Parsed<T = Expr> = Result<T, ParserError>;

/// Whether the token is one of the space-separated `words`, without backticks.
pub(super) fn is_among(token: &Token, words: &str) -> bool {
    matches!(token, Token::Word(word) if word.quote_style.is_none()
        && words.split(' ').any(|other| other.eq_ignore_ascii_case(&word.value)))
}

/// The parser of the form that comes next, if it is one of these.
pub(super) fn prefix(parser: &Parser<'_>) -> Option<fn(&mut Parser<'_>) -> Parsed> {
    let [next, after] = parser.peek_tokens_ref().map(|next| &next.token);
    Some(match after {
        _ if is_among(next, "CASE") => case,
        Token::LBracket if is_among(next, "MAP") && lists_pairs(parser) => map,
        Token::LParen if is_among(next, "CAST TRY_CAST") => cast,
        Token::LParen if is_among(next, "POSITION") => position,
        Token::LParen if is_among(next, "JSON_EXISTS JSON_VALUE JSON_QUERY") => json_search,
        Token::LParen if is_among(next, "JSON_STRING") => json_string,
        Token::LParen if is_among(next, "JSON_OBJECT JSON_ARRAY") => json_constructor,
        Token::LParen if is_among(next, "JSON_OBJECTAGG JSON_ARRAYAGG") => json_aggregate,
        Token::Word(_) if sees_semantics(parser) => semantics,
        _ => return None,
    })
}

pub(super) fn sees(parser: &Parser<'_>, phrase: &str) -> bool {
    let mut words = phrase.split(' ').enumerate();
    words.all(|(ahead, word)| is_among(&parser.peek_nth_token_ref(ahead).token, word))
}

/// Consumes the words if they come next.
fn eat(parser: &mut Parser<'_>, phrase: &str) -> bool {
    let seen = sees(parser, phrase);
    if seen {
        phrase.split(' ').for_each(|_| parser.advance_token());
    }
    seen
}

fn word(text: &str) -> Expr {
    Expr::value(Value::SingleQuotedString(text.into()))
}

fn flag(value: bool) -> Expr {
    Expr::value(Value::Boolean(value))
}

/// The name of a function, and the parenthesis or bracket after it.
fn open(parser: &mut Parser<'_>) -> Ident {
    let name = parser.next_token();
    parser.advance_token();
    Ident::with_span(name.span, name.to_string().to_uppercase())
}

fn close(parser: &mut Parser<'_>, name: Ident, arguments: Vec<Expr>) -> Parsed {
    parser.expect_token(&Token::RParen)?;
    Ok(Expr::Function(call(name, arguments)))
}

fn call(name: Ident, arguments: Vec<Expr>) -> Function {
    let args = arguments.into_iter().map(|expr| FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)));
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
fn sees_semantics(parser: &Parser<'_>) -> bool {
    let [prefix, name, open] = parser.peek_tokens_ref().map(|next| &next.token);
    is_among(prefix, "RUNNING FINAL")
        && is_among(name, "FIRST LAST COUNT SUM AVG MIN MAX")
        && *open == Token::LParen
}

fn semantics(parser: &mut Parser<'_>) -> Parsed {
    let prefix = parser.parse_identifier()?;
    Ok(Expr::Prefixed { prefix, value: Box::new(parser.parse_prefix()?) })
}

/// Distinguishes `MAP[key, value]` from an element of a column named `map`.
fn lists_pairs(parser: &Parser<'_>) -> bool {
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

fn map(parser: &mut Parser<'_>) -> Parsed {
    let name = open(parser);
    let arguments = parser.parse_comma_separated(Parser::parse_expr)?;
    parser.expect_token(&Token::RBracket)?;
    Ok(Expr::Function(call(name, arguments)))
}

/// `sqlparser` does not know all types, so a type is passed on as text. It ends before a closing
/// parenthesis or one of the words.
fn data_type(parser: &mut Parser<'_>, ends: &str) -> Parsed<DataType> {
    let mut words = Vec::new();
    let mut depth = 0;
    loop {
        let token = parser.peek_token_ref();
        depth += i32::from(token.token == Token::LParen) - i32::from(token.token == Token::RParen);
        if depth >= 0 && token.token != Token::EOF && !is_among(&token.token, ends) {
            words.push(parser.next_token().to_string());
        } else if words.is_empty() {
            return parser.expected_ref("a type", token);
        } else {
            return Ok(DataType::Custom(Ident::new(words.join(" ")).into(), Vec::new()));
        }
    }
}

fn cast(parser: &mut Parser<'_>) -> Parsed {
    let kind = if open(parser).value == "CAST" { CastKind::Cast } else { CastKind::TryCast };
    let expr = Box::new(parser.parse_expr()?);
    parser.expect_keyword_is(Keyword::AS)?;
    let data_type = data_type(parser, "FROM AS")?;
    parser.expect_token(&Token::RParen)?;
    Ok(Expr::Cast { kind, expr, data_type, format: None })
}

/// Several values after one WHEN become a call of that name.
fn case(parser: &mut Parser<'_>) -> Parsed {
    let case_token = AttachedToken(parser.next_token());
    let operand = if sees(parser, "WHEN") { None } else { Some(Box::new(parser.parse_expr()?)) };
    parser.expect_keyword_is(Keyword::WHEN)?;
    let mut conditions = Vec::new();
    while conditions.is_empty() || eat(parser, "WHEN") {
        let mut condition = parser.parse_expr()?;
        if operand.is_some() && parser.consume_token(&Token::Comma) {
            let mut values = parser.parse_comma_separated(Parser::parse_expr)?;
            values.insert(0, condition);
            condition = Expr::Function(call(Ident::new("WHEN"), values));
        }
        parser.expect_keyword_is(Keyword::THEN)?;
        conditions.push(CaseWhen { condition, result: parser.parse_expr()? });
    }
    let else_result = if eat(parser, "ELSE") { Some(Box::new(parser.parse_expr()?)) } else { None };
    let end_token = AttachedToken(parser.expect_keyword(Keyword::END)?);
    Ok(Expr::Case { case_token, end_token, operand, conditions, else_result })
}

/// The precedence of IN and BETWEEN in `sqlparser`. Their operands bind more tightly.
const COMPARISON: u8 = 20;

fn position(parser: &mut Parser<'_>) -> Parsed {
    let name = open(parser);
    let mut arguments = vec![parser.parse_subexpr(COMPARISON)?];
    if !parser.consume_token(&Token::Comma) {
        parser.expect_keyword_is(Keyword::IN)?;
    }
    arguments.push(parser.parse_expr()?);
    if eat(parser, "FROM") {
        arguments.push(parser.parse_expr()?);
    }
    close(parser, name, arguments)
}

/// Whether `[NOT] BETWEEN {SYMMETRIC | ASYMMETRIC}` comes next.
pub(super) fn sees_between(parser: &Parser<'_>) -> bool {
    let token = |n| &parser.peek_nth_token_ref(usize::from(sees(parser, "NOT")) + n).token;
    is_among(token(0), "BETWEEN") && is_among(token(1), "SYMMETRIC ASYMMETRIC")
}

pub(super) fn between(parser: &mut Parser<'_>, value: Expr) -> Parsed {
    let negated = eat(parser, "NOT");
    let span = parser.next_token().span;
    if is_among(&parser.next_token().token, "ASYMMETRIC") {
        return parser.parse_between(value, negated);
    }
    let first = parser.parse_subexpr(COMPARISON)?;
    parser.expect_keyword_is(Keyword::AND)?;
    let arguments = vec![value, first, parser.parse_subexpr(COMPARISON)?];
    let test = Expr::Function(call(Ident::with_span(span, "BETWEEN SYMMETRIC"), arguments));
    Ok(if negated { Expr::UnaryOp { op: UnaryOperator::Not, expr: test.into() } } else { test })
}

/// JSON_EXISTS, JSON_VALUE or JSON_QUERY. `expr/json/read.rs` describes the arguments.
fn json_search(parser: &mut Parser<'_>) -> Parsed {
    let name = open(parser);
    let mut arguments = vec![parser.parse_expr()?];
    parser.expect_token(&Token::Comma)?;
    arguments.push(parser.parse_expr()?);
    if parser.peek_token_ref().token == Token::RParen {
        return close(parser, name, arguments);
    } else if name.value == "JSON_EXISTS" {
        arguments.push(one_of(parser, "TRUE, FALSE, UNKNOWN, ERROR")?);
        parser.expect_keywords(&[Keyword::ON, Keyword::ERROR])?;
        return close(parser, name, arguments);
    }
    let null = || Expr::value(Value::Null);
    let clauses = "NULL ERROR DEFAULT EMPTY WITH WITHOUT";
    let data_type =
        if eat(parser, "RETURNING") { data_type(parser, clauses)? } else { DataType::String(None) };
    // The type of the result is passed as a NULL of that type.
    arguments.push(Expr::Cast {
        kind: CastKind::Cast,
        expr: null().into(),
        data_type,
        format: None,
    });
    let is_query = name.value == "JSON_QUERY";
    if is_query {
        arguments.push(wrapper(parser)?);
    }
    let nothing = || if is_query { vec![word("NULL")] } else { vec![word("DEFAULT"), null()] };
    let mut on_empty = None;
    let mut on_error = None;
    while parser.peek_token_ref().token != Token::RParen {
        let behaviour = if is_query {
            vec![one_of(parser, "NULL, ERROR, EMPTY ARRAY, EMPTY OBJECT")?]
        } else if eat(parser, "NULL") {
            nothing()
        } else if eat(parser, "DEFAULT") {
            vec![word("DEFAULT"), parser.parse_expr()?]
        } else {
            vec![one_of(parser, "NULL, DEFAULT, ERROR")?, null()]
        };
        parser.expect_keyword_is(Keyword::ON)?;
        let is_error = one_of(parser, "EMPTY, ERROR")? == word("ERROR");
        if is_error {
            on_error = Some(behaviour);
        } else {
            on_empty = Some(behaviour);
        }
    }
    arguments.extend(on_empty.unwrap_or_else(nothing));
    arguments.extend(on_error.unwrap_or_else(nothing));
    close(parser, name, arguments)
}

/// The phrase that comes next, as a string.
fn one_of(parser: &mut Parser<'_>, phrases: &str) -> Parsed {
    match phrases.split(", ").find(|phrase| eat(parser, phrase)) {
        Some(phrase) => Ok(word(phrase)),
        None => parser.expected_ref(&format!("one of {phrases}"), parser.peek_token_ref()),
    }
}

fn wrapper(parser: &mut Parser<'_>) -> Parsed {
    let kinds = ["WITHOUT", "WITH CONDITIONAL", "WITH UNCONDITIONAL", "WITH"];
    let Some(kind) = kinds.into_iter().find(|kind| eat(parser, kind)) else {
        return Ok(word("WITHOUT"));
    };
    eat(parser, "ARRAY");
    one_of(parser, "WRAPPER").map(|_| word(kind))
}

/// `[KEY] name VALUE` or `name:`
fn json_name(parser: &mut Parser<'_>) -> Parsed {
    if parser.peek_nth_token_ref(1).token == Token::Colon {
        let name = parser.parse_prefix();
        parser.advance_token();
        return name;
    } else if !sees(parser, "KEY VALUE") {
        eat(parser, "KEY");
    }
    let name = parser.parse_expr()?;
    if !parser.consume_token(&Token::Comma) {
        one_of(parser, "VALUE")?;
    }
    Ok(name)
}

/// A value, and whether it is JSON text already.
fn json_value(parser: &mut Parser<'_>) -> Parsed<[Expr; 2]> {
    let start = parser.peek_token_ref().span.start;
    let value = parser.parse_expr()?;
    let is_json = eat(parser, "FORMAT JSON") || is_call(bare(&value), JSON_TEXTS);
    if !is_json && may_be_json(&value) {
        // Flink nests it only if its optimizer removes the choice.
        let message = "a JSON constructor in CASE, IF or COALESCE is not supported as a JSON value; \
            add FORMAT JSON to nest it, or CAST it AS STRING to quote it";
        return Err(ParserError::ParserError(format!("{message}{start}")));
    }
    Ok([value, flag(is_json)])
}

/// The functions whose result is nested in JSON rather than quoted.
const JSON_TEXTS: &str = "JSON JSON_OBJECT JSON_ARRAY";

/// Without its parentheses.
fn bare(mut expr: &Expr) -> &Expr {
    while let Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

fn is_call(expr: &Expr, names: &str) -> bool {
    matches!(expr, Expr::Function(call)
        if names.split(' ').any(|name| call.name.to_string().eq_ignore_ascii_case(name)))
}

/// Whether a branch of the expression is JSON text.
fn may_be_json(expr: &Expr) -> bool {
    match bare(expr) {
        Expr::Case { conditions, else_result, .. } => {
            conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).any(may_be_json)
        }
        choice @ Expr::Function(Function { args: FunctionArguments::List(list), .. })
            if is_call(choice, "IF IFNULL COALESCE") =>
        {
            list.args.iter().any(|argument| {
                matches!(argument, FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) if may_be_json(expr))
            })
        }
        other => is_call(other, JSON_TEXTS),
    }
}

fn json_string(parser: &mut Parser<'_>) -> Parsed {
    let name = open(parser);
    let [value, is_json] = json_value(parser)?;
    let name = if is_json == flag(true) { Ident::with_span(name.span, "JSON") } else { name };
    close(parser, name, vec![value])
}

/// Whether NULL is kept, which is the default for objects.
fn keeps_null(parser: &mut Parser<'_>, is_object: bool) -> Expr {
    flag(eat(parser, "NULL ON NULL") || !eat(parser, "ABSENT ON NULL") && is_object)
}

/// JSON_OBJECT or JSON_ARRAY. `expr/json/write.rs` describes the arguments.
fn json_constructor(parser: &mut Parser<'_>) -> Parsed {
    let name = open(parser);
    let is_object = name.value == "JSON_OBJECT";
    let mut arguments = Vec::new();
    let mut continues = parser.peek_token_ref().token != Token::RParen
        && !is_among(&parser.peek_nth_token_ref(1).token, "ON");
    while continues {
        if is_object {
            arguments.push(json_name(parser)?);
        }
        arguments.extend(json_value(parser)?);
        continues = parser.consume_token(&Token::Comma);
    }
    arguments.insert(0, keeps_null(parser, is_object));
    close(parser, name, arguments)
}

/// Becomes `JSON_OBJECTAGG(name, value, is JSON, keeps NULL)`, or JSON_ARRAYAGG without the name.
fn json_aggregate(parser: &mut Parser<'_>) -> Parsed {
    let name = open(parser);
    let is_object = name.value == "JSON_OBJECTAGG";
    let mut arguments = Vec::from_iter(is_object.then(|| json_name(parser)).transpose()?);
    arguments.extend(json_value(parser)?);
    if sees(parser, "ORDER BY") {
        let message = "ORDER BY in a JSON aggregate is not supported; use JSON_STRING(ARRAY_AGG(x ORDER BY ...))";
        return Err(ParserError::ParserError(message.into()));
    }
    arguments.push(keeps_null(parser, is_object));
    parser.expect_token(&Token::RParen)?;
    let mut function = call(name, arguments);
    if parser.parse_keyword(Keyword::FILTER) {
        parser.expect_token(&Token::LParen)?;
        parser.expect_keyword_is(Keyword::WHERE)?;
        function.filter = Some(parser.parse_expr()?.into());
        parser.expect_token(&Token::RParen)?;
    }
    if eat(parser, "OVER") {
        function.over = Some(if parser.consume_token(&Token::LParen) {
            WindowType::WindowSpec(parser.parse_window_spec()?)
        } else {
            WindowType::NamedWindow(parser.parse_identifier()?)
        });
    }
    Ok(Expr::Function(function))
}
