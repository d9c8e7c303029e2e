//! `quorate.election.v1.ElectionService`: elections, as calls on their locks.

use futures_util::{TryStreamExt as _, stream};
use tonic::{Request, Response, Status, codegen::BoxStream};

use crate::services::{
    call::{Context, expect_result, view_here},
    gate::Call,
    lock::Locks,
};
use quorate_proto::{
    command::v1::command::Op,
    election::v1::{
        CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ObserveRequest,
        ObserveResponse, ProclaimRequest, ProclaimResponse, RenewRequest, RenewResponse,
        ResignRequest, ResignResponse, election_service_server::ElectionService,
    },
    election_lock,
    lock::v1::{self as lock, lock_service_server::LockService as _},
    status::from_refusal,
};
use quorate_replica::{
    from_store_error,
    streaming::{Changes, Update, follow},
};
use quorate_state_machine::{Change, Keyspace, check_election, leader_of, lock_event, lock_rows};
use quorate_types::Revision;

/// The service on one node.
#[derive(Clone, Debug)]
pub(crate) struct Elections(pub(crate) Context);

impl Elections {
    fn locks(&self) -> Locks {
        Locks(self.0.clone())
    }
}

fn lock_of(election: &str) -> Result<String, Status> {
    check_election(election).map_err(from_refusal)?;
    Ok(election_lock(election))
}

#[tonic::async_trait]
impl ElectionService for Elections {
    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let name = lock_of(&request.get_ref().name)?;
        let request = request.map(|campaign| lock::AcquireRequest {
            name,
            value: campaign.value,
            ttl: campaign.ttl,
            wait: campaign.wait,
            session_id: campaign.session_id,
            owner: campaign.owner,
            lock_delay: campaign.lock_delay,
            request_id: campaign.request_id,
            ..Default::default()
        });
        Ok(self.locks().acquire(request).await?.map(|grant| CampaignResponse {
            fencing_token: grant.fencing_token,
            session_id: grant.session_id,
            ttl: grant.ttl,
            lock: grant.name,
        }))
    }

    async fn renew(
        &self,
        request: Request<RenewRequest>,
    ) -> Result<Response<RenewResponse>, Status> {
        let name = lock_of(&request.get_ref().name)?;
        let request =
            request.map(|renew| lock::RenewRequest { name, fencing_token: renew.fencing_token });
        Ok(self.locks().renew(request).await?.map(|renewed| RenewResponse { ttl: renewed.ttl }))
    }

    async fn proclaim(
        &self,
        mut request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let call = Call::of(&mut request);
        expect_result!(self.0.change(Op::Proclaim(request.into_inner()), &call).await?, Proclaim)
    }

    async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        let name = lock_of(&request.get_ref().name)?;
        let request = request.map(|ResignRequest { fencing_token, request_id, .. }| {
            lock::ReleaseRequest { name, fencing_token, request_id }
        });
        let released = self.locks().release(request).await?;
        Ok(released.map(|released| ResignResponse { revision: released.revision }))
    }

    async fn leader(
        &self,
        mut request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        check_election(&request.name).map_err(from_refusal)?;
        let view = view_here!(self.0, &request, &call);
        view.leader(&request.name).map(Response::new).map_err(|error| from_store_error(&error))
    }

    type ObserveStream = BoxStream<ObserveResponse>;

    async fn observe(
        &self,
        mut request: Request<ObserveRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let call = Call::of(&mut request);
        let name = request.into_inner().name;
        let rows = lock_rows(&lock_of(&name)?);
        let now = self.0.view(false, &call).await?.leader(&name);
        let LeaderResponse { leader, revision } = now.map_err(|error| from_store_error(&error))?;
        let changes = Changes::new(self.0.node.clone(), Keyspace::Locks, rows);
        let batches = follow(
            self.0.terms(call),
            vec![vec![ObserveResponse { leader, revision }]],
            changes.caught_up(Revision::new(revision)),
            |update: Update<Changes>| update.items.iter().map(state_after).collect(),
        );
        let states = batches.map_ok(|batch| stream::iter(batch.into_iter().map(Ok))).try_flatten();
        Ok(Response::new(Box::pin(states)))
    }
}

fn state_after(change: &Change) -> ObserveResponse {
    let event = lock_event(change);
    ObserveResponse { leader: event.lock.and_then(leader_of), revision: event.revision }
}
