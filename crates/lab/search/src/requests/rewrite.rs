//! Changes the numbers and texts of an encoded message, by the names of their fields.

use bytes::Bytes;
use prost::encoding::{WireType, decode_key, decode_varint};

use super::{
    facts::Value,
    generator::{put_bytes, put_number},
    schema::{Kind, Schema},
};

impl Schema {
    /// A well-formed message with each value as `edit` returns it, at any depth. `None` removes a value.
    /// A packed list counts as a text.
    pub(crate) fn rewrite(
        &self,
        name: &str,
        mut encoded: &[u8],
        edit: &mut dyn FnMut(&str, Value) -> Option<Value>,
    ) -> Vec<u8> {
        const WELL_FORMED: &str = "prost has encoded it";
        let message = self.message(name);
        let mut rewritten = Vec::new();
        while !encoded.is_empty() {
            let start = encoded;
            let (number, wire_type) = decode_key(&mut encoded).expect(WELL_FORMED);
            let field = message.fields.iter().find(|field| field.number == number);
            let field = field.expect(WELL_FORMED);
            let value = match wire_type {
                WireType::Varint => Value::Number(decode_varint(&mut encoded).expect(WELL_FORMED)),
                WireType::LengthDelimited => {
                    let length = decode_varint(&mut encoded).expect(WELL_FORMED) as usize;
                    let content = encoded.split_off(..length).expect(WELL_FORMED);
                    if let Kind::Message(inner) = &field.kind {
                        put_bytes(number, &self.rewrite(inner, content, edit), &mut rewritten);
                        continue;
                    }
                    Value::Text(Bytes::copy_from_slice(content))
                }
                fixed => {
                    encoded = &encoded[if fixed == WireType::ThirtyTwoBit { 4 } else { 8 }..];
                    rewritten.extend_from_slice(&start[..start.len() - encoded.len()]);
                    continue;
                }
            };
            match edit(&field.name, value) {
                Some(Value::Number(value)) => put_number(number, value, &mut rewritten),
                Some(Value::Text(text)) => put_bytes(number, &text, &mut rewritten),
                None => {}
            }
        }
        rewritten
    }
}
