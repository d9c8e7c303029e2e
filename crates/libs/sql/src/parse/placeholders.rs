//! Finds the placeholders among the tokens of a statement, and checks them against its parameters.
//!
//! Each becomes one token, `$1` or `:name`. Subqueries are parsed out of order, so a `?` gets its number here.

use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use super::forms::is_among;
use crate::error::{Result, START, fail};
use crate::expr::Parameters;

// The kinds of placeholders, as error messages name them.
const ANONYMOUS: &str = "?";
const NUMBERED: &str = "$1";
const NAMED: &str = ":name";

/// The placeholders of a statement in their order.
pub(super) type Placeholders = Vec<(String, Span)>;

/// Whether the colon at this index follows the name in `JSON_OBJECT(name:value)`.
fn follows_json_name(tokens: &[TokenWithSpan], at: usize, function: Option<&Token>) -> bool {
    let token = |index: usize| tokens.get(index).map_or(&Token::EOF, |token| &token.token);
    function.is_some_and(|name| is_among(name, "JSON_OBJECT JSON_OBJECTAGG"))
        && matches!(token(at - 2), Token::LParen | Token::Comma)
        && !matches!(token(at - 1), Token::LParen | Token::Minus)
        && !(is_among(token(at - 1), "KEY") && is_among(token(at + 2), "VALUE"))
}

pub(super) fn find(tokens: &mut Vec<TokenWithSpan>) -> Result<Placeholders> {
    let mut found = Placeholders::new();
    // The token before each open parenthesis.
    let mut open: Vec<usize> = Vec::new();
    let mut style = None;
    for at in 1.. {
        let Some(TokenWithSpan { token, span }) = tokens.get(at) else { break };
        let mut span = *span;
        let enclosing = || open.iter().map(|before| &tokens[*before].token);
        let (kind, name) = match (token, tokens.get(at + 1)) {
            (Token::LParen, _) => {
                open.push(at - 1);
                continue;
            }
            (Token::RParen, _) => {
                open.pop();
                continue;
            }
            // The token is the name of a column, or a quantifier or an anchor.
            (Token::Placeholder(_), _) if tokens[at - 1].token == Token::Period => continue,
            (Token::Placeholder(text), _)
                if text.len() == 1 && enclosing().any(|word| is_among(word, "PATTERN")) =>
            {
                continue;
            }
            (Token::Placeholder(text), _) if text == "?" => {
                (ANONYMOUS, format!("${}", found.len() + 1))
            }
            (Token::Placeholder(text), _) => match text.strip_prefix('$').map(str::parse::<u32>) {
                Some(Ok(number @ 1..)) => (NUMBERED, format!("${number}")),
                _ => return fail(span, format!("expected ?, $1 or :name, found `{text:.40}`")),
            },
            (Token::Colon, Some(TokenWithSpan { token: Token::Word(word), span: next }))
                if next.start == span.end
                    && word.quote_style.is_none()
                    && !follows_json_name(tokens, at, enclosing().next_back()) =>
            {
                span.end = next.end;
                (NAMED, format!(":{}", word.value))
            }
            _ => continue,
        };
        if let Some(first) = style.replace(kind).filter(|first| *first != kind) {
            return fail(
                span,
                format!("the placeholders {first} and {kind} are mixed; use one kind"),
            );
        }
        if kind == NAMED {
            // The colon and the word become one token.
            tokens.remove(at + 1);
        }
        tokens[at] = TokenWithSpan::new(Token::Placeholder(name.clone()), span);
        found.push((name, span));
    }
    Ok(found)
}

/// Checks that each placeholder has a valid value, and each value a placeholder.
pub(super) fn check(placeholders: &Placeholders, parameters: &Parameters) -> Result<()> {
    let is_surplus = |given: &&str| placeholders.iter().all(|(name, _)| name != given);
    let surplus = parameters.placeholders().find(is_surplus);
    for (name, span) in placeholders {
        let Err(message) = parameters.get(name) else { continue };
        let is_missing = parameters.placeholders().all(|given| given != name);
        let given_instead = if is_missing { surplus } else { None };
        let hint = match given_instead {
            Some(other) if other.starts_with('$') && name.starts_with(':') => {
                " with that name; a value without a name is only for ? or $1".to_owned()
            }
            Some(other) if other.starts_with(':') && name.starts_with('$') => {
                format!(" without a name; the value for {other:.130} has no placeholder")
            }
            Some(other) => format!("; the value for {other:.130} has no placeholder"),
            None => String::new(),
        };
        return fail(*span, format!("{message}{hint}"));
    }
    match surplus {
        Some(name) => {
            fail(START, format!("the parameter {name:.130} has no placeholder; remove its value"))
        }
        None => Ok(()),
    }
}
