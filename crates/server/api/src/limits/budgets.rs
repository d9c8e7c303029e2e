//! The budgets of a node for all its clients, and the refusals if they are exceeded.
//!
//! A read or a write runs in a slot (`overload.rs`). Any call that stays open without one has a permit
//! for open calls: a stream, a wait for a lock, and a call in a queue. `docs/reference/limits.md` lists
//! all budgets.

use std::sync::Arc;

use tokio::time::{Instant, timeout_at};

use crate::{
    limits::overload::{Demand, Overload, Slot},
    operation::{Class, Kind, Operation},
};
use quorate_metrics::{Limit, Metrics};
use quorate_net::{
    Budget, Caller, ConnectionMemory, Full, Permit, REFLECTION_SERVICE, Resource, Share, Tenant,
    call_bytes,
};
use quorate_proto::{
    Unary as _,
    cluster::v1::ListProblemsRequest,
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_types::Duration;

/// The open calls in the reserve: this part of the others, and at least so many.
const RESERVE_DIVISOR: usize = 8;
const RESERVE_MIN: usize = 16;

/// The open reflection calls of unknown callers. They outlast the login of their connection, so its
/// budget does not bound them.
const REFLECTION_MAX: usize = 64;

/// The large reads that hold a view while their clients read.
const VIEWS_MAX: usize = 128;

/// The longest wait in a queue.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(60);

/// The limits of concurrent calls on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Reads and writes in flight.
    pub calls_max: usize,
    /// Calls that stay open: streams, and calls that wait.
    pub streams_max: usize,
    /// The maximum size of a message; a larger one is rejected without decoding.
    pub message_bytes_max: usize,
    /// The maximum number of bytes in unsent responses and unanswered requests.
    pub buffer_bytes_max: usize,
    /// The most bytes in each of these: the rights of callers, verified JWTs, and Kafka's groups.
    pub cache_bytes_max: usize,
    /// How long a large read may hold a view, which keeps replaced rows in memory and on disk.
    pub view_timeout: Duration,
}

impl Limits {
    /// A bound on the calls that admitted callers have open at the replica, which has no shares: a few
    /// for each slot, and one for each open call.
    #[must_use]
    pub const fn replica_calls_max(&self) -> usize {
        self.calls_max.saturating_mul(6).saturating_add(self.streams_max.saturating_mul(2))
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            calls_max: 4_096,
            streams_max: 131_072,
            message_bytes_max: 8 << 20,
            buffer_bytes_max: 256 << 20,
            cache_bytes_max: 64 << 20,
            view_timeout: Duration::from_secs(60),
        }
    }
}

/// The budgets of a node.
#[derive(Debug)]
pub(crate) struct Budgets {
    pub(crate) overload: Arc<Overload>,
    pub(crate) open: Arc<Budget>,
    /// For renewals, health checks and the status, once `open` is full.
    open_reserve: Arc<Budget>,
    reflection: Arc<Budget>,
    pub(crate) views: Arc<Budget>,
    pub(crate) view_timeout: Duration,
    pub(crate) memory: Arc<ConnectionMemory>,
    /// The size above which a request is refused.
    pub(crate) message_bytes_max: usize,
    /// The most memory for one response: the share of a connection.
    pub(crate) response_bytes_max: usize,
    pub(crate) metrics: Metrics,
}

/// Waits in a queue as long as a call can; a quarter of its time is left for its work.
pub(crate) async fn in_time<T>(
    deadline: Option<Instant>,
    wait: impl Future<Output = T>,
) -> Option<T> {
    let now = Instant::now();
    let left = deadline.map_or(Duration::MAX, |deadline| deadline - now);
    timeout_at(now + QUEUE_TIME_MAX.min(left / 4 * 3), wait).await.ok()
}

fn reserve_of(streams_max: usize) -> usize {
    (streams_max / RESERVE_DIVISOR).max(RESERVE_MIN)
}

impl Budgets {
    pub(crate) fn new(limits: &Limits, metrics: Metrics) -> Self {
        let memory = ConnectionMemory::new(limits.buffer_bytes_max);
        metrics.read_connection_memory(Arc::clone(&memory));
        Self {
            overload: Overload::new(limits.calls_max, &metrics),
            open: Budget::new(Resource::Open, limits.streams_max),
            open_reserve: Budget::new(Resource::Reserved, reserve_of(limits.streams_max)),
            reflection: Budget::new(Resource::Open, REFLECTION_MAX),
            views: Budget::new(Resource::Work, VIEWS_MAX),
            view_timeout: limits.view_timeout,
            memory,
            message_bytes_max: limits.message_bytes_max,
            response_bytes_max: limits.buffer_bytes_max / 4,
            metrics,
        }
    }

    /// Changes the limit of open calls; those above it stay open.
    pub(crate) fn set_streams_max(&self, max: usize) {
        self.open.set_max(max);
        self.open_reserve.set_max(reserve_of(max));
    }

    /// The permit for a new call that stays open. If its tenant is not known yet,
    /// [assign](Permit::assign) it later.
    pub(crate) fn admit(
        &self,
        operation: &Operation,
        caller: Option<&Caller>,
        tenant: Tenant,
    ) -> Result<Arc<Permit>, Refusal> {
        let take = |budget: &Arc<Budget>, count| budget.of(caller).for_tenant(tenant).take(count);
        let permit = if operation.name.starts_with(REFLECTION_SERVICE) {
            let count = call_bytes(REFLECTION_SERVICE) / call_bytes("");
            take(&self.open, count).or_else(|full| self.reflection.of(None).take(1).or(Err(full)))
        } else if operation.kind.is_exempt()
            || operation.kind == Kind::Wait
            || operation.is_reserved()
        {
            // A call that may wait, and then does, exchanges a permit of the reserve.
            take(&self.open, 1).or_else(|full| take(&self.open_reserve, 1).or(Err(full)))
        } else {
            take(&self.open, 1)
        };
        permit.map(Arc::new).map_err(|full| self.refuse(full, Limit::Streams, operation.class))
    }

    /// The permit for a call whose caller is not known. The budget of its connection bounds most such
    /// calls, which then need none: a refusal would let a flood keep out a user's first call.
    pub(crate) fn admit_unproven(
        &self,
        operation: &Operation,
        caller: &Caller,
    ) -> Result<Option<Arc<Permit>>, Refusal> {
        if operation.name.starts_with(REFLECTION_SERVICE) {
            let permit = self.reflection.of(None).take(1);
            let refused = |full| self.refuse(full, Limit::Streams, operation.class);
            permit.map(|permit| Some(Arc::new(permit))).map_err(refused)
        } else if caller.is_budgeted() {
            Ok(None)
        } else {
            self.admit(operation, Some(caller), caller.tenant()).map(Some)
        }
    }

    /// The permit for a call that waits, or for a watch that counts as this many streams.
    pub(crate) fn admit_streams(
        &self,
        count: usize,
        class: Class,
        caller: Option<&Caller>,
        tenant: Tenant,
    ) -> Result<Arc<Permit>, Refusal> {
        let permit = self.open.of(caller).for_tenant(tenant).take(count);
        permit.map(Arc::new).map_err(|full| self.refuse(full, Limit::Streams, class))
    }

    /// Takes a slot, or waits for one if the call is patient.
    pub(crate) async fn slot(&self, demand: Demand) -> Result<Slot, Refusal> {
        if let Some(slot) = self.overload.try_enter(demand) {
            return Ok(slot);
        }
        if !demand.is_patient {
            return Err(self.refuse_call(demand.class));
        }
        let slot = in_time(demand.deadline, self.overload.enter(demand)).await;
        slot.ok_or_else(|| self.refuse_call(demand.class))
    }

    /// Counts a call that gets no slot, and returns its refusal.
    pub(crate) fn refuse_call(&self, class: Class) -> Refusal {
        self.metrics.record_overload_refused(class.name(), Limit::Calls);
        overloaded(class)
    }

    /// Refuses a call on a connection beyond the limit, unless it asks for the status.
    pub(crate) fn refuse_surplus(
        &self,
        full: Full,
        operation: &Operation,
        connection: &Caller,
    ) -> Result<(), Refusal> {
        if !operation.is_status() || !matches!(full, Full::Node { .. }) {
            return Err(self.refuse(full, Limit::Connections, operation.class));
        }
        // Clients ask for the members too, but only an operator for the problems. The other
        // connections beyond the limit make way before this one.
        if operation.name == ListProblemsRequest::METHOD.path {
            connection.admit_as_guest();
        }
        Ok(())
    }

    /// The budget for buffered bytes of a connection.
    pub(crate) fn bytes(&self, caller: Option<&Caller>) -> Share {
        self.memory.bytes(caller)
    }

    /// The refusal if buffering `bytes` more would exceed the budget of a connection: for a
    /// response, or for a request, of which nothing was done in that case.
    pub(crate) fn refuse_bytes(
        &self,
        full: Full,
        method: &Operation,
        bytes: usize,
        is_response: bool,
    ) -> Refusal {
        let class = method.class;
        let (scope, limit) = scope(full);
        self.metrics.record_overload_refused(class.name(), Limit::Buffers);
        let message = match full {
            Full::Node { .. } => format!(
                "this node has reached its limit of {limit} bytes for unread responses and unanswered \
                 requests, and cannot hold {bytes} more; retry later, use another node, or raise --buffer-memory"
            ),
            Full::Connection { .. } => format!(
                "this connection has reached its limit of {limit} bytes for unread responses and \
                 unanswered requests, and cannot hold {bytes} more; read responses faster or request less at once"
            ),
            Full::Tenant { max, .. } => format!(
                "the caller's namespace has used its share of this node's {max} bytes for unread responses \
                 and unanswered requests, now {limit}; read responses faster or request less at once"
            ),
        };
        let refusal = match method.kind {
            Kind::Change | Kind::Wait if is_response => refusal(
                Reason::OutcomeUnknown,
                format!(
                    "{message}; the request may have taken effect, so retry with the same request_id"
                ),
            ),
            _ => refusal(Reason::Overloaded, message).with("class", class.name()),
        };
        refusal.with("resource", "bytes").with("scope", scope).with("limit", limit)
    }

    /// Counts a call that exceeds a limit of open calls or connections, and returns its refusal.
    pub(crate) fn refuse(&self, full: Full, exceeded: Limit, class: Class) -> Refusal {
        self.metrics.record_overload_refused(class.name(), exceeded);
        too_many(full, exceeded, class)
    }
}

/// The refusal at a limit of open calls, connections or queries.
pub(crate) fn too_many(full: Full, exceeded: Limit, class: Class) -> Refusal {
    let (scope, limit) = scope(full);
    let what = exceeded.unit();
    let reached = match full {
        Full::Tenant { max, .. } => format!(
            "the caller's namespace has used its share of this node's {max} open {what}, now {limit}"
        ),
        _ => format!("this {scope} has reached its limit of {limit} open {what}"),
    };
    let message = format!("{reached}; close some, use another node, or raise {}", exceeded.flag());
    let refusal = refusal(Reason::Overloaded, message).with("class", class.name());
    refusal.with("resource", what).with("scope", scope).with("limit", limit)
}

/// The refusal of a call of this class that gets no slot in time.
pub(crate) fn overloaded(class: Class) -> Refusal {
    let message = "this node has too many calls in flight to begin this one in time; retry later, use \
                   another node, or allow a longer deadline";
    refusal(Reason::Overloaded, message).with("class", class.name()).with("resource", "calls")
}

/// The scope of the exceeded limit, and its value.
const fn scope(full: Full) -> (&'static str, usize) {
    match full {
        Full::Node { limit } => ("node", limit),
        Full::Connection { limit } => ("connection", limit),
        Full::Tenant { limit, .. } => ("namespace", limit),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::Permission;

    fn operation(kind: Kind, class: Class) -> Operation {
        Operation::new("", kind, class, Permission::Public)
    }

    fn fill(budgets: &Budgets, operation: &Operation, caller: Option<&Caller>) -> Vec<Arc<Permit>> {
        core::iter::from_fn(|| budgets.admit(operation, caller, Tenant::UNLIMITED).ok()).collect()
    }

    #[test]
    fn a_connection_gets_a_quarter_of_the_open_calls_and_its_refusal_names_that() {
        let budgets = Budgets::new(&Limits::default(), Metrics::new());
        let watch = operation(Kind::Stream, Class::Keys);
        let greedy = Caller::default();
        let admit = |caller| budgets.admit(&watch, Some(caller), Tenant::UNLIMITED);
        let held = fill(&budgets, &watch, Some(&greedy));
        assert_eq!(held.len(), 32_768);
        let details = admit(&greedy).expect_err("it has its share").metadata;
        assert_eq!((&*details["scope"], &*details["limit"]), ("connection", "32768"));
        assert!(admit(&Caller::default()).is_ok());
    }

    #[test]
    fn watches_leave_a_reserve_to_renewals_and_health_checks() {
        let budgets =
            Budgets::new(&Limits { streams_max: 800, ..Limits::default() }, Metrics::new());
        let watch = operation(Kind::Stream, Class::Keys);
        let _watches = fill(&budgets, &watch, None);
        let refused = budgets.admit(&watch, None, Tenant::UNLIMITED).expect_err("it is full");
        assert!(refused.message.contains("this node") && refused.message.contains("--streams-max"));
        for (kind, class) in [(Kind::Stream, Class::Sessions), (Kind::HealthWatch, Class::Keys)] {
            assert_eq!(fill(&budgets, &operation(kind, class), None).len(), 100);
        }
    }
}
