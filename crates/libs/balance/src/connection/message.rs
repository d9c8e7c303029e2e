//! Unary calls that a connection carries without an HTTP request of their own, such as in a batch.
//!
//! They count in their endpoint's statistics like any other call. Interceptors need a request, so a
//! connection with any takes no such call.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderName, HeaderValue};
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status, metadata::MetadataMap};

use crate::{BoxFuture, deadline_exceeded, load::Call};
use quorate_resilience::grpc::Outcome;

/// A unary call with an encoded request.
#[derive(Clone, Debug)]
pub struct MessageCall {
    /// The path of its method, as `/package.Service/Method`.
    pub path: &'static str,
    /// The request, without gRPC's prefix.
    pub request: Bytes,
    /// Its metadata, without the deadline and the credential.
    pub metadata: MetadataMap,
    /// The header with its credential. A connection that has one sets it.
    pub credential: Option<(HeaderName, HeaderValue)>,
    /// When it fails with DEADLINE_EXCEEDED.
    pub deadline: Option<Instant>,
    /// The size of the largest response that the caller accepts, in bytes.
    pub response_bytes_max: usize,
}

/// How a [`MessageCall`] has ended.
#[derive(Debug)]
pub enum MessageOutcome {
    /// The encoded response, and its metadata.
    Response(Bytes, Arc<MetadataMap>),
    /// The failure that the endpoint has sent.
    Status(Status),
    /// The call has left, but its stream broke or its deadline passed.
    Unknown(Status),
    /// The endpoint has not begun it, and never will. Send it as an HTTP request.
    NotBegun,
}

/// Waits for an outcome until the deadline, and reports it to the statistics.
pub(crate) async fn report(
    call: Call,
    outcome: BoxFuture<MessageOutcome>,
    deadline: Option<Instant>,
) -> MessageOutcome {
    let outcome = match deadline {
        None => outcome.await,
        Some(deadline) => match timeout_at(deadline, outcome).await {
            Ok(outcome) => outcome,
            // `call` counts its drop after the deadline as a timeout.
            Err(_) => return MessageOutcome::Unknown(deadline_exceeded()),
        },
    };
    match outcome {
        MessageOutcome::Response(..) => call.ended(Outcome::Status(Code::Ok)),
        MessageOutcome::Status(ref status) => call.ended(Outcome::Status(status.code())),
        MessageOutcome::NotBegun => call.ended(Outcome::NotSent),
        MessageOutcome::Unknown(status) => {
            return MessageOutcome::Unknown(Status::from_error(call.broke(status.into())));
        }
    }
    outcome
}
