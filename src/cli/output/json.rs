//! The canonical proto3 JSON of a message: what grpcurl prints, as JSON values.
//!
//! Default values are omitted, 64-bit numbers are strings, bytes are base64, durations `"5s"`.

use std::{collections::BTreeSet, fmt, sync::LazyLock};

use prost::Name;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::cli::Error;
use quorate_proto as pb;

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(pb::DESCRIPTORS).expect("the build wrote the descriptors")
});

/// The canonical JSON on one line.
pub(crate) fn line(message: &dyn AnyMessage) -> Result<String, Error> {
    serde_json::to_string(&dynamic(message)).map_err(|error| no_form(message, &error))
}

/// Times after the year 9999 have no JSON form; Quorate servers never send them.
pub(super) fn no_form(message: &dyn AnyMessage, error: &serde_json::Error) -> Error {
    Error::failed(format!("cannot convert the server's {} to JSON: {error}", message.type_name().1))
}

/// A message of the API. With it, the code that prints one is compiled once instead of for each type.
pub(crate) trait AnyMessage {
    /// The package and the name of the type.
    fn type_name(&self) -> (&'static str, &'static str);

    /// The message in protobuf's encoding.
    fn encoded(&self) -> Vec<u8>;
}

impl<M: Name> AnyMessage for M {
    fn type_name(&self) -> (&'static str, &'static str) {
        (M::PACKAGE, M::NAME)
    }

    fn encoded(&self) -> Vec<u8> {
        self.encode_to_vec()
    }
}

/// Parses the canonical JSON of a message.
pub(crate) fn parse<M: Name + Default>(text: &str) -> Result<M, Error> {
    let json =
        check_unique_keys(text).and_then(|()| serde_json::from_str::<serde_json::Value>(text));
    json.and_then(|json| convert(&json)).map_err(|error| not_a::<M>(&error))
}

/// The message with this canonical JSON.
pub(super) fn convert<M: Name + Default>(json: &serde_json::Value) -> serde_json::Result<M> {
    DynamicMessage::deserialize(descriptor::<M>(), json)?.transcode_to().map_err(de::Error::custom)
}

pub(super) fn not_a<M: Name>(error: &serde_json::Error) -> Error {
    Error::failed(format!("the input is not the JSON of a {}: {error}", M::NAME))
}

/// Fails if an object has a key twice. Parsers of maps would keep only the last value.
pub(crate) fn check_unique_keys(json: &str) -> serde_json::Result<()> {
    serde_json::from_str(json).map(|UniqueKeys| ())
}

/// Any JSON value without duplicate keys.
struct UniqueKeys;

impl<'de> Deserialize<'de> for UniqueKeys {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_any(Self)
    }
}

macro_rules! accept {
    ($($visit:ident($($value:ty)?))+) => {
        $(fn $visit<E>(self $(, _: $value)?) -> Result<Self, E> { Ok(self) })+
    };
}

impl<'de> Visitor<'de> for UniqueKeys {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    accept!(visit_unit() visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64) visit_str(&str));

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self, A::Error> {
        while list.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self, A::Error> {
        let mut keys = BTreeSet::new();
        while let Some((key, Self)) = map.next_entry::<String, Self>()? {
            if let Some(key) = keys.replace(key) {
                return Err(de::Error::custom(format!("duplicate key {key:?}")));
            }
        }
        Ok(self)
    }
}

pub(super) fn dynamic(message: &dyn AnyMessage) -> DynamicMessage {
    let (package, name) = message.type_name();
    DynamicMessage::decode(named(&format!("{package}.{name}")), message.encoded().as_slice())
        .expect("a message of ours fits its own descriptor")
}

pub(super) fn descriptor<M: Name + Default>() -> MessageDescriptor {
    named(&M::full_name())
}

fn named(name: &str) -> MessageDescriptor {
    POOL.get_message_by_name(name).expect("the descriptors have all messages")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use quorate_proto::{cluster, event, kv, lock};

    fn value<M: Name + Default>(message: &M) -> Value {
        serde_json::from_str(&line(message).expect("it has a form")).expect("JSON")
    }

    #[test]
    fn it_is_what_grpcurl_prints() {
        let granted = lock::v1::AcquireResponse {
            name: "demo".to_owned(),
            fencing_token: u64::MAX,
            session_id: 0,
            ttl: Some(prost_types::Duration { seconds: 5, nanos: 0 }),
            revision: 7,
        };
        let expected = json!({
            "name": "demo", "fencingToken": "18446744073709551615", "ttl": "5s", "revision": "7",
        });
        assert_eq!(value(&granted), expected);
    }

    #[test]
    fn bytes_are_base64_and_enums_have_names() {
        let event = kv::v1::KvEvent {
            kind: kv::v1::kv_event::Kind::Put.into(),
            kv: Some(kv::v1::KeyValue { key: "a".into(), value: "b".into(), ..Default::default() }),
            prev_kv: None,
        };
        let response =
            kv::v1::WatchResponse { events: vec![event], caught_up: true, ..Default::default() };
        let expected = json!({
            "events": [{"kind": "KIND_PUT", "kv": {"key": "YQ==", "value": "Yg=="}}],
            "caughtUp": true,
        });
        assert_eq!(value(&response), expected);
    }

    #[test]
    fn an_answer_without_a_json_form_is_an_error() {
        let beyond = prost_types::Timestamp { seconds: i64::MAX, nanos: 0 };
        let event = event::v1::RecordedEvent { record_time: Some(beyond), ..Default::default() };
        let response = event::v1::ReadResponse { events: vec![event], through: None };
        let error = line(&response).expect_err("the year is far beyond 9999").to_string();
        assert!(error.contains("ReadResponse"), "{error}");
    }

    #[test]
    fn every_named_message_exists_and_a_transaction_is_read_back() {
        for found in
            [value(&kv::v1::PutResponse::default()), value(&cluster::v1::StatusResponse::default())]
        {
            assert_eq!(found, json!({}));
        }
        let text = r#"{"success":[{"put":{"key":"YQ==","value":"Yg=="}}]}"#;
        let txn: kv::v1::TxnRequest = parse(text).expect("well formed");
        assert_eq!(txn.success.len(), 1);
        assert_eq!(value(&txn), serde_json::from_str::<Value>(text).expect("JSON"));
        let wrong = parse::<kv::v1::TxnRequest>(r#"{"sucess":[]}"#).expect_err("a misspelt name");
        assert!(wrong.to_string().contains("sucess"), "{wrong}");
        let twice = r#"{"success":[{"put":{"key":"YQ==","key":"Yg=="}}]}"#;
        let wrong = parse::<kv::v1::TxnRequest>(twice).expect_err("one key would be dropped");
        assert!(wrong.to_string().contains("duplicate key \"key\""), "{wrong}");
    }
}
