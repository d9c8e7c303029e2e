//! JSON without duplicate keys, because readers differ in which one they take.
//!
//! serde_json checks the syntax. It rounds numbers, so they are read again from their text.

use std::{cell::Cell, fmt};

use serde::de::{self, DeserializeSeed};
use serde_json::{Map, Value};

use crate::number::{self, LongFractions};

pub(super) fn parse(text: &str, fractions: LongFractions) -> Result<Value, String> {
    let mut json = serde_json::Deserializer::from_str(text);
    let value = Reader { rest: &Cell::new(text), fractions }.deserialize(&mut json);
    value.and_then(|value| json.end().map(|()| value)).map_err(|why| format!("invalid JSON: {why}"))
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    /// The text after the last number.
    rest: &'a Cell<&'a str>,
    fractions: LongFractions,
}

impl Reader<'_> {
    /// Reads the next number outside of strings, which serde_json has just accepted.
    fn number<E: de::Error>(self) -> Result<Value, E> {
        let mut quoted = false;
        let mut escaped = false;
        let rest = self.rest.get().trim_start_matches(|c: char| {
            quoted ^= c == '"' && !escaped;
            escaped = c == '\\' && !escaped;
            quoted || !(c == '-' || c.is_ascii_digit())
        });
        let after = rest.trim_start_matches(|c: char| c.is_ascii_digit() || "+-.eE".contains(c));
        self.rest.set(after);
        number::read(&rest[..rest.len() - after.len()], self.fractions).map_err(E::custom)
    }
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> de::Visitor<'de> for Reader<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Value, E> {
        Ok(flag.into())
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_i64<E: de::Error>(self, _: i64) -> Result<Value, E> {
        self.number()
    }

    fn visit_u64<E: de::Error>(self, _: u64) -> Result<Value, E> {
        self.number()
    }

    fn visit_f64<E: de::Error>(self, _: f64) -> Result<Value, E> {
        self.number()
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| items.next_element_seed(self).transpose()).collect()
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut table = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            if table.contains_key(&key) {
                return Err(de::Error::custom(format!("duplicate key {key:?}")));
            }
            table.insert(key, entries.next_value_seed(self)?);
        }
        Ok(table.into())
    }
}
