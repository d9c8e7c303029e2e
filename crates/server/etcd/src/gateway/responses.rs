//! Converts the response of a gRPC call into an HTTP response with JSON.
//!
//! The JSON is written straight from the encoded message, because a reflected message takes fifty times
//! its memory. Its size is computed first, and counted against the memory quota until it is sent.
//! Each message of a stream is one line and one chunk, since some clients parse chunk by chunk.

use std::fmt::{self, Write};

use base64::{display::Base64Display, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream, try_unfold},
};
use http::{
    HeaderMap, HeaderValue, Response,
    header::{CONTENT_TYPE, WWW_AUTHENTICATE},
};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use prost::encoding::decode_varint;
use prost_reflect::{Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Value, json};
use tonic::{Code, Status, body::Body};

use super::work::convert;
use crate::status::status;
use quorate_api::{Memory, Refusal};
use quorate_listener::{PREFIX_BYTES, counted, http_code};
use quorate_net::Permit;
use quorate_proto::{command::v1::Reason, refusal};

/// The HTTP response for the response of an RPC. It waits for the first message, because a refusal in
/// its place decides the status code.
pub(super) async fn respond(
    response: Response<Body>,
    rpc: MethodDescriptor,
    memory: Memory,
) -> Response<Body> {
    let (head, body) = response.into_parts();
    let refused = outcome(&head.headers).err();
    let reader = Reader { refused, body, rest: Bytes::new(), response: rpc.output(), memory };
    if !rpc.is_server_streaming() {
        return reader.only().await.map_or_else(|status| error(&status), ok);
    }
    let mut lines = reader.lines();
    let first = lines.next().await;
    streamed(first, lines)
}

/// The response to a call that has failed.
pub(super) fn error(status: &Status) -> Response<Body> {
    refused(status, Body::new(Full::new(Bytes::from(described(status).to_string()))))
}

/// A successful response with this JSON.
pub(super) fn ok(json: Bytes) -> Response<Body> {
    with_json(Body::new(Full::new(json)))
}

type Line = Result<Bytes, Status>;

fn streamed(first: Option<Line>, rest: BoxStream<'static, Line>) -> Response<Body> {
    let refusal = first.clone().and_then(Result::err);
    let frames = stream::iter(first).chain(rest).map(|line: Line| {
        let error =
            |status: Status| Bytes::from(format!("{}\n", json!({ "error": described(&status) })));
        Ok::<_, Status>(Frame::data(line.unwrap_or_else(error)))
    });
    let body = Body::new(StreamBody::new(frames));
    match refusal {
        Some(status) => refused(&status, body),
        None => with_json(body),
    }
}

fn with_json(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn refused(status: &Status, body: Body) -> Response<Body> {
    let mut response = with_json(body);
    *response.status_mut() = http_code(status.code());
    if let Some(text) = status.metadata().clone().into_headers().remove("quorate-message") {
        response.headers_mut().insert("grpc-metadata-quorate-message", text);
    }
    if let (Code::Unauthenticated, Ok(text)) =
        (status.code(), HeaderValue::from_str(status.message()))
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, text);
    }
    response
}

fn described(status: &Status) -> Value {
    json!({ "code": status.code() as i32, "message": status.message() })
}

/// The refusal in headers or trailers, if they have one.
fn outcome(headers: &HeaderMap) -> Result<(), Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok).map_or(Ok(()), Err)
}

/// Reads the messages of a gRPC response.
struct Reader {
    /// The refusal in its headers.
    refused: Option<Status>,
    body: Body,
    /// What was taken from the body after the last message.
    rest: Bytes,
    response: MessageDescriptor,
    memory: Memory,
}

impl Reader {
    async fn only(mut self) -> Result<Bytes, Status> {
        let message = self.message().await?;
        // The trailers end the call, and its metrics have their status.
        self.message().await?;
        self.json(message.ok_or_else(cut)?, ["", ""]).await
    }

    fn lines(self) -> BoxStream<'static, Line> {
        Box::pin(try_unfold(self, Self::line))
    }

    async fn line(mut self) -> Result<Option<(Bytes, Self)>, Status> {
        let Some(message) = self.message().await? else { return Ok(None) };
        let line = self.json(message, ["{\"result\":", "}\n"]).await?;
        Ok(Some((line, self)))
    }

    async fn message(&mut self) -> Result<Option<Vec<u8>>, Status> {
        self.refused.take().map_or(Ok(()), Err)?;
        let Some(prefix) = self.take(PREFIX_BYTES).await? else { return Ok(None) };
        let length = prefix[1..].iter().fold(0, |length, byte| (length << 8) | usize::from(*byte));
        self.take(length).await?.ok_or_else(cut).map(Some)
    }

    /// The next bytes; `None` if the call has succeeded before them.
    async fn take(&mut self, count: usize) -> Result<Option<Vec<u8>>, Status> {
        let mut taken = Vec::with_capacity(count);
        while taken.len() < count {
            if self.rest.is_empty() {
                let Some(frame) = self.body.frame().await.transpose()? else { return Ok(None) };
                if let Some(trailers) = frame.trailers_ref() {
                    return outcome(trailers).map(|()| None);
                }
                self.rest = frame.into_data().unwrap_or_default();
            }
            let part = self.rest.len().min(count - taken.len());
            taken.extend_from_slice(&self.rest.split_to(part));
        }
        Ok(Some(taken))
    }

    /// The JSON of a message, between two texts.
    async fn json(&mut self, message: Vec<u8>, around: [&'static str; 2]) -> Result<Bytes, Status> {
        let (response, memory) = (self.response.clone(), self.memory.clone());
        let waiting = hold(&memory, message.len()).map_err(status)?;
        let text = convert(message.len(), move || {
            let malformed = |fmt::Error| refusal(Reason::Internal, "a response has no JSON form");
            let mut size = Size(around[0].len() + around[1].len());
            write(&mut size, &response, &message).map_err(malformed)?;
            // One permit may be larger than the connection's share, but not a second one.
            drop(waiting);
            let held = hold(&memory, size.0 + message.len())?;
            let mut text = String::with_capacity(size.0);
            text += around[0];
            write(&mut text, &response, &message).map_err(malformed)?;
            text += around[1];
            Ok(match held {
                Some(mut held) => counted(text.into(), held.split(size.0)),
                None => text.into(),
            })
        });
        text.await.map_err(status)
    }
}

fn hold(memory: &Memory, bytes: usize) -> Result<Option<Permit>, Refusal> {
    (bytes > Memory::UNCOUNTED_MAX).then(|| memory.hold_response(bytes)).transpose()
}

fn cut() -> Status {
    Status::internal("the response ends before its message")
}

/// Counts the bytes of a text.
struct Size(usize);

impl Write for Size {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0 += text.len();
        Ok(())
    }
}

/// Writes a message that prost has encoded: it omits defaults, and keeps the elements of a list together.
/// Only the types that etcd's responses have are known.
pub(super) fn write(
    out: &mut dyn Write,
    descriptor: &MessageDescriptor,
    mut message: &[u8],
) -> fmt::Result {
    out.write_char('{')?;
    let (mut previous, mut in_list) = (0, false);
    while !message.is_empty() {
        let key = decode_varint(&mut message).map_err(|_| fmt::Error)?;
        let number = decode_varint(&mut message).map_err(|_| fmt::Error)?;
        let length = if key & 7 == 0 { 0 } else { number as usize };
        let content = message.split_off(..length).ok_or(fmt::Error)?;
        let field = descriptor.get_field((key >> 3) as u32).ok_or(fmt::Error)?;
        let continues = key == previous;
        if in_list && !continues {
            out.write_char(']')?;
        }
        if previous != 0 {
            out.write_char(',')?;
        }
        (previous, in_list) = (key, field.is_list());
        if !continues {
            write!(out, "\"{}\":{}", field.name(), if in_list { "[" } else { "" })?;
        }
        match field.kind() {
            Kind::Bool => write!(out, "{}", number != 0),
            Kind::Uint32 => write!(out, "{number}"),
            Kind::Uint64 => write!(out, "\"{number}\""),
            Kind::Int64 => write!(out, "\"{}\"", number.cast_signed()),
            Kind::Enum(values) => match values.get_value(number as i32) {
                Some(value) => write!(out, "\"{}\"", value.name()),
                None => write!(out, "{}", number as i32),
            },
            Kind::String => write!(out, "{}", Value::from(String::from_utf8_lossy(content))),
            Kind::Bytes => write!(out, "\"{}\"", Base64Display::new(content, &STANDARD)),
            Kind::Message(inner) => write(out, &inner, content),
            _ => Err(fmt::Error),
        }?;
    }
    out.write_str(if in_list { "]}" } else { "}" })
}
