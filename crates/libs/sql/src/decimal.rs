//! Decimal numbers: an integer, and how many of its digits are after the point.
//!
//! Operands have at most 38 digits, so sums and products are exact in 256 bits, and so is a sum of 2⁶³
//! rows. Only functions that take a [`Rounding`] or divide can round. The caller checks the precision.

use std::{cmp::Ordering, fmt, sync::Arc};

use ethnum::I256;

/// The most digits of a DECIMAL.
pub(crate) const MAX_PRECISION: u8 = 38;

/// The powers of ten up to 10³⁸.
const POWERS: [i128; MAX_PRECISION as usize + 1] = {
    let mut powers = [1; MAX_PRECISION as usize + 1];
    let mut exponent = 1;
    while exponent < powers.len() {
        powers[exponent] = powers[exponent - 1] * 10;
        exponent += 1;
    }
    powers
};

/// Ten to the power of at most 76.
fn power(exponent: u8) -> I256 {
    let low = I256::new(POWERS[usize::from(exponent.min(MAX_PRECISION))]);
    match exponent.saturating_sub(MAX_PRECISION) {
        0 => low,
        rest => low * POWERS[usize::from(rest)],
    }
}

/// The value of a DECIMAL, with up to 38 digits. It is displayed with all digits of its scale, and
/// compares equal to the same number at another scale.
#[derive(Clone)]
pub struct Decimal(Digits);

/// The scale, and the digits as an integer. Inline, 128 bits would make every `Value` a third larger.
#[derive(Clone)]
enum Digits {
    Narrow(u8, i64),
    Wide(u8, Arc<I256>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rounding {
    HalfAwayFromZero,
    ToZero,
    Floor,
    Ceiling,
}

/// Why a text is no DECIMAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unreadable {
    Malformed,
    TooLarge,
}

fn divide(dividend: I256, divisor: I256, rounding: Rounding) -> I256 {
    let quotient = dividend / divisor;
    let rest = (dividend - quotient * divisor).abs();
    let is_negative = dividend.is_negative() != divisor.is_negative();
    let is_away = match rounding {
        Rounding::HalfAwayFromZero => rest >= divisor.abs() - rest,
        Rounding::ToZero => false,
        Rounding::Floor => rest != 0 && is_negative,
        Rounding::Ceiling => rest != 0 && !is_negative,
    };
    quotient + i128::from(is_away) * if is_negative { -1 } else { 1 }
}

impl Decimal {
    pub(crate) fn new(unscaled: i128, scale: u8) -> Self {
        Self(match unscaled.try_into() {
            Ok(narrow) => Digits::Narrow(scale, narrow),
            Err(_) => Digits::Wide(scale, Arc::new(I256::new(unscaled))),
        })
    }

    pub(crate) fn wide(unscaled: I256, scale: u8) -> Self {
        match unscaled.try_into() {
            Ok(unscaled) => Self::new(unscaled, scale),
            Err(_) => Self(Digits::Wide(scale, Arc::new(unscaled))),
        }
    }

    /// Reads a number with an optional exponent, and rounds it once. It rounds half away from zero if
    /// `half_away`, and else towards zero.
    pub(crate) fn parse(text: &str, scale: u8, half_away: bool) -> Result<Self, Unreadable> {
        let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let exponent: i32 = exponent.parse().map_err(|_| Unreadable::Malformed)?;
        let unsigned = number.strip_prefix(['-', '+']).unwrap_or(number);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let digits = whole.bytes().chain(fraction.bytes());
        let given = whole.len() + fraction.len();
        if given == 0 || !digits.clone().all(|c| c.is_ascii_digit()) {
            return Err(Unreadable::Malformed);
        }
        let kept = whole.len() as i64 + i64::from(exponent) + i64::from(scale);
        let Ok(kept) = usize::try_from(kept) else { return Ok(Self::new(0, scale)) };
        // So many zeros make every other number than zero too large.
        let zeros = kept.saturating_sub(given).min(POWERS.len());
        let mut digits = digits.map(|c| i128::from(c - b'0')).chain(std::iter::repeat_n(0, zeros));
        let mut unscaled = 0;
        for digit in digits.by_ref().take(kept) {
            if unscaled >= POWERS[usize::from(MAX_PRECISION) - 1] {
                return Err(Unreadable::TooLarge);
            }
            unscaled = unscaled * 10 + digit;
        }
        unscaled += i128::from(half_away && digits.next() >= Some(5));
        Ok(Self::new(if number.starts_with('-') { -unscaled } else { unscaled }, scale))
    }

    pub(crate) const fn scale(&self) -> u8 {
        let (Digits::Narrow(scale, _) | Digits::Wide(scale, _)) = self.0;
        scale
    }

    pub(crate) fn unscaled(&self) -> I256 {
        match &self.0 {
            Digits::Narrow(_, narrow) => I256::from(*narrow),
            Digits::Wide(_, wide) => **wide,
        }
    }

    pub(crate) const fn heap_bytes(&self) -> usize {
        match self.0 {
            Digits::Narrow(..) => 0,
            Digits::Wide(..) => 2 * size_of::<u64>() + size_of::<I256>(),
        }
    }

    /// Whether it has at most so many digits.
    pub(crate) fn fits(&self, precision: u8) -> bool {
        let bound = POWERS[usize::from(precision)];
        match &self.0 {
            Digits::Narrow(_, narrow) => i128::from(*narrow).abs() < bound,
            Digits::Wide(_, wide) => wide.abs() < bound,
        }
    }

    pub(crate) fn is_zero(&self) -> bool {
        matches!(self.0, Digits::Narrow(_, 0))
    }

    /// The digits of both at the larger scale, and that scale.
    fn aligned(&self, other: &Self) -> (I256, I256, u8) {
        let scale = self.scale().max(other.scale());
        let at = |of: &Self| match scale - of.scale() {
            0 => of.unscaled(),
            zeros => of.unscaled() * power(zeros),
        };
        (at(self), at(other), scale)
    }

    pub(crate) fn negated(&self) -> Self {
        Self::wide(-self.unscaled(), self.scale())
    }

    pub(crate) fn plus(&self, other: &Self) -> Self {
        let (a, b, scale) = self.aligned(other);
        Self::wide(a + b, scale)
    }

    pub(crate) fn times(&self, other: &Self) -> Self {
        let scale = self.scale() + other.scale();
        match (&self.0, &other.0) {
            (Digits::Narrow(_, a), Digits::Narrow(_, b)) => {
                Self::new(i128::from(*a) * i128::from(*b), scale)
            }
            _ => Self::wide(self.unscaled() * other.unscaled(), scale),
        }
    }

    /// The divisor is not zero.
    pub(crate) fn remainder(&self, divisor: &Self) -> Self {
        let (a, b, scale) = self.aligned(divisor);
        Self::wide(a % b, scale)
    }

    /// Rounded half away from zero to a scale of at least its own. The divisor is not zero. None only
    /// if the result has more than 38 digits.
    pub(crate) fn quotient(&self, divisor: &Self, scale: u8) -> Option<Self> {
        let dividend =
            self.unscaled().checked_mul(power(scale - self.scale() + divisor.scale()))?;
        Some(Self::wide(divide(dividend, divisor.unscaled(), Rounding::HalfAwayFromZero), scale))
    }

    /// The same number at another scale. None only if the result has more than 38 digits.
    pub(crate) fn rescaled(self, scale: u8, rounding: Rounding) -> Option<Self> {
        let unscaled = match scale.cmp(&self.scale()) {
            Ordering::Equal => return Some(self),
            Ordering::Less => divide(self.unscaled(), power(self.scale() - scale), rounding),
            Ordering::Greater => self.unscaled().checked_mul(power(scale - self.scale()))?,
        };
        Some(Self::wide(unscaled, scale))
    }

    /// Rounded to so many places after the point, or before it if that is negative.
    pub(crate) fn rounded(&self, places: i64, rounding: Rounding) -> Self {
        let scale = i64::from(self.scale());
        let unit = power(scale.saturating_sub(places).clamp(0, 2 * i64::from(MAX_PRECISION)) as u8);
        Self::wide(divide(self.unscaled(), unit, rounding) * unit, self.scale())
    }

    /// The digits before the point, if they fit.
    pub(crate) fn truncated(&self) -> Option<i64> {
        (self.unscaled() / power(self.scale())).try_into().ok()
    }

    /// The nearest DOUBLE.
    pub(crate) fn float(&self) -> f64 {
        match self.0 {
            // Both operands are exact, so the quotient is rounded once.
            Digits::Narrow(scale @ ..19, narrow) if narrow.unsigned_abs() < 1 << 53 => {
                narrow as f64 / 10_u64.pow(scale.into()) as f64
            }
            _ => self.to_string().parse().expect("it is displayed as a number"),
        }
    }
}

impl From<i64> for Decimal {
    fn from(number: i64) -> Self {
        Self(Digits::Narrow(0, number))
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Self) -> Ordering {
        let (a, b, _) = self.aligned(other);
        a.cmp(&b)
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Decimal {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Decimal {}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scale = usize::from(self.scale());
        let width = scale + 1;
        let digits = match &self.0 {
            Digits::Narrow(_, narrow) => format!("{:0width$}", narrow.unsigned_abs()),
            Digits::Wide(_, wide) => format!("{:0width$}", wide.unsigned_abs()),
        };
        let (whole, fraction) = digits.split_at(digits.len() - scale);
        let sign = if self.unscaled().is_negative() { "-" } else { "" };
        [sign, whole, if scale == 0 { "" } else { "." }, fraction]
            .into_iter()
            .try_for_each(|part| f.write_str(part))
    }
}

impl fmt::Debug for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
