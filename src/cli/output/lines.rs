//! Events as JSON lines, the same for input and output. The fields have the names of the proto.
//!
//! A payload is in `data` if it is JSON, in `data_text` if it is other text, and else in
//! `data_base64`. Its bytes never change. JSON with line breaks is in `data` without them, and
//! exactly in `data_text`. A field that cannot take effect is an error, except in a line with a
//! `position`: that is a recorded event, whose copy gets a new version, position and record time.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, de::IgnoredAny};
use serde_json::{json, value::RawValue};
use uuid::Uuid;

use crate::cli::output::json::check_unique_keys;
use quorate_proto::event::v1::{Deletion, Event, Header, RecordedEvent};

/// One line of input.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    #[serde(borrow)]
    r#type: Cow<'a, str>,
    #[serde(borrow, default, deserialize_with = "present")]
    data: Option<&'a RawValue>,
    data_text: Option<String>,
    data_base64: Option<String>,
    #[serde(default)]
    id: String,
    #[serde(borrow)]
    metadata: Option<&'a RawValue>,
    #[serde(default)]
    tags: Vec<String>,
    #[serde(default)]
    content_type: String,
    key: Option<Binary>,
    #[serde(default)]
    headers: Vec<HeaderLine>,
    event_time: Option<String>,
    #[serde(default)]
    stream: String,
    version: Option<IgnoredAny>,
    position: Option<IgnoredAny>,
    record_time: Option<IgnoredAny>,
    redacted: Option<IgnoredAny>,
}

/// Distinguishes `null`, which is a JSON value, from an absent field.
fn present<'de, D: Deserializer<'de>>(input: D) -> Result<Option<&'de RawValue>, D::Error> {
    Deserialize::deserialize(input).map(Some)
}

/// Bytes: a string, or an object with their base64.
#[derive(Debug, Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a string or {\"base64\":...}")]
enum Binary {
    Text(String),
    Base64 { base64: String },
}

impl Binary {
    fn into_bytes(self, field: &str) -> Result<Bytes, String> {
        match self {
            Self::Text(text) => Ok(text.into()),
            Self::Base64 { base64 } => {
                let bytes = BASE64.decode(base64).map(Bytes::from);
                bytes.map_err(|error| format!("{field} is not base64: {error}"))
            }
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct HeaderLine {
    name: String,
    value: Option<Binary>,
}

/// The advice for a line that is no event.
const ROWS: &str = "load CSV or plain JSON rows with `events append STREAM --type TYPE FILE`";

/// Each line of output begins with this.
pub(crate) const BEGIN: &str = "{\"stream\":";

/// Parses a line that must have an id, so that the event is recognized when it is sent again.
pub(crate) fn parse_with_id(text: &str) -> Result<Event, String> {
    let line = Line::parse(text)?;
    if line.id.is_empty() {
        return Err("the event has no id; append it with `events append`".to_owned());
    }
    line.into_event("")
}

/// Parses a line for `stream`, or for the stream that it names if that is empty. An event without
/// an id gets one, so that a retry appends it only once.
pub(crate) fn parse(text: &str, stream: &str) -> Result<Event, String> {
    Line::parse(text)?.into_event(stream)
}

impl<'a> Line<'a> {
    fn parse(text: &'a str) -> Result<Self, String> {
        // Serde would also take a list for the fields in their order.
        if !text.starts_with('{') {
            return Err(format!(
                r#"expected a JSON object such as {{"type":"T","data":1}}; {ROWS}"#
            ));
        }
        serde_json::from_str(text).map_err(|error| {
            let why = error.to_string().replace(" at line 1 column ", " at column ");
            if why.starts_with("unknown field `time`") {
                format!("unknown field `time`; put when it happened into `event_time`; {ROWS}")
            } else if error.is_data() {
                format!("{why}; {ROWS}")
            } else {
                why
            }
        })
    }

    fn into_event(self, stream: &str) -> Result<Event, String> {
        if self.position.is_none() {
            self.check_new(stream)?;
        }
        let data = self.payload()?;
        let header = |HeaderLine { name, value }| {
            let value = value.map(|value| value.into_bytes("the value of a header"));
            Ok(Header { name, value: value.transpose()? })
        };
        let event_time = self.event_time.map(|time| {
            let wrong = format!("event_time {time:?} is not a time such as 2026-01-31T09:00:00Z");
            time.parse().map_err(|_| wrong)
        });
        let metadata = self.metadata.map(|json| {
            let parsed =
                check_unique_keys(json.get()).and_then(|()| serde_json::from_str(json.get()));
            parsed.map_err(|error| format!("{error} of `metadata`").replace(" line 1 ", " "))
        });
        Ok(Event {
            id: if self.id.is_empty() { Uuid::new_v4().to_string() } else { self.id },
            r#type: self.r#type.into_owned(),
            data,
            metadata: metadata.transpose()?.unwrap_or_default(),
            tags: self.tags,
            content_type: self.content_type,
            key: self.key.map(|key| key.into_bytes("key")).transpose()?,
            headers: self.headers.into_iter().map(header).collect::<Result<_, String>>()?,
            event_time: event_time.transpose()?,
            stream: if stream.is_empty() { self.stream } else { stream.to_owned() },
        })
    }

    /// Rejects the fields of a new event that would be ignored.
    fn check_new(&self, stream: &str) -> Result<(), String> {
        if self.record_time.is_some() {
            Err("the cluster sets `record_time`; put when it happened into `event_time`".to_owned())
        } else if self.version.is_some() {
            Err("the cluster sets `version`; to require one, pass --expect".to_owned())
        } else if self.redacted.is_some() {
            Err("the cluster sets `redacted`; use `events redact`".to_owned())
        } else if !stream.is_empty() && !self.stream.is_empty() && self.stream != stream {
            Err(format!(
                "the event names the stream {:?}; omit {stream:?} to use that",
                self.stream
            ))
        } else {
            Ok(())
        }
    }

    fn payload(&self) -> Result<Option<Bytes>, String> {
        let bytes = match (self.data.map(RawValue::get), &self.data_text, &self.data_base64) {
            (None, None, None) => return Ok(None),
            (Some(json), None, None) => json.into(),
            (None, Some(text), None) => text.clone().into_bytes(),
            (Some(json), Some(text), None) if compact(json) == compact(text) => {
                text.clone().into_bytes()
            }
            (None, None, Some(base64)) => {
                BASE64.decode(base64).map_err(|error| format!("data_base64 is invalid: {error}"))?
            }
            _ => return Err("set only one of `data`, `data_text` and `data_base64`".to_owned()),
        };
        Ok(Some(bytes.into()))
    }
}

/// Formats one event so that [`parse`] returns the same content. Empty fields are omitted.
pub(crate) fn render(event: &RecordedEvent) -> String {
    let text = |text: &str| serde_json::Value::from(text).to_string();
    let mut fields = vec![
        ("stream", text(&event.stream)),
        ("version", event.version.to_string()),
        ("position", event.position.to_string()),
        (
            "record_time",
            text(&event.record_time.as_ref().map(ToString::to_string).unwrap_or_default()),
        ),
        ("id", text(&event.id)),
        ("type", text(&event.r#type)),
    ];
    if let Some(bytes) = &event.data {
        fields.extend(payload_fields(bytes));
    }
    if !event.metadata.is_empty() {
        fields.push(("metadata", json!(event.metadata).to_string()));
    }
    if !event.tags.is_empty() {
        fields.push(("tags", json!(event.tags).to_string()));
    }
    if !event.content_type.is_empty() {
        fields.push(("content_type", text(&event.content_type)));
    }
    if let Some(key) = &event.key {
        fields.push(("key", binary(key).to_string()));
    }
    if !event.headers.is_empty() {
        let header = |header: &Header| json!({ "name": header.name, "value": header.value.as_deref().map(binary) });
        let headers: Vec<_> = event.headers.iter().map(header).collect();
        fields.push(("headers", json!(headers).to_string()));
    }
    if let Some(time) = &event.event_time {
        fields.push(("event_time", text(&time.to_string())));
    }
    if event.redacted {
        fields.push(("redacted", "true".to_owned()));
    }
    let fields: Vec<_> =
        fields.into_iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
    format!("{{{}}}", fields.join(","))
}

/// Formats the notice of a deletion. Only such lines have the field `deletion`.
pub(crate) fn render_deletion(notice: &Deletion) -> String {
    let Deletion { number, stream, version, redacted, position, stream_hash } = notice;
    let name = if stream.is_empty() {
        format!(r#""stream_hash":{}"#, json!(stream_hash))
    } else {
        format!(r#""stream":{}"#, json!(stream))
    };
    format!(
        r#"{{"deletion":{number},{name},"version":{version},"position":{position},"redacted":{redacted}}}"#
    )
}

/// The JSON in a text, if each parser can read it within a larger document. jq gives up on the whole
/// document if it is nested too deeply or has half of a surrogate pair.
pub(crate) fn nestable(text: &str) -> Option<&RawValue> {
    const DEPTH_MAX: usize = 100;
    let json = serde_json::from_str::<&RawValue>(text).ok()?;
    let mut depth = 0;
    let mut in_string = false;
    let mut escaped = false;
    for byte in text.bytes() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'[' | b'{' if depth == DEPTH_MAX => return None,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
    }
    let has_surrogates = text.contains("\\ud") || text.contains("\\uD");
    (!has_surrogates || serde_json::from_str::<serde_json::Value>(text).is_ok()).then_some(json)
}

/// The fields for a payload, with their JSON.
fn payload_fields(bytes: &[u8]) -> Vec<(&'static str, String)> {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return vec![("data_base64", json!(BASE64.encode(bytes)).to_string())];
    };
    let exact = || ("data_text", json!(text).to_string());
    match nestable(text).map(RawValue::get) {
        Some(json) if json == text && !text.contains(['\n', '\r']) => {
            vec![("data", text.to_owned())]
        }
        Some(json) => vec![("data", compact(json)), exact()],
        None => vec![exact()],
    }
}

/// Bytes as a string if they are UTF-8, else as base64.
pub(crate) fn binary(bytes: &[u8]) -> serde_json::Value {
    std::str::from_utf8(bytes)
        .map_or_else(|_| json!({ "base64": BASE64.encode(bytes) }), Into::into)
}

/// JSON without white space between its tokens.
pub(crate) fn compact(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    let mut in_string = false;
    let mut escaped = false;
    for c in json.chars() {
        if in_string {
            in_string = escaped || c != '"';
            escaped = c == '\\' && !escaped;
        } else if c.is_ascii_whitespace() {
            continue;
        } else {
            in_string = c == '"';
        }
        out.push(c);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recorded(data: &'static [u8]) -> RecordedEvent {
        RecordedEvent {
            stream: "orders".to_owned(),
            version: 2,
            position: 9,
            id: "i".to_owned(),
            r#type: "Created".to_owned(),
            data: Some(data.into()),
            record_time: Some(prost_types::Timestamp { seconds: 0, nanos: 5_000_000 }),
            ..Default::default()
        }
    }

    #[test]
    fn data_is_any_json_value_and_is_stored_as_written() {
        let object = r#"{"z": 1.10, "a": [1, "x \" y"]}"#;
        for json in [object, "null", r#"{"base64":"MTIz"}"#, "12345678901234567890123", r#""a""#] {
            let event = parse(&format!(r#"{{"type": "T", "data": {json} }}"#), "s").expect(json);
            assert_eq!(event.data.as_deref(), Some(json.as_bytes()));
            assert!(Uuid::parse_str(&event.id).is_ok());
        }
        assert_eq!(parse(r#"{"type":"T"}"#, "s").expect("valid").data, None);
    }

    #[test]
    fn a_line_has_the_shape_of_the_input_and_its_place() {
        assert_eq!(
            render(&recorded(br#"{"n":1}"#)),
            r#"{"stream":"orders","version":2,"position":9,"record_time":"1970-01-01T00:00:00.005Z","id":"i","type":"Created","data":{"n":1}}"#
        );
    }

    #[test]
    fn every_payload_is_readable_and_is_parsed_back_exactly() {
        for (bytes, fields) in [
            (&b"plain \"text\""[..], r#""data_text":"plain \"text\"""#),
            (b"\xff\xfe", r#""data_base64":"//4=""#),
            (b"", r#""data_text":"""#),
            (b"null", r#""data":null"#),
            (br#"["\ud800"]"#, r#""data_text":"[\"\\ud800\"]""#),
            (br#"{"base64":"AA=="}"#, r#""data":{"base64":"AA=="}"#),
            (br#"{"a": 1}"#, r#""data":{"a": 1}"#),
            (b"[\n 1]", r#""data":[1],"data_text":"[\n 1]""#),
            (b"1\n", r#""data":1,"data_text":"1\n""#),
        ] {
            let line = render(&recorded(bytes));
            assert!(line.ends_with(&format!(r#""Created",{fields}}}"#)), "{line}");
            assert_eq!(parse(&line, "copy").expect("valid").data.as_deref(), Some(bytes));
        }
        assert!(!render(&RecordedEvent { data: None, ..recorded(b"") }).contains("data"));
    }

    #[test]
    fn no_part_of_a_line_is_ignored() {
        for (fields, named) in [
            (r#""time":"2020-01-01T00:00:00Z""#, "event_time"),
            (r#""record_time":"2020-01-01T00:00:00Z""#, "event_time"),
            (r#""version":3"#, "--expect"),
            (r#""stream":"other""#, "other"),
            (r#""dat":1"#, "`dat`"),
            (r#""type":"U""#, "duplicate"),
            (r#""event_time":"today""#, "today"),
            (r#""metadata":{"a":"1","a":"2"}"#, "duplicate"),
            (r#""key":{"base64":"AA==","more":1}"#, "base64"),
            (r#""data":2,"data_text":"1\n""#, "only one"),
            (r#""data":1,"data_base64":"MQ==""#, "only one"),
        ] {
            let why = parse(&format!(r#"{{"type":"T",{fields}}}"#), "s").expect_err(fields);
            assert!(why.contains(named), "{fields}: {why}");
        }
        assert!(parse(r#"{"data":1}"#, "s").expect_err("no type").contains("type"));
    }

    #[test]
    fn what_was_read_can_be_appended() {
        let mut original = recorded(br#"{"n":1}"#);
        original.metadata.insert("by".to_owned(), "me".to_owned());
        original.tags.push("t".to_owned());
        original.key = Some("".into());
        original.redacted = true;
        original.content_type = "application/json".to_owned();
        original.event_time = Some(prost_types::Timestamp { seconds: 7, nanos: 0 });
        let value = |value: Option<Bytes>| Header { name: "h".to_owned(), value };
        original.headers = [Some(vec![0xff].into()), Some("".into()), None].map(value).into();
        let event = parse(&render(&original), "").expect("valid");
        assert_eq!((event.key, event.headers), (original.key, original.headers));
        assert_eq!((event.stream, event.event_time), (original.stream, original.event_time));
        assert_eq!(event.content_type, original.content_type);
        assert_eq!((event.id, event.data), (original.id, original.data));
        assert_eq!((event.metadata, event.tags), (original.metadata, original.tags));
    }
}
