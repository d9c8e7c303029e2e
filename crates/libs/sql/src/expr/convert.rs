//! CAST, and values as text.

use super::calendar::{self, DAY};
use super::scalar::{
    Argument, Outcome, excerpt, failure, finite, fit_decimal, fit_integer, map, overflow, string,
};
use super::tree::{Expr, constant, fold, literal, prepared};
use super::types::{common_type, is_number};
use crate::decimal::{Decimal, Unreadable};
use crate::value::{Type, Value};

impl Expr {
    pub(crate) fn cast(self, to: &Type) -> Result<Self, String> {
        cast(self, to, false)
    }
}

/// CAST, or TRY_CAST if `lenient`.
pub(super) fn cast(expr: Expr, to: &Type, lenient: bool) -> Result<Expr, String> {
    let (from, to) = (expr.ty.clone(), to.clone());
    if from == to {
        return Ok(expr);
    } else if !castable(&from, &to) {
        let hint = match (&from, &to) {
            (_, Type::Timestamp) if is_number(&from) => "; use TO_TIMESTAMP_LTZ(milliseconds, 3)",
            (Type::Timestamp, _) if is_number(&to) => "; use EXTRACT(EPOCH FROM ..)",
            _ => "",
        };
        return Err(format!("cannot cast {from} to {to}{hint}"));
    }
    let code = prepared(to.clone(), move |a| match convert(a[0], &from, &to) {
        Err(_) if lenient => Ok(Value::Null),
        outcome => outcome,
    })?;
    Ok(fold(if lenient { "TRY_CAST" } else { "CAST" }, code, vec![expr]))
}

/// An implicit cast. A constant that does not convert is an error of the query.
pub(super) fn coerce(expr: &mut Expr, to: &Type) -> Result<(), String> {
    if let Some(value) = constant(expr) {
        convert(value, &expr.ty, to).map_err(|error| error.to_string())?;
    }
    *expr = std::mem::replace(expr, literal(Type::Null, Value::Null)).cast(to)?;
    Ok(())
}

/// Casts expressions to their common type.
pub(super) fn unify<'a>(exprs: impl IntoIterator<Item = &'a mut Expr>) -> Result<Type, String> {
    let exprs: Vec<_> = exprs.into_iter().collect();
    let ty = exprs.iter().try_fold(Type::Null, |ty, expr| {
        common_type(&ty, &expr.ty)
            .ok_or_else(|| format!("{ty} and {} have no common type; use CAST", expr.ty))
    })?;
    exprs.into_iter().try_for_each(|expr| coerce(expr, &ty))?;
    Ok(ty)
}

fn castable(from: &Type, to: &Type) -> bool {
    match (from, to) {
        (Type::Null, _) | (_, Type::String) => true,
        (Type::String | Type::Date | Type::Timestamp, Type::Date | Type::Timestamp) => true,
        (Type::String | Type::Int | Type::BigInt, Type::Boolean) => true,
        (Type::Array(from), Type::Array(to)) => castable(from, to),
        (Type::Map(from), Type::Map(to)) => castable(&from.0, &to.0) && castable(&from.1, &to.1),
        (Type::Row(from), Type::Row(to)) => {
            from.len() == to.len()
                && from.iter().zip(to.iter()).all(|(a, b)| castable(&a.ty, &b.ty))
        }
        _ if is_number(to) => is_number(from) || matches!(from, Type::String | Type::Boolean),
        _ => from == to,
    }
}

fn convert(value: &Value, from: &Type, to: &Type) -> Outcome {
    let whole = |number: i128| fit_integer(number.try_into().map_err(|_| overflow(to))?, to);
    match (value, from, to) {
        _ if value.null() || from == to => Ok(value.clone()),
        (_, _, Type::String) => string(value.to_text(from)),
        (Value::String(text), _, Type::Int | Type::BigInt) => match text.trim().split_once('.') {
            Some((whole, rest)) if rest.bytes().all(|c| c.is_ascii_digit()) => {
                parse_value(whole, to)
            }
            _ => parse_value(text.trim(), to),
        },
        (Value::String(text), ..) => parse_value(text.trim(), to),
        (Value::Bool(value), ..) => convert(&Value::Int((*value).into()), &Type::Int, to),
        (Value::List(items), Type::Array(from), Type::Array(to)) => items
            .iter()
            .map(|item| convert(item, from, to))
            .collect::<Outcome<_>>()
            .map(Value::List),
        (Value::List(entries), Type::Map(from), Type::Map(to)) => {
            let entries = entries.iter().map(Argument::items).map(|entry| {
                Ok([convert(&entry[0], &from.0, &to.0)?, convert(&entry[1], &from.1, &to.1)?])
            });
            map(entries.collect::<Outcome<_>>()?)
        }
        (Value::List(items), Type::Row(from), Type::Row(to)) => {
            let fields = items.iter().zip(from.iter().zip(to.iter()));
            let fields = fields.map(|(item, (from, to))| convert(item, &from.ty, &to.ty));
            fields.collect::<Outcome<_>>().map(Value::List)
        }
        (_, _, Type::Boolean) => Ok(Value::Bool(value.int() != 0)),
        (_, _, Type::Double) => finite(value.float()),
        (Value::Double(number), _, Type::Decimal(..)) => parse_value(&format!("{number:e}"), to),
        (_, _, Type::Decimal(..)) => fit_decimal(value.exact(), to),
        (_, _, Type::Date) => fit_integer(calendar::midnight(value.int()), to),
        (Value::Double(number), ..) => whole(*number as i128),
        (Value::Decimal(number), ..) => {
            fit_integer(number.truncated().ok_or_else(|| overflow(to))?, to)
        }
        _ => fit_integer(value.int(), to),
    }
}

/// Reads a number, a truth value or a time.
pub(crate) fn parse_value(text: &str, ty: &Type) -> Outcome {
    let among = |words: [&str; 5]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
    let invalid = || failure(format!("{} is not a valid {ty}", excerpt(text)));
    match ty {
        Type::Timestamp => fit_integer(calendar::parse(text).ok_or_else(invalid)?, ty),
        Type::Date => {
            fit_integer(calendar::midnight(calendar::parse(text).ok_or_else(invalid)?), ty)
        }
        Type::Int | Type::BigInt => fit_integer(text.parse().map_err(|_| invalid())?, ty),
        Type::Double => {
            text.parse().ok().and_then(|number| finite(number).ok()).ok_or_else(invalid)
        }
        Type::Decimal(_, scale) => match Decimal::parse(text, *scale, true) {
            Ok(number) => fit_decimal(number, ty),
            Err(Unreadable::Malformed) => Err(invalid()),
            Err(Unreadable::TooLarge) => Err(overflow(ty)),
        },
        Type::Boolean if among(["true", "t", "yes", "y", "1"]) => Ok(Value::Bool(true)),
        Type::Boolean if among(["false", "f", "no", "n", "0"]) => Ok(Value::Bool(false)),
        _ => Err(invalid()),
    }
}

/// Reads a JSON number as an integer or a time. Some encoders write 3.0 or 3e0 for 3.
pub(crate) fn parse_whole(text: &str, ty: &Type) -> Outcome {
    if let Ok(number) = text.parse() {
        return fit_integer(number, ty);
    }
    let invalid = || failure(format!("{} is not a valid {ty}", excerpt(text)));
    let whole = Decimal::parse(text, 0, false).map_err(|_| invalid())?;
    // Without a fraction, the significant digits of the text are those of its whole part.
    let digits = text.split(['e', 'E']).next().unwrap_or_default().replace(['-', '.'], "");
    if digits.trim_matches('0') != whole.to_string().trim_matches(['-', '0']) {
        return Err(invalid());
    }
    fit_integer(whole.truncated().ok_or_else(|| overflow(ty))?, ty)
}

impl Value {
    /// The text that `CAST(value AS STRING)` gives for a value of this type; `NULL` for NULL.
    pub fn to_text(&self, ty: &Type) -> String {
        match (self, ty) {
            (Self::Bool(value), _) => if *value { "TRUE" } else { "FALSE" }.into(),
            (Self::Int(time), Type::Date) => calendar::format(*time, 3),
            (Self::Int(time), Type::Timestamp) => calendar::format(*time, 7),
            (Self::Int(span), Type::Interval) => {
                let sign = if *span < 0 { '-' } else { '+' };
                let clock = calendar::format((span % DAY).abs(), 7);
                format!("{sign}{}{}", (span / DAY).abs(), clock.trim_start_matches("1970-01-01"))
            }
            (Self::Int(number), _) => number.to_string(),
            // As Java's Double.toString.
            (Self::Double(number), _) if *number == 0.0 || (1e-3..1e7).contains(&number.abs()) => {
                format!("{number:?}")
            }
            (Self::Double(number), _) => {
                let text = format!("{number:E}");
                if text.contains('.') { text } else { text.replace('E', ".0E") }
            }
            (Self::Decimal(number), _) => number.to_string(),
            (Self::String(text), _) => text.to_string(),
            (Self::List(items), Type::Array(ty)) => {
                let items: Vec<_> = items.iter().map(|item| item.to_text(ty)).collect();
                format!("[{}]", items.join(", "))
            }
            (Self::List(entries), Type::Map(types)) => {
                let entries = entries.iter().map(Argument::items).map(|entry| {
                    format!("{}={}", entry[0].to_text(&types.0), entry[1].to_text(&types.1))
                });
                format!("{{{}}}", entries.collect::<Vec<_>>().join(", "))
            }
            (Self::List(items), Type::Row(fields)) => {
                let items =
                    items.iter().zip(fields.iter()).map(|(item, field)| item.to_text(&field.ty));
                format!("({})", items.collect::<Vec<_>>().join(", "))
            }
            (Self::Null | Self::List(_), _) => "NULL".into(),
        }
    }
}
