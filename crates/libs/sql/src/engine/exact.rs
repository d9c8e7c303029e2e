//! Exact sums of doubles, which keep no trace of a retracted value and do not depend on the order.
//!
//! Each finite double is an integer times a power of two, and so is each sum and product of them. Only
//! the result is rounded. A sum has at most about 2,200 bits, and usually fewer than 128.

use num_bigint::{BigInt, Sign};

use crate::value::Value;

const FRACTION_BITS: u32 = f64::MANTISSA_DIGITS - 1;
/// The smallest positive double is two to this power.
const LEAST_EXPONENT: i64 = -1_074;

/// The number `mantissa * 2^exponent`.
#[derive(Clone, Default)]
pub(super) struct Dyadic {
    mantissa: BigInt,
    exponent: i64,
}

impl Dyadic {
    /// Removes the trailing zeros, so that a number has one form.
    fn new(mantissa: BigInt, exponent: i64) -> Self {
        let Some(zeros) = mantissa.trailing_zeros() else { return Self::default() };
        Self { mantissa: mantissa >> zeros, exponent: exponent + zeros.cast_signed() }
    }

    pub(super) fn of(number: f64) -> Self {
        let bits = number.abs().to_bits().cast_signed();
        // A normal number has an implicit leading 1, which the subtraction leaves in place.
        let scale = ((bits >> FRACTION_BITS) - 1).max(0);
        let magnitude = bits - (scale << FRACTION_BITS);
        let mantissa = if number < 0.0 { -magnitude } else { magnitude };
        Self::new(mantissa.into(), LEAST_EXPONENT + scale)
    }

    /// Reads a double, or the result of [`Dyadic::write`].
    pub(super) fn read(value: &Value) -> Self {
        match value {
            Value::Double(number) => Self::of(*number),
            Value::List(parts) => {
                let mut numbers = parts.iter().map(|part| match part {
                    Value::Int(number) => *number,
                    _ => 0,
                });
                let exponent = numbers.next().unwrap_or(0);
                let sign = numbers.next().unwrap_or(0);
                let magnitude =
                    numbers.rfold(BigInt::ZERO, |high, word| (high << 64) + word.cast_unsigned());
                Self { mantissa: magnitude * sign, exponent }
            }
            _ => Self::default(),
        }
    }

    /// A list of the exponent, the sign, and the words of the magnitude from the lowest.
    pub(super) fn write(&self) -> Value {
        let words = self.mantissa.iter_u64_digits().map(u64::cast_signed);
        Value::List([self.exponent, self.sign()].into_iter().chain(words).map(Value::Int).collect())
    }

    fn sign(&self) -> i64 {
        if self.mantissa.sign() == Sign::Minus { -1 } else { 1 }
    }

    /// The sum, or else the difference.
    pub(super) fn plus(self, other: Self, adds: bool) -> Self {
        let exponent = self.exponent.min(other.exponent);
        let left = self.mantissa << (self.exponent - exponent);
        let right = other.mantissa << (other.exponent - exponent);
        Self::new(if adds { left + right } else { left - right }, exponent)
    }

    pub(super) fn times(&self, other: &Self) -> Self {
        Self::new(&self.mantissa * &other.mantissa, self.exponent + other.exponent)
    }

    /// The nearest double; infinite if the number is too large.
    pub(super) fn rounded(&self) -> f64 {
        let dropped = self.mantissa.bits().saturating_sub(64);
        let high = (self.mantissa.magnitude() >> dropped).iter_u64_digits().next().unwrap_or(0);
        // The mantissa is odd, so the dropped bits are not all zero. The lowest bit stands for them.
        let magnitude = (high | u64::from(dropped > 0)) as f64;
        let exponent = self.exponent + dropped.cast_signed();
        // The whole power may be out of range although the product is not.
        let half = exponent / 2;
        self.sign() as f64 * magnitude * power_of_two(half) * power_of_two(exponent - half)
    }
}

/// Saturates at the range of normal numbers.
fn power_of_two(exponent: i64) -> f64 {
    f64::from_bits((exponent.clamp(-1_022, 1_023) + 1_023).cast_unsigned() << FRACTION_BITS)
}

#[cfg(test)]
mod tests {
    use quorate_types::Rng;

    use super::*;

    #[test]
    fn a_sum_of_two_is_rounded_like_the_hardware_and_a_third_leaves_no_trace() {
        let mut rng = Rng::new(0);
        for _ in 0..5_000 {
            let near = rng.below(f64::MAX.to_bits());
            let mut number = |spread: u64| {
                let bits = near.saturating_sub(rng.below(spread));
                f64::from_bits(bits | rng.below(2) << 63)
            };
            let [a, b, third] = [1 << 58, 1 << 58, 1 << 63].map(&mut number);
            let sum = Dyadic::of(third).plus(Dyadic::of(a), true).plus(Dyadic::of(b), true);
            let sum = Dyadic::read(&sum.write()).plus(Dyadic::of(third), false);
            assert_eq!(sum.rounded(), a + b, "{a:e} + {b:e}");
        }
        assert!(Dyadic::of(f64::MAX).plus(Dyadic::of(f64::MAX), true).rounded().is_infinite());
    }
}
