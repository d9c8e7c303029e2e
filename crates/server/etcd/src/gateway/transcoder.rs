//! Writes the JSON of an encoded message while its bytes arrive.
//!
//! It keeps only the path to the current field, so its memory does not grow with the message. The
//! encoding must be like prost's: it omits defaults, and keeps the elements of a list together. Only
//! the types that etcd's responses have are known.

use std::fmt::{self, Write};

use base64::{display::Base64Display, engine::general_purpose::STANDARD};
use prost::encoding::decode_varint;
use prost_reflect::{Kind, MessageDescriptor};
use serde_json::Value;

/// The most bytes of a field's key with its number or length.
const FIELD_HEAD_BYTES_MAX: usize = 20;

/// The position in one message.
pub(super) struct Transcoder {
    /// The open messages from the outermost.
    open: Vec<OpenMessage>,
    /// How many bytes were used.
    offset: usize,
    /// The offset at which the open value of the type `bytes` ends.
    value_end: Option<usize>,
}

struct OpenMessage {
    descriptor: MessageDescriptor,
    end: usize,
    /// The key of the last field; 0 before the first.
    previous: u64,
    in_list: bool,
}

impl OpenMessage {
    const fn new(descriptor: MessageDescriptor, end: usize) -> Self {
        Self { descriptor, end, previous: 0, in_list: false }
    }
}

impl Transcoder {
    /// The start of a message with this many bytes.
    pub(super) fn new(descriptor: MessageDescriptor, length: usize) -> Self {
        Self { open: vec![OpenMessage::new(descriptor, length)], offset: 0, value_end: None }
    }

    /// Writes the JSON of the next bytes, and returns how many it has used. Pass the others again with
    /// the following ones: they are the start of a number or a text, or up to two bytes of a value.
    pub(super) fn write(&mut self, out: &mut dyn Write, data: &[u8]) -> Result<usize, fmt::Error> {
        let start = self.offset;
        while self.step(out, &data[self.offset - start..])? {}
        // A message that is still open after its last byte is malformed.
        let has_all = self.open.first().is_some_and(|all| start + data.len() >= all.end);
        if has_all { Err(fmt::Error) } else { Ok(self.offset - start) }
    }

    /// Returns whether another step may be possible with these bytes.
    fn step(&mut self, out: &mut dyn Write, data: &[u8]) -> Result<bool, fmt::Error> {
        if let Some(end) = self.value_end {
            let left = end - self.offset;
            // Three bytes make four characters without padding.
            let count = if left <= data.len() { left } else { data.len() / 3 * 3 };
            write!(out, "{}", Base64Display::new(&data[..count], &STANDARD))?;
            self.offset += count;
            if count == left {
                self.value_end = None;
                out.write_char('"')?;
            }
            return Ok(count == left);
        }
        if let Some(message) = self.open.pop_if(|message| message.end == self.offset) {
            out.write_str(match message {
                OpenMessage { previous: 0, .. } => "{}",
                OpenMessage { in_list: true, .. } => "]}",
                _ => "}",
            })?;
            return Ok(true);
        }
        self.field(out, data)
    }

    /// Writes or begins the next field, if enough of it has arrived.
    fn field(&mut self, out: &mut dyn Write, data: &[u8]) -> Result<bool, fmt::Error> {
        let Some(message) = self.open.last_mut() else { return Ok(false) };
        let mut rest = data;
        let (Ok(key), Ok(number)) = (decode_varint(&mut rest), decode_varint(&mut rest)) else {
            return if data.len() < FIELD_HEAD_BYTES_MAX { Ok(false) } else { Err(fmt::Error) };
        };
        // A key is the field's number, then three bits of wire type. For the type 0, `number` is
        // the value; otherwise it is the length of the value.
        let field = message.descriptor.get_field((key >> 3) as u32).ok_or(fmt::Error)?;
        let kind = field.kind();
        let start = self.offset + data.len() - rest.len();
        let length = if key & 7 == 0 { 0 } else { number as usize };
        let end = start.checked_add(length).filter(|end| *end <= message.end).ok_or(fmt::Error)?;
        if matches!(kind, Kind::String) && rest.len() < length {
            return Ok(false);
        }
        let continues = key == message.previous;
        out.write_str(match message {
            OpenMessage { previous: 0, .. } => "{",
            OpenMessage { in_list: true, .. } if !continues => "],",
            _ => ",",
        })?;
        message.previous = key;
        message.in_list = field.is_list();
        if !continues {
            write!(out, "\"{}\":{}", field.name(), if field.is_list() { "[" } else { "" })?;
        }
        self.offset = start;
        match kind {
            Kind::Bool => write!(out, "{}", number != 0)?,
            Kind::Uint32 => write!(out, "{number}")?,
            Kind::Uint64 => write!(out, "\"{number}\"")?,
            Kind::Int64 => write!(out, "\"{}\"", number.cast_signed())?,
            Kind::Enum(values) => match values.get_value(number as i32) {
                Some(value) => write!(out, "\"{}\"", value.name())?,
                None => write!(out, "{}", number as i32)?,
            },
            Kind::String => {
                self.offset = end;
                write!(out, "{}", Value::from(String::from_utf8_lossy(&rest[..length])))?;
            }
            Kind::Bytes => {
                self.value_end = Some(end);
                out.write_char('"')?;
            }
            Kind::Message(inner) => self.open.push(OpenMessage::new(inner, end)),
            _ => return Err(fmt::Error),
        }
        Ok(true)
    }
}
