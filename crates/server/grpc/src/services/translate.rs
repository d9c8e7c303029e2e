//! Translates between tonic's requests, responses and streams, and those of the request layer.

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use prost::Message;
use tonic::{Response, Status};

use quorate_api::{Api, Updates};
use quorate_listener::streamed;
pub(super) use quorate_listener::{Responses, broken, parts};

/// Implements all services.
#[derive(Clone, Debug)]
pub(crate) struct Translator(pub(crate) Arc<Api>);

pub(super) fn responses<R: Message + 'static>(updates: Updates<R>) -> Response<Responses<R>> {
    streamed(updates.map_err(Status::from))
}

/// Implements a generated service. Each unary RPC calls a method of [`Api`], and each watch
/// [`Api::watch`]. Further items are copied.
macro_rules! implement {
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
pub(super) use implement;

// `service!` calls `implement!` with the generated unary RPCs in addition to its own.
include!("../../generated/services.rs");
pub(super) use service;
