//! Numbers of documents and schemas as decimal digits, so that no comparison rounds.
//!
//! A value holds an integer of 64 bits or a float. A float stands for its shortest decimal text:
//! 0.07 is seven hundredths, and not the nearest binary fraction.

use serde_json::{Number, Value};

/// What happens to a fraction with more digits than a float holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LongFractions {
    Round,
    Refuse,
}

/// Reads a well-formed decimal number. An integer is never rounded.
pub(crate) fn read(text: &str, fractions: LongFractions) -> Result<Value, String> {
    let integer = text.parse::<i64>().map(Value::from);
    if let Ok(integer) = integer.or_else(|_| text.parse::<u64>().map(Value::from)) {
        return Ok(integer);
    }
    let refuse = |why: &str| {
        let more = if text.len() > 60 { "..." } else { "" };
        format!("the number {text:.60}{more} {why}")
    };
    let nearest = text.parse().ok().and_then(Number::from_f64);
    let nearest = nearest.ok_or_else(|| refuse("is too large; write it as a string"))?;
    let is_integer = !text.contains(['.', 'e', 'E']);
    if (is_integer || fractions == LongFractions::Refuse)
        && Digits::parse(text) != Digits::of(&nearest)
    {
        return Err(refuse(&format!("would be rounded; write {nearest} or a string")));
    }
    Ok(nearest.into())
}

/// `digits` times ten to the power of `exponent`. Equal numbers have equal fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Digits {
    negative: bool,
    /// Without zeros at either end; empty for zero.
    digits: String,
    exponent: i64,
}

impl Digits {
    pub(crate) fn of(number: &Number) -> Self {
        Self::parse(&number.to_string())
    }

    fn parse(text: &str) -> Self {
        let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let places = number.split_once('.').map_or(0, |(_, fraction)| fraction.len());
        let all: String = number.chars().filter(char::is_ascii_digit).collect();
        let leading = all.trim_end_matches('0');
        if leading.is_empty() {
            return Self::default();
        }
        // No float has an exponent that does not parse.
        let exponent = i64::from(exponent.parse().unwrap_or(i32::MIN));
        Self {
            negative: number.starts_with('-'),
            digits: leading.trim_start_matches('0').to_owned(),
            exponent: exponent + (all.len() - leading.len()) as i64 - places as i64,
        }
    }
}

#[cfg(feature = "schema")]
impl Digits {
    pub(crate) fn compare(&self, other: &Self) -> std::cmp::Ordering {
        let sign = |of: &Self| if of.negative { -1 } else { i8::from(!of.digits.is_empty()) };
        let length = |of: &Self| of.digits.len() as i64 + of.exponent;
        let size = length(self).cmp(&length(other)).then_with(|| self.digits.cmp(&other.digits));
        sign(self).cmp(&sign(other)).then(if self.negative { size.reverse() } else { size })
    }

    /// Both come from [`Digits::of`].
    pub(crate) fn is_multiple_of(&self, divisor: &Self) -> bool {
        let (Ok(digits), Ok(by)) = (self.digits.parse::<u128>(), divisor.digits.parse::<u128>())
        else {
            return self.digits.is_empty();
        };
        // Further zeros add no factor 2 or 5 that a divisor of 64 bits could need.
        let zeros = (self.exponent - divisor.exponent).min(64);
        zeros >= 0 && (0..zeros).fold(digits % by, |rest, _| rest * 10 % by) == 0
    }

    /// The number, if it is an integer of 64 bits.
    pub(crate) fn integer(&self) -> Option<Number> {
        let power = 10_i128.checked_pow(self.exponent.try_into().ok()?)?;
        let size = self.digits.parse::<i128>().unwrap_or(0).checked_mul(power)?;
        let number = if self.negative { -size } else { size };
        let signed = i64::try_from(number).map(Number::from);
        signed.or_else(|_| u64::try_from(number).map(Number::from)).ok()
    }
}
