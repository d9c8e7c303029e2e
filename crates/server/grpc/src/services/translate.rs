//! Translates between tonic's requests, responses and streams, and those of the request layer.

use std::sync::Arc;

use futures_util::{TryStreamExt as _, future::BoxFuture};
use prost::Message;
use tonic::{Request, Response, Status};

use quorate_api::{Api, Change, Read, Updates};
use quorate_listener::streamed;
pub(super) use quorate_listener::{Responses, broken, parts};

/// Implements all services.
#[derive(Clone, Debug)]
pub(crate) struct Translator(pub(crate) Arc<Api>);

pub(super) fn responses<R: Message + 'static>(updates: Updates<R>) -> Response<Responses<R>> {
    streamed(updates.map_err(Status::from))
}

/// The future of a unary RPC.
pub(super) type Answer<'a, R> = BoxFuture<'a, Result<Response<R>, Status>>;

// The compiler proves that a future is `Send` where it is boxed. These two spare it that for most RPCs.
pub(super) fn change<C: Change + 'static>(
    api: &Api,
    request: Request<C>,
) -> Answer<'_, C::Response> {
    let (call, request) = parts(request);
    Box::pin(async move { Ok(Response::new(api.change(request, call).await?)) })
}

pub(super) fn read<R: Read>(api: &Api, request: Request<R>) -> Answer<'_, R::Response> {
    let (call, request) = parts(request);
    Box::pin(async move { Ok(Response::new(api.read(request, call).await?)) })
}

/// Calls a method of [`Api`] for a unary RPC.
macro_rules! answer {
    (change, $api:expr, $request:expr) => {
        $crate::services::translate::change($api, $request)
    };
    (read, $api:expr, $request:expr) => {
        $crate::services::translate::read($api, $request)
    };
    ($method:ident, $api:expr, $request:expr) => {{
        let (call, request) = $crate::services::translate::parts($request);
        Box::pin(async move { Ok(tonic::Response::new($api.$method(request, call).await?)) })
    }};
}
pub(super) use answer;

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
            $(fn $rpc<'node: 'call, 'call>(
                &'node self,
                request: tonic::Request<$request>,
            ) -> $crate::services::translate::Answer<'call, <$request as quorate_proto::Unary>::Response> {
                $crate::services::translate::answer!($method, &self.0, request)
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
