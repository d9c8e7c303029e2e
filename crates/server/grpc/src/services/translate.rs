//! Translates between tonic's requests, responses and streams, and those of the request layer.

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use prost::Message;
use tonic::{Request, Response, Status};

use crate::responses::streamed;
pub(super) use crate::{protocol::broken, responses::Responses};
use quorate_api::{Api, COMMAND_BYTES_MAX, Call, Refusal, Updates};
use quorate_proto::{command::v1::Reason, refusal};

/// Implements all services.
#[derive(Clone, Debug)]
pub(crate) struct Translator(pub(crate) Arc<Api>);

pub(super) fn responses<R: Message + 'static>(updates: Updates<R>) -> Response<Responses<R>> {
    streamed(updates.map_err(Status::from))
}

/// The admitted call and the message of a request.
#[must_use]
pub fn parts<T>(mut request: Request<T>) -> (Call, T) {
    let call = request.extensions_mut().remove().expect("only admitted calls reach a service");
    (call, request.into_inner())
}

/// The refusal of a message that is not decoded because of its size.
#[must_use]
pub fn too_large(message_bytes_max: usize) -> Refusal {
    let limit = COMMAND_BYTES_MAX.min(message_bytes_max);
    let message = format!("the request is larger than the limit of {limit} bytes");
    refusal(Reason::TooLarge, message).with("limit", limit)
}

/// Implements a generated service. Each unary RPC calls a method of [`Api`], and each watch
/// [`Api::watch`]. Further items are copied.
macro_rules! service {
    (
        $service:ident
        unary { $($rpc:ident($request:ty) => $method:ident,)* }
        watches { $($watch:ident($watched:ty) => $stream:ident,)* }
        $($item:tt)*
    ) => {
        #[tonic::async_trait]
        impl $service for $crate::services::translate::Translator {
            $(async fn $rpc(
                &self,
                request: tonic::Request<$request>,
            ) -> Result<tonic::Response<<$request as quorate_proto::Unary>::Response>, tonic::Status> {
                let (call, request) = $crate::services::translate::parts(request);
                Ok(tonic::Response::new(self.0.$method(request, call).await?))
            })*

            $(type $stream =
                $crate::services::translate::Responses<<$watched as quorate_api::Watch>::Response>;

            async fn $watch(
                &self,
                request: tonic::Request<$watched>,
            ) -> Result<tonic::Response<Self::$stream>, tonic::Status> {
                let (call, request) = $crate::services::translate::parts(request);
                Ok($crate::services::translate::responses(self.0.watch(request, call).await?))
            })*

            $($item)*
        }
    };
}
pub(super) use service;
