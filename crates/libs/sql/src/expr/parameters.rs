//! The values of a statement's placeholders, as typed constants.
//!
//! A value is never written into the text. One without a type keeps each constant that its text can
//! mean, until its context chooses one.

use std::collections::BTreeMap;

use sqlparser::ast;

use super::calendar::{DAY, HOUR, MILLI_NANOS, MINUTE, SECOND};
use super::convert::{adopt, convert, parse_value};
use super::literals;
use super::scalar::{Argument as _, Outcome, bytes, excerpt, finite, fit_instant};
use super::tree::{Expr, constant, constant_text, literal, readings, text_literal, untyped};
use super::types::common_type;
use crate::decimal::{Decimal, MAX_PRECISION};
use crate::value::{Type, Value};

/// The value of a placeholder, or of a column of a key.
#[derive(Clone, Debug, PartialEq)]
pub enum Argument {
    /// NULL, of the type of its context.
    Null,
    /// A BOOLEAN.
    Bool(bool),
    /// An INT, or a BIGINT if it needs more than 32 bits.
    Int(i64),
    /// A DOUBLE, which must be finite.
    Double(f64),
    /// A STRING.
    String(String),
    /// BYTES.
    Bytes(Vec<u8>),
    /// A DECIMAL, such as `12.50`.
    Decimal(String),
    /// A TIMESTAMP with the precision 3, 6 or 9.
    Timestamp {
        /// The seconds since 1970.
        seconds: i64,
        /// The nanoseconds after them, from 0 to 999,999,999.
        nanos: i32,
    },
    /// A DATE, such as `2026-12-31`.
    Date(String),
    /// A TIME, such as `16:40:00`.
    Time(String),
    /// An INTERVAL in milliseconds.
    Interval(i64),
    /// Text that gets the type of its context, and is a STRING without one.
    Untyped(String),
}

impl Argument {
    fn to_expr(&self) -> Result<Expr, String> {
        let of = |ty: Type, value: Outcome| {
            value.map(|value| literal(ty, value)).map_err(|error| error.to_string())
        };
        match self {
            Self::Null => Ok(literal(Type::Null, Value::Null)),
            Self::Bool(value) => Ok(literal(Type::Boolean, Value::Bool(*value))),
            Self::Int(number) => Ok(literals::integer(*number)),
            Self::Double(number) => of(Type::Double, finite(*number))
                .map_err(|_| format!("expected a finite DOUBLE, found {number}")),
            Self::String(text) => Ok(text_literal(text)),
            Self::Bytes(data) => of(Type::Bytes, bytes(data)),
            Self::Decimal(text) => decimal(text).ok_or_else(|| {
                format!("{} is no DECIMAL of at most {MAX_PRECISION} digits", excerpt(text))
            }),
            Self::Timestamp { seconds, nanos: nanos @ 0..1_000_000_000 } => {
                let millis = i64::from(*nanos) / MILLI_NANOS;
                let nanos = i64::from(*nanos) % MILLI_NANOS;
                let places = if nanos == 0 {
                    3
                } else if nanos % 1_000 == 0 {
                    6
                } else {
                    9
                };
                let time = seconds.saturating_mul(SECOND).saturating_add(millis);
                of(Type::timestamp(places), fit_instant(time, nanos, &Type::timestamp(places)))
            }
            Self::Timestamp { nanos, .. } => {
                Err(format!("expected 0 to 999999999 nanoseconds, found {nanos}"))
            }
            Self::Date(text) => literals::time(text, Type::Date),
            Self::Time(text) => literals::time(text, Type::Time(0)),
            Self::Interval(millis) => Ok(literal(Type::Interval, Value::Int(*millis))),
            Self::Untyped(text) => {
                let parsed = |ty: Type| of(ty.clone(), parse_value(text, &ty)).ok();
                let time = |ty| literals::time(text, ty).ok();
                let others = [
                    literals::number(text).ok(),
                    time(Type::Date).or_else(|| time(Type::Timestamp)),
                    time(Type::Time(0)),
                    interval(text),
                    parsed(Type::Boolean),
                    parsed(Type::Bytes),
                ];
                Ok(untyped(text, others.into_iter().flatten()))
            }
        }
    }

    /// The equal value of a type. Only a FLOAT or a DOUBLE is rounded.
    pub(crate) fn to_value(&self, ty: &Type) -> Result<Value, String> {
        // These types hold all digits, whatever their precision is.
        let widest = match ty {
            Type::Time(_) => &Type::Time(3),
            Type::TimestampOf(..3) => &Type::Timestamp,
            Type::TimestampOf(_) => &Type::TimestampOf(9),
            _ => ty,
        };
        let mut expr = match self {
            // As in a comparison, a string can stand for a time.
            Self::String(text) if ty.has_date() || ty.places().is_some() => {
                Self::Untyped(text.clone()).to_expr()
            }
            _ => self.to_expr(),
        }?;
        adopt(&mut expr, ty)?;
        let from = &expr.ty;
        let given = constant(&expr).unwrap_or(&Value::Null);
        let shown = || excerpt(&given.to_text(from));
        if common_type(from, ty).is_none() {
            return Err(format!("expected {ty}, found the {from} {}", shown()));
        }
        let is_equal = |value: &Value| match value {
            Value::Double(_) => true,
            _ if ty.has_date() || ty.places().is_some() => value.instant() == given.instant(),
            _ => value.null() || convert(value, widest, from).as_ref() == Ok(given),
        };
        let value = convert(given, from, widest).ok().filter(is_equal);
        value.ok_or_else(|| format!("{} does not fit {ty}", shown()))
    }
}

/// Keeps all digits, also with an exponent.
fn decimal(text: &str) -> Option<Expr> {
    let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let places = digits.split_once('.').map_or(0, |(_, fraction)| fraction.len() as i64);
    let scale = (places - i64::from(exponent.parse::<i32>().ok()?)).max(0);
    let scale = u8::try_from(scale).ok().filter(|scale| *scale <= MAX_PRECISION)?;
    let number = Decimal::parse(text, scale, true).ok()?;
    let precision = (scale.max(1)..=MAX_PRECISION).find(|precision| number.fits(*precision))?;
    Some(literal(Type::Decimal(precision, scale), Value::Decimal(number)))
}

/// A duration as in the options of a source, such as `90 s`.
fn interval(text: &str) -> Option<Expr> {
    let units = [("ms", 1), ("s", SECOND), ("min", MINUTE), ("h", HOUR), ("d", DAY)];
    let millis = units.iter().find_map(|(unit, size)| {
        text.strip_suffix(unit)?.trim_end().parse::<i64>().ok()?.checked_mul(*size)
    })?;
    Some(literal(Type::Interval, Value::Int(millis)))
}

/// By placeholder, `$1` or `:name`: the constant, or what is wrong with its value.
#[derive(Clone, Debug, Default)]
pub(crate) struct Parameters(BTreeMap<String, Result<Expr, String>>);

impl Parameters {
    pub(crate) const NONE: &'static Self = &Self::none();

    pub(crate) const fn none() -> Self {
        Self(BTreeMap::new())
    }

    /// The values without a name are numbered from 1.
    pub(crate) fn new(given: Vec<(String, Argument)>) -> Self {
        let mut all = BTreeMap::new();
        let mut number = 0;
        for (name, argument) in given {
            number += usize::from(name.is_empty());
            let key = if name.is_empty() { format!("${number}") } else { format!(":{name}") };
            let is_repeated = all.contains_key(&key);
            let value =
                if is_repeated { Err("it has two values".into()) } else { argument.to_expr() };
            all.insert(key, value);
        }
        Self(all)
    }

    pub(crate) fn placeholders(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub(crate) fn get(&self, placeholder: &str) -> Result<&Expr, String> {
        match self.0.get(placeholder) {
            Some(Ok(expr)) => Ok(expr),
            Some(Err(reason)) => Err(format!("the parameter {placeholder} is wrong: {reason}")),
            None => Err(format!("the parameter {placeholder} has no value; pass one")),
        }
    }

    /// The value of an expression that is only a placeholder.
    pub(super) fn of(&self, ast: &ast::Expr) -> Option<&Expr> {
        let ast::Expr::Value(ast::ValueWithSpan { value: ast::Value::Placeholder(name), .. }) = ast
        else {
            return None;
        };
        self.get(name).ok()
    }

    /// For a clause that takes a literal instead of an expression: the value as one of this type.
    pub(crate) fn value(&self, placeholder: &str, ty: &Type) -> Result<Value, String> {
        let mut expr = self.get(placeholder)?.clone();
        adopt(&mut expr, ty)?;
        let fits = expr.ty == *ty || expr.ty.is_integer() && ty.is_integer();
        match constant(&expr) {
            Some(value) if fits => Ok(value.clone()),
            _ => Err(format!("expected {ty} for {placeholder}, found {}", expr.ty)),
        }
    }

    /// A parameter's expression, read as a STRING if it has no type.
    fn plain(&self, ast: &ast::Expr) -> Option<&Expr> {
        self.of(ast).map(|expr| readings(expr).map_or(expr, |all| &all[0]))
    }

    /// The text of `INTERVAL ? DAY`.
    pub(super) fn text_of(&self, ast: &ast::Expr) -> Option<String> {
        self.plain(ast).and_then(|expr| Some(constant(expr)?.to_text(&expr.ty)))
    }

    pub(super) fn text_bytes(&self, ast: &ast::Expr) -> usize {
        self.plain(ast).map_or(0, |expr| constant_text(expr).len())
    }
}
