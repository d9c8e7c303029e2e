//! Arithmetic and rounding. The types of results are those of Flink's `LogicalTypeMerging`.

use rust_decimal::{Decimal, RoundingStrategy};

use super::calendar::DAY;
use super::convert::parse_decimal;
use super::scalar::{Argument, Outcome, failure, finite, fit_decimal, fit_integer, overflow};
use super::tree::{Code, Expr, Resolved, constant, prepared};
use super::types::{MAX_PRECISION, common_type, exact_digits};
use crate::value::{Type, Value};

/// `+`, `-`, `*`, `/` or `%` of two numbers.
pub(super) fn arithmetic<const OP: char>(a: &mut [Expr]) -> Resolved {
    let (left, right) = (&a[0].ty, &a[1].ty);
    Ok(match (common_type(left, right), exact_digits(left).zip(exact_digits(right))) {
        (Some(Type::Decimal(..)), Some((left, right))) => {
            (decimal_type(OP, left, right), Code::Binary(decimals::<OP>))
        }
        (Some(Type::Double), _) => (Type::Double, Code::Binary(doubles::<OP>)),
        _ if OP == '%' => (right.clone(), Code::Binary(integers::<OP>)),
        (ty, _) => (ty.unwrap_or(Type::BigInt), Code::Binary(integers::<OP>)),
    })
}

/// The operands are given by their digits before and after the point.
fn decimal_type(op: char, (w1, s1): (u8, u8), (w2, s2): (u8, u8)) -> Type {
    let (whole, scale) = match op {
        '+' | '-' => (w1.max(w2) + 1, s1.max(s2)),
        '*' => (w1 + w2 + 1, s1 + s2),
        '/' => (w1 + s2, (s1 + w2 + s2 + 1).max(6)),
        _ => (w1.min(w2), s1.max(s2)),
    };
    // If the digits do not suffice, the fraction shrinks, but not below six digits.
    let kept = scale.min(MAX_PRECISION.saturating_sub(whole).max(6));
    Type::Decimal((whole + scale).min(MAX_PRECISION), kept)
}

fn by_zero() -> Outcome {
    Err(failure("division by zero"))
}

/// Also for times and intervals.
pub(super) fn integers<const OP: char>(a: &Value, b: &Value, ty: &Type) -> Outcome {
    let (a, b) = (a.int(), b.int());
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
    let (a, b) = (a.float(), b.float());
    finite(match OP {
        '+' => a + b,
        '-' => a - b,
        '*' => a * b,
        _ if b == 0.0 => return by_zero(),
        '/' => a / b,
        _ => a % b,
    })
}

fn decimals<const OP: char>(a: &Value, b: &Value, ty: &Type) -> Outcome {
    let (a, b) = (a.exact(), b.exact());
    let result = match OP {
        '+' => a.checked_add(b),
        '-' => a.checked_sub(b),
        '*' => a.checked_mul(b),
        _ if b.is_zero() => return by_zero(),
        '/' => a.checked_div(b),
        _ => a.checked_rem(b),
    };
    fit_decimal(result.ok_or_else(|| overflow(ty))?, ty)
}

/// A time plus or minus an interval. A DATE stays one if it moves by constant, whole days.
pub(super) fn shift<const OP: char>(a: &mut [Expr]) -> Resolved {
    let is_days = |expr: &Expr| match expr.ty {
        Type::Interval => constant(expr).is_some_and(|span| span.int() % DAY == 0),
        _ => expr.ty == Type::Date,
    };
    let ty = if a.iter().all(is_days) { Type::Date } else { Type::Timestamp };
    Ok((ty, Code::Binary(integers::<OP>)))
}

/// A function whose result has the type of its argument.
pub(super) fn same_type(a: &[Expr], code: fn(&Value, &Type) -> Outcome) -> Resolved {
    let ty = a[0].ty.clone();
    prepared(ty.clone(), move |a| code(a[0], &ty))
}

pub(super) fn negate(value: &Value, ty: &Type) -> Outcome {
    match value {
        Value::Double(number) => finite(-number),
        Value::Decimal(number) => fit_decimal(-number, ty),
        _ => integers::<'-'>(&Value::Int(0), value, ty),
    }
}

pub(super) fn abs(value: &Value, ty: &Type) -> Outcome {
    if value.float() < 0.0 { negate(value, ty) } else { Ok(value.clone()) }
}

pub(super) fn sign(a: &mut [Expr]) -> Resolved {
    let ty = match a[0].ty {
        Type::Decimal(precision, scale) => Type::Decimal(precision, scale.min(precision - 1)),
        ref ty => ty.clone(),
    };
    prepared(ty.clone(), move |a| {
        let sign = a[0].float().total_cmp(&0.0) as i64;
        match ty {
            Type::Double => finite(sign as f64),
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
        Value::Decimal(number) => fit_decimal(if UP { number.ceil() } else { number.floor() }, &ty),
        integer => Ok(integer.clone()),
    })
}

/// ROUND or TRUNCATE.
pub(super) fn round(a: &[Expr], strategy: RoundingStrategy) -> Resolved {
    let places = a.get(1).map_or(Some(0), |places| constant(places).map(Argument::int));
    let ty = match (&a[0].ty, places) {
        (&Type::Decimal(precision, scale), Some(places)) if places < scale.into() => {
            let places = places.max(0) as u8;
            Type::Decimal((precision - scale + 1 + places).min(MAX_PRECISION), places)
        }
        (ty, _) => ty.clone(),
    };
    prepared(ty.clone(), move |a| {
        let places = a.get(1).map_or(0, |places| places.int().clamp(-400, 400));
        if let Value::Double(number) = a[0] {
            return finite(round_double(*number, places, strategy).unwrap_or(*number));
        }
        let rounded = round_exact(a[0].exact(), places, strategy).ok_or_else(|| overflow(&ty))?;
        match ty {
            Type::Decimal(..) => fit_decimal(rounded, &ty),
            _ => fit_integer(rounded.try_into().map_err(|_| overflow(&ty))?, &ty),
        }
    })
}

fn round_exact(number: Decimal, places: i64, strategy: RoundingStrategy) -> Option<Decimal> {
    let digits = places.unsigned_abs() as u32;
    if places >= 0 {
        return Some(number.round_dp_with_strategy(digits, strategy));
    }
    let Ok(shifted) = Decimal::try_from_i128_with_scale(number.trunc().mantissa(), digits) else {
        return Some(Decimal::ZERO);
    };
    let rounded = shifted.round_dp_with_strategy(0, strategy).mantissa();
    Decimal::try_from_i128_with_scale(rounded * 10_i128.pow(digits), 0).ok()
}

/// Rounds the printed digits, as Flink does: 1.005 becomes 1.01. None if there is nothing to round.
fn round_double(number: f64, places: i64, strategy: RoundingStrategy) -> Option<f64> {
    let shifted = parse_decimal(&format!("{number}e{places}"))?;
    format!("{}e{}", shifted.round_dp_with_strategy(0, strategy), -places).parse().ok()
}
