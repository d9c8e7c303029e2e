//! The frame of a schema registry: a zero byte and the id of a schema, before the value.
//!
//! JSON needs no schema to be read. Avro and Protobuf do, so they are only recognized.

const FRAME_BYTES: usize = 5;

/// The data without its frame, if JSON follows that.
pub(crate) fn unframed(data: &[u8]) -> &[u8] {
    match data.split_at_checked(FRAME_BYTES) {
        Some(([0, ..], json)) => match json.trim_ascii() {
            [b'{', .., b'}'] | [b'"', .., b'"'] => json,
            _ => data,
        },
        _ => data,
    }
}

/// What the data is, if it is no text.
pub(crate) fn binary_encoding(data: &[u8]) -> Option<&'static str> {
    let data = unframed(data);
    // Log lines have tabs, and the escape that begins a colour.
    let is_control = |byte: &u8| *byte < b' ' && !byte.is_ascii_whitespace() && *byte != 0x1b;
    if data.len() >= FRAME_BYTES && data[0] == 0 {
        Some("the data is Avro or Protobuf of a schema registry, but SQL reads only JSON")
    } else if data.iter().any(is_control) || str::from_utf8(data).is_err() {
        Some("the data is not UTF-8 text; SQL reads only JSON, and no Avro or Protobuf")
    } else {
        None
    }
}
