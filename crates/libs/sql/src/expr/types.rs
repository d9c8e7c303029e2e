//! The names of types, and the type that two others have in common.

use std::cmp::max_by_key;
use std::collections::BTreeSet;

use sqlparser::dialect::GenericDialect;
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::decimal::MAX_PRECISION;
use crate::error::{Expected, SqlError, suggest};
use crate::value::{Column, MapKind, Type};

/// The most levels of ARRAY, MAP and ROW.
const MAX_NESTING: usize = 16;

/// Checks a type that a function makes.
pub(super) fn check_nesting(ty: Type) -> Result<Type, String> {
    fn levels(ty: &Type) -> usize {
        1 + match ty {
            Type::Array(element) => levels(element),
            Type::Map(types, _) => levels(&types.0).max(levels(&types.1)),
            Type::Row(fields) => fields.iter().map(|field| levels(&field.ty)).max().unwrap_or(0),
            _ => return 0,
        }
    }
    if levels(&ty) > MAX_NESTING {
        return Err(format!("the value is nested more than {MAX_NESTING} levels deep"));
    }
    Ok(ty)
}

/// The digits of an exact number before and after the point.
pub(crate) fn exact_digits(ty: &Type) -> Option<(u8, u8)> {
    match ty {
        Type::TinyInt => Some((3, 0)),
        Type::SmallInt => Some((5, 0)),
        Type::Int => Some((10, 0)),
        Type::BigInt => Some((19, 0)),
        Type::Decimal(precision, scale) => Some((precision - scale, *scale)),
        _ => None,
    }
}

/// The type to which both convert implicitly. That never rounds a DECIMAL, but it can overflow.
pub(crate) fn common_type(a: &Type, b: &Type) -> Option<Type> {
    Some(match (a, b) {
        _ if a == b => a.clone(),
        (Type::Null, other) | (other, Type::Null) => other.clone(),
        _ if a.is_integer() && b.is_integer() => max_by_key(a, b, |ty| ty.integer_bits()).clone(),
        (Type::Float, other) | (other, Type::Float) if other.is_integer() => Type::Float,
        (Type::Float | Type::Double, other) | (other, Type::Float | Type::Double) => {
            other.is_number().then_some(Type::Double)?
        }
        _ if a.has_date() && b.has_date() => Type::timestamp(a.places().max(b.places())?),
        (Type::Time(a), Type::Time(b)) => Type::Time(*a.max(b)),
        (Type::Array(a), Type::Array(b)) => Type::Array(common_type(a, b)?.into()),
        (Type::Map(a, kind), Type::Map(b, other)) => {
            let kind = if kind == other { *kind } else { MapKind::Plain };
            Type::Map((common_type(&a.0, &b.0)?, common_type(&a.1, &b.1)?).into(), kind)
        }
        (Type::Row(a), Type::Row(b)) if a.len() == b.len() => {
            let fields = a.iter().zip(b.iter()).map(|(a, b)| {
                Some(Column { name: a.name.clone(), ty: common_type(&a.ty, &b.ty)? })
            });
            Type::Row(fields.collect::<Option<_>>()?)
        }
        _ => {
            let a = exact_digits(a)?;
            let b = exact_digits(b)?;
            let scale = a.1.max(b.1);
            Type::Decimal((a.0.max(b.0) + scale).min(MAX_PRECISION), scale)
        }
    })
}

/// The length of a CHAR, VARCHAR, BINARY or VARBINARY. As in Flink, only CAST applies it.
#[derive(Clone, Copy)]
pub(super) struct Length {
    pub(super) most: u64,
    pub(super) pads: bool,
}

/// Parses a type. NOT NULL after it is left to the caller.
pub(crate) fn parse_type(parser: &mut Parser<'_>) -> Result<Type, SqlError> {
    parse_sized_type(parser).map(|(ty, _)| ty)
}

/// Also returns the last length in the type.
pub(super) fn parse_sized_type(
    parser: &mut Parser<'_>,
) -> Result<(Type, Option<Length>), SqlError> {
    let mut reader = Reader { parser, half_closed: false, length: None, is_stored: false };
    let ty = reader.any(0)?;
    if reader.half_closed {
        return Err(expected(">", reader.parser.peek_token_ref()));
    }
    Ok((ty, reader.length))
}

/// Reads what [`Type::to_sql`] writes.
pub(crate) fn stored_type(text: &str) -> Result<Type, String> {
    let invalid = |why: String| format!("the type {text} is not valid: {why}");
    let parser = Parser::new(&GenericDialect).try_with_sql(text);
    let parser = &mut parser.map_err(|error| invalid(error.to_string()))?;
    let mut reader = Reader { parser, half_closed: false, length: None, is_stored: true };
    reader.any(0).map_err(|error| invalid(error.message))
}

impl Type {
    /// The text of the type. Unlike its display, it quotes the names of fields and distinguishes a
    /// MULTISET, so that it can be read back.
    pub fn to_sql(&self) -> String {
        match self {
            Self::Array(element) => format!("ARRAY<{}>", element.to_sql()),
            Self::Map(types, MapKind::Multiset) => format!("MULTISET<{}>", types.0.to_sql()),
            Self::Map(types, _) => format!("MAP<{}, {}>", types.0.to_sql(), types.1.to_sql()),
            Self::Row(fields) => {
                let field = |Column { name, ty }: &Column| {
                    let is_plain = name.starts_with(|c: char| c.is_ascii_alphabetic())
                        && name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'_');
                    let quote = if is_plain { "" } else { "`" };
                    format!("{quote}{}{quote} {}", name.replace('`', "``"), ty.to_sql())
                };
                format!("ROW<{}>", fields.iter().map(field).collect::<Vec<_>>().join(", "))
            }
            _ => self.to_string(),
        }
    }
}

fn expected(what: &str, found: &TokenWithSpan) -> SqlError {
    SqlError::unexpected(found.span, Expected::Other, format!("expected {what}, found {found}"))
}

struct Reader<'a, 'b> {
    parser: &'a mut Parser<'b>,
    /// Whether the next token is `>>`, and its first half is consumed.
    half_closed: bool,
    length: Option<Length>,
    /// Whether it also reads the types that only expressions have.
    is_stored: bool,
}

impl Reader<'_, '_> {
    /// Also reads `INT ARRAY` for `ARRAY<INT>`. As in Flink, NOT NULL inside a type is not checked.
    fn any(&mut self, depth: usize) -> Result<Type, SqlError> {
        let mut ty = self.named(depth)?;
        loop {
            if depth > 0 && !self.parser.parse_keyword(Keyword::NULL) {
                let _ = self.parser.parse_keywords(&[Keyword::NOT, Keyword::NULL]);
            }
            let span = self.parser.peek_token_ref().span;
            let outer =
                match self.parser.parse_one_of_keywords(&[Keyword::ARRAY, Keyword::MULTISET]) {
                    Some(Keyword::ARRAY) => Type::Array(ty.into()),
                    Some(_) => Type::Map((ty, Type::Int).into(), MapKind::Multiset),
                    None => return Ok(ty),
                };
            ty = check_nesting(outer).map_err(|message| SqlError::at(span, message))?;
        }
    }

    fn named(&mut self, depth: usize) -> Result<Type, SqlError> {
        let token = self.parser.next_token();
        let Token::Word(word) = &token.token else { return Err(expected("a type", &token)) };
        if depth > MAX_NESTING {
            return Err(SqlError::at(
                token.span,
                format!("the type is nested more than {MAX_NESTING} levels deep"),
            ));
        }
        match word.value.to_uppercase().as_str() {
            "ARRAY" => {
                self.take(&Token::Lt)?;
                let element = self.any(depth + 1)?;
                self.take(&Token::Gt)?;
                Ok(Type::Array(element.into()))
            }
            name @ ("MAP" | "MULTISET") => {
                self.take(&Token::Lt)?;
                let key = self.any(depth + 1)?;
                // A multiset has the number of occurrences of each element.
                let mut value = Type::Int;
                if name == "MAP" {
                    self.take(&Token::Comma)?;
                    value = self.any(depth + 1)?;
                }
                self.take(&Token::Gt)?;
                let kind = if name == "MAP" { MapKind::Plain } else { MapKind::Multiset };
                Ok(Type::Map((key, value).into(), kind))
            }
            "ROW" => self.row(depth),
            "NULL" if self.is_stored => Ok(Type::Null),
            "INTERVAL" if self.is_stored => Ok(Type::Interval),
            name => {
                let numbers = self.numbers()?;
                use Keyword::{LOCAL, PRECISION, TIME, WITH, WITHOUT, ZONE};
                if name == "DOUBLE" {
                    let _ = self.parser.parse_keyword(PRECISION);
                } else if name.starts_with("TIME")
                    && !self.parser.parse_keywords(&[WITHOUT, TIME, ZONE])
                    && !self.parser.parse_keywords(&[WITH, LOCAL, TIME, ZONE])
                    && self.parser.parse_keywords(&[WITH, TIME, ZONE])
                {
                    let message =
                        "WITH TIME ZONE is not supported; use TIMESTAMP_LTZ, which is in UTC";
                    return Err(SqlError::at(token.span, message));
                }
                let pads = matches!(name, "CHAR" | "CHARACTER" | "BINARY");
                if pads || name.starts_with("VAR") {
                    let most = numbers.first().copied().or(pads.then_some(1));
                    self.length = most.map(|most| Length { most, pads });
                }
                scalar(name, &numbers).map_err(|message| SqlError::at(token.span, message))
            }
        }
    }

    fn row(&mut self, depth: usize) -> Result<Type, SqlError> {
        let round = self.parser.consume_token(&Token::LParen);
        if !round {
            self.take(&Token::Lt)?;
        }
        let mut fields = Vec::new();
        let mut names = BTreeSet::new();
        while fields.is_empty() || self.parser.consume_token(&Token::Comma) {
            let token = self.parser.next_token();
            let Token::Word(word) = &token.token else {
                return Err(expected("the name of a field", &token));
            };
            let name = word.value.clone();
            if !names.insert(name.clone()) {
                return Err(SqlError::at(
                    token.span,
                    format!("the field `{name}` is declared twice"),
                ));
            }
            fields.push(Column { name, ty: self.any(depth + 1)? });
            // The description of the field.
            if matches!(self.parser.peek_token_ref().token, Token::SingleQuotedString(_)) {
                self.parser.advance_token();
            }
        }
        self.take(if round { &Token::RParen } else { &Token::Gt })?;
        Ok(Type::Row(fields.into()))
    }

    fn numbers(&mut self) -> Result<Vec<u64>, SqlError> {
        let mut numbers = Vec::new();
        if self.parser.consume_token(&Token::LParen) {
            while numbers.is_empty() || self.parser.consume_token(&Token::Comma) {
                let token = self.parser.next_token();
                numbers.push(token.to_string().parse().map_err(|_| expected("a number", &token))?);
            }
            self.take(&Token::RParen)?;
        }
        Ok(numbers)
    }

    fn take(&mut self, token: &Token) -> Result<(), SqlError> {
        let next = self.parser.peek_token_ref();
        if *token == Token::Gt && next.token == Token::ShiftRight {
            self.half_closed = !self.half_closed;
        } else if next.token != *token {
            return Err(expected(&token.to_string(), next));
        }
        if !self.half_closed {
            self.parser.advance_token();
        }
        Ok(())
    }
}

fn scalar(name: &str, numbers: &[u64]) -> Result<Type, String> {
    const NAMES: &str = "BOOLEAN TINYINT SMALLINT INT INTEGER BIGINT FLOAT DOUBLE DECIMAL STRING \
        VARCHAR CHAR BYTES VARBINARY BINARY DATE TIME TIMESTAMP TIMESTAMP_LTZ ARRAY MAP MULTISET ROW";
    let instead = |other: &str| Err(format!("the type {name} is not supported; use {other}"));
    match (name, numbers) {
        ("BOOLEAN", []) => Ok(Type::Boolean),
        ("INT" | "INTEGER", []) => Ok(Type::Int),
        ("BIGINT", []) => Ok(Type::BigInt),
        ("TINYINT", []) => Ok(Type::TinyInt),
        ("SMALLINT", []) => Ok(Type::SmallInt),
        ("FLOAT" | "REAL", []) => Ok(Type::Float),
        ("DOUBLE", []) => Ok(Type::Double),
        ("STRING", []) | ("VARCHAR" | "CHAR" | "CHARACTER", [] | [1..=u64::MAX]) => {
            Ok(Type::String)
        }
        ("BYTES", []) | ("VARBINARY" | "BINARY", [] | [1..=u64::MAX]) => Ok(Type::Bytes),
        ("DATE", []) => Ok(Type::Date),
        ("TIME", []) => Ok(Type::Time(0)),
        ("TIME", [places @ ..=3]) => Ok(Type::Time(*places as u8)),
        ("TIME", _) => Err("a TIME has at most milliseconds; use TIME(3)".into()),
        ("TIMESTAMP" | "TIMESTAMP_LTZ", []) => Ok(Type::Timestamp),
        ("TIMESTAMP" | "TIMESTAMP_LTZ", [places @ ..=9]) => Ok(Type::timestamp(*places as u8)),
        ("TIMESTAMP" | "TIMESTAMP_LTZ", _) => Err(format!("{name} needs a precision of 0 to 9")),
        ("DECIMAL" | "DEC" | "NUMERIC", _) => match *numbers {
            [] => Ok(Type::Decimal(10, 0)),
            [precision @ 1..=38] => Ok(Type::Decimal(precision as u8, 0)),
            [precision @ 1..=38, scale] if scale <= precision => {
                Ok(Type::Decimal(precision as u8, scale as u8))
            }
            _ => {
                Err("DECIMAL needs a precision of 1 to 38, and a scale of at most the precision"
                    .into())
            }
        },
        ("TEXT", _) => instead("STRING"),
        ("INTERVAL", _) => instead("BIGINT, and multiply it by an interval"),
        ("JSON" | "VARIANT" | "RAW" | "STRUCTURED", _) => {
            instead("ROW<..>, or STRING with JSON_VALUE")
        }
        _ if NAMES.split(' ').any(|known| known == name) => {
            Err(format!("the type {name} does not take this length"))
        }
        _ => Err(format!("unknown type {name}{}", suggest(name, NAMES.split(' ')))),
    }
}
