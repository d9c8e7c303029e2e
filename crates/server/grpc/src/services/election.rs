//! `quorate.election.v1.ElectionService`: elections.

use futures_util::{TryStreamExt as _, stream};
use tonic::{Request, Response, Status, codegen::BoxStream};

use super::translate::{parts, service};
use quorate_proto::election::v1::{self as pb, election_service_server::ElectionService};

service! {
    ElectionService
    unary {
        campaign(pb::CampaignRequest) => campaign,
        renew(pb::RenewRequest) => renew_leadership,
        resign(pb::ResignRequest) => resign,
    }
    watches {}

    type ObserveStream = BoxStream<pb::ObserveResponse>;

    async fn observe(
        &self,
        request: Request<pb::ObserveRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let (call, request) = parts(request);
        let batches = self.0.watch(request, call).await?.map_err(Status::from);
        let states = batches.map_ok(|batch| stream::iter(batch.into_iter().map(Ok))).try_flatten();
        Ok(Response::new(Box::pin(states)))
    }
}
