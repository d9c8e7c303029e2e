//! `quorate.event.v1.EventService`: event streams.

use futures_util::stream;
use tonic::{Request, Response, Status};

use super::translate::{Responses, parts, responses, service};
use quorate_proto::event::v1::{self as pb, event_service_server::EventService};

service! {
    EventService
    unary {
        append(pb::AppendRequest) => change,
        list_streams(pb::ListStreamsRequest) => read,
        describe_stream(pb::DescribeStreamRequest) => read,
        set_stream_limits(pb::SetStreamLimitsRequest) => change,
        set_prefix_limits(pb::SetPrefixLimitsRequest) => change,
        list_prefix_limits(pb::ListPrefixLimitsRequest) => read,
        trim_stream(pb::TrimStreamRequest) => change,
        delete_stream(pb::DeleteStreamRequest) => change,
        redact_event(pb::RedactEventRequest) => change,
        erase_stream(pb::EraseStreamRequest) => change,
        describe_erasure(pb::DescribeErasureRequest) => read,
    }
    watches {}

    // The bodies are written from stored bytes, so these types are only declared (see `streamed`).
    type ReadStream = Responses<pb::ReadResponse>;
    type SubscribeStream = Responses<pb::SubscribeResponse>;

    async fn read(
        &self,
        request: Request<pb::ReadRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let (call, request) = parts(request);
        Ok(responses(self.0.watch(request, call).await?).map(|_| stream::empty()))
    }

    async fn subscribe(
        &self,
        request: Request<pb::SubscribeRequest>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let (call, request) = parts(request);
        Ok(responses(self.0.watch(request, call).await?).map(|_| stream::empty()))
    }
}
