//! The arithmetic of variances and percentiles.
//!
//! A variance is (n·Σx² − (Σx)²) / n², so that values can be merged and retracted. In plain doubles that
//! formula cancels badly. Here all sums are exact.

use ethnum::I256;

use super::exact::Dyadic;
use crate::decimal::Decimal;
use crate::expr::{fit_decimal, fit_float, fit_integer};
use crate::value::{Type, Value};

/// The sum of some values, and that of their squares.
enum Moments {
    /// The sum of the unscaled values, the sum of their squares, and the scale of the values.
    Exact(I256, I256, u8),
    Binary(Dyadic, Dyadic),
    Overflow,
}

impl Moments {
    fn read(value: &Value) -> Self {
        use Value::{Decimal, Double};
        let Value::List(parts) = value else { return Self::Overflow };
        match &parts[..] {
            [Decimal(sum), Decimal(squares)] => {
                Self::Exact(sum.unscaled(), squares.unscaled(), sum.scale())
            }
            [sum, squares] => Self::Binary(Dyadic::read(sum), Dyadic::read(squares)),
            // Release 0.2 stored each sum as two doubles.
            &[Double(a), Double(b), Double(c), Double(d)] => {
                let sum = |high, low| Dyadic::of(high).plus(Dyadic::of(low), true);
                Self::Binary(sum(a, b), sum(c, d))
            }
            _ => Self::Overflow,
        }
    }

    fn write(self) -> Value {
        Value::List(match self {
            Self::Exact(sum, squares, scale) => {
                [Decimal::wide(sum, scale), Decimal::wide(squares, 0)].map(Value::Decimal).into()
            }
            Self::Binary(sum, squares) => [sum.write(), squares.write()].into(),
            Self::Overflow => [].into(),
        })
    }
}

/// The moments of one number.
pub(super) fn of(value: &Value) -> Value {
    let exact = |digits: I256, scale| Moments::Exact(digits, digits * digits, scale);
    match value {
        Value::Double(number) => {
            let number = Dyadic::of(*number);
            let square = number.times(&number);
            Moments::Binary(number, square)
        }
        Value::Decimal(number) => exact(number.unscaled(), number.scale()),
        Value::Int(number) => exact((*number).into(), 0),
        _ => Moments::Overflow,
    }
    .write()
}

/// Adds or removes moments.
pub(super) fn plus(total: &Value, other: &Value, adds: bool) -> Value {
    let sign = if adds { 1_i8 } else { -1 };
    match (Moments::read(total), Moments::read(other)) {
        (Moments::Exact(a, b, scale), Moments::Exact(c, d, _)) => {
            b.checked_add(d * I256::from(sign)).map_or(Moments::Overflow, |squares| {
                Moments::Exact(a + c * I256::from(sign), squares, scale)
            })
        }
        (Moments::Binary(a, b), Moments::Binary(c, d)) => {
            Moments::Binary(a.plus(c, adds), b.plus(d, adds))
        }
        _ => Moments::Overflow,
    }
    .write()
}

/// The variance or its root. As in Flink, that of integers is truncated. None if it does not fit `ty`.
pub(super) fn spread(
    moments: &Value,
    count: i64,
    sample: bool,
    root: bool,
    ty: &Type,
) -> Option<Value> {
    let freedom = count - i64::from(sample);
    if freedom <= 0 {
        return Some(Value::Null);
    }
    match (Moments::read(moments), ty) {
        (Moments::Overflow, _) => None,
        (Moments::Binary(sum, squares), _) => {
            let scatter =
                squares.times(&Dyadic::of(count as f64)).plus(sum.times(&sum), false).rounded();
            // The rounded sums of release 0.2 can make the scatter negative. Adding 0.0 turns -0.0,
            // which no value may be, into 0.0.
            let variance = scatter.max(0.0) / (count as f64 * freedom as f64) + 0.0;
            let spread = fit_float(if root { variance.sqrt() } else { variance }, ty);
            if scatter.is_finite() { spread.ok() } else { None }
        }
        (Moments::Exact(sum, squares, scale), _) => {
            let scatter = squares.checked_mul(count.into())?.checked_sub(sum.checked_mul(sum)?)?;
            let places = if let Type::Decimal(_, places) = ty { *places } else { 0 };
            // With one more digit than the result has, which decides its rounding.
            let digits = u32::from(places + 1) * if root { 2 } else { 1 };
            let ten = I256::new(10);
            let given = 2 * u32::from(scale);
            let variance = scatter.checked_mul(ten.checked_pow(digits.saturating_sub(given))?)?
                / (I256::from(count) * I256::from(freedom))
                / ten.checked_pow(given.saturating_sub(digits))?;
            let longer = if root { square_root(variance) } else { variance };
            match ty {
                Type::Decimal(..) => fit_decimal(Decimal::wide((longer + 5) / 10, places), ty).ok(),
                _ => fit_integer((longer / 10).try_into().ok()?, ty).ok(),
            }
        }
    }
}

/// Rounded down, by Newton's method from above.
fn square_root(number: I256) -> I256 {
    // A power of two with more than half the bits of the number is above its root.
    let mut root = I256::ONE << (257 - number.leading_zeros()).div_ceil(2);
    while root > 0 && number / root < root {
        root = (root + number / root) / 2;
    }
    root
}

/// PERCENTILE_DISC or PERCENTILE_CONT (SQL:2016 part 2, 10.9) of sorted values with their counts.
pub(super) fn percentile(
    values: impl Iterator<Item = (i64, Value)>,
    total: i64,
    fraction: f64,
    discrete: bool,
) -> Value {
    let mut passed = 0;
    let mut ends = values.map(|(count, value)| {
        passed += count;
        (passed as f64, value)
    });
    if discrete {
        let found = ends.find(|(end, _)| end / total as f64 >= fraction);
        return found.map_or(Value::Null, |(_, value)| value);
    }
    let position = fraction * (total - 1) as f64;
    match ends.find(|(end, _)| *end > position.floor()) {
        Some((end, Value::Double(from))) if end <= position.ceil() => {
            let Some((_, Value::Double(to))) = ends.next() else { return Value::Double(from) };
            let weight = position.fract();
            Value::Double(
                ((1.0 - weight) * from + weight * to).clamp(from.min(to), from.max(to)) + 0.0,
            )
        }
        found => found.map_or(Value::Null, |(_, value)| value),
    }
}
