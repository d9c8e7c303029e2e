//! Leases: sessions that their clients name by a lease id. Their changes are those of sessions.
//!
//! A lease is reported as missing only on a current state, because its client then abandons it.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;
use tokio_stream::Stream;

use crate::{
    admission::{Memory, deadline::DEADLINE_DEFAULT},
    call::Call,
    node::Api,
    operation::Permission,
    read::large::{Ranges, RangesResponse},
};
use quorate_proto::{command::v1::Refusal, kv::v1::RangeRequest};
use quorate_replica::{streaming::Updates, to_refusal};
use quorate_runtime::boxed;
use quorate_state_machine::{
    EarlierWrites, EncodedSize, Error, Listing, ListingCost, RangeReader, Require, Requires,
    SessionInfo, View,
};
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

/// Requests the keys of a lease whose time is known. They count as one range.
struct LeaseKeys {
    lease_id: i64,
    session: SessionId,
    time: LeaseTime,
}

impl Requires for LeaseKeys {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        Permission::Credential.requires(require);
    }
}

impl Ranges for LeaseKeys {
    type Response = Option<LeaseTime>;

    async fn prepare(&self, _: &Api, _: &Call) -> Result<(), Refusal> {
        Ok(())
    }

    fn memory(&self) -> usize {
        size_of::<Self>()
    }

    fn respond(&self, view: &View, range: RangeReader<'_>) -> Result<Self::Response, Error> {
        // The request is a placeholder: `list` ignores it, and lists the keys of the lease.
        let keys = range(&RangeRequest::default(), None)?.kvs.into_iter().map(|kv| kv.key);
        let lease = view.lease(self.lease_id)?.filter(|lease| lease.session == self.session);
        Ok(lease.map(|_| LeaseTime { keys: keys.collect(), ..self.time }))
    }

    fn list(
        &self,
        view: &View,
        _: (&RangeRequest, Option<&EarlierWrites>),
        size: EncodedSize,
        check: &mut dyn FnMut(ListingCost) -> Result<(), Refusal>,
    ) -> Result<Listing, Error> {
        view.list_lease(self.session, size, check)
    }
}

impl Api {
    /// The caller's lease with this id, on a current state.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` or `NO_QUORUM`.
    pub async fn lease(&self, lease_id: i64, call: &Call) -> Result<Option<SessionInfo>, Refusal> {
        self.barrier(call.deadline).await?;
        self.read_as(call, &Permission::Credential, |view| find(view, lease_id)).await
    }

    /// The ids of the caller's leases.
    ///
    /// # Errors
    /// As [`Api::lease`]; `TOO_LARGE` if they need more memory than a connection gets.
    pub async fn lease_ids(&self, call: &Call) -> Result<Vec<i64>, Refusal> {
        self.barrier(call.deadline).await?;
        let memory = Memory::of(call);
        let read = move |view: &View| {
            let mut held = None;
            view.lease_ids(|bytes| memory.hold_read(&mut held, bytes)).map_err(to_refusal)
        };
        self.scan_as(call, &Permission::Credential, read).await
    }

    /// The remaining time of a lease; `None` if it does not exist. It does not renew the lease. With
    /// `key_size`, the response has the lease's keys.
    ///
    /// # Errors
    /// As [`Api::lease`] and [`Api::read_ranges`].
    pub async fn lease_time(
        self: &Arc<Self>,
        lease_id: i64,
        key_size: Option<EncodedSize>,
        call: Call,
    ) -> Result<RangesResponse<Option<LeaseTime>>, Refusal> {
        let Some(SessionInfo { session, ttl, .. }) = self.lease(lease_id, &call).await? else {
            return Ok(RangesResponse::Whole(None));
        };
        let left = self.unless_ended(self.node.time_left(session, call.deadline).await)?;
        match (left.map(|left| LeaseTime { left, ttl, keys: Vec::new() }), key_size) {
            (Some(time), Some(size)) => {
                boxed(self.read_ranges(LeaseKeys { lease_id, session, time }, call, size)).await
            }
            (time, _) => Ok(RangesResponse::Whole(time)),
        }
    }

    /// As [`Api::keep_alive`], for lease ids.
    pub fn keep_leases_alive(
        self: &Arc<Self>,
        lease_ids: impl Stream<Item = Result<i64, Refusal>> + Send + Unpin + 'static,
        call: Call,
    ) -> Updates<LeaseRenewal> {
        self.renew_each(lease_ids, call, renew)
    }
}

fn find(view: &View, lease_id: i64) -> Result<Option<SessionInfo>, Refusal> {
    view.lease(lease_id).map_err(to_refusal)
}

/// The session of a lease in this node's state, if the caller may renew it.
fn renewable(
    api: &Api,
    view: &View,
    call: &Call,
    lease_id: i64,
) -> Result<Option<SessionId>, Refusal> {
    // The caller's view lacks the leases of other users.
    let view = api.authorized_view(view.clone(), call, &Permission::Credential)?;
    let Some(lease) = find(&view, lease_id)? else { return Ok(None) };
    let may = view.may_renew(lease.session).map_err(to_refusal)?;
    Ok((may == Some(true)).then_some(lease.session))
}

async fn renew(api: Arc<Api>, call: Arc<Call>, lease_id: i64) -> Result<LeaseRenewal, Refusal> {
    let deadline = Some(Instant::now() + DEADLINE_DEFAULT);
    let mut is_current = false;
    loop {
        let revision = api.applied_revision();
        let session =
            api.node.read(deadline, |view| renewable(&api, view, &call, lease_id)).await?;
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
