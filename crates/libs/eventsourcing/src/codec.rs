//! Events as they are stored: the variant of an enum is the type, and its fields are the payload as
//! JSON.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::event::v1::RecordedEvent;
use serde::{
    Deserializer, Serialize,
    de::{self, DeserializeOwned, IgnoredAny, Visitor, value::Error as Unsupported},
    forward_to_deserialize_any, ser,
};
use serde_ignored::Path;
use serde_json::{Error, value::RawValue};

/// The media type of payloads.
pub(crate) const JSON: &str = "application/json";
pub(crate) const NO_ENUM: &str = "an event must be an enum with serde's default representation";

/// The type and the payload of an event. A variant without fields has no payload.
pub(crate) fn encode<E: Serialize>(event: &E) -> Result<(String, Option<Bytes>), Error> {
    let text = serde_json::to_string(event)?;
    if text.starts_with('"') {
        return Ok((serde_json::from_str(&text)?, None));
    }
    let fields = serde_json::from_str::<BTreeMap<String, &RawValue>>(&text).unwrap_or_default();
    let mut fields = fields.into_iter();
    match (fields.next(), fields.next()) {
        (Some((kind, data)), None) => {
            Ok((kind, Some(Bytes::copy_from_slice(data.get().as_bytes()))))
        }
        _ => Err(ser::Error::custom(NO_ENUM)),
    }
}

/// An event as a program has read it.
#[derive(Debug)]
pub(crate) struct Decoded<E> {
    pub(crate) event: E,
    /// The fields of the payload that the type has no place for, such as `fee` or `items.note`.
    pub(crate) ignored_fields: Vec<String>,
}

/// The reverse of [`encode`].
pub(crate) fn decode<E: DeserializeOwned>(event: &RecordedEvent) -> Result<Decoded<E>, Error> {
    let kind = serde_json::to_string(&event.r#type)?;
    let Some(data) = &event.data else {
        // The variant may have got its first field since; all fields have defaults then.
        let with_fields = format!("{{{kind}:{{}}}}");
        let redacted = "it was redacted; give its fields defaults, or convert it in `upcast`";
        let explain = |error| if event.redacted { de::Error::custom(redacted) } else { error };
        return parse(kind.as_bytes())
            .or_else(|error| parse(with_fields.as_bytes()).map_err(|_| explain(error)));
    };
    let mut text = Vec::with_capacity(kind.len() + data.len() + 3);
    text.push(b'{');
    text.extend_from_slice(kind.as_bytes());
    text.push(b':');
    text.extend_from_slice(data);
    text.push(b'}');
    parse(&text).or_else(|error| without_any_field(&kind, data).ok_or(error))
}

/// Reads a variant that has no fields in this program, but has got some in newer code.
fn without_any_field<E: DeserializeOwned>(kind: &str, data: &[u8]) -> Option<Decoded<E>> {
    let event = serde_json::from_str(kind).ok()?;
    let fields: BTreeMap<String, IgnoredAny> = serde_json::from_slice(data).ok()?;
    Some(Decoded { event, ignored_fields: fields.into_keys().collect() })
}

fn parse<E: DeserializeOwned>(json: &[u8]) -> Result<Decoded<E>, Error> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    let mut ignored_fields = Vec::new();
    let note = |path: Path<'_>| ignored_fields.push(keys_of(&path).join("."));
    let event = match serde_ignored::deserialize(&mut reader, note) {
        Ok(event) => reader.end().map(|()| event)?,
        // `serde_ignored` fails at a map whose keys are floats. The guide names that shape.
        Err(_) => serde_json::from_slice(json)?,
    };
    Ok(Decoded { event, ignored_fields })
}

/// The keys on a path, without the positions in lists.
fn keys_of<'a>(path: &'a Path<'_>) -> Vec<&'a str> {
    match path {
        Path::Root => Vec::new(),
        Path::Map { parent, key } => {
            let mut keys = keys_of(parent);
            keys.push(key);
            keys
        }
        Path::Seq { parent, .. }
        | Path::Some { parent }
        | Path::NewtypeStruct { parent }
        | Path::NewtypeVariant { parent } => keys_of(parent),
    }
}

/// The names of an enum's variants; none if the type is no enum.
pub(crate) fn variants<E: DeserializeOwned>() -> &'static [&'static str] {
    let mut variants: &'static [&'static str] = &[];
    // Deserializing always fails, because there is no value.
    let _no_value = E::deserialize(Variants(&mut variants));
    variants
}

/// Notes the variants that a type asks for.
struct Variants<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for Variants<'_> {
    type Error = Unsupported;

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Unsupported> {
        Err(de::Error::custom("no value"))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        _visitor: V,
    ) -> Result<V::Value, Unsupported> {
        *self.0 = variants;
        Err(de::Error::custom("no value"))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Unsupported> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Event {
        Opened {
            owner: String,
        },
        #[serde(rename = "paid-in")]
        Paid(u64),
        Moved(u8, u8),
        Closed,
    }

    fn recorded(event: &Event) -> RecordedEvent {
        let (kind, data) = encode(event).expect("it is an enum");
        RecordedEvent { r#type: kind, data, ..RecordedEvent::default() }
    }

    #[test]
    fn an_event_is_stored_by_its_variant_and_read_back() {
        let opened = Event::Opened { owner: "\"Ada\" }".into() };
        for event in [opened, Event::Paid(7), Event::Moved(1, 2), Event::Closed] {
            assert_eq!(decode::<Event>(&recorded(&event)).expect("it was stored").event, event);
        }
        let paid = recorded(&Event::Paid(7));
        assert_eq!((paid.r#type.as_str(), paid.data.as_deref()), ("paid-in", Some(&b"7"[..])));
        assert_eq!(recorded(&Event::Closed).data, None);
        assert_eq!(variants::<Event>(), ["Opened", "paid-in", "Moved", "Closed"]);
    }

    #[test]
    fn ignored_fields_are_reported_except_in_the_shapes_that_the_guide_names() {
        #[derive(Deserialize)]
        struct Item {}
        #[derive(Deserialize)]
        #[serde(tag = "kind")]
        enum Tagged {
            Plain {},
        }
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Untagged {
            Plain {},
        }
        #[derive(Deserialize)]
        #[expect(dead_code, reason = "only the ignored fields are examined")]
        enum Shapes {
            Fields {},
            Nested(BTreeMap<String, Vec<Option<Item>>>),
            Flattened {
                #[serde(flatten)]
                _item: Item,
            },
            Tagged(Tagged),
            Untagged(Untagged),
        }
        for (kind, data, expected) in [
            ("Fields", r#"{"new": 1}"#, "new"),
            ("Nested", r#"{"items": [null, {"new": 1}]}"#, "items.new"),
            ("Flattened", r#"{"new": 1}"#, ""),
            ("Tagged", r#"{"kind": "Plain", "new": 1}"#, ""),
            ("Untagged", r#"{"new": 1}"#, ""),
        ] {
            let data = Some(Bytes::from_static(data.as_bytes()));
            let event = RecordedEvent { r#type: kind.into(), data, ..RecordedEvent::default() };
            let decoded = decode::<Shapes>(&event).expect("it fits");
            assert_eq!(decoded.ignored_fields.concat(), expected, "{kind}");
        }
    }

    #[test]
    fn a_variant_can_get_its_first_field() {
        #[derive(Debug, PartialEq, Deserialize)]
        enum Later {
            Closed {
                #[serde(default)]
                reason: String,
            },
        }
        let closed = decode::<Later>(&recorded(&Event::Closed)).expect("it has a default");
        assert_eq!(closed.event, Later::Closed { reason: String::new() });

        for (data, unknown) in [("{}", ""), (r#"{"reason": "fraud"}"#, "reason")] {
            let newer = RecordedEvent { data: Some(data.into()), ..recorded(&Event::Closed) };
            let Decoded { event, ignored_fields } = decode::<Event>(&newer).expect("it is known");
            assert_eq!((event, &*ignored_fields.concat()), (Event::Closed, unknown));
        }
    }

    #[test]
    fn a_map_can_have_floats_as_keys() {
        #[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
        #[serde(from = "f64")]
        struct Price(u64);
        impl From<f64> for Price {
            fn from(price: f64) -> Self {
                Self(price.to_bits())
            }
        }
        #[derive(Debug, PartialEq, Deserialize)]
        enum Market {
            Quoted(BTreeMap<Price, u8>),
        }
        let data = Some(r#"{"1.5": 2}"#.into());
        let stored = RecordedEvent { r#type: "Quoted".into(), data, ..RecordedEvent::default() };
        let decoded = decode::<Market>(&stored).expect("it fits");
        assert_eq!(decoded.event, Market::Quoted([(1.5.into(), 2)].into()));
    }

    #[test]
    fn a_redacted_event_whose_fields_are_required_is_reported_as_redacted() {
        let paid = RecordedEvent { data: None, redacted: true, ..recorded(&Event::Paid(7)) };
        assert!(
            decode::<Event>(&paid).expect_err("it has no amount").to_string().contains("redacted")
        );
    }

    #[test]
    fn a_struct_and_a_payload_with_further_fields_are_errors() {
        #[derive(Serialize)]
        struct NoEnum {
            one: u8,
            two: u8,
        }
        encode(&NoEnum { one: 1, two: 2 }).expect_err("it has no variant");
        encode(&7).expect_err("it has no variant");
        let data = Some(Bytes::from_static(b"7,\"Closed\":null"));
        let forged = RecordedEvent { r#type: "paid-in".into(), data, ..RecordedEvent::default() };
        decode::<Event>(&forged).expect_err("these are two values");
    }
}
