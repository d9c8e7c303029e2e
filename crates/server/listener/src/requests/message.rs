//! A read or a change whose message is at hand, as in a batch. It has no headers and no body (decision 81).
//!
//! Its message is bounded before it is decoded, like that of any call. Only a large response becomes a body, which
//! counts its memory and ends at the deadline.

use std::{pin::pin, sync::Arc};

use bytes::Bytes;
use futures_util::{future::BoxFuture, stream};
use http::{HeaderMap, HeaderValue};
use prost::Message;
use tonic::{Code, Status, body::Body};

use super::{CLUSTER_ID, MeasuredMethod, Requests, entry::Entered, head::CallHead};
use crate::{
    buffers::Buffers,
    leader::LEADER,
    responses::{self, Pacing},
    shape::PREFIX_BYTES,
};
use quorate_api::{Api, Call, Kind, Memory, Operation, Refusal};
use quorate_metrics::traced;
use quorate_proto::batching::framed;

/// Decodes a request, and serves it.
pub type ServeMessage = fn(&Arc<Api>, Call, Bytes) -> BoxFuture<'_, Result<Encoded, Status>>;

/// An RPC, with the function that serves its messages.
#[derive(Clone, Debug)]
pub struct MessageMethod {
    measured: MeasuredMethod,
    serve: ServeMessage,
}

impl MessageMethod {
    /// Its row.
    #[must_use]
    pub const fn operation(&self) -> &'static Operation {
        self.measured.method
    }
}

/// An encoded response.
#[derive(Debug)]
pub enum Encoded {
    /// The message.
    Whole(Bytes),
    /// gRPC's prefix, the parts of the message, and trailers with the status.
    InParts(Body),
}

impl Encoded {
    /// Encodes the response of a service.
    pub fn of(response: tonic::Response<impl Message>) -> Self {
        let (_, message, mut extensions) = response.into_parts();
        match responses::take_body(&mut extensions) {
            Some(body) => Self::InParts(body),
            None => Self::Whole(message.encode_to_vec().into()),
        }
    }
}

/// What a node adds to the metadata of its responses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Annotations {
    leader: Option<Arc<HeaderValue>>,
    cluster_id: Option<HeaderValue>,
}

impl Annotations {
    /// The same as headers.
    #[must_use]
    pub fn headers(&self) -> HeaderMap {
        let leader = self.leader.as_deref().map(|leader| (LEADER, leader.clone()));
        leader.into_iter().chain(self.cluster_id.clone().map(|id| (CLUSTER_ID, id))).collect()
    }
}

/// The outcome of a call.
#[derive(Debug)]
pub struct Reply {
    /// Its metadata, beside that of a failure.
    pub annotations: Annotations,
    /// Its response, or its failure.
    pub response: Result<Encoded, Status>,
}

impl Requests {
    /// The RPC with this path, if it is a read or a change. `serve` must take its request.
    #[must_use]
    pub fn message_method(&self, path: &str, serve: ServeMessage) -> Option<MessageMethod> {
        let measured = self.methods.get(path)?.clone();
        matches!(measured.method.kind, Kind::Read | Kind::Change)
            .then_some(MessageMethod { measured, serve })
    }

    /// Answers a call with this encoded request. It is admitted before this returns, and its deadline counts from here.
    pub fn call_message(
        self: &Arc<Self>,
        method: &MessageMethod,
        head: CallHead,
        message: Bytes,
    ) -> BoxFuture<'static, Reply> {
        let serve = method.serve;
        let path = method.operation().name;
        let (mut open, entered) = self.enter(method.measured.clone(), head);
        let this = Arc::clone(self);
        Box::pin(async move {
            let mut annotations = Annotations::default();
            let response = match entered {
                Ok(entered) => {
                    let buffers = Buffers::of(this.protocol, &entered.admitted, &entered.ticket);
                    let served = traced(
                        &mut open.trace,
                        pin!(this.serve_message(entered, &buffers, path, serve, message)),
                    )
                    .await;
                    if served.is_ok() {
                        annotations.cluster_id = this.cluster_id().cloned();
                    }
                    served
                        .unwrap_or_else(|refusal| Err((this.protocol.status)(refusal)))
                        .map(|response| (response, buffers))
                }
                Err(rejection) => Err((this.protocol.status)(rejection.into())),
            };
            annotations.leader = this.leader.get();
            let response = match response {
                Ok((Encoded::Whole(message), _))
                    if PREFIX_BYTES + message.len() <= Memory::UNCOUNTED_MAX =>
                {
                    open.close(Code::Ok);
                    Ok(Encoded::Whole(message))
                }
                Ok((Encoded::Whole(message), buffers)) => {
                    let frame = framed(&message)
                        .ok_or_else(|| Status::resource_exhausted("a response exceeds 4 GiB"));
                    let body = responses::body_of_parts(stream::iter([frame]));
                    Ok(Encoded::InParts(this.outgoing(open, buffers, body, None, None)))
                }
                Ok((Encoded::InParts(body), buffers)) => {
                    let buffers = buffers.paced(Some(&Pacing::InParts));
                    Ok(Encoded::InParts(this.outgoing(open, buffers, body, None, None)))
                }
                Err(status) => {
                    open.record_failure(&status);
                    Err(status)
                }
            };
            Reply { annotations, response }
        })
    }

    /// The outer error means that the service has not answered.
    async fn serve_message(
        &self,
        entered: Box<Entered>,
        buffers: &Buffers,
        path: &str,
        serve: ServeMessage,
        message: Bytes,
    ) -> Result<Result<Encoded, Status>, Refusal> {
        let api = self.api.as_ref().expect("only tests of gRPC calls have no node");
        let (call, mut ticket) = entered.authenticate(Some(api)).await?;
        let _held = ticket.receive(&call, buffers.count_message(path, &message)).await??;
        let is_rejection = |result: &Result<Encoded, Status>| {
            result.as_ref().is_err_and(|status| {
                matches!(status.code(), Code::Unavailable | Code::ResourceExhausted)
            })
        };
        ticket.run(serve(api, call, message), is_rejection).await
    }
}
