//! Reads the tokens of one statement, and remembers what was expected at the current one.

use std::ops::Range;

use sqlparser::ast::{Expr, Ident};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Span, Token, TokenWithSpan, Tokenizer, Whitespace};

use super::dialect::{Flink, RESERVED, is_among};
use super::placeholders::{self, Placeholders};
use crate::error::{Expected, Result, START, SqlError, fail, suggest};
use crate::expr::Parameters;
use crate::value::{Type, Value};

const MAX_TEXT_BYTES: usize = 64 << 10;
/// The tokens of one statement.
pub(crate) const MAX_TOKENS: usize = 10_000;
pub(crate) const MAX_NAME_BYTES: usize = 128;
/// Levels of recursion in `sqlparser`, also those that the dialect does not see, such as in types.
const MAX_RECURSION: usize = 22;
/// Parentheses inside each other.
const MAX_PARENTHESES: usize = 24;
/// The characters of a column's title.
const MAX_TITLE_CHARS: usize = 40;

pub(super) struct Reader<'a> {
    pub(super) parser: Parser<'a>,
    pub(super) tokens: usize,
    pub(super) dialect: &'a Flink,
    pub(super) placeholders: Placeholders,
    /// None if only the syntax is checked.
    pub(super) parameters: Option<&'a Parameters>,
    end: Span,
    /// What was tried in vain at the token `tried_at`.
    tried: Vec<&'static str>,
    tried_at: usize,
}

impl<'a> Reader<'a> {
    pub(super) fn new(dialect: &'a Flink, text: &str) -> Result<Self> {
        let mut tokens = tokenize(dialect, text)?;
        let placeholders = placeholders::find(&mut tokens)?;
        let end = tokens.last().map_or(START, |last| Span::new(last.span.end, last.span.end));
        tokens.push(TokenWithSpan::new(Token::EOF, end));
        let parser = Parser::new(dialect).with_recursion_limit(MAX_RECURSION);
        Ok(Self {
            tokens: tokens.len(),
            parser: parser.with_tokens_with_locations(tokens),
            dialect,
            placeholders,
            parameters: None,
            end,
            tried: Vec::new(),
            tried_at: 0,
        })
    }

    pub(super) fn peek(&self, ahead: usize) -> &Token {
        &self.parser.peek_nth_token_ref(ahead).token
    }

    pub(super) fn span(&self) -> Span {
        if *self.peek(0) == Token::EOF { self.end } else { self.parser.peek_token_ref().span }
    }

    /// Whether these space-separated keywords and signs come next.
    pub(super) fn sees(&self, phrase: &str) -> bool {
        phrase.split(' ').enumerate().all(|(ahead, part)| match self.peek(ahead) {
            word @ Token::Word(_) => is_among(word, part),
            sign => sign.to_string() == part,
        })
    }

    /// Consumes the phrase if it comes next, without proposing it in errors.
    pub(super) fn skip(&mut self, phrase: &str) -> bool {
        let seen = self.sees(phrase);
        if seen {
            phrase.split(' ').for_each(|_| self.parser.advance_token());
        }
        seen
    }

    /// Consumes the phrase if it comes next.
    pub(super) fn eat(&mut self, phrase: &'static str) -> bool {
        self.note(phrase);
        self.skip(phrase)
    }

    pub(super) fn expect(&mut self, phrase: &'static str) -> Result<()> {
        for part in phrase.split(' ') {
            if !self.eat(part) {
                return self.expected(part);
            }
        }
        Ok(())
    }

    fn note(&mut self, what: &'static str) {
        if self.tried_at != self.parser.index() {
            self.tried_at = self.parser.index();
            self.tried.clear();
        }
        if !self.tried.contains(&what) {
            self.tried.push(what);
        }
    }

    /// The error for a token that is neither `what` nor anything that was tried before.
    pub(super) fn expected<T>(&mut self, what: &'static str) -> Result<T> {
        self.note(what);
        let found = self.peek(0).to_string();
        if is_among(self.peek(0), "TABLESAMPLE") {
            return fail(self.span(), "TABLESAMPLE is not supported; filter by MOD(position, 100)");
        }
        if is_among(self.peek(0), "ANTI SEMI ASOF APPLY") {
            let instead = "use EXISTS, NOT EXISTS, LATERAL or FOR SYSTEM_TIME AS OF";
            return fail(self.span(), format!("{found} joins are not supported; {instead}"));
        }
        let mut list = String::new();
        for (index, what) in self.tried.iter().enumerate() {
            if index > 0 {
                list += if index + 1 == self.tried.len() { " or " } else { ", " };
            }
            let quote = if what.starts_with(char::is_alphabetic) { "" } else { "`" };
            list.extend([quote, what, quote]);
        }
        let keywords = || self.tried.iter().filter_map(|phrase| phrase.split(' ').next());
        let near = |word: &str| {
            let other = |other: &&str| other.len() > 3 && !other.eq_ignore_ascii_case(word);
            suggest(word, keywords().filter(other))
        };
        let mut hint = near(&found);
        // A misspelt keyword is often a valid alias, so that the error shows one token later.
        let before = self.parser.get_current_token().to_string();
        if matches!(self.peek(0), Token::Placeholder(name) if name.len() > 1) {
            hint = "; a parameter stands only for a value".into();
        } else if found == "/" && matches!(self.parser.get_current_token().token, Token::Word(_)) {
            hint = "; write a name with a slash in backticks".into();
        } else if hint.is_empty() && !near(&before).is_empty() {
            hint = format!(" after `{before}`{}", near(&before));
        }
        let found = if *self.peek(0) == Token::EOF { END.into() } else { format!("`{found}`") };
        let first = self.tried.first().copied().unwrap_or(what);
        let message = format!("expected {list}, found {found}{hint}");
        Err(SqlError::unexpected(self.span(), classify(first), message))
    }

    pub(super) fn finish(&mut self) -> Result<()> {
        self.skip(";");
        if *self.peek(0) == Token::EOF { Ok(()) } else { self.expected(END) }
    }

    /// Runs a part of `sqlparser`'s grammar.
    pub(super) fn with<T>(
        &mut self,
        parse: impl FnOnce(&mut Parser<'a>) -> Result<T, ParserError>,
    ) -> Result<T> {
        let start = self.span();
        let parsed = parse(&mut self.parser);
        if let Some(refusal) = self.dialect.refusal.get() {
            return Err(refusal.clone());
        }
        parsed.map_err(|error| match error {
            ParserError::ParserError(text) => positioned(&text, self.span()),
            _ => SqlError::at(start, "the expression is nested too deeply"),
        })
    }

    /// Continues at the token with this index.
    pub(super) fn seek(&mut self, index: usize) {
        (index..self.parser.index()).for_each(|_| self.parser.prev_token());
        (self.parser.index()..index).for_each(|_| self.parser.advance_token());
    }

    pub(super) fn expr(&mut self) -> Result<Box<Expr>> {
        self.with(Parser::parse_expr).map(Box::new)
    }

    /// Some tokens as they were written, in one short line.
    pub(super) fn title(&self, tokens: Range<usize>) -> String {
        let mut title = String::new();
        let mut end = None;
        for TokenWithSpan { token, span } in tokens.map(|at| self.parser.token_at(at)) {
            if end.replace(span.end).is_some_and(|end| end != span.start) {
                title.push(' ');
            }
            title += &match token {
                Token::SingleQuotedString(text) => format!("'{}'", text.replace('\'', "''")),
                token => token.to_string(),
            };
            if title.chars().nth(MAX_TITLE_CHARS).is_some() {
                return title.chars().take(MAX_TITLE_CHARS - 1).chain(['…']).collect();
            }
        }
        title
    }

    pub(super) fn sees_name(&self) -> bool {
        matches!(self.peek(0), Token::Word(_)) && !is_among(self.peek(0), RESERVED)
    }

    pub(super) fn name(&mut self) -> Result<Ident> {
        match self.peek(0) {
            _ if self.sees_name() => self.with(Parser::parse_identifier),
            Token::Word(_) => self.expected(NAME_OR_QUOTED_KEYWORD),
            _ => self.expected(NAME),
        }
    }

    /// The name of a source, a view, a query or a stream.
    pub(super) fn object_name(&mut self) -> Result<Ident> {
        let name = self.name()?;
        if self.sees(".") {
            let message = "catalogs and databases are not supported; write the last name alone, \
                or the whole name in backticks";
            return fail(name.span, message);
        }
        Ok(name)
    }

    /// Consumes a placeholder in the place of a literal. Its value is NULL if it is missing or wrong,
    /// which is reported once the kind of the statement is known.
    fn parameter(&mut self, ty: &Type) -> Result<Option<Value>> {
        let name = match self.peek(0) {
            Token::Placeholder(name) if name.len() > 1 => name,
            _ => return Ok(None),
        };
        let value = match self.parameters.filter(|known| known.get(name).is_ok()) {
            Some(known) => known.value(name, ty).or_else(|message| fail(self.span(), message))?,
            None => Value::Null,
        };
        self.parser.advance_token();
        Ok(Some(value))
    }

    /// A string literal with its position.
    pub(super) fn string(&mut self) -> Result<Ident> {
        let span = self.span();
        if let Some(value) = self.parameter(&Type::String)? {
            return Ok(Ident::with_span(span, value.to_text(&Type::String)));
        }
        let Token::SingleQuotedString(text) = self.peek(0) else {
            return self.expected("a string in single quotes");
        };
        let string = Ident::with_span(self.span(), text);
        self.parser.advance_token();
        Ok(string)
    }

    pub(super) fn count(&mut self) -> Result<u64> {
        let span = self.span();
        match self.parameter(&Type::BigInt)? {
            Some(Value::Int(count)) => {
                let negative =
                    || SqlError::at(span, format!("expected a number of rows, found {count}"));
                return u64::try_from(count).map_err(|_| negative());
            }
            // The parameter has no valid value. Parsing continues with any count; see `parameter`.
            Some(_) => return Ok(1),
            None => {}
        }
        let Ok(count) = self.peek(0).to_string().parse::<i64>() else {
            return self.expected("a number of rows");
        };
        self.parser.advance_token();
        Ok(count.unsigned_abs())
    }

    /// One or more items with commas between them.
    pub(super) fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut items = Vec::with_capacity(1);
        while items.is_empty() || self.eat(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// A list in parentheses.
    pub(super) fn tuple<T>(&mut self, item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.expect("(")?;
        let items = self.list(item)?;
        self.expect(")")?;
        Ok(items)
    }

    /// Names in parentheses, if a parenthesis comes next.
    pub(super) fn names(&mut self) -> Result<Vec<Ident>> {
        if self.sees("(") { self.tuple(Self::name) } else { Ok(Vec::new()) }
    }
}

const END: &str = "the end of the statement";
pub(super) const NAME: &str = "a name";
const NAME_OR_QUOTED_KEYWORD: &str = "a name (in backticks, if it is a keyword)";

/// Classifies a phrase of the grammar.
fn classify(phrase: &str) -> Expected {
    match phrase {
        NAME | NAME_OR_QUOTED_KEYWORD => Expected::Name,
        "(" => Expected::Parenthesis,
        "INSERT" => Expected::Insert,
        _ => Expected::Other,
    }
}

/// Converts a message of `sqlparser`, which has the position only as text.
fn positioned(text: &str, otherwise: Span) -> SqlError {
    let split = text.rsplit_once(" at Line: ").and_then(|(text, position)| {
        let (line, column) = position.split_once(", Column: ")?;
        let at = (line.parse().ok()?, column.parse().ok()?).into();
        Some((text, Span::new(at, at)))
    });
    let (text, span) = split.unwrap_or((text, otherwise));
    let parts = text.strip_prefix("Expected: ").and_then(|rest| rest.split_once(", found: "));
    let Some((expected, found)) = parts else { return SqlError::at(span, text) };
    let quote = if expected.len() == 1 { "`" } else { "" };
    let found = if found == "EOF" { END.into() } else { format!("`{found}`") };
    let message = format!("expected {quote}{expected}{quote}, found {found}");
    SqlError::unexpected(span, classify(expected), message)
}

/// The names of the hints in a statement, such as STATE_TTL.
pub(crate) fn hints(text: &str) -> Vec<String> {
    if !text.contains("/*+") {
        return Vec::new();
    }
    let tokens = Tokenizer::new(&Flink::default(), text).tokenize().unwrap_or_default();
    let name = |token: &Token| {
        let Token::Whitespace(Whitespace::MultiLineComment(comment)) = token else { return None };
        let name = comment.strip_prefix('+')?.trim().split(['(', ' ', ',']).next()?;
        Some(format!("{:.40}", name.to_uppercase()))
    };
    tokens.iter().filter_map(name).collect()
}

fn tokenize(dialect: &Flink, text: &str) -> Result<Vec<TokenWithSpan>> {
    if text.len() > MAX_TEXT_BYTES {
        return fail(START, format!("the statement is longer than {MAX_TEXT_BYTES} bytes"));
    }
    let mut tokens = Tokenizer::new(dialect, text).tokenize_with_location().map_err(|error| {
        SqlError::at(Span::new(error.location, error.location), error.message.to_lowercase())
    })?;
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    if let Some(token) = tokens.get(MAX_TOKENS) {
        return fail(token.span, format!("the statement has more than {MAX_TOKENS} tokens"));
    }
    let mut depth = 0_usize;
    for index in 0..tokens.len() {
        let ahead = |n: usize| tokens.get(index + n).map_or(&Token::EOF, |token| &token.token);
        // These keywords would lead `sqlparser` from an expression into its grammar of queries.
        let plain = is_among(ahead(0), "DELETE EXISTS INSERT MERGE SELECT TABLE UPDATE VALUES")
            || is_among(ahead(0), "WITH") && !is_among(ahead(2), "TIME ZONE")
            // It would also consume and ignore a FILTER without its condition.
            || is_among(ahead(0), "FILTER")
                && !(*ahead(1) == Token::LParen && is_among(ahead(2), "WHERE"));
        let TokenWithSpan { token, span } = &mut tokens[index];
        match token {
            Token::Word(word) if !(1..=MAX_NAME_BYTES).contains(&word.value.len()) => {
                return fail(*span, format!("expected a name of 1 to {MAX_NAME_BYTES} bytes"));
            }
            Token::Word(word) if plain => word.keyword = Keyword::NoKeyword,
            Token::DoubleQuotedString(_) => {
                return fail(*span, "expected a 'string' or a `name`, found double quotes");
            }
            Token::LParen if depth == MAX_PARENTHESES => {
                return fail(*span, format!("more than {MAX_PARENTHESES} parentheses are nested"));
            }
            Token::LParen => depth += 1,
            Token::RParen => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    Ok(tokens)
}
