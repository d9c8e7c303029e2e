//! `quorate.group.v1.GroupService`: consumer groups.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use tokio::{
    select,
    time::{Instant, sleep_until},
};
use tonic::{Request, Response, Status};

use crate::services::{
    call::{Context, answer, expect_result, view_here},
    gate::Call,
    overload::leave,
};
use quorate_proto::{
    command::v1::{Deliveries, command::Op, outcome},
    group::v1::{
        CreateRequest, CreateResponse, DeleteRequest, DeleteResponse, Delivery, ExtendRequest,
        ExtendResponse, FetchRequest, FetchResponse, ListParkedRequest, ListParkedResponse,
        ListRequest, ListResponse, SettleParkedRequest, SettleParkedResponse, SettleRequest,
        SettleResponse, group_service_server::GroupService,
    },
    status::from_refusal,
};
use quorate_replica::{Needs, from_store_error};
use quorate_state_machine as machine;
use quorate_state_machine::{Seen, Supply, View};
use quorate_types::{Duration, LogIndex};

/// The service on one node.
#[derive(Clone, Debug)]
pub(crate) struct Groups {
    context: Context,
    turns: Arc<Turns>,
}

/// One lock for each group with waiting fetches. They look for events one after the other, so that an
/// event leads to one command of this node and not to one for each consumer.
#[derive(Debug, Default)]
struct Turns(Mutex<BTreeMap<String, Weak<Turn>>>);

type Turn = tokio::sync::Mutex<Looked>;

/// What the fetches of this node found when they last looked for events of a group.
#[derive(Debug, Default)]
struct Looked {
    seen: Seen,
    /// There was nothing for any consumer at this index of the log.
    nothing_at: Option<LogIndex>,
}

impl Turns {
    fn of(&self, group: &str) -> Arc<Turn> {
        // It is only changed by whole steps.
        let mut turns = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(turn) = turns.get(group).and_then(Weak::upgrade) {
            return turn;
        }
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = Arc::default();
        turns.insert(group.to_owned(), Arc::downgrade(&turn));
        turn
    }
}

impl Groups {
    pub(crate) fn new(context: Context) -> Self {
        Self { context, turns: Arc::default() }
    }

    /// Gives events to a consumer as soon as there are some, but not later than `until`.
    async fn deliver(
        &self,
        request: FetchRequest,
        until: Instant,
        call: &Call,
    ) -> Result<Vec<Delivery>, Status> {
        // Later checks read this node's state, which then has the group if it was created before.
        self.context.barrier(call.deadline).await?;
        let turn = self.turns.of(&request.group);
        let mut head = self.context.node.feed().subscribe();
        let mut outage = core::pin::pin!(self.context.node.outages().wait(Needs::CurrentState));
        loop {
            head.borrow_and_update();
            let deliveries = self.try_deliver(&request, &mut *turn.lock().await, call).await?;
            if !deliveries.is_empty() {
                return Ok(deliveries);
            }
            // From here on, the duration of the call is no sign of a slow node.
            quorate_metrics::note(|trace| trace.waited = true);
            let changed = async {
                if head.changed().await.is_err() {
                    core::future::pending::<()>().await;
                }
            };
            select! {
                biased;
                () = sleep_until(until) => return Ok(Vec::new()),
                () = self.context.drain.cancelled() => return Ok(Vec::new()),
                refusal = &mut outage => return Err(from_refusal(refusal)),
                () = changed => {}
            }
        }
    }

    /// Proposes a fetch as long as this node's state shows that there are events for the consumer.
    async fn try_deliver(
        &self,
        request: &FetchRequest,
        last: &mut Looked,
        call: &Call,
    ) -> Result<Vec<Delivery>, Status> {
        loop {
            // The view may be newer, never older.
            let index = self.context.node.feed().head().index;
            if last.nothing_at.is_some_and(|at| at >= index) {
                return Ok(Vec::new());
            }
            let FetchRequest { group, consumer, .. } = request.clone();
            let mut seen = last.seen;
            // It may have to pass over many events.
            let mut look = move |view: &View| {
                let supply = answer(view.supply(&group, &consumer, &mut seen))?;
                Ok((supply, seen))
            };
            let view = self.context.node.view();
            let supply;
            (supply, last.seen) = if last.seen.is_new() {
                self.context.reads.run(view, look).await?
            } else {
                look(&view)?
            };
            match supply {
                Supply::Events => {}
                Supply::Taken => return Ok(Vec::new()),
                Supply::Nothing => {
                    last.nothing_at = Some(index);
                    return Ok(Vec::new());
                }
            }
            let result = self.context.change(Op::Fetch(request.clone()), call).await?;
            let outcome::Result::Fetch(given) = result else {
                return Err(Status::internal("the state machine returned another result"));
            };
            if !given.deliveries.is_empty() {
                return self.contents(given).await;
            }
        }
    }

    async fn contents(&self, given: Deliveries) -> Result<Vec<Delivery>, Status> {
        let read =
            move |view: &View| view.deliveries(&given).map_err(|error| from_store_error(&error));
        self.context.reads.run(self.context.node.view(), read).await
    }
}

#[tonic::async_trait]
impl GroupService for Groups {
    async fn create(
        &self,
        mut request: Request<CreateRequest>,
    ) -> Result<Response<CreateResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::CreateGroup(request.into_inner());
        expect_result!(self.context.change(op, &call).await?, CreateGroup)
    }

    async fn delete(
        &self,
        mut request: Request<DeleteRequest>,
    ) -> Result<Response<DeleteResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::DeleteGroup(request.into_inner());
        expect_result!(self.context.change(op, &call).await?, DeleteGroup)
    }

    async fn list(
        &self,
        mut request: Request<ListRequest>,
    ) -> Result<Response<ListResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        let view = view_here!(self.context, &request, &call);
        let list =
            move |view: &View| view.groups(&request).map_err(|error| from_store_error(&error));
        Ok(Response::new(self.context.reads.run(view, list).await?))
    }

    async fn fetch(
        &self,
        mut request: Request<FetchRequest>,
    ) -> Result<Response<FetchResponse>, Status> {
        let mut call = Call::of(&mut request);
        let request = request.into_inner();
        machine::validate(&Op::Fetch(request.clone())).map_err(from_refusal)?;
        let wait = request.wait.and_then(|wait| Duration::try_from(wait).ok()).unwrap_or_default();
        // A call that does not wait must not use a permit for waiting calls.
        let place = call.settle(!wait.is_zero())?;
        let allowed = call.deadline.map(|at| at.saturating_duration_since(Instant::now()));
        let now = Instant::now();
        let until = now.checked_add(wait).or(call.deadline).unwrap_or(now);
        let deliveries = self.deliver(request, until, &call).await;
        if let Some(place) = place {
            leave(place, deliveries.as_ref().err().map(Status::code), allowed);
        }
        Ok(Response::new(FetchResponse { deliveries: deliveries? }))
    }

    async fn settle(
        &self,
        mut request: Request<SettleRequest>,
    ) -> Result<Response<SettleResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::Settle(request.into_inner());
        expect_result!(self.context.change(op, &call).await?, Settle)
    }

    async fn extend(
        &self,
        mut request: Request<ExtendRequest>,
    ) -> Result<Response<ExtendResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::Extend(request.into_inner());
        expect_result!(self.context.change(op, &call).await?, Extend)
    }

    async fn list_parked(
        &self,
        mut request: Request<ListParkedRequest>,
    ) -> Result<Response<ListParkedResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        let view = view_here!(self.context, &request, &call);
        let list = move |view: &View| answer(view.parked(&request));
        Ok(Response::new(self.context.reads.run(view, list).await?))
    }

    async fn settle_parked(
        &self,
        mut request: Request<SettleParkedRequest>,
    ) -> Result<Response<SettleParkedResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::SettleParked(request.into_inner());
        expect_result!(self.context.change(op, &call).await?, SettleParked)
    }
}
