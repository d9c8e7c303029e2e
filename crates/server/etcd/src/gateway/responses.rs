//! Converts the response of a gRPC call into an HTTP response with JSON.
//!
//! The JSON is written straight from the encoded message, because a reflected message takes fifty times
//! its memory. It counts against the memory quota until it is sent. Each message of a stream is one
//! line and one chunk, since some clients parse chunk by chunk. A large message is converted in pieces,
//! as fast as the client reads. An error within it breaks the body.

use std::fmt::{self, Write};

use bytes::Bytes;
use futures_util::{
    Stream, StreamExt as _, TryStreamExt as _,
    stream::{self, try_unfold},
};
use http::{
    HeaderMap, HeaderValue, Response,
    header::{CONTENT_TYPE, WWW_AUTHENTICATE},
};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use serde_json::{Value, json};
use tonic::{Code, Status, body::Body};

use super::{transcoder::Transcoder, work::convert};
use crate::status::status;
use quorate_api::{Memory, Refusal};
use quorate_listener::{PREFIX_BYTES, counted, http_code};
use quorate_net::Permit;
use quorate_proto::{command::v1::Reason, refusal};

/// The size of the pieces of a large message. A unary response is large if it has several.
pub(super) const PIECE_BYTES: usize = 64 << 10;

/// The largest message of a stream that is sent as one chunk.
const LINE_BYTES_MAX: usize = 8 << 20;

/// The HTTP response for the response of an RPC. It waits for the first chunk, because a refusal in
/// its place decides the status code.
pub(super) async fn respond(
    response: Response<Body>,
    rpc: MethodDescriptor,
    memory: Memory,
) -> Response<Body> {
    let (head, body) = response.into_parts();
    let streams = rpc.is_server_streaming();
    let mut reader = Reader {
        refused: outcome(&head.headers).err(),
        body,
        rest: Bytes::new(),
        response: rpc.output(),
        streams,
        memory,
        large: None,
    };
    let first = reader.chunk().await;
    match first {
        Err(status) if streams => {
            refused(&status, chunked(stream::iter([Ok(error_line(&status))])))
        }
        Err(status) => error(&status),
        Ok(None) if streams => with_json(chunked(stream::empty())),
        Ok(None) => error(&cut()),
        Ok(Some(json)) if !reader.has_more() => ok(json),
        Ok(Some(first)) => {
            let rest = try_unfold(Some(reader), next_chunk);
            with_json(chunked(stream::iter([Ok(first)]).chain(rest)))
        }
    }
}

/// The response to a call that has failed.
pub(super) fn error(status: &Status) -> Response<Body> {
    refused(status, Body::new(Full::new(Bytes::from(described(status).to_string()))))
}

/// A successful response with this JSON.
pub(super) fn ok(json: Bytes) -> Response<Body> {
    with_json(Body::new(Full::new(json)))
}

/// A chunk after the first. Only an error between two messages can be reported in a line.
async fn next_chunk(reader: Option<Reader>) -> Result<Option<(Bytes, Option<Reader>)>, Status> {
    let Some(mut reader) = reader.filter(Reader::has_more) else { return Ok(None) };
    let is_within_message = reader.large.is_some();
    let chunk = reader.chunk().await;
    match chunk {
        Ok(chunk) => Ok(chunk.map(|chunk| (chunk, Some(reader)))),
        Err(status) if is_within_message => Err(status),
        Err(status) => Ok(Some((error_line(&status), None))),
    }
}

fn chunked(chunks: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Body {
    Body::new(StreamBody::new(chunks.map_ok(Frame::data)))
}

fn error_line(status: &Status) -> Bytes {
    format!("{}\n", json!({ "error": described(status) })).into()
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
    /// The bytes that were read from the body after the last message.
    rest: Bytes,
    response: MessageDescriptor,
    /// Whether the RPC has a stream of responses.
    streams: bool,
    memory: Memory,
    large: Option<LargeMessage>,
}

/// A message of which only some pieces were converted.
struct LargeMessage {
    transcoder: Transcoder,
    /// The bytes that the transcoder could not use yet.
    unused: Vec<u8>,
    /// How many bytes were not taken from the body yet.
    left: usize,
    /// Covers the piece that is arriving.
    _held: Permit,
}

impl Reader {
    /// Whether a chunk may follow the one that was returned.
    const fn has_more(&self) -> bool {
        self.streams || self.large.is_some()
    }

    /// The JSON of the next message or piece; `None` if the call has succeeded before a message.
    async fn chunk(&mut self) -> Result<Option<Bytes>, Status> {
        if let Some(large) = self.large.take() {
            return self.piece(large, "").await.map(Some);
        }
        self.refused.take().map_or(Ok(()), Err)?;
        let Some(prefix) = self.take(PREFIX_BYTES).await? else { return Ok(None) };
        let length = prefix[1..].iter().fold(0, |length, byte| (length << 8) | usize::from(*byte));
        let whole_bytes_max = if self.streams { LINE_BYTES_MAX } else { PIECE_BYTES };
        if length <= whole_bytes_max {
            return self.whole(length).await.map(Some);
        }
        let large = LargeMessage {
            transcoder: Transcoder::new(self.response.clone(), length),
            unused: Vec::new(),
            left: length,
            _held: self.count(PIECE_BYTES)?,
        };
        let [before, _] = self.around();
        self.piece(large, before).await.map(Some)
    }

    /// The texts before and after the JSON of a message.
    const fn around(&self) -> [&'static str; 2] {
        if self.streams { ["{\"result\":", "}\n"] } else { ["", ""] }
    }

    /// The next bytes of a message. The last ones of a unary response wait for the trailers, which may
    /// have an error, and give the call's metrics their status.
    async fn content(&mut self, count: usize, is_last: bool) -> Result<Vec<u8>, Status> {
        let content = self.take(count).await?.ok_or_else(cut)?;
        if is_last && !self.streams {
            self.take(PREFIX_BYTES).await?;
        }
        Ok(content)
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

    /// The JSON of a message with this many bytes. Its size is counted before it is written.
    async fn whole(&mut self, length: usize) -> Result<Bytes, Status> {
        let response = self.response.clone();
        let memory = self.memory.clone();
        let [before, after] = self.around();
        let waiting = hold(&memory, length).map_err(status)?;
        let message = self.content(length, true).await?;
        let text = convert(length, move || {
            let write = |out: &mut dyn Write| {
                Transcoder::new(response.clone(), length).write(out, &message).map_err(malformed)
            };
            let mut size = Size(before.len() + after.len());
            write(&mut size)?;
            // One permit may be larger than the connection's share, but not a second one.
            drop(waiting);
            let held = hold(&memory, size.0 + length)?;
            let mut text = String::with_capacity(size.0);
            text += before;
            write(&mut text)?;
            text += after;
            Ok(match held {
                Some(mut held) => counted(text.into(), held.split(size.0)),
                None => text.into(),
            })
        });
        text.await.map_err(status)
    }

    /// The JSON of the next piece, after a text.
    async fn piece(&mut self, mut large: LargeMessage, before: &str) -> Result<Bytes, Status> {
        let count = large.left.min(PIECE_BYTES);
        large.left -= count;
        let piece = self.content(count, large.left == 0).await?;
        let after = if large.left == 0 { self.around()[1] } else { "" };
        let mut text = before.to_owned();
        let converted = convert(count, move || {
            large.unused.extend(piece);
            let used = large.transcoder.write(&mut text, &large.unused).map_err(malformed)?;
            large.unused = large.unused.split_off(used);
            text += after;
            text.shrink_to_fit();
            Ok((large, text))
        });
        let (large, text) = converted.await.map_err(status)?;
        self.large = (large.left > 0).then_some(large);
        let held = self.count(text.len())?;
        Ok(counted(text.into(), held))
    }

    /// Counts a piece even above a quota. The call's own parts wait for memory, or are refused.
    fn count(&self, bytes: usize) -> Result<Permit, Status> {
        self.memory.clone().in_parts().hold_response(bytes).map_err(status)
    }
}

fn malformed(_: fmt::Error) -> Refusal {
    refusal(Reason::Internal, "a response has no JSON form")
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
