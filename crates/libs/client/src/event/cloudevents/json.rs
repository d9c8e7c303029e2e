//! The syntax of the JSON format. A payload is never decoded and encoded again, so its bytes stay.

use std::{collections::BTreeMap, fmt};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde::de::{Deserializer as _, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Deserializer, Value, value::RawValue};

/// The members of an object, also repeated ones; or the items of a list, without names.
type Members<'a> = Vec<(String, &'a RawValue)>;

/// Splits a list or an object with at most `max` members.
pub(super) fn members(text: &str, is_list: bool, max: usize) -> serde_json::Result<Members<'_>> {
    let mut input = Deserializer::from_str(text);
    let split = Split { is_list, max };
    let members =
        if is_list { input.deserialize_seq(split) } else { input.deserialize_map(split) }?;
    input.end().map(|()| members)
}

struct Split {
    is_list: bool,
    max: usize,
}

impl<'a> Visitor<'a> for Split {
    type Value = Members<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_list { "a list of CloudEvents" } else { "a CloudEvent" })
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Members<'a>, A::Error> {
        let mut members = Members::new();
        while let Some(member) = map.next_entry()? {
            if members.len() == self.max {
                return Err(Error::custom(format!("more than {} attributes", self.max)));
            }
            members.push(member);
        }
        Ok(members)
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut list: A) -> Result<Members<'a>, A::Error> {
        let mut members = Members::new();
        while let Some(item) = list.next_element()? {
            if members.len() == self.max {
                return Err(Error::custom(format!("more than {} events in a batch", self.max)));
            }
            members.push((String::new(), item));
        }
        Ok(members)
    }
}

/// The value of an attribute in its canonical form.
pub(super) fn attribute(value: &RawValue) -> Result<String, &'static str> {
    match value.get() {
        json @ ("true" | "false") => Ok(json.to_owned()),
        json if json.parse::<i32>().is_ok() => Ok(json.to_owned()),
        json => serde_json::from_str(json)
            .map_err(|_| "must be a string, a boolean or an integer of 32 bits"),
    }
}

/// One line. The payload is in `data` if that preserves its bytes, and else in `data_base64`.
pub(super) fn render(
    attributes: &BTreeMap<String, String>,
    data: Option<&[u8]>,
    is_json: bool,
    is_text: bool,
) -> String {
    let mut line = r#"{"specversion":"1.0""#.to_owned();
    line.extend(
        attributes.iter().map(|(name, text)| format!(r#","{name}":{}"#, Value::from(&**text))),
    );
    let is_exact = |text: &str| {
        text.trim() == text
            && !text.contains(['\n', '\r'])
            && serde_json::from_str::<Value>(text).is_ok()
    };
    let payload = data.map(|bytes| match std::str::from_utf8(bytes) {
        Ok(text) if is_json && is_exact(text) => format!(r#","data":{text}"#),
        Ok(text) if !is_json && is_text => format!(r#","data":{}"#, Value::from(text)),
        _ => format!(r#","data_base64":"{}""#, BASE64.encode(bytes)),
    });
    format!("{line}{}}}", payload.unwrap_or_default())
}
