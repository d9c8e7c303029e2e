//! Consumer groups: fetches that wait for events, and lists.

use tokio::{
    select,
    time::{Instant, sleep_until},
};

use crate::{call::Call, limits::fetch_locks::GroupLocks, node::Api, read::Read};
use quorate_proto::{
    command::v1::{Deliveries, Reason, Refusal, command::Op, outcome},
    group::v1::{
        Delivery, DescribeKafkaRequest, DescribeKafkaResponse, DescribeRequest, DescribeResponse,
        FetchRequest, FetchResponse, ListKafkaRequest, ListKafkaResponse, ListParkedRequest,
        ListParkedResponse, ListRequest, ListResponse,
    },
    refusal,
};
use quorate_replica::{Needs, to_refusal};
use quorate_state_machine::{self as machine, Availability, View};
use quorate_types::Duration;

impl Api {
    /// Delivers events to a consumer, and waits for some as long as the request allows.
    ///
    /// # Errors
    /// As [`Api::execute`]; `GROUP_NOT_FOUND`.
    pub async fn fetch(&self, request: FetchRequest, call: Call) -> Result<FetchResponse, Refusal> {
        let op = Op::Fetch(request.clone());
        machine::validate(&op)?;
        let guard = self.guard(&call, Some(self.authorize(&call, &op).await?), op);
        let wait = request.wait.and_then(|wait| Duration::try_from(wait).ok()).unwrap_or_default();
        let now = Instant::now();
        let until = now.checked_add(wait).or(call.deadline).unwrap_or(now);
        let deliver = |call| async move { guard.run(self.deliver(request, until, &call)).await };
        Ok(FetchResponse { deliveries: call.run_waiting(!wait.is_zero(), deliver).await? })
    }

    /// Delivers events to a consumer as soon as any are available, but not later than `until`.
    async fn deliver(
        &self,
        request: FetchRequest,
        until: Instant,
        call: &Call,
    ) -> Result<Vec<Delivery>, Refusal> {
        // Later checks read this node's state, which then has the group if it was created before.
        self.barrier(call.deadline).await?;
        let locks = self.fetches.of(&request.group);
        let mut has_waited = false;
        let mut head = self.node.feed().subscribe();
        let mut outage = core::pin::pin!(self.node.outages().wait(Needs::CurrentState));
        loop {
            head.borrow_and_update();
            let deliveries = match self.try_deliver(&request, &locks, has_waited, call).await {
                Ok(deliveries) => deliveries,
                Err(refusal) => {
                    self.node.await_repair(refusal, call.deadline).await?;
                    continue;
                }
            };
            if !deliveries.is_empty() {
                return Ok(deliveries);
            }
            has_waited = true;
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
                () = self.drain().cancelled() => return Ok(Vec::new()),
                refusal = &mut outage => return Err(refusal),
                () = changed => {}
            }
        }
    }

    /// Proposes a fetch as long as this node's state shows that there are events for the consumer.
    /// A new fetch takes no turn for its first attempt, so busy consumers share commits.
    async fn try_deliver(
        &self,
        request: &FetchRequest,
        locks: &GroupLocks,
        mut takes_turn: bool,
        call: &Call,
    ) -> Result<Vec<Delivery>, Refusal> {
        loop {
            let turn = if takes_turn { Some(locks.turn.lock().await) } else { None };
            if !self.has_events(request, locks, call).await? {
                return Ok(Vec::new());
            }
            let result = self.propose(Op::Fetch(request.clone()), call).await?;
            drop(turn);
            let outcome::Result::Fetch(given) = result else {
                return Err(refusal(Reason::Internal, "the state machine returned another result"));
            };
            if !given.deliveries.is_empty() {
                return self.contents(given, call).await;
            }
            takes_turn = true;
        }
    }

    /// Whether this node's state has events for the consumer.
    async fn has_events(
        &self,
        request: &FetchRequest,
        locks: &GroupLocks,
        call: &Call,
    ) -> Result<bool, Refusal> {
        let mut last = locks.search.lock().await;
        // The view may be newer, never older.
        let index = self.node.feed().head().index;
        if last.empty_at.is_some_and(|at| at >= index) {
            return Ok(false);
        }
        let FetchRequest { group, consumer, .. } = request.clone();
        let mut seen = last.seen;
        // The search may skip many events, so it runs on a blocking thread.
        let mut search = move |view: &View| {
            let availability =
                view.availability(&group, &consumer, &mut seen).map_err(to_refusal)?;
            Ok((availability, seen))
        };
        let view = self.node.view();
        let availability;
        (availability, last.seen) = if last.seen.is_new() {
            self.reads.run(call.tenant, view, search).await?
        } else {
            search(&view)?
        };
        Ok(match availability {
            Availability::Events => true,
            Availability::Taken => false,
            Availability::Nothing => {
                last.empty_at = Some(index);
                false
            }
        })
    }

    async fn contents(&self, given: Deliveries, call: &Call) -> Result<Vec<Delivery>, Refusal> {
        let read = move |view: &View| view.deliveries(&given).map_err(to_refusal);
        self.scan(call.tenant, call.deadline, read).await
    }
}

impl Read for ListRequest {
    fn run(&self, view: &View) -> Result<ListResponse, Refusal> {
        view.groups(self).map_err(to_refusal)
    }
}

impl Read for DescribeRequest {
    fn run(&self, view: &View) -> Result<DescribeResponse, Refusal> {
        view.describe_group(self).map_err(to_refusal)
    }
}

impl Read for ListParkedRequest {
    fn run(&self, view: &View) -> Result<ListParkedResponse, Refusal> {
        view.parked(self).map_err(to_refusal)
    }
}

impl Read for ListKafkaRequest {
    fn run(&self, view: &View) -> Result<ListKafkaResponse, Refusal> {
        view.list_kafka_groups(self).map_err(to_refusal)
    }
}

impl Read for DescribeKafkaRequest {
    fn run(&self, view: &View) -> Result<DescribeKafkaResponse, Refusal> {
        view.describe_kafka_group(self).map_err(to_refusal)
    }
}
