//! Translates between tonic's requests, responses and streams, and those of the request layer.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt as _, TryStreamExt as _, future::BoxFuture};
use prost::Message;
use tonic::{Response, Status};

use quorate_api::{Api, Call, Change, Read, Updates};
use quorate_listener::{Encoded, streamed};
pub(super) use quorate_listener::{Responses, broken, parts};
use quorate_proto::Unary;

/// Implements all services.
#[derive(Clone, Debug)]
pub(crate) struct Translator(pub(crate) Arc<Api>);

pub(super) fn responses<R: Message + 'static>(updates: Updates<R>) -> Response<Responses<R>> {
    streamed(updates.map_err(Status::from))
}

/// The future of a unary RPC.
pub(super) type Answer<'a, R> = BoxFuture<'a, Result<Response<R>, Status>>;

/// The request of a unary RPC. tonic's service and a batch both call this.
pub(super) trait Handle: Unary + Default {
    fn handle(self, api: &Arc<Api>, call: Call) -> Answer<'_, Self::Response>;
}

/// Serves an encoded request.
pub(super) fn serve<R: Handle>(
    api: &Arc<Api>,
    call: Call,
    message: Bytes,
) -> BoxFuture<'_, Result<Encoded, Status>> {
    // The request is decoded only once the call has its slot, which it has at the first poll.
    Box::pin(async move {
        let request = R::decode(message).map_err(|error| Status::internal(error.to_string()))?;
        request.handle(api, call).await.map(Encoded::of)
    })
}

// The compiler proves that a future is `Send` where it is boxed. These two spare it that for most RPCs.
pub(super) fn change<C: Change + 'static>(
    api: &Api,
    request: C,
    call: Call,
) -> Answer<'_, C::Response> {
    Box::pin(api.change(request, call).map(|done| Ok(Response::new(done?))))
}

pub(super) fn read<R: Read>(api: &Api, request: R, call: Call) -> Answer<'_, R::Response> {
    Box::pin(api.read(request, call).map(|done| Ok(Response::new(done?))))
}

/// Calls a method of [`Api`] for a unary RPC. With `in_parts`, it calls the function with the RPC's name instead.
macro_rules! answer {
    (change, $rpc:ident, $api:expr, $request:expr, $call:expr) => {
        $crate::services::translate::change($api, $request, $call)
    };
    (read, $rpc:ident, $api:expr, $request:expr, $call:expr) => {
        $crate::services::translate::read($api, $request, $call)
    };
    (in_parts, $rpc:ident, $api:expr, $request:expr, $call:expr) => {
        Box::pin($rpc($api, $request, $call))
    };
    ($method:ident, $rpc:ident, $api:expr, $request:expr, $call:expr) => {
        Box::pin(async move { Ok(tonic::Response::new($api.$method($request, $call).await?)) })
    };
}
pub(super) use answer;

/// Implements a generated service. Each unary RPC calls a method of [`Api`], and each watch
/// [`Api::watch`]. Further items are copied. `HANDLERS` lists the unary RPCs for batches.
macro_rules! implement {
    (
        $service:ident
        unary { $($rpc:ident($request:ty) => $method:ident,)* }
        watches { $($watch:ident($watched:ty) => $stream:ident,)* }
        $($item:tt)*
    ) => {
        $(impl $crate::services::translate::Handle for $request {
            fn handle(
                self,
                api: &std::sync::Arc<quorate_api::Api>,
                call: quorate_api::Call,
            ) -> $crate::services::translate::Answer<'_, Self::Response> {
                $crate::services::translate::answer!($method, $rpc, api, self, call)
            }
        })*

        pub(super) const HANDLERS: &[(&str, quorate_listener::ServeMessage)] = &[
            $((<$request as quorate_proto::Unary>::METHOD.path, $crate::services::translate::serve::<$request>),)*
        ];

        #[tonic::async_trait]
        impl $service for $crate::services::translate::Translator {
            $(fn $rpc<'node: 'call, 'call>(
                &'node self,
                request: tonic::Request<$request>,
            ) -> $crate::services::translate::Answer<'call, <$request as quorate_proto::Unary>::Response> {
                let (call, request) = $crate::services::translate::parts(request);
                $crate::services::translate::Handle::handle(request, &self.0, call)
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
