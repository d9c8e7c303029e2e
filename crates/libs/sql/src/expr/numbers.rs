//! Arithmetic and rounding.
//!
//! The types of results are those of Flink's `LogicalTypeMerging` while 38 digits suffice. Beyond that,
//! Flink shortens the fraction. Here only a quotient is rounded; any other result is exact or an error.

use super::scalar::{
    Argument, Outcome, failure, finite, fit_decimal, fit_float, fit_integer, overflow,
};
use super::tree::{Code, Expr, Resolved, constant, prepared};
use super::types::{common_type, exact_digits};
use crate::decimal::{Decimal, MAX_PRECISION, Rounding};
use crate::value::{Type, Value};

/// The least scale of a quotient.
const MIN_QUOTIENT_SCALE: u8 = 6;

/// A product keeps a scale up to this one, which leaves 10 digits before the point.
const MAX_PRODUCT_SCALE: u8 = 28;

/// The least scale of a product whose exact scale is larger than that.
const SHORT_PRODUCT_SCALE: u8 = 18;

/// `+`, `-`, `*`, `/` or `%` of two numbers.
pub(super) fn arithmetic<const OP: char>(a: &mut [Expr]) -> Resolved {
    let left = &a[0].ty;
    let right = &a[1].ty;
    Ok(match (common_type(left, right), exact_digits(left).zip(exact_digits(right))) {
        (Some(Type::Decimal(..)), Some((left, right))) => {
            (decimal_type(OP, left, right), Code::Binary(decimals::<OP>))
        }
        (Some(Type::Double), _) => (Type::Double, Code::Binary(doubles::<OP>)),
        (Some(Type::Float), _) => (Type::Float, Code::Binary(floats::<OP>)),
        _ if OP == '%' => (right.clone(), Code::Binary(integers::<OP>)),
        (ty, _) => (ty.unwrap_or(Type::BigInt), Code::Binary(integers::<OP>)),
    })
}

/// The operands are given by their digits before and after the point.
fn decimal_type(op: char, (w1, s1): (u8, u8), (w2, s2): (u8, u8)) -> Type {
    let (whole, scale) = match op {
        '+' | '-' => (w1.max(w2) + 1, s1.max(s2)),
        '*' => (w1 + w2 + 1, s1 + s2),
        '/' => (w1 + s2, (s1 + w2 + s2 + 1).max(MIN_QUOTIENT_SCALE)),
        _ => (w1.min(w2), s1.max(s2)),
    };
    let spare = MAX_PRECISION.saturating_sub(whole);
    let kept = match op {
        '*' if scale > MAX_PRODUCT_SCALE => spare.max(SHORT_PRODUCT_SCALE).max(s1).max(s2),
        '/' => spare.max(MIN_QUOTIENT_SCALE).max(s1),
        _ => scale,
    };
    Type::Decimal((whole + scale).min(MAX_PRECISION), kept.min(scale))
}

fn by_zero() -> Outcome {
    Err(failure("division by zero"))
}

/// Also for times and intervals.
pub(super) fn integers<const OP: char>(a: &Value, b: &Value, ty: &Type) -> Outcome {
    let a = a.int();
    let b = b.int();
    let result = match OP {
        '+' => a.checked_add(b),
        '-' => a.checked_sub(b),
        '*' => a.checked_mul(b),
        _ if b == 0 => return by_zero(),
        '/' => a.checked_div(b),
        _ => Some(a.wrapping_rem(b)),
    };
    fit_integer(result.ok_or_else(|| overflow(ty))?, ty)
}

fn doubles<const OP: char>(a: &Value, b: &Value, _: &Type) -> Outcome {
    let a = a.float();
    let b = b.float();
    finite(match OP {
        '+' => a + b,
        '-' => a - b,
        '*' => a * b,
        _ if b == 0.0 => return by_zero(),
        '/' => a / b,
        _ => a % b,
    })
}

/// A DOUBLE has so many more digits that rounding twice gives the result of 32-bit arithmetic.
fn floats<const OP: char>(a: &Value, b: &Value, ty: &Type) -> Outcome {
    let a = fit_float(a.float(), ty)?;
    let b = fit_float(b.float(), ty)?;
    fit_float(doubles::<OP>(&a, &b, ty)?.float(), ty)
}

fn decimals<const OP: char>(a: &Value, b: &Value, ty: &Type) -> Outcome {
    let a = a.exact();
    let b = b.exact();
    let &Type::Decimal(_, scale) = ty else { return Err(overflow(ty)) };
    let result = match OP {
        '+' => a.plus(&b),
        '-' => a.plus(&b.negated()),
        '*' => a.times(&b),
        _ if b.is_zero() => return by_zero(),
        '/' => a.quotient(&b, scale).ok_or_else(|| overflow(ty))?,
        _ => a.remainder(&b),
    };
    if result.scale() > scale && result.rounded(scale.into(), Rounding::ToZero) != result {
        return Err(failure(format!(
            "overflow: the product has more digits after the point than {ty}; ROUND the factors"
        )));
    }
    fit_decimal(result, ty)
}

/// A function whose result has the type of its argument.
pub(super) fn same_type(a: &[Expr], code: fn(&Value, &Type) -> Outcome) -> Resolved {
    let ty = a[0].ty.clone();
    prepared(ty.clone(), move |a| code(a[0], &ty))
}

pub(super) fn negate(value: &Value, ty: &Type) -> Outcome {
    match value {
        Value::Double(number) => finite(-number),
        Value::Decimal(number) => fit_decimal(number.negated(), ty),
        _ => integers::<'-'>(&Value::Int(0), value, ty),
    }
}

fn signum(value: &Value) -> i64 {
    match value {
        Value::Double(number) => number.total_cmp(&0.0) as i64,
        exact => exact.exact().unscaled().signum128() as i64,
    }
}

pub(super) fn abs(value: &Value, ty: &Type) -> Outcome {
    if signum(value) < 0 { negate(value, ty) } else { Ok(value.clone()) }
}

pub(super) fn sign(a: &mut [Expr]) -> Resolved {
    let ty = match a[0].ty {
        Type::Decimal(precision, scale) => Type::Decimal(precision, scale.min(precision - 1)),
        ref ty => ty.clone(),
    };
    prepared(ty.clone(), move |a| {
        let sign = signum(a[0]);
        match ty {
            Type::Float | Type::Double => finite(sign as f64),
            Type::Decimal(..) => fit_decimal(sign.into(), &ty),
            _ => Ok(Value::Int(sign)),
        }
    })
}

/// CEIL if `UP`, else FLOOR.
pub(super) fn whole<const UP: bool>(a: &mut [Expr]) -> Resolved {
    let ty = match a[0].ty {
        Type::Decimal(precision, _) => Type::Decimal(precision, 0),
        ref ty => ty.clone(),
    };
    prepared(ty.clone(), move |a| match a[0] {
        Value::Double(number) => finite(if UP { number.ceil() } else { number.floor() }),
        Value::Decimal(number) => fit_decimal(
            number.rounded(0, if UP { Rounding::Ceiling } else { Rounding::Floor }),
            &ty,
        ),
        integer => Ok(integer.clone()),
    })
}

/// ROUND or TRUNCATE.
pub(super) fn round(a: &[Expr], rounding: Rounding) -> Resolved {
    let places = a.get(1).map_or(Some(0), |places| constant(places).map(Argument::int));
    let ty = match (&a[0].ty, places) {
        (&Type::Decimal(precision, scale), Some(places)) if places < scale.into() => {
            let places = places.max(0) as u8;
            Type::Decimal((precision - scale + 1 + places).min(MAX_PRECISION), places)
        }
        (ty, _) => ty.clone(),
    };
    prepared(ty.clone(), move |a| {
        // No number has a digit 400 places from the point.
        let places = a.get(1).map_or(0, |places| places.int().clamp(-400, 400));
        if let Value::Double(number) = a[0] {
            return fit_float(round_double(*number, places, rounding).unwrap_or(*number), &ty);
        }
        let rounded = a[0].exact().rounded(places, rounding);
        match ty {
            Type::Decimal(..) => fit_decimal(rounded, &ty),
            _ => fit_integer(rounded.truncated().ok_or_else(|| overflow(&ty))?, &ty),
        }
    })
}

/// Rounds the printed digits, as Flink does: 1.005 becomes 1.01. None if there is nothing to round.
fn round_double(number: f64, places: i64, rounding: Rounding) -> Option<f64> {
    let half_away = rounding == Rounding::HalfAwayFromZero;
    let shifted = Decimal::parse(&format!("{number}e{places}"), 0, half_away).ok()?;
    format!("{shifted}e{}", -places).parse().ok()
}
