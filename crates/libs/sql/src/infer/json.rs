//! One level of a JSON value, and the types that would hold it without loss.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserializer as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::expr::{json_text, parse_value};
use crate::value::Type;

/// What a value is, without its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Null,
    Boolean,
    Number(Digits),
    Date,
    Timestamp { is_finer_than_millis: bool },
    Text,
    Array,
    Object,
}

/// What one or more numbers need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Digits {
    /// The digits before the point, and those after it.
    pub(super) whole: i64,
    pub(super) scale: i64,
    pub(super) is_bigint: bool,
    /// Whether a DOUBLE is printed with the same digits.
    pub(super) is_double: bool,
}

impl Digits {
    fn of(text: &str) -> Self {
        let (digits, exponent) = scientific(text);
        let count = digits.len() as i64;
        let printed = text.parse::<f64>().ok().filter(|number| number.is_finite());
        Self {
            whole: exponent.max(0),
            scale: (count - exponent).max(0),
            is_bigint: text.parse::<i64>().is_ok(),
            // A DOUBLE keeps any 15 digits, away from the ends of its range. Some encoders print 17
            // digits where fewer identify the same DOUBLE.
            is_double: (count <= 15 && exponent.abs() < 300)
                || printed.is_some_and(|number| {
                    let same = |text: String| scientific(&text) == (digits.clone(), exponent);
                    same(format!("{number:e}"))
                        || (count > exponent && same(format!("{number:.16e}")))
                }),
        }
    }

    pub(super) fn and(self, other: Self) -> Self {
        Self {
            whole: self.whole.max(other.whole),
            scale: self.scale.max(other.scale),
            is_bigint: self.is_bigint && other.is_bigint,
            is_double: self.is_double && other.is_double,
        }
    }
}

/// The significant digits of a number, and how many of them are before the point.
fn scientific(text: &str) -> (String, i64) {
    let text = text.trim_start_matches('-');
    let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let all = [whole, fraction].concat();
    let digits = all.trim_start_matches('0');
    let point = digits.len() as i64 - fraction.len() as i64;
    // An exponent beyond 32 bits fits no type, whatever its sign.
    let exponent = exponent.parse().unwrap_or(i32::MAX);
    (
        digits.trim_end_matches('0').into(),
        if digits.is_empty() { 0 } else { point + i64::from(exponent) },
    )
}

pub(super) fn form(value: &RawValue) -> Form {
    match value.get().as_bytes().first() {
        None | Some(b'n') => Form::Null,
        Some(b't' | b'f') => Form::Boolean,
        Some(b'[') => Form::Array,
        Some(b'{') => Form::Object,
        Some(b'"') => json_text(value).ok().flatten().map_or(Form::Text, |text| time(&text)),
        Some(_) => Form::Number(Digits::of(value.get())),
    }
}

fn time(text: &str) -> Form {
    if text.as_bytes().get(4) != Some(&b'-') || parse_value(text, &Type::Timestamp).is_err() {
        return Form::Text;
    } else if text.len() == "2026-01-31".len() {
        return Form::Date;
    }
    let fraction = text.split_once('.').map_or("", |(_, rest)| rest);
    let is_finer_than_millis =
        fraction.bytes().take_while(u8::is_ascii_digit).skip(3).any(|digit| digit != b'0');
    Form::Timestamp { is_finer_than_millis }
}

/// The data of an event, unless it is no JSON object.
pub(super) fn object(data: &[u8]) -> Option<&RawValue> {
    let data = crate::decode::unframed(data);
    let value: &RawValue =
        serde_json::from_slice(if data.is_empty() { b"{}" } else { data }).ok()?;
    value.get().starts_with('{').then_some(value)
}

/// Visits the fields of an object, or the elements of an array with an empty name. Returns false if a
/// name is not valid Unicode.
pub(super) fn children(value: &RawValue, visit: &mut dyn FnMut(&str, &RawValue)) -> bool {
    serde_json::Deserializer::from_str(value.get()).deserialize_any(Children(visit)).is_ok()
}

struct Children<'a>(&'a mut dyn FnMut(&str, &RawValue));

impl<'de> Visitor<'de> for Children<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some((name, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            let name = json_text(name).map_err(serde::de::Error::custom)?;
            self.0(&name.unwrap_or(Cow::Borrowed("")), value);
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        while let Some(value) = array.next_element::<&RawValue>()? {
            self.0("", value);
        }
        Ok(())
    }
}
