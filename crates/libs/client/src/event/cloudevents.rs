//! CloudEvents 1.0 as Quorate's events, and back. `docs/guides/cloudevents.md` has the mapping.
//!
//! An event's UUID is derived from `source` and `id`, so a repeated delivery has the same one. No
//! part of an event is lost in either direction: the attribute `quoraterest` carries what a native
//! event has beyond CloudEvents. The limits of an append are left to the server.

mod json;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use prost::Message as _;
use prost_types::Timestamp;
use ring::digest::{SHA256, digest};
use uuid::{Builder, Uuid};

use quorate_proto::event::v1::{Event, RecordedEvent};

/// The most events of a batch: as many as one append takes.
pub const BATCH_EVENTS_MAX: usize = 1_000;
/// The most attributes of an event, the most bytes of one, and the most bytes and parts in
/// `quoraterest`. All lie above the limits of an append.
const ATTRIBUTES_MAX: usize = 80;
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
const REST_BYTES_MAX: usize = 160 << 10;
const REST_PARTS_MAX: usize = 400;

/// What precedes the stream's name in the source of a native event.
const NATIVE_SOURCE: &str = "/quorate/streams/";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'/');

/// The attributes that the cluster assigns, and the one for the remainder of a native event.
const POSITION_ATTRIBUTES: [&str; 4] =
    ["quoratestream", "quorateversion", "quorateposition", "quoraterecorded"];
const REST: &str = "quoraterest";
/// Further attributes that are not metadata.
const FIELDS: [&str; 6] = ["specversion", "type", "time", "datacontenttype", "partitionkey", REST];

/// The attributes of a CloudEvent, each in its canonical form as text.
pub type Attributes = BTreeMap<String, String>;

/// Why the input is no CloudEvent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Malformed {
    /// The faulty attribute; empty if the input is not even a JSON object.
    pub attribute: String,
    /// In a batch, the index of the faulty event, from 0.
    pub index: Option<usize>,
    message: String,
}

impl Malformed {
    /// A fault of an attribute. `reason` continues a sentence that begins with its name.
    #[must_use]
    pub fn new(attribute: &str, reason: &str) -> Self {
        let attribute = format!("{attribute:.64}").escape_debug().to_string();
        Self { message: format!("`{attribute}` {reason}"), attribute, index: None }
    }

    fn syntax(error: serde_json::Error) -> Self {
        Self {
            attribute: String::new(),
            index: None,
            message: format!("{:.200}", error.to_string()),
        }
    }
}

/// Parses a CloudEvent in the JSON format.
///
/// ```
/// use quorate_client::cloudevents::from_json;
///
/// let json = r#"{"specversion":"1.0","source":"/shop","id":"7","type":"Paid","data":[1]}"#;
/// let event = from_json(json).unwrap();
/// assert_eq!((&*event.r#type, &*event.metadata["source"]), ("Paid", "/shop"));
/// assert_eq!(event.id, from_json(json).unwrap().id);
/// ```
///
/// # Errors
/// If it violates CloudEvents 1.0 or that format.
pub fn from_json(text: &str) -> Result<Event, Malformed> {
    let members = json::members(text, false, ATTRIBUTES_MAX).map_err(Malformed::syntax)?;
    let mut attributes = Attributes::new();
    let mut data = None;
    let mut base64 = None;
    for (n, (name, value)) in members.iter().enumerate() {
        if members[..n].iter().any(|(earlier, _)| earlier == name) {
            return Err(Malformed::new(name, "is given twice"));
        }
        let text = || json::attribute(value).map_err(|reason| Malformed::new(name, reason));
        match name.as_str() {
            "data" => data = Some(value.get()),
            _ if value.get() == "null" => {}
            "data_base64" | "specversion" | "id" | "source" | "type" | "subject"
                if !value.get().starts_with('"') =>
            {
                return Err(Malformed::new(name, "must be a string"));
            }
            "data_base64" => base64 = Some(text()?),
            _ => drop(attributes.insert(name.clone(), text()?)),
        }
    }
    let data = match (data, base64) {
        (None | Some("null"), Some(text)) => Some(decoded("data_base64", &text)?),
        (Some(_), Some(_)) => return Err(Malformed::new("data_base64", "excludes `data`")),
        (Some(json), None) if is_json(&attributes) => Some(json.into()),
        (None | Some("null"), None) => None,
        (Some(json), None) => {
            let reason = "must be a string, because `datacontenttype` is not JSON";
            let text = serde_json::from_str::<String>(json);
            Some(text.map_err(|_| Malformed::new("data", reason))?.into_bytes())
        }
    };
    from_attributes(attributes, data.map(Bytes::from))
}

/// Parses a batch in the JSON format.
///
/// # Errors
/// The first fault, or that there are more than [`BATCH_EVENTS_MAX`] events.
pub fn from_batch(text: &str) -> Result<Vec<Event>, Malformed> {
    let members = json::members(text, true, BATCH_EVENTS_MAX).map_err(Malformed::syntax)?;
    let mut events = Vec::with_capacity(members.len());
    for (index, (_, value)) in members.iter().enumerate() {
        events.push(from_json(value.get()).map_err(|fault| Malformed {
            message: format!("the event at index {index}: {fault}"),
            index: Some(index),
            ..fault
        })?);
    }
    Ok(events)
}

/// Makes an event of attributes and a payload, as the binary mode of a protocol delivers them. Its
/// stream is that in `quoratestream`, or empty.
///
/// # Errors
/// If an attribute is missing or violates CloudEvents 1.0.
pub fn from_attributes(mut all: Attributes, data: Option<Bytes>) -> Result<Event, Malformed> {
    for name in ["specversion", "id", "source", "type"] {
        if !all.contains_key(name) {
            return Err(Malformed::new(name, "is missing"));
        }
    }
    for (name, value) in &all {
        check(name, value).map_err(|reason| Malformed::new(name, reason))?;
    }
    let [stream, ..] = POSITION_ATTRIBUTES.map(|name| all.remove(name).unwrap_or_default());
    let [_, kind, time, content_type, key, rest] =
        FIELDS.map(|name| all.remove(name).unwrap_or_default());
    let mut rest = Event::decode(&*decoded(REST, &rest)?)
        .ok()
        .filter(|rest| rest.tags.len() + rest.headers.len() + rest.metadata.len() <= REST_PARTS_MAX)
        .ok_or_else(|| Malformed::new(REST, "is not as an export has written it"))?;
    let id = match Uuid::try_parse(&all["id"]) {
        Ok(id) if all["source"].starts_with(NATIVE_SOURCE) => {
            all.retain(|name, _| name != "source" && name != "id");
            id
        }
        _ => event_id(&all["source"], &all["id"]),
    };
    rest.metadata.append(&mut all);
    let or = |exact: String, attribute| if exact.is_empty() { attribute } else { exact };
    Ok(Event {
        id: id.to_string(),
        r#type: or(rest.r#type, kind),
        data,
        content_type: or(rest.content_type, content_type),
        key: if key.is_empty() { rest.key } else { Some(key.into()) },
        event_time: parse_time(&time),
        stream: or(rest.stream, stream),
        ..rest
    })
}

/// Formats any event as one line of JSON that begins with `{"specversion":`. [`from_json`] returns
/// the same event, with the same bytes as its payload.
#[must_use]
pub fn to_json(event: &RecordedEvent) -> String {
    let mut all = Attributes::new();
    let mut rest = Event::default();
    let mut set = |name: &str, value: &str| {
        let is_valid = check(name, value).is_ok();
        if is_valid {
            all.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
        is_valid
    };
    let origin = event.metadata.get("source").zip(event.metadata.get("id"));
    let is_native = origin.is_none_or(|(source, id)| {
        event_id(source, id).to_string() != event.id
            || check("source", source).and(check("id", id)).is_err()
    });
    if is_native {
        set("source", &format!("{NATIVE_SOURCE}{}", utf8_percent_encode(&event.stream, ESCAPED)));
        set("id", &event.id);
    }
    for (name, value) in &event.metadata {
        let is_taken = FIELDS.contains(&&**name)
            || POSITION_ATTRIBUTES.contains(&&**name)
            || (is_native && (name == "source" || name == "id"));
        if is_taken || !set(name, value) {
            rest.metadata.insert(name.clone(), value.clone());
        }
    }
    if !set("type", &event.r#type) {
        set("type", &event.r#type.escape_debug().to_string());
        rest.r#type.clone_from(&event.r#type);
    }
    if !set("datacontenttype", &event.content_type) {
        rest.content_type.clone_from(&event.content_type);
    }
    if !std::str::from_utf8(event.key()).is_ok_and(|key| set("partitionkey", key)) {
        rest.key.clone_from(&event.key);
    }
    let text = |time: Option<Timestamp>| time.map(|time| time.to_string()).unwrap_or_default();
    set("time", &text(event.event_time));
    let mut stream = event.stream.clone();
    if stream.contains(char::is_control) {
        rest.stream = std::mem::replace(&mut stream, event.stream.escape_debug().to_string());
    }
    // An integer of CloudEvents has only 32 bits, so the numbers are strings.
    let version = event.version.to_string();
    let position = event.position.to_string();
    let place = [stream, version, position, text(event.record_time)];
    all.extend(POSITION_ATTRIBUTES.into_iter().map(str::to_owned).zip(place));
    rest.tags = event.tags.clone();
    rest.headers = event.headers.clone();
    if rest != Event::default() {
        all.insert(REST.to_owned(), BASE64.encode(rest.encode_to_vec()));
    }
    let is_text =
        media_type(&all).is_some_and(|media| media.starts_with("text/") || media.ends_with("xml"));
    json::render(&all, event.data.as_deref(), is_json(&all), is_text)
}

/// The UUID of a CloudEvent: version 8 of RFC 9562, from the SHA-256 hash of `source`, a zero byte
/// and `id`. No sender can construct another pair with the same UUID.
#[must_use]
pub fn event_id(source: &str, id: &str) -> Uuid {
    let hash = digest(&SHA256, format!("{source}\0{id}").as_bytes());
    let bytes = hash.as_ref().first_chunk().expect("the hash has 32 bytes");
    Builder::from_custom_bytes(*bytes).into_uuid()
}

/// Checks an attribute by the sections "Type System" and "Context Attributes" of the specification.
fn check(name: &str, value: &str) -> Result<(), &'static str> {
    let is_name = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_uri =
        || value.bytes().all(|byte| byte.is_ascii_graphic() && !br#""<>\^`{|}"#.contains(&byte));
    Err(match name {
        _ if name.is_empty() || name == "data" || !name.bytes().all(is_name) => {
            "is no name of an attribute; use a-z and 0-9"
        }
        REST if value.len() > REST_BYTES_MAX => "is longer than 160 KiB",
        _ if value.len() > ATTRIBUTE_BYTES_MAX && name != REST => "is longer than 64 KiB",
        _ if value.contains(char::is_control) => "contains a control character",
        "id" | "source" | "type" | "subject" | "partitionkey" if value.is_empty() => "is empty",
        "specversion" if value != "1.0" => "must be \"1.0\"",
        "source" if !is_uri() => "must be a URI reference, such as /shop/orders",
        "dataschema" if !is_uri() || !value.contains(':') => "must be an absolute URI",
        "datacontenttype" if !value.contains('/') => "must be a media type, such as text/plain",
        "time" if parse_time(value).is_none() => "must be a time such as 2026-01-31T09:00:00Z",
        _ => return Ok(()),
    })
}

/// A time of RFC 3339 in the years 1 to 9999. prost alone would also take one without a zone.
fn parse_time(text: &str) -> Option<Timestamp> {
    let [b'0'..=b'9', _, _, _, b'-', _, _, b'-', _, _, b'T' | b't', rest @ ..] = text.as_bytes()
    else {
        return None;
    };
    let has_zone = matches!(rest, [.., b'Z' | b'z'] | [.., b'+' | b'-', _, _, b':', _, _]);
    if !has_zone {
        return None;
    }
    let time: Timestamp = text.parse().ok()?;
    (-62_135_596_800..=253_402_300_799).contains(&time.seconds).then_some(time)
}

fn decoded(name: &str, text: &str) -> Result<Vec<u8>, Malformed> {
    BASE64.decode(text).map_err(|_| Malformed::new(name, "is not base64"))
}

/// The payload's media type, in lower case and without parameters.
fn media_type(attributes: &Attributes) -> Option<String> {
    Some(attributes.get("datacontenttype")?.split(';').next()?.trim().to_ascii_lowercase())
}

/// Whether `data` is the payload itself, and not a string that contains it.
fn is_json(attributes: &Attributes) -> bool {
    media_type(attributes).is_none_or(|media| media.ends_with("/json") || media.ends_with("+json"))
}
