//! Round trips in both directions, and malformed input.

use proptest::{collection::vec, option, prelude::*, sample::select};
use serde_json::{Value, json};

use super::{
    Event, RecordedEvent, Timestamp, check, event_id, from_batch, from_json, json::members, to_json,
};
use quorate_proto::event::v1::Header;

const REQUIRED: &str = r#""specversion":"1.0","id":"7","source":"/shop","type":"Paid""#;

fn recorded(event: &Event) -> RecordedEvent {
    let Event { id, r#type, data, metadata, tags, content_type, key, headers, event_time, stream } =
        event.clone();
    let (version, position, record_time) = (1, u64::MAX, Some(Timestamp::default()));
    RecordedEvent {
        stream,
        version,
        position,
        id,
        r#type,
        data,
        metadata,
        tags,
        record_time,
        content_type,
        key,
        headers,
        event_time,
        redacted: false,
    }
}

/// Texts that mean something to the mapping, and any others.
fn text() -> impl Strategy<Value = String> {
    let known = "id source type time data subject dataschema specversion quoraterest quoratestream \
                 text/plain application/json a/b+JSON;x null [1,\t2] 1\n \"a\" \"\\ud800\" ";
    let known = select(Vec::from_iter(known.split(' ').map(str::to_owned)));
    prop_oneof![3 => known, 1 => vec(any::<char>(), 0..4).prop_map(String::from_iter)]
}

fn bytes() -> impl Strategy<Value = bytes::Bytes> {
    prop_oneof![text().prop_map(String::into_bytes), vec(any::<u8>(), 0..4)]
        .prop_map(bytes::Bytes::from)
}

proptest! {
    #[test]
    fn any_native_event_is_a_valid_cloudevent_and_returns_unchanged(
        (kind, stream, content_type, tags) in (text(), text(), text(), vec(text(), 0..2)),
        (data, key) in (option::of(bytes()), option::of(bytes())),
        headers in vec((text(), option::of(bytes())), 0..2),
        metadata in vec((text(), text()), 0..6),
        time in option::of((0..253_402_300_799_i64, 0..1_000_000_000)),
    ) {
        let event = Event {
            id: event_id("any", "id").to_string(),
            r#type: format!("T{kind}"),
            data,
            metadata: metadata.into_iter().collect(),
            tags,
            content_type,
            key,
            headers: headers.into_iter().map(|(name, value)| Header { name, value }).collect(),
            event_time: time.map(|(seconds, nanos)| Timestamp { seconds, nanos }),
            stream,
        };
        let line = to_json(&recorded(&event));
        prop_assert!(!line.contains('\n'));
        prop_assert_eq!(from_json(&line), Ok(event));
    }

    #[test]
    fn a_cloudevent_returns_with_all_its_attributes_and_its_data(
        extensions in vec((text(), text()), 0..6),
        (payload, value) in (0..4_usize, text()),
    ) {
        let mut sent = [
            json!({"data": {"a": [value.clone(), 1.5]}, "time": "2026-01-31T09:00:00.250Z"}),
            json!({"data": value, "datacontenttype": "text/csv", "partitionkey": "k"}),
            json!({"data_base64": "/wA=", "datacontenttype": "image/png"}),
            json!({"dataschema": "urn:a"}),
        ][payload].clone();
        let required = [("specversion", "1.0"), ("id", "7"), ("source", "/s"), ("type", "T")];
        let extensions = extensions.iter().map(|(name, value)| (&**name, &**value));
        for (name, value) in required.into_iter().chain(extensions) {
            if check(name, value).is_ok() && !name.starts_with("quorate") {
                sent[name] = value.into();
            }
        }
        let line = to_json(&recorded(&from_json(&sent.to_string()).unwrap()));
        let mut returned: serde_json::Map<String, Value> = serde_json::from_str(&line).unwrap();
        returned.retain(|name, _| !super::POSITION_ATTRIBUTES.contains(&&**name));
        prop_assert_eq!(Value::from(returned), sent);
    }
}

#[test]
fn the_id_depends_only_on_source_and_id_and_never_changes() {
    let event = from_json(&format!(r#"{{{REQUIRED},"n":-5,"b":true,"no":null}}"#)).unwrap();
    assert_eq!(event.id, "f1dddeb1-0739-893b-9514-eb1780c13dbe");
    assert_ne!(event_id("/shop7", ""), event_id("/shop", "7"));
    assert_eq!(
        json!(event.metadata),
        json!({"source": "/shop", "id": "7", "n": "-5", "b": "true"})
    );
}

#[test]
fn a_fault_names_its_attribute_and_its_event() {
    let with = |more: &str| format!("{{{REQUIRED},{more}}}");
    let changed = |from: &str, to: &str| format!("{{{}}}", REQUIRED.replace(from, to));
    for (event, attribute) in [
        (changed("1.0", "0.3"), "specversion"),
        (changed("\"1.0\"", "1.0"), "specversion"),
        (changed("\"7\"", "7"), "id"),
        (changed("\"7\"", "null"), "id"),
        (changed("/shop", "a shop"), "source"),
        (changed("Paid", ""), "type"),
        (with(r#""id":"8""#), "id"),
        (with(r#""time":"2026-01-31T09:00:00""#), "time"),
        (with(r#""time":"0000-01-31T09:00:00Z""#), "time"),
        (with(r#""subject":"a\u0000""#), "subject"),
        (with(r#""dataschema":"relative""#), "dataschema"),
        (with(r#""datacontenttype":"json""#), "datacontenttype"),
        (with(r#""traceId":"a""#), "traceId"),
        (with(r#""n":2147483648"#), "n"),
        (with(r#""n":{}"#), "n"),
        (with(r#""data":1,"data_base64":"AA==""#), "data_base64"),
        (with(r#""data_base64":"*""#), "data_base64"),
        (with(r#""datacontenttype":"text/plain","data":1"#), "data"),
        (with(r#""quoraterest":"/w==""#), "quoraterest"),
        ("[]".to_owned(), ""),
    ] {
        let fault = from_batch(&format!("[{{{REQUIRED}}},{event}]")).expect_err(&event);
        assert_eq!((&*fault.attribute, fault.index), (attribute, Some(1)), "{event}: {fault}");
        assert!(fault.to_string().contains(attribute), "{fault}");
    }
    assert!(members("[1,2]", true, 2).is_ok() && members("[1,2,3]", true, 2).is_err());
    assert!(from_json(&format!("{{{REQUIRED}}} {{}}")).is_err());
}

#[test]
fn fuzz_cloudevents() {
    let good = [
        r#""time":"2026-01-31T09:00:00.5+01:00","n":1,"data":{"a":[null]}"#,
        r#""datacontenttype":"text/xml","partitionkey":"k","data":"<a/>""#,
        r#""quoraterest":"KgF0QgYKAWgSAYA=","data_base64":"/wA=""#,
    ]
    .map(|more| format!("[{{{REQUIRED},{more}}}]"));
    assert!(good.iter().all(|batch| from_batch(batch).is_ok()));
    let good = good.each_ref().map(String::as_str);
    quorate_fuzz::Target::new("cloudevents", 5_000).damaged_texts(&good, |text| {
        for event in from_batch(text).unwrap_or_default() {
            assert_eq!(from_json(&to_json(&recorded(&event))), Ok(event));
        }
    });
}
