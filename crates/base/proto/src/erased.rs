//! Lets all unary methods of the generated servers share one compiled copy of tonic's code.
//!
//! tonic's server is generic over the request, the response and the handler, so it would be compiled
//! about 200 times. `proto/generate.rs` wraps each handler in [`Handler`], which hides these types. Only
//! decoding and encoding remain generic.

#![expect(missing_debug_implementations, reason = "only generated code sees these types")]

use std::future::ready;

use prost::{
    Message,
    bytes::{Buf as _, Bytes},
};
use tonic::{
    Request, Response, Status,
    codec::{self, BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder},
    codegen::BoxFuture,
    server::UnaryService,
};

use crate::codec::buffer_settings;

/// A request that its handler has not decoded yet.
pub struct AnyRequest(Bytes);

/// A response of any type. It is encoded directly into tonic's buffer.
pub struct EncodableResponse(Box<dyn Encode>);

trait Encode: Send {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message> Encode for M {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>) {
        buffer.reserve(self.encoded_len());
        self.encode_raw(buffer);
    }
}

type Answer = BoxFuture<Response<EncodableResponse>, Status>;

/// The handler of any unary method.
pub struct Handler(Box<dyn FnMut(Request<AnyRequest>) -> Answer + Send>);

impl Handler {
    /// Hides the types of a method. A malformed request gets `INTERNAL`, as from tonic's own codec.
    pub fn new<M, S>(mut method: S) -> Self
    where
        M: Message + Default,
        S: UnaryService<M, Response: Message + 'static, Future: Send + 'static> + Send + 'static,
    {
        Self(Box::new(move |request| {
            let (metadata, extensions, AnyRequest(encoded)) = request.into_parts();
            let answer = match M::decode(encoded) {
                Ok(message) => method.call(Request::from_parts(metadata, extensions, message)),
                Err(error) => return Box::pin(ready(Err(Status::internal(error.to_string())))),
            };
            Box::pin(async {
                Ok(answer.await?.map(|message| EncodableResponse(Box::new(message))))
            })
        }))
    }
}

impl UnaryService<AnyRequest> for Handler {
    type Response = EncodableResponse;
    type Future = Answer;

    fn call(&mut self, request: Request<AnyRequest>) -> Answer {
        (self.0)(request)
    }
}

/// The codec of a [`Handler`].
pub struct AnyCodec;

impl codec::Codec for AnyCodec {
    type Encode = EncodableResponse;
    type Decode = AnyRequest;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for AnyCodec {
    type Item = EncodableResponse;
    type Error = Status;

    fn encode(
        &mut self,
        response: EncodableResponse,
        buffer: &mut EncodeBuf<'_>,
    ) -> Result<(), Status> {
        response.0.encode_into(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

impl Decoder for AnyCodec {
    type Item = AnyRequest;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<AnyRequest>, Status> {
        Ok(Some(AnyRequest(buffer.copy_to_bytes(buffer.remaining()))))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}
