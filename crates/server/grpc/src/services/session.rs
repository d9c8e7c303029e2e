//! `quorate.session.v1.SessionService`: sessions and their renewals.

use futures_util::TryStreamExt as _;
use tonic::{Request, Response, Status, Streaming};

use super::translate::{Responses, broken, parts, responses, service};
use quorate_proto::session::v1::{self as pb, session_service_server::SessionService};

service! {
    SessionService
    unary {
        describe(pb::DescribeRequest) => describe_session,
    }
    watches {}

    type KeepAliveStream = Responses<pb::KeepAliveResponse>;

    async fn keep_alive(
        &self,
        request: Request<Streaming<pb::KeepAliveRequest>>,
    ) -> Result<Response<Self::KeepAliveStream>, Status> {
        let (call, requests) = parts(request);
        Ok(responses(self.0.keep_alive(requests.map_err(broken), call)))
    }
}
