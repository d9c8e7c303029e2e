//! Literals, and the types that expressions name.

use sqlparser::ast::{self, DataType};
use sqlparser::dialect::GenericDialect;
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::calendar::{self, DAY, HOUR, MINUTE, SECOND};
use super::convert::parse_value;
use super::scalar::{bytes, excerpt, unhex};
use super::times::{Unit, unit};
use super::tree::{Expr, literal, text_literal};
use super::types::{Length, parse_sized_type};
use crate::decimal::MAX_PRECISION;
use crate::value::{Type, Value};

pub(super) fn value(value: &ast::Value) -> Result<Expr, String> {
    match value {
        ast::Value::Null => Ok(literal(Type::Null, Value::Null)),
        ast::Value::Boolean(value) => Ok(literal(Type::Boolean, Value::Bool(*value))),
        ast::Value::Number(text, false) => number(text),
        ast::Value::SingleQuotedString(text) | ast::Value::UnicodeStringLiteral(text) => {
            Ok(text_literal(text))
        }
        ast::Value::HexStringLiteral(text) => (unhex(text).and_then(|data| bytes(data).ok()))
            .map(|value| literal(Type::Bytes, value))
            .ok_or_else(|| {
                format!("expected pairs of hexadecimal digits, found {}", excerpt(text))
            }),
        other => Err(format!("expected a number, a 'string' or a `name`, found {other}")),
    }
}

pub(super) fn integer(number: i64) -> Expr {
    literal(
        if i32::try_from(number).is_ok() { Type::Int } else { Type::BigInt },
        Value::Int(number),
    )
}

pub(super) fn number(text: &str) -> Result<Expr, String> {
    if let Ok(number) = text.parse() {
        return Ok(integer(number));
    } else if text.contains(['e', 'E']) {
        return parsed(text, Type::Double);
    }
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let whole = whole.trim_start_matches(['-', '0']).len();
    if whole + fraction.len() > MAX_PRECISION.into() {
        return Err(format!(
            "expected a number of at most {MAX_PRECISION} digits, or with an exponent, found {}",
            excerpt(text)
        ));
    }
    let precision = ((whole.max(1) + fraction.len()) as u8).min(MAX_PRECISION);
    parsed(text, Type::Decimal(precision, fraction.len() as u8))
}

fn parsed(text: &str, ty: Type) -> Result<Expr, String> {
    parse_value(text, &ty).map(|value| literal(ty, value)).map_err(|error| error.to_string())
}

const TYPED: &str = "expected DATE '..', TIME '..' or TIMESTAMP '..'; use CAST for other types";

pub(super) fn typed(typed: &ast::TypedString) -> Result<Expr, String> {
    let ast::Value::SingleQuotedString(text) = &typed.value.value else {
        return Err(TYPED.into());
    };
    time(text, data_type(&typed.data_type)?.0)
}

/// The precision of a time is that of its text, but at least that of its type.
pub(super) fn time(text: &str, ty: Type) -> Result<Expr, String> {
    let fraction = text.split_once('.').unwrap_or_default().1;
    let places = fraction.bytes().take_while(u8::is_ascii_digit).count();
    let needed = fraction[..places].trim_end_matches('0').len();
    let finer = |ty| Err(format!("{} has more digits than {ty}; use CAST", excerpt(text)));
    match ty {
        Type::Date if text.contains(':') => finer(Type::Date),
        Type::Date => parsed(text, Type::Date),
        Type::Time(_) if needed > 3 => finer(Type::Time(3)),
        Type::Time(least) => parsed(text, Type::Time(least.max(places.min(3) as u8))),
        ty => match ty.places() {
            Some(_) if needed > 9 => finer(Type::timestamp(9)),
            Some(least) => parsed(text, Type::timestamp(least.max(places.min(9) as u8))),
            None => Err(TYPED.into()),
        },
    }
}

/// Reads the type's text again, so that CAST and CREATE SOURCE know the same names.
pub(super) fn data_type(ty: &DataType) -> Result<(Type, Option<Length>), String> {
    let text = ty.to_string();
    let unsupported = || format!("the type {text} is not supported");
    let mut parser = Parser::new(&GenericDialect).try_with_sql(&text).map_err(|_| unsupported())?;
    let sized = parse_sized_type(&mut parser).map_err(|error| error.message)?;
    let _ = parser.parse_keywords(&[Keyword::NOT, Keyword::NULL]);
    if parser.peek_token_ref().token == Token::EOF { Ok(sized) } else { Err(unsupported()) }
}

/// The length of an interval. `given` is the text of its parameter, if it has one.
pub(super) fn interval(interval: &ast::Interval, given: Option<String>) -> Result<Unit, String> {
    let example = "expected an interval such as INTERVAL '5' SECOND";
    let (ast::Expr::Value(value), Some(first)) = (&*interval.value, &interval.leading_field) else {
        return Err(example.into());
    };
    let ((ast::Value::SingleQuotedString(text) | ast::Value::Number(text, false), _)
    | (_, Some(text))) = (&value.value, &given)
    else {
        return Err(example.into());
    };
    let last = interval.last_field.as_ref().unwrap_or(first);
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, "0"));
    let places = fraction.trim_end_matches('0').len() as u64;
    let leading = whole.bytes().take_while(u8::is_ascii_digit).count() as u64;
    if places > interval.fractional_seconds_precision.unwrap_or(3).min(3)
        || interval.leading_precision.is_some_and(|most| leading > most)
    {
        return Err(format!("the interval {} has more digits than its precision", excerpt(text)));
    }
    let length = match (
        unit(&first.to_string())?,
        unit(&last.to_string())?,
        calendar::fraction(fraction.as_bytes()),
    ) {
        (Unit::Months(first), Unit::Months(last), Some((0, []))) => {
            fields(whole, first, last, &[(1, '-')]).map(|months| Unit::Months(sign * months))
        }
        (Unit::Millis(first), Unit::Millis(last), Some((millis, [])))
            if millis == 0 || last == SECOND =>
        {
            fields(whole, first, last, &[(DAY, ' '), (HOUR, ' '), (MINUTE, ':'), (SECOND, ':')])
                .and_then(|sum| Some(Unit::Millis(sign * sum.checked_add(millis)?)))
        }
        _ => None,
    };
    length.ok_or_else(|| {
        format!("{example} or INTERVAL '1:30' HOUR TO MINUTE, found {}", excerpt(text))
    })
}

/// Adds up the fields from the unit `first` to the unit `last`. `smaller` has the size of each unit
/// that can follow another, and the separator before it.
fn fields(mut text: &str, first: i64, last: i64, smaller: &[(i64, char)]) -> Option<i64> {
    let read =
        |field: &str, size: i64| i64::try_from(field.parse::<u64>().ok()?).ok()?.checked_mul(size);
    let mut sum = 0_i64;
    let mut size = first;
    let mut limit = i64::MAX;
    for &(next, separator) in smaller.iter().filter(|(size, _)| (last..first).contains(size)) {
        let (field, rest) = text.split_once(separator)?;
        sum = sum.checked_add(read(field, size).filter(|length| *length < limit)?)?;
        text = rest;
        limit = size;
        size = next;
    }
    sum.checked_add(read(text, size).filter(|length| *length < limit && size == last)?)
}
