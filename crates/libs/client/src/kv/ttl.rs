//! Keys with a TTL. Each write opens a lease that is never renewed, and binds only its key to it.
//!
//! A later write replaces that binding, so the old lease cannot delete the new value.

use tokio_util::sync::CancellationToken;

use crate::{Error, Kv, Range, call::withdraw::DetachOnDrop, client::request_ids::to_proto};
use quorate_proto::{
    kv::v1::{PutRequest, PutResponse},
    session::v1::{CloseSessionRequest, DescribeRequest, OpenSessionRequest},
};
use quorate_types::Duration;

/// The label of these leases.
const OWNER: &str = "ttl of a key";

impl Kv {
    /// Writes one key, and deletes it after `ttl`: 1 s to 9,000,000,000 s, counted from this call.
    /// A change of the leader can delay the deletion. A later write of the key replaces the TTL, or
    /// removes it. The key is bound to a lease, which counts against the quota of sessions.
    ///
    /// Not cancel-safe: if dropped, the key may or may not be written, but never without its TTL.
    /// No lease is left without its key.
    ///
    /// # Errors
    /// As [`Kv::put`]; INVALID_ARGUMENT for a TTL out of range, or a request with a session, a
    /// lease or a `request_id`; NOT_FOUND if the TTL ended before the key was written.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), quorate_client::Error> {
    /// # let cluster = quorate::testing::Cluster::start(1).await;
    /// # let client = cluster.client();
    /// use std::time::Duration;
    ///
    /// use quorate_client::Put;
    ///
    /// client.kv().put_with_ttl(Put::new("cache/rates", "1.08"), Duration::from_secs(600)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn put_with_ttl(
        &self,
        request: impl Into<PutRequest>,
        ttl: Duration,
    ) -> Result<PutResponse, Error> {
        let request: PutRequest = request.into();
        let is_bound = request.session_id != 0 || request.lease_id != 0 || request.keep_session;
        if is_bound || !request.request_id.is_empty() {
            return Err(Error::invalid("a put with a TTL takes no session, lease or `request_id`"));
        }
        let lease_id = (quorate_runtime::seed() >> 1).max(1).cast_signed();
        let open = OpenSessionRequest {
            ttl: Some(to_proto(ttl, "ttl")?),
            owner: OWNER.to_owned(),
            lease_id,
            ..Default::default()
        };
        let kv = self.clone();
        let caller = CancellationToken::new();
        let _leaves_if_dropped = caller.clone().drop_guard();
        let write = async move { kv.put_with_lease(request, open, &caller).await };
        DetachOnDrop::new(write, Duration::MAX, |_| async {}).await
    }

    async fn put_with_lease(
        &self,
        request: PutRequest,
        open: OpenSessionRequest,
        caller: &CancellationToken,
    ) -> Result<PutResponse, Error> {
        let lease_id = open.lease_id;
        let sessions = self.client.sessions();
        let current = Range::key(request.key.clone());
        let (opened, before) = tokio::join!(sessions.open(open), self.range(current.keys_only()));
        opened?;
        // A late put could overwrite what the caller has written since.
        let written = if caller.is_cancelled() {
            Err(Error::invalid("the caller has left"))
        } else {
            self.put(PutRequest { lease_id, ..request }).await
        };
        let unused = match &written {
            // A caller that may not read the key leaves the old lease to expire.
            Ok(_) => before.ok().and_then(|before| Some(before.kvs.first()?.lease_id)),
            // The put may still arrive, and then needs its lease.
            Err(error) if error.outcome_unknown() => None,
            Err(_) => Some(lease_id),
        };
        if let Some(unused) = unused.filter(|id| *id != 0) {
            let _expires_otherwise = self.close_unused(unused).await;
        }
        written
    }

    /// Closes the lease of a TTL unless it has a key, so that repeated writes do not collect leases.
    async fn close_unused(&self, lease_id: i64) -> Result<(), Error> {
        let sessions = self.client.sessions();
        let found = sessions.describe(DescribeRequest { lease_id, ..Default::default() }).await?;
        if let Some(lease) =
            found.session.filter(|session| session.owner == OWNER && session.key_count == 0)
        {
            let close = CloseSessionRequest { session_id: lease.session_id, ..Default::default() };
            sessions.close(close).await?;
        }
        Ok(())
    }
}
