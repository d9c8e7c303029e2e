//! Leases: sessions that their clients name by a lease id. Their changes are those of sessions.
//!
//! A lease is reported as missing only on a current state, because its client then abandons it.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;
use tokio_stream::Stream;

use crate::{admission::deadline::DEADLINE_DEFAULT, call::Call, node::Api, operation::Permission};
use quorate_proto::command::v1::Refusal;
use quorate_replica::{streaming::Updates, to_refusal};
use quorate_state_machine::{SessionInfo, View};
use quorate_types::{Duration, SessionId};

/// The response to one renewal of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRenewal {
    /// The lease.
    pub lease_id: i64,
    /// The lease's validity, counted from before the request; `None` if it has ended.
    pub ttl: Option<Duration>,
    /// A revision of keys from before the renewal.
    pub revision: u64,
}

/// The state of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseTime {
    /// The time until the lease expires.
    pub left: Duration,
    /// The lease's TTL.
    pub ttl: Duration,
    /// The lease's keys that the caller may read, if they were requested.
    pub keys: Vec<Bytes>,
}

impl Api {
    /// The caller's lease with this id, on a current state.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` or `NO_QUORUM`.
    pub async fn lease(&self, lease_id: i64, call: &Call) -> Result<Option<SessionInfo>, Refusal> {
        self.barrier(call.deadline).await?;
        self.node.read_intact(call.deadline, || find(&self.view_of_leases(call)?, lease_id)).await
    }

    /// The ids of the caller's leases.
    ///
    /// # Errors
    /// As [`Api::lease`]; `TOO_LARGE` if they are too many for a response.
    pub async fn lease_ids(&self, call: &Call) -> Result<Vec<i64>, Refusal> {
        self.barrier(call.deadline).await?;
        self.scan_as(call, &Permission::Credential, |view| view.lease_ids().map_err(to_refusal))
            .await
    }

    /// The remaining time of a lease; `None` if it does not exist. It does not renew the lease.
    ///
    /// # Errors
    /// As [`Api::lease`].
    pub async fn lease_time(
        &self,
        lease_id: i64,
        with_keys: bool,
        call: &Call,
    ) -> Result<Option<LeaseTime>, Refusal> {
        let Some(SessionInfo { session, ttl, .. }) = self.lease(lease_id, call).await? else {
            return Ok(None);
        };
        // The keys come first: if the lease still exists afterwards, it existed when they were read.
        let mut keys = Vec::new();
        if with_keys {
            let read = move |view: &View| view.lease_keys(session).map_err(to_refusal);
            keys = self.scan_as(call, &Permission::Credential, read).await?;
        }
        let left = self.unless_ended(self.node.time_left(session, call.deadline).await)?;
        Ok(left.map(|left| LeaseTime { left, ttl, keys }))
    }

    /// As [`Api::keep_alive`], for lease ids.
    pub fn keep_leases_alive(
        self: &Arc<Self>,
        lease_ids: impl Stream<Item = Result<i64, Refusal>> + Send + Unpin + 'static,
        call: Call,
    ) -> Updates<LeaseRenewal> {
        self.renew_each(lease_ids, call, renew)
    }

    /// This node's state, in which the leases of other users are missing.
    fn view_of_leases(&self, call: &Call) -> Result<View, Refusal> {
        self.authorized_view(self.node.view(), call, &Permission::Credential)
    }
}

fn find(view: &View, lease_id: i64) -> Result<Option<SessionInfo>, Refusal> {
    view.lease(lease_id).map_err(to_refusal)
}

/// The session of a lease in this node's state, if the caller may renew it.
fn renewable(api: &Api, call: &Call, lease_id: i64) -> Result<Option<SessionId>, Refusal> {
    let view = api.view_of_leases(call)?;
    let Some(lease) = find(&view, lease_id)? else { return Ok(None) };
    let may = view.may_renew(lease.session).map_err(to_refusal)?;
    Ok((may == Some(true)).then_some(lease.session))
}

async fn renew(api: Arc<Api>, call: Arc<Call>, lease_id: i64) -> Result<LeaseRenewal, Refusal> {
    let deadline = Some(Instant::now() + DEADLINE_DEFAULT);
    let mut is_current = false;
    loop {
        let revision = api.applied_revision();
        let session = api.node.read_intact(deadline, || renewable(&api, &call, lease_id)).await?;
        let ttl = match session {
            Some(session) => api.unless_ended(api.node.renew(session, deadline).await)?,
            None => None,
        };
        if ttl.is_some() || is_current {
            return Ok(LeaseRenewal { lease_id, ttl, revision });
        }
        // This node may not know the lease yet, or only an earlier one with the same id.
        api.barrier(deadline).await?;
        is_current = true;
    }
}
