//! Grants etcd's leases in this cluster, and renews them until the import ends.
//!
//! It never closes a lease. One that exists already is from an earlier import, perhaps of another
//! prefix, and is used as it is.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::{task::JoinSet, time::sleep};
use tonic::Code;

use crate::cli::{
    Error,
    kv::import::{plan::Plan, source::CALLS_MAX},
    output::{duration, lease_id},
};
use quorate_client::{Client, Reason, SessionId, Sessions};
use quorate_proto::session::v1::{ListRequest, OpenSessionRequest};
use quorate_types::Duration;

/// A lease is renewed after a quarter of its TTL, but at least this often.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(3_600);

/// The leases of a plan in this cluster. Dropping this stops the renewals.
#[derive(Debug)]
pub(super) struct Leases {
    sessions: Sessions,
    /// The session of each lease that exists.
    known: BTreeMap<i64, SessionId>,
    renewals: JoinSet<()>,
}

impl Leases {
    /// Finds the leases of the plan that exist already. Fails if one has another TTL.
    pub(super) async fn find(client: &Client, plan: &Plan) -> Result<Self, Error> {
        let mut known = BTreeMap::new();
        let mut pages = client.pages(ListRequest::default());
        while let Some(page) = pages.next().await? {
            for session in page.sessions {
                let Some(lease) = plan.leases.get(&session.lease_id) else { continue };
                if session.ttl != Some(seconds(lease.ttl)) {
                    let id = lease_id(session.lease_id);
                    let ttl = duration(session.ttl.as_ref());
                    let what =
                        format!("lease {id} has a TTL of {ttl} here and of {}s in etcd", lease.ttl);
                    let error = Error::with_hint(what, "nothing was written; revoke one of them");
                    return Err(error.with_status(Code::FailedPrecondition));
                }
                known.insert(session.lease_id, SessionId::new(session.session_id));
            }
        }
        Ok(Self { sessions: client.sessions(), known, renewals: JoinSet::new() })
    }

    /// Grants the others, and starts to renew all of them.
    pub(super) async fn grant(&mut self, plan: &Plan) -> Result<(), Error> {
        let found = std::mem::take(&mut self.known);
        let sessions = &self.sessions;
        let mut granted = stream::iter(&plan.leases)
            .map(|(id, lease)| grant(sessions, *id, lease.ttl, found.get(id).copied()))
            .buffer_unordered(CALLS_MAX);
        while let Some((id, session)) = granted.try_next().await? {
            let ttl = Duration::from_secs(plan.leases[&id].ttl.unsigned_abs());
            let pause = RENEWAL_INTERVAL_MAX.min(ttl / 4);
            let sessions = sessions.clone();
            self.known.insert(id, session);
            self.renewals.spawn(async move {
                loop {
                    sleep(pause).await;
                    // `finish` reports a lease that has expired because of failed renewals.
                    let _ = sessions.keep_alive(session).await;
                }
            });
        }
        Ok(())
    }

    /// Renews all leases a last time, so that their holders have a whole TTL to move.
    pub(super) async fn finish(self) -> Result<(), Error> {
        stream::iter(self.known.values())
            .map(|session| self.sessions.keep_alive(*session))
            .buffer_unordered(CALLS_MAX)
            .try_for_each(|_| async { Ok(()) })
            .await
            .map_err(Error::Call)
    }
}

/// Returns the lease's id and its session. `found` may have expired since it was listed.
async fn grant(
    sessions: &Sessions,
    lease_id: i64,
    ttl: i64,
    found: Option<SessionId>,
) -> Result<(i64, SessionId), Error> {
    let request = OpenSessionRequest { ttl: Some(seconds(ttl)), lease_id, ..Default::default() };
    let opened = match (sessions.open(request.clone()).await, found) {
        (Err(error), Some(session)) if error.reason() == Some(Reason::LeaseExists) => {
            match sessions.keep_alive(session).await {
                Ok(_) => return Ok((lease_id, session)),
                Err(error) if error.code() == Code::NotFound => sessions.open(request).await?,
                Err(error) => return Err(error.into()),
            }
        }
        (opened, _) => opened?,
    };
    Ok((lease_id, SessionId::new(opened.session_id)))
}

const fn seconds(seconds: i64) -> prost_types::Duration {
    prost_types::Duration { seconds, nanos: 0 }
}
