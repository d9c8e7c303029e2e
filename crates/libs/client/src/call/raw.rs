//! Unary calls with encoded messages. All methods share their compiled code, and all attempts of a call
//! share one encoded request.
//!
//! A call that joins no batch, or that its batch has not begun, becomes an HTTP request.

use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use http::Response;
use http_body_util::Full;
use tonic::{
    Code, GrpcMethod, Status, Streaming,
    body::Body,
    codec::{DecodeBuf, Decoder},
    metadata::MetadataMap,
};
use tower::ServiceExt as _;

use crate::client::batch::post;
use quorate_balance::{MessageCall, MessageOutcome, Picked};
use quorate_proto::{Method, Unary as _, batching::framed, kv::v1::RangeRequest};
use quorate_resilience::{Deadline, grpc::set_timeout};

/// The maximum size of a response, unless it has keys: those are as large as the caller asks.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// How a call may reach its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    /// In a batch, if its connection is busy.
    Batched,
    /// As a unary RPC.
    Unary,
    /// As a unary RPC that may use up its time at a healthy node, such as for a lock.
    Waiting,
}

/// An encoded response.
pub(super) struct Answer {
    pub(super) message: Bytes,
    pub(super) metadata: Arc<MetadataMap>,
}

/// The size of the largest response that a call of this method accepts, in bytes.
pub(super) fn response_bytes_max(method: Method) -> usize {
    let has_keys = method.service == RangeRequest::METHOD.service;
    if has_keys { usize::MAX } else { RESPONSE_BYTES_MAX }
}

/// Sends a call to a node.
pub(super) async fn send(
    node: Picked,
    method: Method,
    mut call: MessageCall,
    transport: Transport,
) -> Result<Answer, Status> {
    if transport == Transport::Batched
        && let Some(outcome) = node.offer(&mut call)
    {
        match outcome.await {
            MessageOutcome::Response(message, metadata) => return Ok(Answer { message, metadata }),
            MessageOutcome::Status(status) | MessageOutcome::Unknown(status) => return Err(status),
            MessageOutcome::NotBegun => {}
        }
    }
    // Boxed, so that the future of a batched call stays small.
    Box::pin(unary(node, method, call, transport)).await
}

async fn unary(
    node: Picked,
    method: Method,
    call: MessageCall,
    transport: Transport,
) -> Result<Answer, Status> {
    let too_large = || Status::out_of_range("the request exceeds 4 GiB");
    let data = framed(&call.request).ok_or_else(too_large)?;
    let mut request = post(method, Body::new(Full::new(data)), call.metadata.into_headers());
    request.extensions_mut().insert(GrpcMethod::new(method.service, method.name));
    if let Some(deadline) = call.deadline.map(Deadline::inherited) {
        set_timeout(request.headers_mut(), deadline.left());
        if transport == Transport::Waiting {
            request.extensions_mut().insert(deadline);
        }
    }
    read(node.oneshot(request).await?, call.response_bytes_max).await
}

/// Reads the only message of a response, and its status.
async fn read(response: Response<Body>, bytes_max: usize) -> Result<Answer, Status> {
    let (head, body) = response.into_parts();
    if let Some(status) = Status::from_header_map(&head.headers).filter(|s| s.code() != Code::Ok) {
        return Err(status);
    }
    let mut messages = Streaming::new_response(Raw, body, head.status, None, Some(bytes_max));
    let message = messages.message().await.map_err(|mut status| {
        status.metadata_mut().as_mut().extend(head.headers.clone());
        status
    })?;
    let message = message.ok_or_else(|| Status::internal("the response has no message"))?;
    let mut headers = head.headers;
    headers.extend(messages.trailers().await?.unwrap_or_default().into_headers());
    Ok(Answer { message, metadata: Arc::new(MetadataMap::from_headers(headers)) })
}

/// Leaves messages as they are.
#[derive(Clone, Copy, Debug)]
struct Raw;

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
