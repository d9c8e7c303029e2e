//! `etcdserverpb.Lease`: leases, which are sessions with an id that their client may choose.

use futures_util::TryStreamExt as _;
use tonic::{Request, Response, Status, Streaming};

use crate::{
    convert::{signed, unsigned},
    services::ranges::{listed_size, respond},
    status::{LEASE_NOT_FOUND, TTL_TOO_LARGE, status},
    translator::{Responses, Translator, broken, parts, streamed},
};
use quorate_etcd_proto::etcdserverpb::{self as pb, lease_server::Lease};
use quorate_proto::session::v1::{CloseSessionRequest, OpenSessionRequest};
use quorate_types::Duration;

/// A shorter TTL is raised to this many seconds, as in etcd with its default timeouts.
const TTL_MIN: i64 = 2;

/// The longest TTL, in seconds.
const TTL_MAX: i64 = 9_000_000_000;

#[tonic::async_trait]
impl Lease for Translator {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let (call, request) = parts(request);
        if request.ttl > TTL_MAX {
            return Err(TTL_TOO_LARGE.into());
        }
        let ttl = request.ttl.max(TTL_MIN);
        let id = match request.id {
            // The client leaves the id to the server, which draws a positive one.
            0 => signed(quorate_runtime::seed() >> 1).max(1),
            id => id,
        };
        let open = OpenSessionRequest {
            ttl: Duration::from_secs(unsigned(ttl)).try_into().ok(),
            lease_id: id,
            ..OpenSessionRequest::default()
        };
        let opened = self.api.change_retried(open, call).await.map_err(status)?;
        let header = self.header(opened.revision);
        Ok(Response::new(pb::LeaseGrantResponse { header, id, ttl, error: String::new() }))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let (call, request) = parts(request);
        if request.id == 0 {
            return Err(LEASE_NOT_FOUND.into());
        }
        let close = CloseSessionRequest { lease_id: request.id, ..CloseSessionRequest::default() };
        let closed = self.api.change_retried(close, call).await.map_err(status)?;
        Ok(Response::new(pb::LeaseRevokeResponse { header: self.header(closed.revision) }))
    }

    type LeaseKeepAliveStream = Responses<pb::LeaseKeepAliveResponse>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let (call, requests) = parts(request);
        let lease_ids = requests.map_ok(|request| request.id).map_err(broken);
        let translator = self.clone();
        let renewals = self.api.keep_leases_alive(lease_ids, call);
        let responses = renewals.map_ok(move |renewal| pb::LeaseKeepAliveResponse {
            header: translator.header(renewal.revision),
            id: renewal.lease_id,
            // At 0, the client gives its lease up.
            ttl: renewal.ttl.map_or(0, |ttl| signed(ttl.as_secs()).max(1)),
        });
        Ok(streamed(responses.map_err(status)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let (call, pb::LeaseTimeToLiveRequest { id, keys }) = parts(request);
        let lease =
            self.api.lease_time(id, keys.then_some(listed_size), call).await.map_err(status)?;
        let header = self.current_header();
        Ok(respond(lease, move |lease| match lease {
            Some(lease) => pb::LeaseTimeToLiveResponse {
                header,
                id,
                ttl: signed(lease.left.as_secs()),
                granted_ttl: signed(lease.ttl.as_secs()),
                keys: lease.keys,
            },
            // etcd reports a missing lease by a TTL of -1, not by an error.
            None => pb::LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() },
        }))
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let (call, _) = parts(request);
        let ids = self.api.lease_ids(&call).await.map_err(status)?;
        let leases = ids.into_iter().map(|id| pb::LeaseStatus { id }).collect();
        Ok(Response::new(pb::LeaseLeasesResponse { header: self.current_header(), leases }))
    }
}
