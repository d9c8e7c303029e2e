//! Converts the JSON objects of a request's body into gRPC messages.
//!
//! A parsed object takes hundreds of times the memory of `{},`. So each object is bounded in bytes,
//! elements and depth, and counted against the memory quota, before it is parsed. As in etcd, the first
//! object may be `null`, base64 may have line breaks, and other bytes after an object are ignored.

use std::mem;

use bytes::{Buf as _, Bytes};
use futures_util::stream::try_unfold;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use tonic::{Status, body::Body};

use super::{
    transactions::{encode, is_transaction},
    work::convert,
};
use crate::protocol::ETCD;
use quorate_api::{Memory, Refusal};
use quorate_listener::{PREFIX_BYTES, too_large};
use quorate_net::Permit;
use quorate_proto::{command::v1::Reason, refusal};

/// The most objects, lists and commas in an object, and the most that a parsed one takes, in bytes.
pub(super) const ELEMENTS: (usize, usize) = (20_000, 1 << 10);

/// As [`ELEMENTS`], for a transaction. The largest one that etcd accepts has fewer elements,
/// unless it spells out defaults.
const TXN_ELEMENTS: (usize, usize) = (1_250_000, 16);

/// The most nested objects and lists. Each of the 129 levels of a transaction has three.
pub(super) const DEPTH_MAX: usize = 392;

const NULL: &[u8] = b"null";

/// The body of the gRPC call for this body with JSON. It reads nothing before it is polled.
pub(super) fn messages(body: Body, rpc: &MethodDescriptor, memory: Memory) -> Body {
    let reader = Reader {
        body,
        rest: Bytes::new(),
        request: rpc.input(),
        streams: rpc.is_client_streaming(),
        has_sent: false,
        memory,
    };
    Body::new(StreamBody::new(try_unfold(reader, Reader::next)))
}

struct Reader {
    body: Body,
    /// The bytes that have arrived after the last object.
    rest: Bytes,
    request: MessageDescriptor,
    /// Whether the RPC takes several requests. The others take the first, or an empty one.
    streams: bool,
    has_sent: bool,
    memory: Memory,
}

impl Reader {
    async fn next(mut self) -> Result<Option<(Frame<Bytes>, Self)>, Status> {
        let object = self.object().await?;
        let message = match object {
            Some(object) => {
                let request = self.request.clone();
                let memory = self.memory.clone();
                let parsed = convert(object.text.len(), move || object.parse(&request, &memory));
                parsed.await.map_err(body_error)?
            }
            None if self.streams || self.has_sent => return Ok(None),
            None => Bytes::from_static(&[0; PREFIX_BYTES]),
        };
        self.has_sent = true;
        Ok(Some((Frame::data(message), self)))
    }

    /// The next whole object; `None` at the end of the requests.
    async fn object(&mut self) -> Result<Option<Object>, Status> {
        let first = loop {
            let blank = self.rest.len() - self.rest.trim_ascii_start().len();
            self.rest.advance(blank);
            if let Some(first) = self.rest.first() {
                break *first;
            }
            if !self.receive().await? {
                return Ok(None);
            }
        };
        if self.has_sent && !(self.streams && first == b'{') {
            // The body is read to its end, so that the connection can take another request.
            while self.receive().await? {}
            return Ok(None);
        }
        let (elements_max, element_bytes) =
            if is_transaction(&self.request) { TXN_ELEMENTS } else { ELEMENTS };
        let is_null = first == NULL[0];
        let mut object = Object { elements_max, element_bytes, is_null, ..Object::default() };
        if first != b'{' && !object.is_null {
            return Err(body_error(invalid("the body must consist of JSON objects")));
        }
        while !object.read(&mut self.rest, &self.memory).map_err(body_error)? {
            if !self.receive().await? {
                return Err(body_error(invalid("the body ends within a JSON object")));
            }
        }
        Ok(Some(object))
    }

    /// Replaces the rest with the next data. Returns `false` at the end of the body.
    async fn receive(&mut self) -> Result<bool, Status> {
        self.rest = Bytes::new();
        let Some(frame) = self.body.frame().await.transpose()? else {
            self.body = Body::empty();
            return Ok(false);
        };
        // The trailers of a request are ignored.
        self.rest = frame.into_data().unwrap_or_default();
        Ok(true)
    }
}

/// A JSON object as far as it has arrived.
#[derive(Default)]
struct Object {
    text: Vec<u8>,
    held: Option<Permit>,
    elements: usize,
    elements_max: usize,
    element_bytes: usize,
    depth: usize,
    deepest: usize,
    /// Whether the text begins like `null`.
    is_null: bool,
    in_string: bool,
    is_escaped: bool,
}

impl Object {
    /// Takes its part of `data`, and returns whether it is complete.
    fn read(&mut self, data: &mut Bytes, memory: &Memory) -> Result<bool, Refusal> {
        let last = if self.is_null {
            Some(NULL.len() - self.text.len() - 1).filter(|last| *last < data.len())
        } else {
            data.iter().position(|byte| self.ends_with(*byte))
        };
        let part = data.split_to(last.map_or(data.len(), |last| last + 1));
        if self.elements > self.elements_max || self.deepest > DEPTH_MAX {
            let message = format!(
                "the JSON has more than {} elements or {DEPTH_MAX} levels; split it into smaller \
                 requests",
                self.elements_max
            );
            return Err(refusal(Reason::TooLarge, message));
        }
        let bytes = self.text.len() + part.len();
        if bytes > memory.message_bytes_max() {
            return Err(too_large(memory.message_bytes_max()));
        }
        if bytes > Memory::UNCOUNTED_MAX {
            memory.hold_request(&mut self.held, bytes)?;
        }
        self.text.extend_from_slice(&part);
        Ok(last.is_some())
    }

    /// Follows the structure by one byte. The parser finds what is malformed.
    fn ends_with(&mut self, byte: u8) -> bool {
        if mem::take(&mut self.is_escaped) {
            return false;
        }
        match byte {
            b'"' => self.in_string = !self.in_string,
            _ if self.in_string => self.is_escaped = byte == b'\\',
            b'{' | b'[' => {
                self.elements += 1;
                self.depth += 1;
                self.deepest = self.deepest.max(self.depth);
            }
            b'}' | b']' => self.depth -= 1,
            b',' => self.elements += 1,
            _ => {}
        }
        self.depth == 0
    }

    /// The gRPC message, with its prefix.
    fn parse(mut self, request: &MessageDescriptor, memory: &Memory) -> Result<Bytes, Refusal> {
        if self.held.is_some() {
            // The text, its decoded values, and their encoding.
            let bytes = 3 * self.text.len() + self.elements * self.element_bytes;
            memory.hold_decoded(&mut self.held, bytes)?;
        }
        let parse = |text: &[u8]| encode(request, text);
        let message = parse(if self.text == NULL { b"{}" } else { &self.text[..] })
            // A valid request stays as it is, because a password may have line breaks too.
            .or_else(|error| {
                if remove_line_breaks(&mut self.text) { parse(&self.text) } else { Err(error) }
            })
            // An error may quote a whole value.
            .map_err(|error| invalid(format!("invalid JSON: {:.200}", error.to_string())))?;
        Ok([&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat().into())
    }
}

/// Removes the escapes `\n` and `\r` from JSON, and returns whether it had any.
fn remove_line_breaks(text: &mut Vec<u8>) -> bool {
    let mut kept = 0;
    let mut is_escaped = false;
    for index in 0..text.len() {
        let byte = text[index];
        if is_escaped && matches!(byte, b'n' | b'r') {
            kept -= 1;
        } else {
            text[kept] = byte;
            kept += 1;
        }
        is_escaped = !is_escaped && byte == b'\\';
    }
    let had_any = kept < text.len();
    text.truncate(kept);
    had_any
}

fn invalid(message: impl Into<String>) -> Refusal {
    refusal(Reason::InvalidArgument, message)
}

fn body_error(refusal: Refusal) -> Status {
    ETCD.body_error(refusal)
}
