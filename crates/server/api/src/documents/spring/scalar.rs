//! The types of YAML 1.1's scalars, as SnakeYAML resolves them for Spring. There are no timestamps.

use serde_json::Value;

/// A longer scalar is never a number.
const NUMBER_BYTES_MAX: usize = 1_024;

/// The meaning of a scalar.
pub(super) enum Scalar {
    Null,
    Boolean(bool),
    /// In decimal digits.
    Integer(String),
    Float(f64),
    Text(String),
}

impl Scalar {
    /// The meaning of a scalar without quotes.
    pub(super) fn plain(text: &str) -> Result<Self, String> {
        Ok(match text {
            "" | "~" | "null" | "Null" | "NULL" => Self::Null,
            "true" | "True" | "TRUE" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => {
                Self::Boolean(true)
            }
            "false" | "False" | "FALSE" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => {
                Self::Boolean(false)
            }
            ".nan" | ".NaN" | ".NAN" => Self::Float(f64::NAN),
            _ => number(text)?.unwrap_or_else(|| Self::Text(text.to_owned())),
        })
    }

    /// The meaning of a scalar with a tag of the core schema.
    pub(super) fn tagged(text: &str, tag: &str) -> Result<Self, String> {
        Ok(match tag {
            "str" => Self::Text(text.to_owned()),
            "null" => Self::Null,
            _ => match (tag, Self::plain(text)?) {
                ("float", Self::Integer(digits)) => Self::Float(digits.parse().unwrap_or(f64::NAN)),
                ("bool", value @ Self::Boolean(_))
                | ("int", value @ Self::Integer(_))
                | ("float", value @ Self::Float(_)) => value,
                _ => return Err(format!("\"{text:.60}\" does not fit its tag !!{tag}")),
            },
        })
    }

    /// Its value in an answer of Spring's server.
    pub(super) fn json(&self) -> String {
        match self {
            Self::Null => "\"\"".to_owned(),
            Self::Boolean(value) => value.to_string(),
            Self::Integer(digits) => digits.clone(),
            Self::Float(value) if value.is_nan() => "\"NaN\"".to_owned(),
            Self::Float(value) if *value == f64::INFINITY => "\"Infinity\"".to_owned(),
            Self::Float(value) if value.is_infinite() => "\"-Infinity\"".to_owned(),
            Self::Float(value) => Value::from(*value).to_string(),
            Self::Text(text) => Value::from(text.as_str()).to_string(),
        }
    }
}

fn number(text: &str) -> Result<Option<Scalar>, String> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let is_negative = text.starts_with('-');
    let float = |size: f64| Scalar::Float(if is_negative { -size } else { size });
    if text.len() > NUMBER_BYTES_MAX
        || !unsigned.starts_with(|c: char| c == '.' || c.is_ascii_digit())
    {
        return Ok(None);
    }
    if matches!(unsigned, ".inf" | ".Inf" | ".INF") {
        return Ok(Some(float(f64::INFINITY)));
    }
    if unsigned.contains(':') {
        return Ok(base_60(unsigned, if is_negative { -1 } else { 1 }));
    }
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x', ..] => (16, &unsigned[2..]),
        [b'0', b'b', ..] => (2, &unsigned[2..]),
        [b'0', _, ..] => (8, &unsigned[1..]),
        _ => (10, unsigned),
    };
    let mut digits = digits.replace('_', "");
    if !digits.is_empty() && digits.chars().all(|c| c.is_digit(radix)) {
        if radix != 10 {
            let too_large = |_| format!("the number {text:.60} is too large; quote it");
            digits = u128::from_str_radix(&digits, radix).map_err(too_large)?.to_string();
        }
        let sign = if is_negative && digits != "0" { "-" } else { "" };
        return Ok(Some(Scalar::Integer(format!("{sign}{digits}"))));
    }
    // Without `_`, Rust's grammar of floats is that of YAML. An exponent has no `_`.
    let exponent = unsigned.split_once(['e', 'E']).map(|(_, exponent)| exponent);
    let is_float = exponent.map_or(unsigned.contains('.'), |exponent| !exponent.contains('_'));
    if !is_float {
        return Ok(None);
    }
    Ok(unsigned.replace('_', "").parse::<f64>().ok().map(float))
}

/// A number such as `1:30`. An integer wraps at 32 bits, as it does in SnakeYAML.
fn base_60(text: &str, sign: i32) -> Option<Scalar> {
    let (whole, fraction) = text.split_once('.').map_or((text, None), |(a, b)| (a, Some(b)));
    let is_decimal = |text: &str| text.bytes().all(|byte| byte == b'_' || byte.is_ascii_digit());
    let (first, rest) = whole.split_once(':')?;
    let mut integer = first.replace('_', "").parse::<i64>().ok()?;
    let mut float = integer as f64;
    for place in rest.split(':') {
        let place = Some(place).filter(|place| place.len() <= 2 && is_decimal(place))?;
        let place = place.parse::<u8>().ok().filter(|place| *place < 60)?;
        integer = integer.wrapping_mul(60).wrapping_add(i64::from(place));
        float = float * 60.0 + f64::from(place);
    }
    let Some(fraction) = fraction else {
        let integer = Scalar::Integer((integer as i32).wrapping_mul(sign).to_string());
        return (!first.starts_with('0')).then_some(integer);
    };
    let fraction = Some(fraction).filter(|fraction| is_decimal(fraction))?.replace('_', "");
    Some(Scalar::Float(f64::from(sign) * (float + format!("0.{fraction}").parse::<f64>().ok()?)))
}
