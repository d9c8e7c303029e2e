//! Unary calls with encoded messages. All methods share their compiled code, and all attempts of a call
//! share one encoded request.

use bytes::{Buf as _, BufMut as _, Bytes};
use http::uri::PathAndQuery;
use tonic::{
    GrpcMethod, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::client::stack::Node;
use quorate_proto::{Method, Unary as _, kv::v1::RangeRequest};

/// The maximum size of a response, unless it has keys: those are as large as the caller asks.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Sends an encoded request to a node.
pub(crate) async fn unary(
    node: Node,
    method: Method,
    mut request: tonic::Request<Bytes>,
) -> Result<tonic::Response<Bytes>, Status> {
    let has_keys = method.service == RangeRequest::METHOD.service;
    let bytes_max = if has_keys { usize::MAX } else { RESPONSE_BYTES_MAX };
    let mut calls = Grpc::new(node).max_decoding_message_size(bytes_max);
    calls.ready().await?;
    request.extensions_mut().insert(GrpcMethod::new(method.service, method.name));
    calls.unary(request, PathAndQuery::from_static(method.path), Raw).await
}

/// Leaves messages as they are.
#[derive(Clone, Copy, Debug)]
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.put(message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
