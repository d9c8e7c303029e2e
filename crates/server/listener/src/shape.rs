//! Checks the shape of requests while their bytes arrive, before they are decoded.
//!
//! An element of a list takes two bytes in a request and up to hundreds in memory, so a limit on
//! bytes does not bound the work of decoding. A [`Scanner`] counts elements by the protos'
//! descriptors, so a new RPC or field needs no code here. Its limits lie above those of the API,
//! which the handlers check with better messages. It keeps no bytes and decodes no values.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::{Request, Uri};
use http_body::{Body as HttpBody, Frame};
use tonic::{Status, body::Body};

use quorate_api::Refusal;
pub use quorate_proto::batching::PREFIX_BYTES;
use quorate_proto::{command::v1::Reason, refusal};

mod schema;
#[cfg(test)]
mod tests;

use schema::{Content, ELEMENTS_MAX, Field, Schema, Shape};
pub use schema::{NATIVE_PROTOS, Protos};

/// A message up to this size is not scanned: it cannot have many elements.
const UNSCANNED_BYTES_MAX: usize = 4 << 10;

/// The most messages that enclose a field; each of the 129 levels of a transaction has two. That bounds
/// every recursion over a request, also its drop.
const DEPTH_MAX: usize = 260;

/// The memory of a decoded comparison or operation, in bytes.
const ELEMENT_BYTES: usize = 256;

/// The ends of the paths of the RPCs whose requests are recursive. Two bytes make a level, so even a
/// small one is scanned.
const RECURSIVE: [&str; 3] = ["/Txn", "TransactionService/Write", "TransactionService/Commit"];

/// The most fields in a request, at all depths, also unknown and repeated ones.
const FIELDS_MAX: usize = 1 << 20;

/// The most bytes in a text. Refusals quote texts, and escaping multiplies them.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// The longest varint, in bytes.
const VARINT_BYTES_MAX: u32 = 10;
/// Protobuf's wire types, which are the low three bits of a field's key.
const WIRE_VARINT: u64 = 0;
const WIRE_FIXED_64: u64 = 1;
const WIRE_LENGTH: u64 = 2;
const WIRE_FIXED_32: u64 = 5;

/// Follows the messages in the body of one call.
#[derive(Debug)]
pub(crate) struct Scanner {
    protos: &'static Protos,
    /// Names the RPC.
    uri: Uri,
    prefix: [u8; PREFIX_BYTES],
    /// The received bytes of the incomplete message, with its prefix.
    read: usize,
    /// Set while a message is scanned.
    walk: Option<Box<MessageWalk>>,
    /// The most comparisons and operations that a message has had.
    nested_elements: usize,
}

impl Scanner {
    pub(crate) const fn new(protos: &'static Protos, uri: Uri) -> Self {
        Self { protos, uri, prefix: [0; PREFIX_BYTES], read: 0, walk: None, nested_elements: 0 }
    }

    /// The memory that the elements of a wide transaction will take, in bytes; 0 for other requests.
    pub(crate) const fn element_bytes(&self) -> usize {
        element_bytes(self.nested_elements)
    }

    /// How many bytes of the incomplete message were read. `None` if it announces more than `bytes_max`.
    pub(crate) fn incomplete(&self, bytes_max: usize) -> Option<usize> {
        let [_, length @ ..] = self.prefix;
        let fits = self.read < PREFIX_BYTES || u32::from_be_bytes(length) as usize <= bytes_max;
        fits.then_some(self.read)
    }

    /// Processes the next data, and returns the size of the largest message that ends in it, with its
    /// prefix. It stops at a message above `bytes_max`.
    ///
    /// # Errors
    /// The refusal of a message that must not be decoded.
    pub(crate) fn read(&mut self, mut data: &[u8], bytes_max: usize) -> Result<usize, Refusal> {
        let mut largest = 0;
        while !data.is_empty() {
            let begins = self.read < PREFIX_BYTES;
            if begins {
                let (prefix, rest) = data.split_at(data.len().min(PREFIX_BYTES - self.read));
                self.prefix[self.read..][..prefix.len()].copy_from_slice(prefix);
                self.read += prefix.len();
                data = rest;
            }
            if self.read < PREFIX_BYTES {
                break;
            }
            let [_, length @ ..] = self.prefix;
            let length = u32::from_be_bytes(length) as usize;
            if length > bytes_max {
                break;
            }
            // tonic refuses a compressed message without decoding it.
            if begins && needs_scan(self.uri.path(), length) && self.prefix[0] == 0 {
                self.walk =
                    Some(MessageWalk::new(self.protos.schema(), self.uri.path(), length).into());
            }
            let size = PREFIX_BYTES + length;
            let (content, rest) = data.split_at(data.len().min(size - self.read));
            if let Some(walk) = &mut self.walk {
                walk.read(content)?;
                self.nested_elements = self.nested_elements.max(walk.nested_elements);
            }
            self.read += content.len();
            data = rest;
            if self.read == size {
                self.read = 0;
                self.walk = None;
                largest = largest.max(size);
            }
        }
        Ok(largest)
    }
}

/// Scans a whole message without a prefix. Returns what [`Scanner::element_bytes`] would.
///
/// # Errors
/// The refusal of a message that must not be decoded.
pub(crate) fn scan_message(
    protos: &'static Protos,
    path: &str,
    message: &[u8],
) -> Result<usize, Refusal> {
    if !needs_scan(path, message.len()) {
        return Ok(0);
    }
    let mut walk = MessageWalk::new(protos.schema(), path, message.len());
    walk.read(message)?;
    Ok(element_bytes(walk.nested_elements))
}

const fn element_bytes(nested_elements: usize) -> usize {
    if nested_elements > ELEMENTS_MAX { nested_elements * ELEMENT_BYTES } else { 0 }
}

fn needs_scan(path: &str, length: usize) -> bool {
    length > UNSCANNED_BYTES_MAX || (length >= 2 * DEPTH_MAX && is_recursive(path))
}

fn is_recursive(path: &str) -> bool {
    RECURSIVE.iter().any(|end| path.ends_with(end))
}

/// Wraps a request, so that its body fails at a message that must not be decoded.
pub fn scanned(request: Request<Body>) -> Request<Body> {
    let scanner = Scanner::new(&NATIVE_PROTOS, request.uri().clone());
    request.map(|body| Body::new(Scanned { body, scanner }))
}

struct Scanned {
    body: Body,
    scanner: Scanner,
}

impl HttpBody for Scanned {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            self.scanner.read(data, usize::MAX - PREFIX_BYTES)?;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

/// The position in one encoded message.
#[derive(Debug)]
struct MessageWalk {
    schema: &'static Schema,
    /// The open messages, from the outermost.
    open: Vec<OpenMessage>,
    /// The elements of the lists of all transactions.
    nested_elements: usize,
    offset: usize,
    next: Expected,
    /// The incomplete varint, and its number of bytes.
    varint: (u64, u32),
    fields: usize,
    /// The elements of each list that has occurred. They are counted for the whole request, because
    /// a decoder joins the parts of a message that occurs several times.
    elements: Vec<(&'static Field, usize)>,
}

/// A message whose end has not arrived yet.
#[derive(Debug)]
struct OpenMessage {
    shape: &'static Shape,
    /// The offset of its end.
    end: usize,
    /// In a transaction: the lengths of `compare`, `success` and `failure` so far.
    lengths: [usize; 3],
}

/// What the next bytes are.
#[derive(Clone, Copy, Debug)]
enum Expected {
    Key,
    Number,
    Length(Option<&'static Field>),
    /// Bytes up to an offset: packed varints of a list, or content that does not matter.
    Until(usize, Option<&'static Field>),
}

impl MessageWalk {
    fn new(schema: &'static Schema, path: &str, length: usize) -> Self {
        let open =
            vec![OpenMessage { shape: schema.request_of(path), end: length, lengths: [0; 3] }];
        let elements = Vec::new();
        Self {
            schema,
            open,
            nested_elements: 0,
            offset: 0,
            next: Expected::Key,
            varint: (0, 0),
            fields: 0,
            elements,
        }
    }

    fn read(&mut self, mut data: &[u8]) -> Result<(), Refusal> {
        while let Some((&byte, rest)) = data.split_first() {
            if let Expected::Until(end, list) = self.next {
                let (content, rest) = data.split_at(data.len().min(end - self.offset));
                if let Some(list) = list {
                    // Each varint ends with its only byte below 0x80.
                    self.count(list, content.iter().filter(|byte| **byte < 0x80).count())?;
                }
                self.offset += content.len();
                data = rest;
                if self.offset == end {
                    self.next = Expected::Key;
                }
                continue;
            }
            if matches!((self.next, self.varint), (Expected::Key, (_, 0))) {
                while self.open.pop_if(|message| message.end == self.offset).is_some() {}
            }
            let &OpenMessage { shape, end, .. } = self.open.last().ok_or_else(malformed)?;
            let (value, bytes) = self.varint;
            if self.offset == end || bytes == VARINT_BYTES_MAX {
                return Err(malformed());
            }
            let value = value | u64::from(byte & 0x7f) << (7 * bytes);
            self.offset += 1;
            data = rest;
            if byte >= 0x80 {
                self.varint = (value, bytes + 1);
                continue;
            }
            self.varint = (0, 0);
            self.next = match self.next {
                Expected::Key => self.after_key(shape, value, end)?,
                Expected::Length(field) => self.after_length(field, value, end)?,
                Expected::Number | Expected::Until(..) => Expected::Key,
            };
        }
        Ok(())
    }

    fn after_key(
        &mut self,
        shape: &'static Shape,
        key: u64,
        end: usize,
    ) -> Result<Expected, Refusal> {
        self.fields += 1;
        if self.fields > FIELDS_MAX {
            return Err(too_large(
                format!("the request has more than {FIELDS_MAX} fields"),
                FIELDS_MAX,
            ));
        }
        let field = shape.field(key >> 3);
        if let Some(field) = field {
            self.count(field, 1)?;
        }
        // prost takes the entry of a map for a message whatever its key says.
        let is_message = field.is_some_and(|field| matches!(field.content, Content::Message(_)));
        match key & 7 {
            WIRE_LENGTH => Ok(Expected::Length(field)),
            _ if is_message => Err(malformed()),
            WIRE_VARINT => Ok(Expected::Number),
            WIRE_FIXED_64 => Ok(Expected::Until(self.offset_after(8, end)?, None)),
            WIRE_FIXED_32 => Ok(Expected::Until(self.offset_after(4, end)?, None)),
            // Groups, which could nest without a limit, are not part of proto3.
            _ => Err(malformed()),
        }
    }

    fn after_length(
        &mut self,
        field: Option<&'static Field>,
        length: u64,
        end: usize,
    ) -> Result<Expected, Refusal> {
        let until = self.offset_after(length, end)?;
        let Some(field) = field else { return Ok(Expected::Until(until, None)) };
        Ok(match field.content {
            Content::Message(_) if self.open.len() == DEPTH_MAX => {
                let message = format!("the request nests more than {DEPTH_MAX} messages");
                return Err(too_large(message, DEPTH_MAX));
            }
            Content::Message(index) => {
                let shape = &self.schema.shapes[index];
                self.open.push(OpenMessage { shape, end: until, lengths: [0; 3] });
                Expected::Key
            }
            Content::Text if until - self.offset > TEXT_BYTES_MAX => {
                let message = format!(
                    "{} has {length} bytes; no text may exceed {TEXT_BYTES_MAX}",
                    field.name
                );
                return Err(too_large(message, TEXT_BYTES_MAX));
            }
            Content::Number => Expected::Until(until, Some(field)),
            Content::Text | Content::Bytes => Expected::Until(until, None),
        })
    }

    /// The offset after `bytes`, which must lie within the open message.
    fn offset_after(&self, bytes: u64, end: usize) -> Result<usize, Refusal> {
        let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= end - self.offset);
        bytes.map(|bytes| self.offset + bytes).ok_or_else(malformed)
    }

    fn count(&mut self, field: &'static Field, elements: usize) -> Result<(), Refusal> {
        let Some(max) = field.elements_max else { return Ok(()) };
        let count = if let Some((list, message)) = field.nested_list.zip(self.open.last_mut()) {
            self.nested_elements += elements;
            &mut message.lengths[list]
        } else {
            let known = self.elements.iter().position(|(known, _)| std::ptr::eq(*known, field));
            let index = known.unwrap_or_else(|| {
                self.elements.push((field, 0));
                self.elements.len() - 1
            });
            &mut self.elements[index].1
        };
        *count += elements;
        if *count <= max {
            return Ok(());
        }
        let message = format!(
            "the request has more than {max} elements in {}; split it into smaller requests",
            field.name
        );
        Err(too_large(message, max))
    }
}

fn too_large(message: String, limit: usize) -> Refusal {
    refusal(Reason::TooLarge, message).with("limit", limit)
}

fn malformed() -> Refusal {
    refusal(Reason::InvalidArgument, "the request is not a valid proto3 message")
}
