//! Sends a unary call in a batch, so that the attacks on each RPC also take that way.

use bytes::Bytes;
use quorate::pb::batch::v1::{Call, ExchangeRequest, batch_service_client::BatchServiceClient};
use tonic::{
    Request, Status,
    metadata::{MetadataKey, MetadataMap},
    transport::Channel,
};

/// Returns the response with its metadata, or the status of the call or else of the stream.
pub(super) async fn send(
    channel: Channel,
    token: Option<&str>,
    method: String,
    request: Vec<u8>,
) -> Result<(Bytes, MetadataMap), Status> {
    let calls = vec![Call { method, request: request.into(), ..Call::default() }];
    let mut request = Request::new(tokio_stream::once(ExchangeRequest { calls }));
    if let Some(token) = token {
        let header = format!("Bearer {token}").trim_end().parse().expect("a token is ASCII");
        request.metadata_mut().insert("authorization", header);
    }
    let mut responses = BatchServiceClient::new(channel).exchange(request).await?.into_inner();
    let mut answers = Vec::new();
    while let Some(response) = responses.message().await? {
        answers.extend(response.answers);
    }
    let message = Vec::from_iter(answers.iter().flat_map(|answer| answer.response.iter().copied()));
    let last = answers.pop().expect("a stream that succeeds answers its call");
    let mut metadata = MetadataMap::new();
    for (key, value) in last.metadata.unwrap_or_default().entries {
        let key: MetadataKey<tonic::metadata::Ascii> = key.parse().expect("it was a header");
        metadata.insert(key, value.parse().expect("it was a header"));
    }
    if last.code == 0 {
        return Ok((message.into(), metadata));
    }
    Err(Status::with_details_and_metadata(last.code.into(), last.message, last.details, metadata))
}
