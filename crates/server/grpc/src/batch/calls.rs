//! Passes a call of a batch to the entry of all calls, and turns its reply into answers.
//!
//! It only refuses what no batch may carry. The entry decides all else.

use std::{future::ready, mem::replace, sync::Arc};

use bytes::{Buf as _, Bytes};
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::BodyExt as _;
use tonic::{Code, Status, body::Body};

use super::outbox::Outbox;
use crate::services::handler;
use quorate_api::{Class, Principal, Refusal};
use quorate_listener::{
    Annotations, CallHead, CallOptions, Encoded, MessageMethod, Reply, Requests,
};
use quorate_net::Caller;
use quorate_proto::{
    batch::v1::{Answer, Call},
    batching::{METADATA_BYTES_MAX, METADATA_ENTRIES_MAX, PREFIX_BYTES, allows_metadata},
    command::v1::Reason,
    refusal,
};
use quorate_resilience::grpc::code_in;
use quorate_types::Duration;

/// What the calls of a stream have in common.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    requests: Arc<Requests>,
    pub(super) connection: Caller,
    /// The stream's credential. Each call is authenticated with it again.
    principal: Principal,
    /// The stream's `quorate-` headers: the defaults of its calls, within their limits.
    defaults: Vec<(HeaderName, HeaderValue)>,
    /// The RPC of the last call, which is usually that of the next.
    last: Option<MessageMethod>,
}

impl Origin {
    /// The origin of a stream with these headers.
    pub(crate) fn new(requests: &Arc<Requests>, connection: &Caller, headers: &HeaderMap) -> Self {
        let own = headers.iter().filter(|(key, _)| key.as_str().starts_with("quorate-"));
        // One entry too many is enough to have each call refused.
        let own = own.take(METADATA_ENTRIES_MAX + 1);
        Self {
            defaults: own.map(|(key, value)| (key.clone(), value.clone())).collect(),
            requests: Arc::clone(requests),
            connection: connection.clone(),
            principal: requests.principal(headers, connection),
            last: None,
        }
    }

    /// Has a call admitted. Its deadline counts from here.
    pub(super) fn begin(&mut self, call: &Call) -> BoxFuture<'static, Reply> {
        self.enter(call).unwrap_or_else(|status| {
            Box::pin(ready(Reply { annotations: Annotations::default(), response: Err(status) }))
        })
    }

    fn enter(&mut self, call: &Call) -> Result<BoxFuture<'static, Reply>, Status> {
        let timeout = call.timeout.map(Duration::try_from).transpose();
        let timeout = timeout.map_err(|_| invalid("`timeout` is negative".into()))?;
        let method = match self.last.take() {
            Some(last) if last.operation().name == call.method => last,
            _ => self.method(&call.method)?,
        };
        let head = CallHead {
            principal: self.principal.clone(),
            connection: self.connection.clone(),
            timeout,
            options: self.options(call)?,
        };
        // Copied, so that a slow call does not keep its whole batch in memory.
        let message = Bytes::copy_from_slice(&call.request);
        Ok(self.requests.call_message(self.last.insert(method), head, message))
    }

    fn method(&self, path: &str) -> Result<MessageMethod, Status> {
        let unknown = || Status::unimplemented("`method` is not the path of an RPC of this node");
        let operation = self.requests.operation(path).ok_or_else(unknown)?;
        match handler(path).and_then(|serve| self.requests.message_method(path, serve)) {
            // A renewal must never wait behind a batch.
            Some(method) if operation.class != Class::Sessions => Ok(method),
            _ => Err(invalid(format!("a batch cannot carry {path}; call it by itself")).into()),
        }
    }

    fn options(&self, call: &Call) -> Result<CallOptions, Refusal> {
        let defaults = self.defaults.iter().map(|(key, value)| (key.as_str(), value.as_bytes()));
        let own = call.metadata.iter().map(|(key, value)| (key.as_str(), value.as_bytes()));
        let entries = defaults.filter(|(key, _)| !call.metadata.contains_key(*key)).chain(own);
        if !allows_metadata(entries.clone()) {
            return Err(wrong_metadata());
        }
        let mut options = CallOptions::default();
        for (key, value) in entries {
            // A key is valid if it could be that of a header, which also ignores its case.
            options.set(HeaderName::try_from(key).map_err(|_| wrong_metadata())?.as_str(), value);
        }
        Ok(options)
    }
}

fn invalid(message: String) -> Refusal {
    refusal(Reason::InvalidArgument, message)
}

fn wrong_metadata() -> Refusal {
    invalid(format!(
        "`metadata` may have `traceparent` and keys that start with `quorate-`, in up to \
         {METADATA_ENTRIES_MAX} entries with {METADATA_BYTES_MAX} bytes of ASCII; send a \
         credential with the stream"
    ))
}

/// Runs a call, and adds its answers to the outbox.
pub(super) async fn answer(id: u64, reply: BoxFuture<'static, Reply>, outbox: &Outbox) {
    let Reply { annotations, response } = reply.await;
    let last_part = match response {
        Ok(Encoded::Whole(message)) => Ok(message),
        // Boxed, so that the future of a small call stays small.
        Ok(Encoded::InParts(body)) => Box::pin(send_parts(id, body, outbox)).await,
        Err(status) => Err(status),
    };
    match last_part {
        Ok(response) => outbox.add(Answer { id, response, ..Answer::default() }, annotations, None),
        Err(status) => {
            let answer = Answer {
                id,
                code: status.code().into(),
                message: status.message().to_owned(),
                details: Bytes::copy_from_slice(status.details()),
                ..Answer::default()
            };
            outbox.add(answer, annotations, Some(status.metadata().clone().into_headers()));
        }
    }
}

/// Adds the parts of a large response to the outbox, except the last one, which goes out with the final answer.
async fn send_parts(id: u64, mut body: Body, outbox: &Outbox) -> Result<Bytes, Status> {
    let mut last = Bytes::new();
    let mut prefix_bytes = PREFIX_BYTES;
    while let Some(frame) = body.frame().await {
        let mut next = match frame?.into_data() {
            Ok(next) => next,
            Err(frame) => {
                let trailers = frame.into_trailers().unwrap_or_default();
                if code_in(&trailers) == Some(Code::Ok) {
                    return Ok(last);
                }
                return Err(Status::from_header_map(&trailers).unwrap_or_else(no_status));
            }
        };
        let skipped = prefix_bytes.min(next.len());
        next.advance(skipped);
        prefix_bytes -= skipped;
        let part = replace(&mut last, next);
        if !part.is_empty() {
            outbox.add_part(id, part).await;
        }
    }
    Err(no_status())
}

fn no_status() -> Status {
    Status::internal("the response has no status")
}
