//! Makes values that are within the range of their types, reads them, and compares them.

use std::cmp::Ordering;

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use super::calendar::{DAY, MILLI_NANOS, TIMESTAMP_RANGE};
use crate::decimal::{Decimal, Rounding};
use crate::value::{Type, Value};

/// The largest string or array that a function makes.
pub(super) const MAX_VALUE_BYTES: usize = 1 << 20;

/// Padding is written, but not required.
pub(super) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Why an expression has no value, such as a division by zero.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct EvalError(pub(crate) Box<str>);

pub(super) type Outcome<T = Value> = Result<T, EvalError>;

#[cold]
pub(super) fn failure(message: impl Into<Box<str>>) -> EvalError {
    EvalError(message.into())
}

#[cold]
pub(super) fn overflow(ty: &Type) -> EvalError {
    failure(format!("overflow: the value is out of range for {ty}"))
}

/// The beginning of a text in quotes, for a message.
pub(super) fn excerpt(text: &str) -> String {
    let (start, rest) = text.split_at(text.floor_char_boundary(60));
    format!(
        "'{}{}'",
        start.replace(char::is_control, " "),
        if rest.is_empty() { "" } else { "..." }
    )
}

/// A value of a type that is stored as an integer, if it is in range.
#[inline]
pub(crate) fn fit_integer(number: i64, ty: &Type) -> Outcome {
    let fits = match ty {
        Type::Int => i32::try_from(number).is_ok(),
        Type::Date | Type::Timestamp => TIMESTAMP_RANGE.contains(&number),
        Type::BigInt | Type::Interval => true,
        _ => return fit_rare(number, ty),
    };
    if fits { Ok(Value::Int(number)) } else { Err(overflow(ty)) }
}

fn fit_rare(number: i64, ty: &Type) -> Outcome {
    match ty {
        Type::TinyInt if i8::try_from(number).is_err() => Err(overflow(ty)),
        Type::SmallInt if i16::try_from(number).is_err() => Err(overflow(ty)),
        Type::Time(_) | Type::TimestampOf(_) => fit_instant(number, 0, ty),
        _ => Ok(Value::Int(number)),
    }
}

/// A time from milliseconds and the nanoseconds within the last. A TIME wraps around midnight.
pub(super) fn fit_instant(time: i64, nanos: i64, ty: &Type) -> Outcome {
    match ty {
        Type::Time(_) => Ok(Value::Int(time.rem_euclid(DAY))),
        _ if !TIMESTAMP_RANGE.contains(&time) => Err(overflow(ty)),
        Type::TimestampOf(4..) => {
            let nanos = i128::from(time) * i128::from(MILLI_NANOS) + i128::from(nanos);
            Ok(Value::Decimal(Decimal::new(nanos, 6)))
        }
        _ => Ok(Value::Int(time)),
    }
}

/// A DOUBLE, or the nearest FLOAT.
pub(crate) fn fit_float(number: f64, ty: &Type) -> Outcome {
    match ty {
        Type::Float => finite((number as f32).into()).map_err(|_| overflow(ty)),
        _ => finite(number),
    }
}

/// A DOUBLE, unless it is infinite or NaN.
pub(crate) fn finite(number: f64) -> Outcome {
    if number.is_finite() {
        // The addition turns -0.0 into 0.0.
        Ok(Value::Double(number + 0.0))
    } else {
        Err(failure("the result is infinite or not a number, which is out of range for DOUBLE"))
    }
}

/// Rounds to the scale of a DECIMAL, half away from zero, and checks the precision.
pub(crate) fn fit_decimal(number: Decimal, ty: &Type) -> Outcome {
    let &Type::Decimal(precision, scale) = ty else { return Err(overflow(ty)) };
    let number = number.rescaled(scale, Rounding::HalfAwayFromZero);
    number.filter(|number| number.fits(precision)).map(Value::Decimal).ok_or_else(|| overflow(ty))
}

/// Checks the size of a result before it is built.
pub(super) fn check_size(bytes: usize) -> Outcome<()> {
    if bytes > MAX_VALUE_BYTES {
        return Err(failure(format!("the result is larger than {MAX_VALUE_BYTES} bytes")));
    }
    Ok(())
}

pub(super) fn string(text: impl AsRef<str>) -> Outcome {
    check_size(text.as_ref().len())?;
    Ok(Value::String(text.as_ref().into()))
}

pub(super) fn string_or_null(text: Option<impl AsRef<str>>) -> Outcome {
    text.map_or(Ok(Value::Null), string)
}

pub(super) fn bytes(data: impl AsRef<[u8]>) -> Outcome {
    check_size(data.as_ref().len())?;
    Ok(Value::String(data.as_ref().iter().copied().map(char::from).collect::<String>().into()))
}

pub(super) fn utf8(data: &[u8]) -> Outcome {
    string(str::from_utf8(data).map_err(|_| failure("the bytes are not UTF-8"))?)
}

pub(crate) fn hex(data: &[u8]) -> String {
    let halves = data.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    halves.filter_map(|half| char::from_digit(half.into(), 16)).collect()
}

/// None unless the text consists of pairs of hexadecimal digits.
pub(super) fn unhex(text: &str) -> Option<Vec<u8>> {
    let (pairs, []) = text.as_bytes().as_chunks() else { return None };
    let digit = |c: &u8| char::from(*c).to_digit(16);
    pairs.iter().map(|[high, low]| Some((digit(high)? * 16 + digit(low)?) as u8)).collect()
}

pub(super) fn count(count: usize) -> Outcome {
    Ok(Value::Int(count as i64))
}

/// A MAP. Of entries with equal keys, the last counts.
pub(crate) fn map(mut entries: Vec<[Value; 2]>) -> Outcome {
    if entries.iter().any(|[key, _]| key.null()) {
        return Err(failure("the key of a MAP cannot be NULL"));
    }
    entries.reverse();
    entries.sort_by(|[a, _], [b, _]| compare(a, b));
    entries.dedup_by(|[a, _], [b, _]| a == b);
    Ok(Value::List(entries.into_iter().map(|entry| Value::List(entry.into())).collect()))
}

/// The bytes of a value, as if no part of it were shared.
pub(super) fn weight(value: &Value) -> usize {
    8 + value.str().len() + value.items().iter().map(weight).sum::<usize>()
}

/// Reads an argument whose type was checked. Any other value reads as zero or empty.
pub(super) trait Argument {
    fn int(&self) -> i64;
    fn float(&self) -> f64;
    fn exact(&self) -> Decimal;
    /// The milliseconds of a time, and the nanoseconds within the last.
    fn instant(&self) -> (i64, i64);
    fn bytes(&self) -> Vec<u8>;
    fn str(&self) -> &str;
    fn items(&self) -> &[Value];
    fn null(&self) -> bool;
}

impl Argument for Value {
    fn int(&self) -> i64 {
        if let Self::Int(number) = self { *number } else { 0 }
    }

    fn float(&self) -> f64 {
        match self {
            Self::Double(number) => *number,
            Self::Decimal(number) => number.float(),
            _ => self.int() as f64,
        }
    }

    fn exact(&self) -> Decimal {
        if let Self::Decimal(number) = self { number.clone() } else { self.int().into() }
    }

    fn instant(&self) -> (i64, i64) {
        let Self::Decimal(time) = self else { return (self.int(), 0) };
        let nanos = time.unscaled().as_i128();
        let unit = MILLI_NANOS.into();
        (nanos.div_euclid(unit) as i64, nanos.rem_euclid(unit) as i64)
    }

    fn bytes(&self) -> Vec<u8> {
        self.str().chars().map(|c| c as u8).collect()
    }

    fn str(&self) -> &str {
        if let Self::String(text) = self { text } else { "" }
    }

    fn items(&self) -> &[Value] {
        if let Self::List(items) = self { items } else { &[] }
    }

    fn null(&self) -> bool {
        matches!(self, Self::Null)
    }
}

/// Orders two values of one type; NULL is lowest.
#[inline]
pub(super) fn compare(a: &Value, b: &Value) -> Ordering {
    match (a, b) {
        (Value::Int(a), Value::Int(b)) => a.cmp(b),
        _ => compare_others(a, b),
    }
}

fn compare_others(a: &Value, b: &Value) -> Ordering {
    match (a, b) {
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Double(a), Value::Double(b)) => a.total_cmp(b),
        (Value::Decimal(a), Value::Decimal(b)) => a.cmp(b),
        (Value::String(a), Value::String(b)) => a.cmp(b),
        (Value::List(a), Value::List(b)) => {
            let mut orders = a.iter().zip(b.iter()).map(|(a, b)| compare(a, b));
            orders.find(|order| order.is_ne()).unwrap_or(a.len().cmp(&b.len()))
        }
        _ => b.null().cmp(&a.null()),
    }
}
