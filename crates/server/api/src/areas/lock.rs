//! Locks: renewals, descriptions and watches.

use std::{pin::pin, sync::Arc};

use crate::{
    call::Call,
    node::{Api, Renewed, invalid, revision},
    read::Read,
    watch::Watch,
};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    lock::v1::{
        DescribeRequest, DescribeResponse, ListRequest, ListResponse, RenewRequest, RenewResponse,
        WatchRequest, WatchResponse,
    },
    refusal,
};
use quorate_replica::{
    streaming::{Changes, Update, Updates, follow_rows},
    to_refusal,
};
use quorate_state_machine::{self as machine, Keyspace, View};
use quorate_types::KeyRange;

impl Api {
    /// Renews the session of a lock's holder.
    ///
    /// # Errors
    /// `WRONG_FENCING_TOKEN` if the lock is not held with this token; `NO_QUORUM`.
    pub async fn renew_lock(
        &self,
        request: RenewRequest,
        call: Call,
    ) -> Result<RenewResponse, Refusal> {
        self.here_or_at_peer(&request, &call, pin!(self.renew_lock_here(&request, &call))).await
    }

    async fn renew_lock_here(
        &self,
        request: &RenewRequest,
        call: &Call,
    ) -> Result<RenewResponse, Refusal> {
        let RenewRequest { name, fencing_token } = request.clone();
        let lost = || {
            let message = format!(
                "lock {name:?} is not held with token {fencing_token}; stop the work that it protects"
            );
            let refusal = refusal(Reason::WrongFencingToken, message);
            refusal.with("lock", &name).with("fencing_token", fencing_token)
        };
        let session = |view: &View| view.lock_session(&name, fencing_token);
        let Renewed::For(ttl) = self.renew(call, request, session).await? else {
            return Err(lost());
        };
        let ttl = prost_types::Duration::try_from(ttl).ok();
        Ok(RenewResponse { name, fencing_token, ttl })
    }
}

impl Read for DescribeRequest {
    fn check(&self, _: &Call) -> Result<(), Refusal> {
        if self.name.is_empty() || self.name.contains('\0') {
            return Err(invalid("name is empty or contains a zero byte"));
        }
        Ok(())
    }

    fn run(&self, view: &View) -> Result<DescribeResponse, Refusal> {
        view.describe_lock(self).map_err(to_refusal)
    }
}

impl Read for ListRequest {
    fn run(&self, view: &View) -> Result<ListResponse, Refusal> {
        view.locks(self).map_err(to_refusal)
    }
}

impl Watch for WatchRequest {
    type Response = WatchResponse;

    async fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> Result<Updates<WatchResponse>, Refusal> {
        if self.name.is_empty() && !self.prefix {
            return Err(invalid("name is empty; to watch all locks, use an empty prefix"));
        }
        let range = if self.prefix {
            KeyRange::prefix(self.name.as_bytes())
        } else {
            machine::lock_rows(&self.name)
        };
        let revision = revision(&api.view(false, &call).await?, Keyspace::Locks)?;
        let changes = Changes::new(api.node.clone(), Keyspace::Locks, range);
        Ok(follow_rows(api.scope(call), changes, revision, watch_response))
    }
}

fn watch_response(update: Update<Changes>) -> WatchResponse {
    WatchResponse {
        events: update.items.iter().map(machine::lock_event).collect(),
        revision: update.read_position.whole().value(),
        caught_up: update.caught_up,
        fell_behind: update.fell_behind,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;
    use quorate_proto::{
        kv::v1::KeyValue,
        lock::v1::{Holder, Lock, lock_event},
    };
    use quorate_state_machine::{Change, ChangeKind, ChangePosition};
    use quorate_types::Revision;

    #[test]
    fn rows_are_reported_as_grants_and_releases() {
        let holder = Holder { fencing_token: 7, ..Default::default() };
        let lock = Lock { name: "jobs".to_owned(), holder: Some(holder), ..Default::default() };
        let change = |kind, revision, value| Change {
            keyspace: Keyspace::Locks,
            kind,
            kv: KeyValue {
                key: "jobs".into(),
                value,
                mod_revision: revision,
                ..Default::default()
            },
            sub: 0,
            replaced: Revision::ZERO,
            prev: None,
        };
        let update = Update {
            items: vec![
                change(ChangeKind::Put, 7, lock.encode_to_vec().into()),
                change(ChangeKind::Delete, 8, Default::default()),
            ],
            read_position: ChangePosition::after(Revision::new(9)),
            caught_up: false,
            fell_behind: false,
            fragment: false,
        };
        let response = watch_response(update);
        assert_eq!(response.revision, 9);
        assert_eq!(
            (response.events[0].kind(), response.events[0].revision),
            (lock_event::Kind::Granted, 7)
        );
        assert_eq!(response.events[0].lock, Some(lock));
        assert_eq!(response.events[1].kind(), lock_event::Kind::Freed);
        assert_eq!(response.events[1].revision, 8);
        let freed = response.events[1].lock.as_ref().unwrap();
        assert_eq!((freed.name.as_str(), freed.holder.is_some()), ("jobs", false));
    }
}
