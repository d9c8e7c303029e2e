//! Elections, as calls on their locks.

use std::sync::Arc;

use crate::{call::Call, node::Api, read::Read, watch::Watch};
use quorate_proto::{
    command::v1::Refusal,
    election::v1::{
        CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ObserveRequest,
        ObserveResponse, RenewRequest, RenewResponse, ResignRequest, ResignResponse,
    },
    election_lock,
    lock::v1 as lock,
};
use quorate_replica::{
    streaming::{Changes, Update, Updates, follow},
    to_refusal,
};
use quorate_state_machine::{
    Change, Keyspace, View, check_election, leader_of, lock_event, lock_rows,
};
use quorate_types::Revision;

fn lock_of(election: &str) -> Result<String, Refusal> {
    check_election(election)?;
    Ok(election_lock(election))
}

impl Api {
    /// Acquires the lock of an election.
    ///
    /// # Errors
    /// As [`Api::execute`].
    pub async fn campaign(
        &self,
        request: CampaignRequest,
        call: Call,
    ) -> Result<CampaignResponse, Refusal> {
        let acquire = lock::AcquireRequest {
            name: lock_of(&request.name)?,
            value: request.value,
            ttl: request.ttl,
            wait: request.wait,
            session_id: request.session_id,
            owner: request.owner,
            lock_delay: request.lock_delay,
            request_id: request.request_id,
            keep_place: request.keep_place,
            ..Default::default()
        };
        let grant = self.change(acquire, call).await?;
        Ok(CampaignResponse {
            fencing_token: grant.fencing_token,
            session_id: grant.session_id,
            ttl: grant.ttl,
            lock: grant.name,
        })
    }

    /// Renews the lock of an election.
    ///
    /// # Errors
    /// As [`Api::renew_lock`].
    pub async fn renew_leadership(
        &self,
        request: RenewRequest,
        call: Call,
    ) -> Result<RenewResponse, Refusal> {
        let renew = lock::RenewRequest {
            name: lock_of(&request.name)?,
            fencing_token: request.fencing_token,
        };
        Ok(RenewResponse { ttl: self.renew_lock(renew, call).await?.ttl })
    }

    /// Releases the lock of an election.
    ///
    /// # Errors
    /// As [`Api::execute`].
    pub async fn resign(
        &self,
        request: ResignRequest,
        call: Call,
    ) -> Result<ResignResponse, Refusal> {
        let release = lock::ReleaseRequest {
            name: lock_of(&request.name)?,
            fencing_token: request.fencing_token,
            request_id: request.request_id,
            acquire_request_id: request.campaign_request_id,
        };
        Ok(ResignResponse { revision: self.change(release, call).await?.revision })
    }
}

impl Read for LeaderRequest {
    fn check(&self, _: &Call) -> Result<(), Refusal> {
        check_election(&self.name)
    }

    fn is_short(&self) -> bool {
        true
    }

    fn run(&self, view: &View) -> Result<LeaderResponse, Refusal> {
        view.leader(&self.name).map_err(to_refusal)
    }
}

impl Watch for ObserveRequest {
    type Response = Vec<ObserveResponse>;

    async fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> Result<Updates<Vec<ObserveResponse>>, Refusal> {
        let rows = lock_rows(&lock_of(&self.name)?);
        let LeaderResponse { leader, revision } =
            api.view(false, &call).await?.leader(&self.name).map_err(to_refusal)?;
        let changes = Changes::new(api.node.clone(), Keyspace::Locks, rows);
        Ok(follow(
            api.scope(call),
            vec![vec![ObserveResponse { leader, revision }]],
            changes.caught_up(Revision::new(revision)),
            |update: Update<Changes>| update.items.iter().map(state_after).collect(),
        ))
    }
}

fn state_after(change: &Change) -> ObserveResponse {
    let event = lock_event(change);
    ObserveResponse { leader: event.lock.and_then(leader_of), revision: event.revision }
}
