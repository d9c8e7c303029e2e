//! Unpacks `BatchService/Exchange`, so that each call of a batch is recorded and can be hit like a unary one.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use prost::Message as _;
use tokio::time::timeout;
use tonic::{
    Request, Status, Streaming,
    metadata::{AsciiMetadataKey, KeyAndValueRef, MetadataMap},
};

use crate::rpc::{self, Messages};
use quorate_proto::batch::v1::{Answer, Call, ExchangeRequest, ExchangeResponse, Metadata};

pub(super) const PATH: &str = "/quorate.batch.v1.BatchService/Exchange";

/// The time limit of a call without one, as in a node.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

/// The most calls of a stream that are in flight.
const CALLS_MAX: usize = 4_096;

/// The most bytes of a response in one answer.
const PART_BYTES_MAX: usize = 64 << 10;

/// The responses of a stream whose calls `forward` serves.
pub(super) fn exchange(
    requests: Streaming<Bytes>,
    forward: impl Fn(String, Request<Bytes>) -> BoxFuture<'static, rpc::Answer> + Send + 'static,
) -> Messages {
    let calls = requests.and_then(async |bytes| {
        let request = ExchangeRequest::decode(bytes)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(stream::iter(request.calls).map(Ok::<_, Status>))
    });
    let answers = calls.try_flatten().map_ok(move |call| {
        let limit = call.timeout.and_then(|limit| limit.try_into().ok()).unwrap_or(TIMEOUT_DEFAULT);
        let answer = timeout(limit, forward(call.method.clone(), unary_request(&call, limit)));
        answer.map(move |answer| {
            let answer =
                answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")));
            Ok(stream::iter(parts(call.id, answer)).map(Ok))
        })
    });
    let responses = answers.try_buffer_unordered(CALLS_MAX).try_flatten();
    let responses =
        responses.map_ok(|answer| ExchangeResponse { answers: vec![answer], closed: false });
    let last = ExchangeResponse { answers: Vec::new(), closed: true };
    responses
        .chain(stream::iter([Ok(last)]))
        .map_ok(|response| response.encode_to_vec().into())
        .boxed()
}

fn unary_request(call: &Call, limit: Duration) -> Request<Bytes> {
    let mut request = Request::new(call.request.clone());
    request.set_timeout(limit);
    for (key, value) in &call.metadata {
        if let (Ok(key), Ok(value)) = (key.parse::<AsciiMetadataKey>(), value.parse()) {
            request.metadata_mut().insert(key, value);
        }
    }
    request
}

fn parts(id: u64, answer: rpc::Answer) -> Vec<Answer> {
    let (metadata, mut rest, _) = match answer {
        Ok(response) => response.into_parts(),
        Err(status) => {
            return vec![Answer {
                id,
                code: status.code().into(),
                message: status.message().to_owned(),
                details: Bytes::copy_from_slice(status.details()),
                metadata: Some(entries(status.metadata())),
                ..Answer::default()
            }];
        }
    };
    let mut parts = Vec::new();
    while rest.len() > PART_BYTES_MAX {
        parts.push(Answer {
            id,
            response: rest.split_to(PART_BYTES_MAX),
            more: true,
            ..Answer::default()
        });
    }
    parts.push(Answer {
        id,
        response: rest,
        metadata: Some(entries(&metadata)),
        ..Answer::default()
    });
    parts
}

fn entries(metadata: &MetadataMap) -> Metadata {
    let entries = metadata.iter().filter_map(|entry| match entry {
        KeyAndValueRef::Ascii(key, value) if key.as_str().starts_with("quorate-") => {
            Some((key.to_string(), value.to_str().ok()?.to_owned()))
        }
        _ => None,
    });
    Metadata { entries: entries.collect() }
}
