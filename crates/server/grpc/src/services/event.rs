//! `quorate.event.v1.EventService`: event streams.

use futures_util::stream;
use tonic::{Request, Response, Status};

use super::translate::{Responses, parts, responses, service};
use quorate_proto::event::v1::{self as pb, event_service_server::EventService};

service! {
    EventService
    unary {}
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
