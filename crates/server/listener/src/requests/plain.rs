//! The pipeline of a call over plain HTTP, which has one body in each direction and no gRPC frames.
//!
//! It is admitted, authenticated and measured like a gRPC call. Its body is read only after that, within
//! the deadline. Both bodies count against the memory quota of the connection.

use std::{future::poll_fn, pin::Pin, sync::Arc};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body::Body as _;
use tonic::{Code, body::Body};

use super::{
    Requests,
    head::{CallHead, CallOptions},
};
use crate::{buffers::counted, protocol::too_large};
use quorate_api::{Api, Call, Memory, Principal, Refusal};
use quorate_metrics::traced;
use quorate_net::{Caller, Permit};
use quorate_proto::{
    command::v1::Reason,
    refusal,
    status::{code, to_refusal},
};
use quorate_resilience::{BoxFuture, grpc::timeout_in};

/// Answers an authenticated call whose body has arrived.
pub type Serve = fn(Arc<Api>, Call, Request<Bytes>) -> BoxFuture<Result<Response<Bytes>, Refusal>>;

impl Requests {
    /// Answers a read or a change over plain HTTP. The deadline counts from here.
    ///
    /// # Panics
    /// If the protocol has no row with this name.
    pub fn call_plain(
        &self,
        name: &str,
        connection: Caller,
        request: Request<Body>,
        serve: Serve,
    ) -> BoxFuture<Result<Response<Bytes>, Refusal>> {
        let measured = self.methods.get(name).expect("each route has a row").clone();
        let api = self.api.clone().expect("only tests of gRPC calls have no node");
        let headers = request.headers();
        let authorization = (self.protocol.credential)(headers).map(HeaderValue::as_bytes);
        let caller = CallHead {
            principal: Principal::of(authorization, &connection),
            connection,
            timeout: timeout_in(headers),
            options: CallOptions::of(headers),
        };
        let (mut open, entered) = self.enter(measured, caller);
        let (head, body) = request.into_parts();
        let answer = async move {
            let (call, mut ticket) = entered?.authenticate(Some(&api)).await?;
            let memory = Memory::of(&call);
            let (body, held) = ticket.receive(&call, read(body, &memory)).await??;
            let served = serve(api, call, Request::from_parts(head, body));
            let is_rejection = |result: &Result<Response<Bytes>, Refusal>| {
                matches!(code_of(result), Code::Unavailable | Code::ResourceExhausted)
            };
            let response = ticket.run(served, is_rejection).await??;
            drop(held);
            if response.body().len() <= Memory::UNCOUNTED_MAX {
                return Ok::<_, Refusal>(response);
            }
            let held = memory.hold_response(response.body().len())?;
            Ok(response.map(|body| counted(body, held)))
        };
        Box::pin(async move {
            let result = traced(&mut open.trace, answer).await;
            open.close(code_of(&result));
            result
        })
    }
}

fn code_of(result: &Result<Response<Bytes>, Refusal>) -> Code {
    result.as_ref().map_or_else(|refusal| code(refusal.reason()), |_| Code::Ok)
}

/// Reads a whole body, and counts it as it arrives.
async fn read(mut body: Body, memory: &Memory) -> Result<(Bytes, Option<Permit>), Refusal> {
    let bytes_max = memory.message_bytes_max();
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(too_large(bytes_max));
    }
    let announced = body.size_hint().exact().map(|size| size as usize);
    let mut whole = Vec::new();
    let mut held = None;
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        let incomplete =
            || refusal(Reason::InvalidArgument, "the body of the request is incomplete");
        let cut = |status: tonic::Status| to_refusal(&status).unwrap_or_else(incomplete);
        // The trailers of a request are ignored.
        let data = frame.map_err(cut)?.into_data().unwrap_or_default();
        let bytes = whole.len() + data.len();
        if bytes > bytes_max {
            return Err(too_large(bytes_max));
        }
        if let Some(size) = announced
            && held.is_none()
            && bytes > Memory::UNCOUNTED_MAX
        {
            held = memory.reserve_request(bytes, size).await?;
        }
        if bytes > held.as_ref().map_or(Memory::UNCOUNTED_MAX, Permit::amount) {
            memory.hold_request(&mut held, bytes)?;
        }
        whole.extend_from_slice(&data);
    }
    Ok((whole.into(), held))
}

/// The HTTP status of a gRPC code, as `google.rpc.Code` maps it.
#[must_use]
pub fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Cancelled => StatusCode::from_u16(499).expect("it has three digits"),
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}
