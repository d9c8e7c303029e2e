//! CAST, and values as text.

use std::fmt;
use std::sync::Arc;

use base64::Engine;

use super::calendar::{self, DAY, MILLI_NANOS, part};
use super::scalar::{
    Argument, BASE64, Outcome, bytes, excerpt, failure, finite, fit_decimal, fit_float,
    fit_instant, fit_integer, hex, map, overflow, string, utf8,
};
use super::tree::{Expr, ExprKind, constant, constant_text, fold, literal, prepared, readings};
use super::types::common_type;
use crate::decimal::{Decimal, Unreadable};
use crate::value::{Type, Value};

impl Expr {
    pub(crate) fn cast(self, to: &Type) -> Result<Self, String> {
        cast(self, to, false)
    }
}

/// CAST, or TRY_CAST if `lenient`.
pub(super) fn cast(expr: Expr, to: &Type, lenient: bool) -> Result<Expr, String> {
    let from = expr.ty.clone();
    let to = to.clone();
    if from == to {
        return Ok(expr);
    } else if !castable(&from, &to) {
        let hint = match (&from, &to) {
            (_, Type::Timestamp | Type::TimestampOf(_)) if from.is_number() => {
                "; use TO_TIMESTAMP_LTZ(milliseconds, 3)"
            }
            (Type::Timestamp | Type::TimestampOf(_), _) if to.is_number() => {
                "; use EXTRACT(EPOCH FROM ..)"
            }
            _ => "",
        };
        return Err(format!("cannot cast {from} to {to}{hint}"));
    }
    let (ty, code) = prepared(to.clone(), move |a| match convert(a[0], &from, &to) {
        Err(_) if lenient => Ok(Value::Null),
        outcome => outcome,
    })?;
    Ok(fold(if lenient { "TRY_CAST" } else { "CAST" }, ty, code, vec![expr]))
}

/// Gives a text without a type, also in the constructor of a ROW, one that fits `context`.
pub(super) fn adopt(expr: &mut Expr, context: &Type) -> Result<(), String> {
    if let Some(all) = readings(expr) {
        let fitting = all.iter().find(|reading| common_type(&reading.ty, context).is_some());
        let invalid = || format!("{} is not a valid {context}", excerpt(constant_text(&all[0])));
        *expr = fitting.ok_or_else(invalid)?.clone();
    } else if let (ExprKind::Call(function, fields), Type::Row(own), Type::Row(others)) =
        (&mut expr.kind, &mut expr.ty, context)
        && function.name() == "ROW"
    {
        for ((field, own), other) in fields.iter_mut().zip(Arc::make_mut(own)).zip(others.iter()) {
            adopt(field, &other.ty)?;
            own.ty = field.ty.clone();
        }
        if let Some(values) = fields.iter().map(|field| constant(field).cloned()).collect() {
            expr.kind = ExprKind::Literal(Value::List(values));
        }
    }
    Ok(())
}

/// Each text without a type gets that of the first expression that has one.
pub(super) fn adopt_all(exprs: &mut [&mut Expr]) -> Result<(), String> {
    fn is_open(expr: &Expr) -> bool {
        readings(expr).is_some()
            || matches!(&expr.kind, ExprKind::Call(function, fields)
                if function.name() == "ROW" && fields.iter().any(is_open))
    }
    let typed = exprs.iter().find(|expr| expr.ty != Type::Null && !is_open(expr));
    let context = typed.map_or(Type::Null, |expr| expr.ty.clone());
    exprs.iter_mut().filter(|expr| is_open(expr)).try_for_each(|expr| adopt(expr, &context))
}

/// An implicit cast. A constant that does not convert is an error of the query.
pub(super) fn coerce(expr: &mut Expr, to: &Type) -> Result<(), String> {
    if readings(expr).is_some() {
        adopt(expr, to)?;
    }
    if let Some(value) = constant(expr)
        && castable(&expr.ty, to)
    {
        convert(value, &expr.ty, to).map_err(|error| error.to_string())?;
    }
    *expr = std::mem::replace(expr, literal(Type::Null, Value::Null)).cast(to)?;
    Ok(())
}

/// Casts expressions to their common type.
pub(super) fn unify<'a>(exprs: impl IntoIterator<Item = &'a mut Expr>) -> Result<Type, String> {
    let mut exprs: Vec<_> = exprs.into_iter().collect();
    adopt_all(&mut exprs)?;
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
        (Type::String, Type::Date | Type::Boolean | Type::Bytes) => true,
        (Type::String, _) if to.places().is_some() => true,
        _ if from.has_date() && to.has_date() || from.places().and(to.places()).is_some() => true,
        (_, Type::Boolean) if from.is_integer() => true,
        (Type::Array(from), Type::Array(to)) => castable(from, to),
        (Type::Map(from, _), Type::Map(to, _)) => {
            castable(&from.0, &to.0) && castable(&from.1, &to.1)
        }
        (Type::Row(from), Type::Row(to)) => {
            from.len() == to.len()
                && from.iter().zip(to.iter()).all(|(a, b)| castable(&a.ty, &b.ty))
        }
        _ if to.is_number() => from.is_number() || matches!(from, Type::String | Type::Boolean),
        _ => from == to,
    }
}

pub(super) fn convert(value: &Value, from: &Type, to: &Type) -> Outcome {
    let whole = |number: i128| fit_integer(number.try_into().map_err(|_| overflow(to))?, to);
    match (value, from, to) {
        _ if value.null() || from == to => Ok(value.clone()),
        (_, Type::Bytes, Type::String) => utf8(&value.bytes()),
        (Value::String(text), _, Type::Bytes) => bytes(&**text),
        (_, _, Type::String) => string(value.to_text(from)),
        (Value::String(text), ..) if to.is_integer() => match text.trim().split_once('.') {
            Some((whole, rest)) if rest.bytes().all(|c| c.is_ascii_digit()) => {
                parse_value(whole, to)
            }
            _ => parse_value(text.trim(), to),
        },
        (_, _, Type::Time(places) | Type::TimestampOf(places)) => {
            truncate(value, from, to, *places)
        }
        (Value::String(text), ..) => parse_value(text.trim(), to),
        (Value::Bool(value), ..) => convert(&Value::Int((*value).into()), &Type::Int, to),
        (Value::List(items), Type::Array(from), Type::Array(to)) => items
            .iter()
            .map(|item| convert(item, from, to))
            .collect::<Outcome<_>>()
            .map(Value::List),
        (Value::List(entries), Type::Map(from, _), Type::Map(to, _)) => {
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
        (_, _, Type::Float | Type::Double) => fit_float(value.float(), to),
        (Value::Double(number), _, Type::Decimal(..)) => parse_value(&format!("{number:e}"), to),
        (_, _, Type::Decimal(..)) => fit_decimal(value.exact(), to),
        (_, _, Type::Date) => fit_integer(calendar::midnight(value.instant().0), to),
        (_, _, Type::Timestamp) => fit_integer(value.instant().0, to),
        (Value::Double(number), ..) => whole(*number as i128),
        (Value::Decimal(number), ..) => {
            fit_integer(number.truncated().ok_or_else(|| overflow(to))?, to)
        }
        _ => fit_integer(value.int(), to),
    }
}

/// Converts to a time with so many places. Only a lower precision removes digits.
fn truncate(value: &Value, from: &Type, to: &Type, places: u8) -> Outcome {
    let (time, nanos) = match value {
        Value::String(text) => parse_value(text.trim(), to)?.instant(),
        _ => value.instant(),
    };
    let is_kept = from.places().is_some_and(|given| given <= places);
    let unit = if is_kept { 1 } else { calendar::nanos_per_last_digit(places.into()) };
    fit_instant(time - time.rem_euclid((unit / MILLI_NANOS).max(1)), nanos - nanos % unit, to)
}

/// Reads a number, a truth value, a time, or bytes in Base64.
pub(crate) fn parse_value(text: &str, ty: &Type) -> Outcome {
    let among = |words: [&str; 5]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
    let invalid = || failure(format!("{} is not a valid {ty}", excerpt(text)));
    match ty {
        Type::Timestamp => fit_integer(calendar::parse(text).ok_or_else(invalid)?, ty),
        Type::Date => {
            fit_integer(calendar::midnight(calendar::parse(text).ok_or_else(invalid)?), ty)
        }
        Type::TimestampOf(_) => fit_instant(
            calendar::parse(text).ok_or_else(invalid)?,
            calendar::sub_millisecond_nanos(text),
            ty,
        ),
        Type::Time(_) => {
            fit_integer(calendar::parse(&format!("1970-01-01 {text}")).ok_or_else(invalid)?, ty)
        }
        _ if ty.is_integer() || *ty == Type::Interval => {
            fit_integer(text.parse().map_err(|_| invalid())?, ty)
        }
        Type::Bytes => bytes(BASE64.decode(text).map_err(|_| invalid())?),
        Type::Float => text
            .parse::<f32>()
            .ok()
            .and_then(|number| finite(number.into()).ok())
            .ok_or_else(invalid),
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

/// As Java's `Double.toString`.
fn java_text(number: impl Copy + Into<f64> + fmt::Debug + fmt::UpperExp) -> String {
    let size = number.into().abs();
    if size == 0.0 || (1e-3..1e7).contains(&size) {
        return format!("{number:?}");
    }
    let text = format!("{number:E}");
    if text.contains('.') { text } else { text.replace('E', ".0E") }
}

impl Value {
    /// The text that `CAST(value AS STRING)` gives for a value of this type; `NULL` for NULL, and
    /// `x'6162'` for BYTES.
    pub fn to_text(&self, ty: &Type) -> String {
        match (self, ty) {
            (Self::Bool(value), _) => if *value { "TRUE" } else { "FALSE" }.into(),
            (Self::Int(time), Type::Date) => calendar::format(*time, part::DAY),
            (Self::Int(time), Type::Timestamp) => calendar::format(*time, part::MILLI),
            (Self::Int(_) | Self::Decimal(_), Type::TimestampOf(places)) => {
                let (time, nanos) = self.instant();
                calendar::format_places(time, nanos, *places)
            }
            (Self::Int(time), Type::Time(places)) => {
                calendar::format_places(*time, 0, 1.min(*places)).split_off("1970-01-01 ".len())
            }
            (Self::Int(span), Type::Interval) => {
                let sign = if *span < 0 { '-' } else { '+' };
                let clock = calendar::format((span % DAY).abs(), part::MILLI);
                format!("{sign}{}{}", (span / DAY).abs(), clock.trim_start_matches("1970-01-01"))
            }
            (Self::Int(number), _) => number.to_string(),
            (Self::Double(number), Type::Float) => java_text(*number as f32),
            (Self::Double(number), _) => java_text(*number),
            (Self::String(_), Type::Bytes) => format!("x'{}'", hex(&self.bytes())),
            (Self::Decimal(number), _) => number.to_string(),
            (Self::String(text), _) => text.to_string(),
            (Self::List(items), Type::Array(ty)) => {
                let items: Vec<_> = items.iter().map(|item| item.to_text(ty)).collect();
                format!("[{}]", items.join(", "))
            }
            (Self::List(entries), Type::Map(types, _)) => {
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
