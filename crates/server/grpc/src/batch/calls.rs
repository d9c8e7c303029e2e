//! Translates a call of a batch into a unary request, and its response into answers.
//!
//! It only refuses what no batch may carry. The pipeline decides all else.

use std::{future::ready, mem::replace, sync::Arc};

use bytes::{Buf as _, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri};
use http_body_util::{BodyExt as _, Full};
use tonic::{Code, Status, body::Body};

use super::outbox::Outbox;
use quorate_api::{Class, Kind, Operation, Refusal};
use quorate_listener::{Requests, ResponseFuture};
use quorate_net::Caller;
use quorate_proto::{
    batch::v1::{Answer, Call},
    batching::{
        CREDENTIAL_KEYS, METADATA_BYTES_MAX, METADATA_ENTRIES_MAX, PREFIX_BYTES, allows_metadata,
        framed,
    },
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
    credential: Option<(HeaderName, HeaderValue)>,
    /// The stream's `quorate-` headers: the defaults of its calls, within their limits.
    defaults: Vec<(HeaderName, HeaderValue)>,
    /// The RPC of the last call, which is usually that of the next.
    last: Option<(&'static Operation, Uri)>,
}

impl Origin {
    /// The origin of a stream with these headers.
    pub(crate) fn new(requests: &Arc<Requests>, connection: &Caller, headers: &HeaderMap) -> Self {
        let entry = |key| Some((HeaderName::from_static(key), headers.get(key)?.clone()));
        let own = headers.iter().filter(|(key, _)| key.as_str().starts_with("quorate-"));
        // One entry too many is enough to have each call refused.
        let own = own.take(METADATA_ENTRIES_MAX + 1);
        Self {
            defaults: own.map(|(key, value)| (key.clone(), value.clone())).collect(),
            requests: Arc::clone(requests),
            connection: connection.clone(),
            credential: CREDENTIAL_KEYS.into_iter().find_map(entry),
            last: None,
        }
    }

    /// Has a call admitted. Its deadline counts from here.
    pub(super) fn begin(&mut self, call: &Call) -> ResponseFuture {
        match self.translate(call) {
            Ok((timeout, request)) => {
                self.requests.call_within(timeout, self.connection.clone(), request)
            }
            Err(status) => Box::pin(ready(Ok(status.into_http()))),
        }
    }

    fn translate(&mut self, call: &Call) -> Result<(Option<Duration>, Request<Body>), Status> {
        let timeout = call.timeout.map(Duration::try_from).transpose();
        let timeout = timeout.map_err(|_| invalid("`timeout` is negative".into()))?;
        // Copied, so that a slow call does not keep its whole batch in memory.
        let message = framed(&call.request).expect("a batch is far smaller");
        let mut request = Request::new(Body::new(Full::new(message)));
        *request.uri_mut() = self.uri_of(&call.method)?;
        let entries = || {
            let defaults =
                self.defaults.iter().map(|(key, value)| (key.as_str(), value.as_bytes()));
            let own = call.metadata.iter().map(|(key, value)| (key.as_str(), value.as_bytes()));
            defaults.filter(|(key, _)| !call.metadata.contains_key(*key)).chain(own)
        };
        if !allows_metadata(entries()) {
            return Err(wrong_metadata().into());
        }
        for (key, value) in entries() {
            let entry = HeaderName::try_from(key).ok().zip(HeaderValue::from_bytes(value).ok());
            let (key, value) = entry.ok_or_else(wrong_metadata)?;
            request.headers_mut().insert(key, value);
        }
        if let Some((key, value)) = self.credential.clone() {
            request.headers_mut().insert(key, value);
        }
        Ok((timeout, request))
    }

    fn uri_of(&mut self, path: &str) -> Result<Uri, Status> {
        if let Some((_, uri)) = self.last.as_ref().filter(|(last, _)| last.name == path) {
            return Ok(uri.clone());
        }
        let unknown = || Status::unimplemented("`method` is not the path of an RPC of this node");
        let operation = self.requests.operation(path).ok_or_else(unknown)?;
        // A renewal must never wait behind a batch.
        if !matches!(operation.kind, Kind::Read | Kind::Change)
            || operation.class == Class::Sessions
        {
            return Err(invalid(format!("a batch cannot carry {path}; call it by itself")).into());
        }
        Ok(self.last.insert((operation, Uri::from_static(operation.name))).1.clone())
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
pub(super) async fn answer(id: u64, response: ResponseFuture, outbox: &Outbox) {
    let Ok(response) = response.await;
    let (head, mut body) = response.into_parts();
    let mut data = Bytes::new();
    let mut prefix_bytes = PREFIX_BYTES;
    let mut failure = Status::from_header_map(&head.headers);
    while failure.is_none() {
        match body.frame().await.map(|frame| frame.map(|frame| frame.into_data())) {
            Some(Ok(Ok(mut next))) => {
                let skipped = prefix_bytes.min(next.len());
                next.advance(skipped);
                prefix_bytes -= skipped;
                // One frame is held back, so that the last one goes out with the final answer.
                let part = replace(&mut data, next);
                if !part.is_empty() {
                    outbox.add_part(id, part).await;
                }
            }
            Some(Ok(Err(frame))) => {
                let trailers = frame.into_trailers().unwrap_or_default();
                if code_in(&trailers) == Some(Code::Ok) {
                    let answer = Answer { id, response: data, ..Answer::default() };
                    return outbox.add(answer, head.headers);
                }
                failure = Status::from_header_map(&trailers);
            }
            Some(Err(status)) => failure = Some(status),
            None => break,
        }
    }
    let status = failure.unwrap_or_else(|| Status::internal("the response has no status"));
    let answer = Answer {
        id,
        code: status.code().into(),
        message: status.message().to_owned(),
        details: Bytes::copy_from_slice(status.details()),
        ..Answer::default()
    };
    let mut headers = head.headers;
    headers.extend(status.metadata().clone().into_headers());
    outbox.add(answer, headers);
}
