//! Unary calls with encoded messages. All methods share their compiled code, and all attempts of a call
//! share one encoded request.
//!
//! Each is an HTTP request. The connection may send it in a batch instead.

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

use crate::client::batch::{Answered, Batchable, post};
use quorate_balance::Picked;
use quorate_proto::{
    Method, Unary as _,
    batching::{PREFIX_BYTES, framed},
    kv::v1::RangeRequest,
};

/// The maximum size of a response, unless it has keys: those are as large as the caller asks.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Sends an encoded request to a node; in a batch only if `batches`.
pub(crate) async fn unary(
    node: Picked,
    method: Method,
    request: tonic::Request<Bytes>,
    batches: bool,
) -> Result<tonic::Response<Bytes>, Status> {
    let has_keys = method.service == RangeRequest::METHOD.service;
    let response_bytes_max = if has_keys { usize::MAX } else { RESPONSE_BYTES_MAX };
    let (metadata, mut extensions, message) = request.into_parts();
    let data = framed(&message).ok_or_else(|| Status::out_of_range("the request exceeds 4 GiB"))?;
    extensions.insert(GrpcMethod::new(method.service, method.name));
    if batches {
        let message = data.slice(PREFIX_BYTES..);
        extensions.insert(Batchable { path: method.path, message, response_bytes_max });
    }
    let mut request = post(method, Body::new(Full::new(data)), metadata.into_headers());
    *request.extensions_mut() = extensions;
    let mut response = node.oneshot(request).await?;
    match response.extensions_mut().remove() {
        Some(Answered(message)) => {
            let metadata = MetadataMap::from_headers(response.into_parts().0.headers);
            Ok(tonic::Response::from_parts(metadata, message, Default::default()))
        }
        None => Box::pin(read(response, response_bytes_max)).await,
    }
}

/// Reads the only message of a response, and its status.
async fn read(
    response: Response<Body>,
    bytes_max: usize,
) -> Result<tonic::Response<Bytes>, Status> {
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
    Ok(tonic::Response::from_parts(MetadataMap::from_headers(headers), message, head.extensions))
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
