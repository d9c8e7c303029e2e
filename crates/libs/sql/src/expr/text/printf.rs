//! PRINTF, with the common conversions of Java's `Formatter`.

use crate::expr::input::Input;
use crate::expr::scalar::{Outcome, check_size, excerpt, failure, string};
use crate::expr::strings::{append, cut};
use crate::expr::tree::Expr;
use crate::value::{Type, Value};

/// The work of one conversion, beyond writing its text.
const CONVERSION_TICKS: usize = 64;

/// `%[index$][flags][width][.precision]letter`
struct Conversion<'a> {
    index: Option<usize>,
    flags: &'a str,
    width: usize,
    precision: Option<usize>,
    letter: char,
}

/// NULL if an argument is missing or has the wrong type, as in Flink.
pub(in crate::expr) fn printf(a: &[Expr], row: &Input<'_>) -> Outcome {
    let Value::String(format) = &*a[0].peek(row)? else { return Ok(Value::Null) };
    let mut out = String::new();
    let mut rest = &**format;
    let mut positions = 1..;
    while let Some((text, after)) = rest.split_once('%') {
        append(&mut out, text)?;
        row.spend(CONVERSION_TICKS)?;
        let conversion;
        (conversion, rest) = Conversion::read(after).ok_or_else(|| {
            failure(format!(
                "PRINTF supports %s, %d, %f, %e, %x, %o, %c, %b, %n and %%, found {}",
                excerpt(&format!("%{after}"))
            ))
        })?;
        check_size(conversion.width.max(conversion.precision.unwrap_or(0)))?;
        let text = match conversion.letter {
            '%' => Some("%".into()),
            'n' => Some("\n".into()),
            _ => match conversion.index.or_else(|| positions.next()).and_then(|at| a.get(at)) {
                Some(argument) => conversion.write(&*argument.peek(row)?, &argument.ty),
                None => None,
            },
        };
        let Some(text) = text else { return Ok(Value::Null) };
        let spaces = " ".repeat(conversion.width.saturating_sub(text.chars().count()));
        let text = if conversion.flags.contains('-') { text + &spaces } else { spaces + &text };
        row.spend(text.len())?;
        let is_upper = conversion.letter.is_uppercase();
        append(&mut out, &if is_upper { text.to_uppercase() } else { text })?;
    }
    string(out + rest)
}

impl<'a> Conversion<'a> {
    /// Reads what follows a `%`, and returns the rest.
    fn read(text: &'a str) -> Option<(Self, &'a str)> {
        let (options, rest) = text.split_at(text.find(|c: char| c.is_alphabetic() || c == '%')?);
        let letter = rest.chars().next().filter(|c| "sSdfeExXocCbBn%".contains(*c))?;
        let (index, options) = match options.split_once('$') {
            Some((index, options)) => {
                (Some(index.parse().ok().filter(|index| *index > 0)?), options)
            }
            None => (None, options),
        };
        let (options, precision) = match options.split_once('.') {
            Some((options, precision)) => (options, Some(precision.parse().ok()?)),
            None => (options, None),
        };
        let width = options.trim_start_matches(['-', '+', ' ', '0', ',', '(']);
        let flags = &options[..options.len() - width.len()];
        let width = if width.is_empty() { 0 } else { width.parse().ok()? };
        Some((Self { index, flags, width, precision, letter }, &rest[1..]))
    }

    fn write(&self, value: &Value, ty: &Type) -> Option<String> {
        let text = match (self.letter.to_ascii_lowercase(), value) {
            ('b', _) => (!matches!(value, Value::Null | Value::Bool(false))).to_string(),
            (_, Value::Null) | ('s', Value::Bool(_)) => value.to_text(ty).to_lowercase(),
            ('s', _) => value.to_text(ty),
            (letter, Value::Int(number)) if ty.is_integer() => {
                // The two's complement in the width of the type.
                let unsigned = number.cast_unsigned() & u64::MAX >> (64 - ty.integer_bits()?);
                return Some(match letter {
                    'd' => self.number(*number < 0, &number.unsigned_abs().to_string(), ""),
                    'x' => self.number(false, &format!("{unsigned:x}"), ""),
                    'o' => self.number(false, &format!("{unsigned:o}"), ""),
                    'c' => char::from_u32((*number).try_into().ok()?)?.into(),
                    _ => return None,
                });
            }
            (letter @ ('f' | 'e'), Value::Double(_) | Value::Decimal(_)) if ty.is_number() => {
                return Some(self.fractional(letter, value, ty));
            }
            _ => return None,
        };
        Some(cut(&text, self.precision.map_or(i64::MAX, |most| most as i64)).0.into())
    }

    /// Writes a number for `%f` or `%e`, with six places by default.
    fn fractional(&self, letter: char, value: &Value, ty: &Type) -> String {
        let places = self.precision.unwrap_or(6);
        // Java rounds the printed digits, not the binary value.
        let printed = match value {
            Value::Double(number) => number.to_string(),
            _ => value.to_text(ty),
        };
        let unsigned = printed.trim_start_matches('-');
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let digits = [whole, fraction].concat();
        let (whole, rest) = if letter == 'f' {
            let digits = rounded(&digits, whole.len() + places);
            let (whole, fraction) = digits.split_at(digits.len() - places);
            (whole.to_owned(), fraction.to_owned())
        } else {
            let zeros = digits.find(|c| c != '0').unwrap_or(0);
            let digits = rounded(&digits[zeros..], 1 + places);
            // A carry in rounding adds a digit, and so raises the exponent.
            let exponent = (whole.len() + digits.len()) as i64 - (zeros + places + 2) as i64;
            (digits[..1].to_owned(), format!("{}e{exponent:+03}", &digits[1..=places]))
        };
        let point = if places > 0 { "." } else { "" };
        self.number(printed.starts_with('-'), &whole, &[point, &rest].concat())
    }

    /// Adds the sign, separators and leading zeros that the flags ask for.
    fn number(&self, is_negative: bool, whole: &str, rest: &str) -> String {
        let has = |flag| self.flags.contains(flag);
        let sign = if is_negative {
            if has('(') { "(" } else { "-" }
        } else if has('+') {
            "+"
        } else if has(' ') {
            " "
        } else {
            ""
        };
        let end = if sign == "(" { ")" } else { "" };
        let mut digits = String::new();
        let is_grouped = has(',');
        for (at, digit) in whole.char_indices() {
            let starts_group = is_grouped && at > 0 && (whole.len() - at).is_multiple_of(3);
            if starts_group {
                digits.push(',');
            }
            digits.push(digit);
        }
        let length = sign.len() + digits.len() + rest.len() + end.len();
        let zeros = if has('0') { self.width.saturating_sub(length) } else { 0 };
        [sign, &"0".repeat(zeros), &digits, rest, end].concat()
    }
}

/// The first digits, rounded half up. A carry can add one more.
fn rounded(digits: &str, kept: usize) -> String {
    let Some((start, rest)) = digits.split_at_checked(kept) else {
        return digits.to_owned() + &"0".repeat(kept - digits.len());
    };
    if rest < "5" {
        return start.into();
    }
    let stem = start.trim_end_matches('9');
    let (same, last) = stem.split_at(stem.len().saturating_sub(1));
    format!("{same}{}{}", last.parse().unwrap_or(0) + 1, "0".repeat(kept - stem.len()))
}
