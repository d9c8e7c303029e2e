//! Encodes the responses of a stream, in place of tonic.
//!
//! tonic keeps the buffer of a stream's last message until it sends the next one. No quota can free
//! that, so a thousand idle watches would keep a thousand copies of a large value. Here each frame
//! owns its buffer. A service gives tonic an empty stream, and `requests.rs` replaces the body.

use std::{
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
};

use bytes::{BufMut as _, Bytes};
use futures_util::{Stream, StreamExt as _, stream};
use http::{Extensions, HeaderMap};
use http_body::{Body as HttpBody, Frame};
use prost::Message;
use tonic::{Response, Status, body::Body};

use crate::shape::PREFIX_BYTES;
use quorate_types::lock;

/// Messages that are ready share a frame until it has this many bytes.
const FRAME_BYTES: usize = 32 << 10;

/// The type that a service declares for a stream of responses.
pub type Responses<R> = stream::Empty<Result<R, Status>>;

/// The body of a response while tonic has it. Extensions must be `Clone` and `Sync`.
#[derive(Clone)]
struct Replacement(Arc<Mutex<Body>>);

/// A part of a stream of responses.
#[derive(Debug)]
pub enum StreamPart<R> {
    /// A whole message.
    Message(R),
    /// The next bytes of a message that the service encodes itself. The first have gRPC's prefix.
    Encoded(Vec<u8>),
}

/// The response of a service that streams these messages, up to the first error.
pub fn streamed<R: Message + 'static>(
    messages: impl Stream<Item = Result<R, Status>> + Send + 'static,
) -> Response<Responses<R>> {
    streamed_parts(messages.map(|message| message.map(StreamPart::Message)))
}

/// Like [`streamed`], for a service whose messages may be too large for the memory.
pub fn streamed_parts<R: Message>(
    messages: impl Stream<Item = Result<StreamPart<R>, Status>> + Send + 'static,
) -> Response<Responses<R>> {
    let body = Body::new(Encoded { messages: Some(Box::pin(messages)), end: None });
    let mut response = Response::new(stream::empty());
    response.extensions_mut().insert(Replacement(Arc::new(Mutex::new(body))));
    response
}

/// In the extensions of a response: whether it waits for memory, if its kind does not decide that.
#[derive(Clone, Copy, Debug)]
pub enum Pacing {
    /// The parts of a unary response wait like the responses of a stream.
    InParts,
    /// The responses of a stream never wait. Its service must bound and count them.
    Unpaced,
}

/// The response of a unary service that encodes its message itself, with the prefix, while it is
/// sent. An error ends the call, also within the message.
pub(crate) fn in_parts<R: Default>(
    parts: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
) -> Response<R> {
    let body = body_of_parts(parts);
    let mut response = Response::new(R::default());
    response.extensions_mut().insert(Replacement(Arc::new(Mutex::new(body))));
    response.extensions_mut().insert(Pacing::InParts);
    response
}

/// The body with the parts of one message, of which the first has the prefix.
pub(crate) fn body_of_parts(
    parts: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
) -> Body {
    Body::new(Parts(Some(Box::pin(parts))))
}

/// The parts of a message; `None` after they have ended.
struct Parts<S>(Option<Pin<Box<S>>>);

impl<S: Stream<Item = Result<Bytes, Status>>> HttpBody for Parts<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(parts) = &mut self.0 else { return Poll::Ready(None) };
        let status = match ready!(parts.poll_next_unpin(context)) {
            Some(Ok(data)) => return Poll::Ready(Some(Ok(Frame::data(data)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.0 = None;
        Poll::Ready(Some(trailers(&status)))
    }
}

fn trailers(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
}

/// Gives a response from [`streamed`] or [`in_parts`] its body. Others stay as they are.
pub(crate) fn restore(response: &mut http::Response<Body>) {
    if let Some(body) = take_body(response.extensions_mut()) {
        *response.body_mut() = body;
    }
}

/// The body of a response from [`streamed`] or [`in_parts`] that has these extensions.
pub(crate) fn take_body(extensions: &mut Extensions) -> Option<Body> {
    let Replacement(body) = extensions.remove()?;
    Some(std::mem::take(&mut lock(&body)))
}

struct Encoded<S> {
    /// `None` after the messages have ended.
    messages: Option<Pin<Box<S>>>,
    /// The status that is still to be sent.
    end: Option<Status>,
}

impl<R: Message, S: Stream<Item = Result<StreamPart<R>, Status>>> HttpBody for Encoded<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut data = Vec::new();
        while let Some(messages) = self.messages.as_mut()
            && data.len() < FRAME_BYTES
        {
            let end = match messages.poll_next_unpin(context) {
                Poll::Pending if data.is_empty() => return Poll::Pending,
                Poll::Pending => break,
                Poll::Ready(Some(Ok(StreamPart::Message(message)))) => {
                    encode(&message, &mut data).err()
                }
                Poll::Ready(Some(Ok(StreamPart::Encoded(bytes)))) => {
                    data.extend(bytes);
                    None
                }
                Poll::Ready(Some(Err(status))) => Some(status),
                Poll::Ready(None) => Some(Status::ok("")),
            };
            if end.is_some() {
                self.messages = None;
                self.end = end;
            }
        }
        if !data.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(data.into()))));
        }
        Poll::Ready(self.end.take().as_ref().map(trailers))
    }

    fn is_end_stream(&self) -> bool {
        self.messages.is_none() && self.end.is_none()
    }
}

fn encode(message: &impl Message, data: &mut Vec<u8>) -> Result<(), Status> {
    let bytes = message.encoded_len();
    let length =
        u32::try_from(bytes).map_err(|_| Status::resource_exhausted("a response exceeds 4 GiB"))?;
    data.reserve(PREFIX_BYTES + bytes);
    data.put_u8(0);
    data.put_u32(length);
    message.encode_raw(data);
    Ok(())
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    fn body(messages: impl Stream<Item = Result<String, Status>> + Send + 'static) -> Body {
        let mut response = http::Response::new(Body::empty());
        *response.extensions_mut() = streamed(messages).into_parts().2;
        restore(&mut response);
        response.into_body()
    }

    #[tokio::test]
    async fn an_idle_stream_keeps_no_part_of_its_last_message() {
        let mut body = body(stream::iter([Ok("x".repeat(1 << 20))]).chain(stream::pending()));
        let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert!(data.len() > 1 << 20 && data.is_unique());
    }

    #[tokio::test]
    async fn an_error_within_a_message_is_the_status_of_its_call() {
        let parts = [Ok("a".into()), Err(Status::aborted("")), Ok("b".into())];
        let mut response = http::Response::new(Body::empty());
        *response.extensions_mut() = in_parts::<()>(stream::iter(parts)).into_parts().2;
        restore(&mut response);
        let all = response.into_body().collect().await.unwrap();
        assert_eq!(all.trailers().unwrap()["grpc-status"], "10");
        assert_eq!(all.to_bytes(), "a");
    }

    #[tokio::test]
    async fn the_messages_before_an_error_are_sent_and_none_after_it() {
        let messages =
            [Ok("a".to_owned()), Ok(String::new()), Err(Status::aborted("")), Ok("b".to_owned())];
        let all = body(stream::iter(messages)).collect().await.unwrap();
        assert_eq!(all.trailers().unwrap()["grpc-status"], "10");
        assert_eq!(all.to_bytes(), &b"\0\0\0\0\x03\x0a\x01a\0\0\0\0\0"[..]);
    }
}
