//! `quorate.lock.v1.LockService`: locks with fencing tokens.

use tokio::time::Instant;
use tonic::{Request, Response, Status};

use crate::services::{
    call::{Context, Renewed, expect_result, invalid, revision, view_here},
    gate::Call,
    overload::leave,
};
use quorate_proto::{
    command::v1::{Reason, command::Op},
    lock::v1::{
        AcquireRequest, AcquireResponse, BreakRequest, BreakResponse, DescribeRequest,
        DescribeResponse, ListRequest, ListResponse, ReleaseRequest, ReleaseResponse, RenewRequest,
        RenewResponse, WatchRequest, WatchResponse, lock_service_server::LockService,
    },
    refusal,
    status::from_refusal,
};
use quorate_replica::{
    from_store_error,
    streaming::{Changes, Update, Updates, follow_rows},
};
use quorate_state_machine as machine;
use quorate_state_machine::{Keyspace, View};
use quorate_types::KeyRange;

/// The service on one node.
#[derive(Clone, Debug)]
pub(crate) struct Locks(pub(crate) Context);

#[tonic::async_trait]
impl LockService for Locks {
    async fn acquire(
        &self,
        mut request: Request<AcquireRequest>,
    ) -> Result<Response<AcquireResponse>, Status> {
        let mut call = Call::of(&mut request);
        let op = Op::Acquire(request.into_inner());
        machine::validate(&op).map_err(from_refusal)?;
        // A call that does not wait must not use a permit for waiting calls.
        let place = call.settle(machine::may_wait(&op))?;
        let allowed = call.deadline.map(|at| at.saturating_duration_since(Instant::now()));
        // If the caller leaves, this future is dropped and the node removes the waiter from the
        // queue.
        let response = self.0.change(op, &call).await;
        if let Some(place) = place {
            leave(place, response.as_ref().err().map(Status::code), allowed);
        }
        expect_result!(response?, Acquire)
    }

    async fn renew(
        &self,
        mut request: Request<RenewRequest>,
    ) -> Result<Response<RenewResponse>, Status> {
        let call = Call::of(&mut request);
        let RenewRequest { name, fencing_token } = request.into_inner();
        let lost = || {
            let sentence = format!(
                "lock {name:?} is not held with token {fencing_token}; stop the work that it protects"
            );
            let refusal = refusal(Reason::WrongFencingToken, sentence);
            from_refusal(refusal.with("lock", &name).with("fencing_token", fencing_token))
        };
        let session = |view: &View| view.lock_session(&name, fencing_token);
        let Renewed::For(ttl) = self.0.renew(&call, session).await? else { return Err(lost()) };
        let ttl = prost_types::Duration::try_from(ttl).ok();
        Ok(Response::new(RenewResponse { name, fencing_token, ttl }))
    }

    async fn release(
        &self,
        mut request: Request<ReleaseRequest>,
    ) -> Result<Response<ReleaseResponse>, Status> {
        let call = Call::of(&mut request);
        expect_result!(self.0.change(Op::Release(request.into_inner()), &call).await?, Release)
    }

    async fn r#break(
        &self,
        mut request: Request<BreakRequest>,
    ) -> Result<Response<BreakResponse>, Status> {
        let call = Call::of(&mut request);
        expect_result!(self.0.change(Op::BreakLock(request.into_inner()), &call).await?, BreakLock)
    }

    async fn describe(
        &self,
        mut request: Request<DescribeRequest>,
    ) -> Result<Response<DescribeResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        if request.name.is_empty() || request.name.contains('\0') {
            return Err(invalid("name is empty or contains a zero byte"));
        }
        let view = view_here!(self.0, &request, &call);
        let describe = move |view: &View| {
            view.describe_lock(&request).map_err(|error| from_store_error(&error))
        };
        Ok(Response::new(self.0.reads.run(view, describe).await?))
    }

    async fn list(
        &self,
        mut request: Request<ListRequest>,
    ) -> Result<Response<ListResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        let view = view_here!(self.0, &request, &call);
        Ok(Response::new(self.0.reads.run(view, move |view| list(view, &request)).await?))
    }

    type WatchStream = Updates<WatchResponse>;

    async fn watch(
        &self,
        mut request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        if request.name.is_empty() && !request.prefix {
            return Err(invalid("name is empty; to watch all locks, use an empty prefix"));
        }
        let range = if request.prefix {
            KeyRange::prefix(request.name.as_bytes())
        } else {
            machine::lock_rows(&request.name)
        };
        let revision = revision(&self.0.view(false, &call).await?, Keyspace::Locks)?;
        let changes = Changes::new(self.0.node.clone(), Keyspace::Locks, range);
        Ok(Response::new(follow_rows(self.0.terms(call), changes, revision, watch_response)))
    }
}

fn list(view: &View, request: &ListRequest) -> Result<ListResponse, Status> {
    view.locks(request).map_err(|error| from_store_error(&error))?.map_err(from_refusal)
}

fn watch_response(update: Update<Changes>) -> WatchResponse {
    WatchResponse {
        events: update.items.iter().map(machine::lock_event).collect(),
        revision: update.place.whole().value(),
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
    use quorate_state_machine::{Change, ChangeKind, ChangePlace};
    use quorate_types::Revision;

    #[test]
    fn rows_are_told_as_grants_and_releases() {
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
            place: ChangePlace::after(Revision::new(9)),
            caught_up: false,
            fell_behind: false,
            fragment: false,
        };
        let told = watch_response(update);
        assert_eq!(told.revision, 9);
        assert_eq!(
            (told.events[0].kind(), told.events[0].revision),
            (lock_event::Kind::Granted, 7)
        );
        assert_eq!(told.events[0].lock, Some(lock));
        assert_eq!(told.events[1].kind(), lock_event::Kind::Freed);
        assert_eq!(told.events[1].revision, 8);
        let freed = told.events[1].lock.as_ref().unwrap();
        assert_eq!((freed.name.as_str(), freed.holder.is_some()), ("jobs", false));
    }
}
