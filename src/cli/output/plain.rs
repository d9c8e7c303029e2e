//! The plain JSON of `-o json` and `-o jsonl`, which jq can use without decoding anything.
//!
//! It has the names of the canonical form. Bytes are text, a value that is a JSON object or array
//! is nested, numbers are numbers, and default values are present. Nothing is lost: other bytes are
//! in `NAMEBase64`, and a number that a double cannot hold is a string.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use prost::Name;
use prost_reflect::{DynamicMessage, Kind, MapKey, MessageDescriptor, ReflectMessage as _, Value};
use serde::{Serialize, Serializer, ser::SerializeMap};
use serde_json::{json, value::RawValue};

use crate::cli::{
    Error,
    output::{
        json::{self, AnyMessage},
        lines,
    },
};
use quorate_proto::{
    event::v1::{ReadResponse, RecordedEvent, SubscribeResponse},
    group::v1::{Delivery, FetchResponse, ListParkedResponse},
};

/// The largest integer that each parser of JSON reads exactly (RFC 8259 §6).
pub(crate) const EXACT_MAX: u64 = (1 << 53) - 1;

/// The JSON of a message, indented or on one line.
pub(crate) fn text(message: &dyn AnyMessage, is_pretty: bool) -> Result<String, Error> {
    let dynamic = json::dynamic(message);
    let text = if is_pretty {
        serde_json::to_string_pretty(&Message(&dynamic))
    } else {
        serde_json::to_string(&Message(&dynamic))
    };
    text.map_err(|error| json::no_form(message, &error))
}

/// The JSON of a message whose type is known only at run time, on one line.
#[cfg(feature = "lab")]
pub(crate) fn line(message: &DynamicMessage) -> serde_json::Result<String> {
    serde_json::to_string(&Message(message))
}

/// One line for each event, if the message is a batch of events.
pub(crate) fn event_lines(message: &dyn AnyMessage) -> Option<Vec<String>> {
    match cast::<ReadResponse>(message) {
        Some(batch) => Some(batch.events.iter().map(lines::render).collect()),
        None => cast::<SubscribeResponse>(message).as_ref().map(subscription_lines),
    }
}

/// The lines of a response's events, then those of its notices.
pub(crate) fn subscription_lines(batch: &SubscribeResponse) -> Vec<String> {
    let notices = batch.deletions.iter().map(lines::render_deletion);
    batch.events.iter().map(lines::render).chain(notices).collect()
}

/// One line for each event with its attempts, if the message is a batch of a consumer group.
pub(crate) fn delivery_lines(message: &dyn AnyMessage) -> Option<Vec<String>> {
    let batch = cast::<FetchResponse>(message).map(|batch| batch.deliveries);
    let batch = batch.or_else(|| cast::<ListParkedResponse>(message).map(|page| page.parked));
    batch.map(|batch| batch.iter().filter_map(delivery_line).collect())
}

fn delivery_line(delivery: &Delivery) -> Option<String> {
    let event = lines::render(delivery.event.as_ref()?);
    let Delivery { attempt, reason, park_time, .. } = delivery;
    let park_time = json!(park_time.as_ref().map(ToString::to_string));
    let event = event.strip_suffix('}')?;
    let reason = json!(reason);
    Some(format!(r#"{event},"attempt":{attempt},"reason":{reason},"park_time":{park_time}}}"#))
}

/// The message, if it is a `T`.
pub(super) fn cast<T: Name + Default>(message: &dyn AnyMessage) -> Option<T> {
    let copy = || T::decode(message.encoded().as_slice()).expect("it has this type");
    (message.type_name() == (T::PACKAGE, T::NAME)).then(copy)
}

/// A message that is serialized in the plain form.
pub(super) struct Message<'a>(pub(super) &'a DynamicMessage);

impl Serialize for Message<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let descriptor = self.0.descriptor();
        if descriptor.package_name() == "google.protobuf" {
            return self.0.serialize(out);
        }
        if descriptor.full_name() == RecordedEvent::full_name() {
            let event: RecordedEvent = self.0.transcode_to().expect("it has this type");
            let line = RawValue::from_string(lines::render(&event));
            return line.map_err(serde::ser::Error::custom)?.serialize(out);
        }
        let mut fields = out.serialize_map(None)?;
        for field in descriptor.fields() {
            if field.supports_presence() && !self.0.has_field(&field) {
                continue;
            }
            match &*self.0.get_field(&field) {
                Value::Bytes(bytes) => bytes_field(&mut fields, field.json_name(), bytes)?,
                value => fields.serialize_entry(field.json_name(), &Field(value, &field.kind()))?,
            }
        }
        fields.end()
    }
}

fn bytes_field<M: SerializeMap>(fields: &mut M, name: &str, bytes: &[u8]) -> Result<(), M::Error> {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return fields.serialize_entry(&format!("{name}Base64"), &BASE64.encode(bytes));
    };
    let is_nested = name == "value" && text.trim_start().starts_with(['{', '[']);
    // `parse` must be able to read it back.
    let is_nested = is_nested && json::check_unique_keys(text).is_ok();
    let Some(nested) = is_nested.then(|| lines::nestable(text)).flatten() else {
        return fields.serialize_entry(name, text);
    };
    if nested.get() == text && !text.contains(['\n', '\r']) {
        return fields.serialize_entry(name, nested);
    }
    let compact = RawValue::from_string(lines::compact(text));
    fields.serialize_entry(name, &compact.expect("only white space was removed"))?;
    fields.serialize_entry("valueText", text)
}

struct Field<'a>(&'a Value, &'a Kind);

impl Serialize for Field<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self(value, kind) = *self;
        match value {
            Value::Bool(value) => value.serialize(out),
            Value::I32(number) => number.serialize(out),
            Value::U32(number) => number.serialize(out),
            Value::F32(number) => number.serialize(out),
            Value::F64(number) => number.serialize(out),
            Value::I64(number) if number.unsigned_abs() > EXACT_MAX => out.collect_str(number),
            Value::I64(number) => number.serialize(out),
            Value::U64(number) if *number > EXACT_MAX => out.collect_str(number),
            Value::U64(number) => number.serialize(out),
            Value::String(text) => text.serialize(out),
            Value::Bytes(bytes) => lines::binary(bytes).serialize(out),
            Value::EnumNumber(number) => {
                match kind.as_enum().and_then(|descriptor| descriptor.get_value(*number)) {
                    Some(known) => known.name().serialize(out),
                    None => number.serialize(out),
                }
            }
            Value::Message(message) => Message(message).serialize(out),
            Value::List(values) => out.collect_seq(values.iter().map(|value| Field(value, kind))),
            Value::Map(entries) => {
                let entry = kind.as_message().expect("a map is a list of entries");
                let kind = entry.map_entry_value_field().kind();
                let entries =
                    entries.iter().map(|(key, value)| (key_text(key), Field(value, &kind)));
                out.collect_map(entries.collect::<BTreeMap<_, _>>())
            }
        }
    }
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key.clone(),
    }
}

/// Parses the plain JSON of a message. Bytes are a string, or any other JSON as it is written.
pub(crate) fn parse<M: Name + Default>(text: &str) -> Result<M, Error> {
    // The check also bounds the depth of the recursion.
    let canonical = json::check_unique_keys(text)
        .and_then(|()| serde_json::from_str::<&RawValue>(text))
        .and_then(|json| canonical(json, &json::descriptor::<M>()));
    let canonical = canonical.map_err(|error| json::not_a::<M>(&error))?;
    json::convert(&canonical).map_err(|error| json::not_a::<M>(&error))
}

/// Encodes the bytes in a message, or in a list of messages. All else stays for the parser to
/// validate.
fn canonical(json: &RawValue, of: &MessageDescriptor) -> serde_json::Result<serde_json::Value> {
    let text = json.get();
    if text.starts_with('[') {
        let list: Vec<&RawValue> = serde_json::from_str(text)?;
        return list.into_iter().map(|json| canonical(json, of)).collect();
    }
    if !text.starts_with('{') {
        return serde_json::from_str(text);
    }
    let field = |name: &str| of.get_field_by_json_name(name).or_else(|| of.get_field_by_name(name));
    let mut fields = serde_json::Map::new();
    let mut given = serde_json::from_str::<BTreeMap<String, &RawValue>>(text)?;
    if let Some(exact) = given.remove("valueText") {
        // jq may have changed the nested value since it was printed.
        let meant = serde_json::from_str::<String>(exact.get())?;
        let parsed = |text: &str| serde_json::from_str::<serde_json::Value>(text).ok();
        let nested = given.insert("value".to_owned(), exact);
        if nested.is_some_and(|nested| parsed(nested.get()) != parsed(&meant)) {
            return Err(serde::de::Error::custom("`value` and `valueText` differ; remove one"));
        }
    }
    for (name, json) in given {
        let text = json.get();
        let encoded = name.strip_suffix("Base64").or_else(|| name.strip_suffix("_base64"));
        let encoded = encoded
            .filter(|name| field(name).is_some_and(|descriptor| descriptor.kind() == Kind::Bytes));
        let value = match field(&name).map(|field| field.kind()) {
            Some(Kind::Bytes) if text.starts_with('"') => {
                BASE64.encode(serde_json::from_str::<String>(text)?).into()
            }
            Some(Kind::Bytes) => BASE64.encode(text).into(),
            Some(Kind::Message(of)) => canonical(json, &of)?,
            _ => serde_json::from_str(text)?,
        };
        let name = encoded.unwrap_or(&name);
        if fields.insert(name.to_owned(), value).is_some() {
            return Err(serde::de::Error::custom(format!("{name:?} is also given as base64")));
        }
    }
    Ok(fields.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::kv::v1::{KeyValue, RangeResponse, TxnRequest};

    #[test]
    fn a_value_is_text_or_nested_json_or_base64_and_keeps_its_bytes() {
        let deep = format!("{}{}", "[".repeat(101), "]".repeat(101));
        let kv = KeyValue { value: deep.clone().into(), ..Default::default() };
        assert!(text(&kv, false).unwrap().contains(&format!(r#""value":"{deep}","#)));
        for (value, shown) in [
            (&b"YQ=="[..], r#""value":"YQ==","#),
            (b"1", r#""value":"1","#),
            (b"[oops", r#""value":"[oops","#),
            (br#"{"n": 1.10}"#, r#""value":{"n": 1.10},"#),
            (b"[\n1]\n", r#""value":[1],"valueText":"[\n1]\n","#),
            (br#"["\ud800"]"#, r#""value":"[\"\\ud800\"]","#),
            (br#"{"a":1,"a":2}"#, r#""value":"{\"a\":1,\"a\":2}","#),
            (b"\xff", r#""valueBase64":"/w==","#),
        ] {
            let kv = KeyValue { key: "[1]".into(), value: value.into(), ..Default::default() };
            let line = text(&kv, false).unwrap();
            assert!(line.starts_with(&format!(r#"{{"key":"[1]",{shown}"create"#)), "{line}");
            assert_eq!(parse::<KeyValue>(&line).unwrap(), kv);
        }
    }

    #[test]
    fn numbers_are_numbers_unless_a_double_would_round_them() {
        let kv = KeyValue { mod_revision: EXACT_MAX, lease_id: i64::MIN, ..Default::default() };
        let line = text(&kv, false).unwrap();
        assert!(line.contains(r#""modRevision":9007199254740991,"version":0,"#), "{line}");
        assert!(line.contains(r#""leaseId":"-9223372036854775808""#), "{line}");
        assert!(text(&RangeResponse::default(), false).unwrap().contains(r#""kvs":[]"#));
    }

    #[test]
    fn a_transaction_has_text_json_or_base64() {
        let plain = r#"{"compare":[{"key":"name","version":0}],"success":[
            {"put":{"keyBase64":"/w==","value":{"n":1.10}}},
            {"txn":{"success":[{"delete_range":{"key":"a","rangeEnd":"b"}}]}}]}"#;
        let canonical = r#"{"compare":[{"key":"bmFtZQ==","version":"0"}],"success":[
            {"put":{"key":"/w==","value":"eyJuIjoxLjEwfQ=="}},
            {"txn":{"success":[{"deleteRange":{"key":"YQ==","rangeEnd":"Yg=="}}]}}]}"#;
        assert_eq!(parse::<TxnRequest>(plain).unwrap(), json::parse(canonical).unwrap());
        for wrong in [
            r#"{"key":"a","keyBase64":"YQ=="}"#,
            r#"{"key":"a","key":"b"}"#,
            r#"{"value":[2],"valueText":"[ 1 ]"}"#,
            r#"{"kee":1}"#,
        ] {
            assert!(
                parse::<TxnRequest>(&format!(r#"{{"compare":[{wrong}]}}"#)).is_err(),
                "{wrong}"
            );
        }
    }
}
