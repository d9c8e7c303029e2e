//! Kafka's encoding of JSON values, written independently of the node's codec.
//!
//! A layout has one character for each field: `1`, `2`, `4` and `8` are integers of that size, `s`
//! is a string, `b` is text as bytes, `r` is record batches, and `[...]` is an array. A structure
//! is a JSON array, unless it has only one field. `S`, `R` and `{...}` are the flexible forms.

use bytes::{Buf as _, BufMut as _};
use serde_json::{Value, json};

fn fields(mut layout: &str) -> Vec<&str> {
    let mut fields = Vec::new();
    while !layout.is_empty() {
        let mut depth = 0;
        let last = layout.bytes().position(|byte| {
            depth += i32::from(b"[{".contains(&byte)) - i32::from(b"]}".contains(&byte));
            depth == 0
        });
        let (field, rest) = layout.split_at(last.expect("brackets match") + 1);
        fields.push(field);
        layout = rest;
    }
    fields
}

pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("{value} is no array"))
}

fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or_else(|| panic!("{value} is no integer"))
}

/// The size of a field's length; `None` for a varint.
fn length_bytes(layout: &str) -> Option<usize> {
    (!layout.starts_with(['S', 'R', '{'])).then_some(if layout == "s" { 2 } else { 4 })
}

pub(super) fn encode(layout: &str, value: &Value, out: &mut Vec<u8>) {
    let fields = fields(layout);
    if fields.len() != 1 {
        assert_eq!(fields.len(), items(value).len(), "{layout}: {value}");
        return fields.iter().zip(items(value)).for_each(|(field, part)| encode(field, part, out));
    }
    if let Ok(size) = layout.parse() {
        return out.put_int(number(value), size);
    }
    let put_length = |length: i64, out: &mut Vec<u8>| match length_bytes(layout) {
        Some(size) => out.put_int(length, size),
        None => prost::encoding::encode_varint((length + 1) as u64, out),
    };
    match value {
        Value::Null => put_length(-1, out),
        Value::String(text) => {
            put_length(text.len() as i64, out);
            out.put_slice(text.as_bytes());
        }
        _ => {
            put_length(items(value).len() as i64, out);
            for item in items(value) {
                match layout {
                    "r" | "R" => out.put_u8(number(item) as u8),
                    _ => encode(&layout[1..layout.len() - 1], item, out),
                }
            }
        }
    }
}

pub(super) fn decode(layout: &str, input: &mut &[u8]) -> Value {
    let fields = fields(layout);
    if fields.len() != 1 {
        return fields.iter().map(|field| decode(field, input)).collect();
    }
    if let Ok(size) = layout.parse() {
        return input.get_int(size).into();
    }
    let length = match length_bytes(layout) {
        Some(size) => input.get_int(size),
        None => prost::encoding::decode_varint(input).expect("it is a varint") as i64 - 1,
    };
    match layout {
        "s" | "S" | "b" => text(length, input),
        "r" | "R" => batches(&input.copy_to_bytes(length.max(0) as usize)),
        _ => (0..length).map(|_| decode(&layout[1..layout.len() - 1], input)).collect(),
    }
}

fn text(length: i64, input: &mut &[u8]) -> Value {
    let read = |length| String::from_utf8_lossy(&input.copy_to_bytes(length)).into_owned().into();
    usize::try_from(length).map_or(Value::Null, read)
}

fn put_varint(number: i64, out: &mut Vec<u8>) {
    prost::encoding::encode_varint(((number << 1) ^ (number >> 63)) as u64, out);
}

fn varint(input: &mut &[u8]) -> i64 {
    let zigzag = prost::encoding::decode_varint(input).expect("it is a varint");
    (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)
}

/// The records of uncompressed batches, each as `[offset, time, key, value, headers]`. A compressed batch
/// stays as it is: `{codec, count, records}`.
fn batches(mut input: &[u8]) -> Value {
    let field = |input: &mut &[u8]| text(varint(input), input);
    let mut records = Vec::new();
    while !input.is_empty() {
        let (base, length) = (input.get_i64(), input.get_u32());
        let (mut batch, rest) = input.split_at(length as usize);
        input = rest;
        let (_epoch, magic, crc) = (batch.get_i32(), batch.get_u8(), batch.get_u32());
        assert_eq!((magic, crc), (2, crc32c::crc32c(batch)));
        let head = decode("24888244", &mut batch);
        if let codec @ 1.. = number(&head[0]) & 7 {
            records.push(json!({"codec": codec, "count": head[7], "records": batch}));
            continue;
        }
        for _ in 0..number(&head[7]) {
            let (_length, _attributes) = (varint(&mut batch), batch.get_u8());
            let (time, offset) = (number(&head[2]) + varint(&mut batch), base + varint(&mut batch));
            let (key, value, count) = (field(&mut batch), field(&mut batch), varint(&mut batch));
            let headers: Value =
                (0..count).map(|_| json!([field(&mut batch), field(&mut batch)])).collect();
            records.push(json!([offset, time, key, value, headers]));
        }
        assert!(batch.is_empty());
    }
    records.into()
}

/// A batch to produce.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub(super) attributes: i16,
    /// The producer's id and epoch, and the first sequence number.
    pub(super) producer: [i64; 3],
    pub(super) count: usize,
    pub(super) records: Vec<u8>,
}

impl Batch {
    /// A batch of records, each as `[time, key, value, headers]`.
    pub(super) fn of(all: &Value) -> Self {
        let field = |value: &Value, out: &mut Vec<u8>| {
            put_varint(value.as_str().map_or(-1, |text| text.len() as i64), out);
            out.put_slice(value.as_str().unwrap_or_default().as_bytes());
        };
        let mut records = Vec::new();
        for (index, record) in items(all).iter().enumerate() {
            let mut out = vec![0];
            put_varint(number(&record[0]), &mut out);
            put_varint(index as i64, &mut out);
            field(&record[1], &mut out);
            field(&record[2], &mut out);
            put_varint(items(&record[3]).len() as i64, &mut out);
            items(&record[3]).iter().flat_map(items).for_each(|part| field(part, &mut out));
            put_varint(out.len() as i64, &mut records);
            records.extend(out);
        }
        Self { attributes: 0, producer: [-1; 3], count: items(all).len(), records }
    }

    /// A batch of this many equal records.
    pub(super) fn plain(count: usize) -> Self {
        Self::of(&vec![json!([1_000, null, "v", []]); count].into())
    }

    /// Its bytes, as a field `r`.
    pub(super) fn bytes(&self) -> Value {
        let ([id, epoch, sequence], count) = (self.producer, self.count);
        let (mut checked, mut out) = (Vec::new(), Vec::new());
        let head = json!([self.attributes, count - 1, 0, 0, id, epoch, sequence, count]);
        encode("24888244", &head, &mut checked);
        checked.extend(&self.records);
        encode("84414", &json!([0, checked.len() + 9, -1, 2, crc32c::crc32c(&checked)]), &mut out);
        out.extend(checked);
        out.into()
    }
}
