//! The gate that every call passes. It lets calls wait or rejects them when budgets are used up
//! (`limits/`), rejects them while the node drains or cannot serve, and enforces deadlines.
//!
//! A rejected call was certainly not proposed, and its request was not decoded.

use core::{
    future::poll_fn,
    pin::{Pin, pin},
    task::Poll,
};
use std::sync::Arc;

use tokio::time::{Instant, timeout_at};

use super::{
    deadline::{self, DEADLINE_DEFAULT, Deadline, deadline_exceeded},
    drain::Drain,
    memory::Memory,
    release::RELEASE_REQUESTED,
};
use crate::{
    auth::principal::Principal,
    call::{AdmittedCall, Call},
    limits::{
        budgets::{Budgets, Limits, overloaded},
        overload::{Demand, Slot, is_patient},
    },
    operation::{Class, Kind, Operation, Permission},
};
use quorate_metrics::{Limit, Metrics};
use quorate_net::{Caller, ConnectionMemory, Permit, Tenant};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_replica::Outages;
use quorate_types::Duration;

/// The start of the paths of gRPC's health checks.
const HEALTH_SERVICE: &str = "/grpc.health.";

/// What a front end knows of a call before it reads the request.
#[derive(Clone, Debug)]
pub struct Arrival {
    /// The operation that is called.
    pub operation: &'static Operation,
    /// The caller's credential.
    pub principal: Principal,
    /// The client's connection; without one, only the node's budgets apply.
    pub connection: Option<Caller>,
    /// How long the caller waits. Without it, calls that wait or stream have no deadline, and others
    /// have a minute.
    pub timeout: Option<Duration>,
}

/// Why a call was not admitted.
#[derive(Clone, Debug, PartialEq)]
pub enum Rejection {
    /// The call has a short deadline, and found no slot. This allocates nothing, so a front end can
    /// prepare its responses.
    Overloaded(Class),
    /// The call was refused for any other reason.
    Refused(Refusal),
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Overloaded(class) => overloaded(class),
            Rejection::Refused(refusal) => refusal,
        }
    }
}

/// Admits the calls of all front ends of a node. Clones share the limits.
#[derive(Clone, Debug)]
pub struct Admission {
    pub(crate) budgets: Arc<Budgets>,
    drain: Arc<Drain>,
    pub(crate) outages: Outages,
}

impl Admission {
    /// Streams and waiting calls are refused during `outages`.
    #[must_use]
    pub fn new(limits: &Limits, drain: Drain, outages: Outages, metrics: &Metrics) -> Self {
        let budgets = Arc::new(Budgets::new(limits, metrics.clone()));
        Self { budgets, drain: Arc::new(drain), outages }
    }

    /// Admits a call that arrives now. Call it as soon as the call is known, not when a future is
    /// first polled: the deadline counts from here.
    ///
    /// # Errors
    /// `DRAINING`, `NO_QUORUM` or `OVERLOADED`.
    pub fn admit(&self, arrival: Arrival) -> Result<(AdmittedCall, Ticket), Rejection> {
        let Arrival { operation, principal, connection, timeout } = arrival;
        let Operation { kind, class, needs, .. } = *operation;
        if let Some(connection) = &connection
            && kind.is_exempt()
            && operation.name.starts_with(HEALTH_SERVICE)
        {
            connection.admit_as_probe();
        }
        if let Some(connection) = &connection
            && !kind.is_exempt()
            && connection.is_budgeted()
            && let Err(full) = self.budgets.memory.admit(connection)
        {
            self.budgets.refuse_surplus(full, operation, connection).map_err(Rejection::Refused)?;
        }
        if !kind.is_exempt() {
            if self.drain.streams.is_cancelled() {
                return Err(Rejection::Refused(draining()));
            }
            if let Some(refusal) = self.outages.current(needs) {
                return Err(Rejection::Refused(refusal));
            }
        }
        // Callers without a valid credential have a separate budget, so that they displace no tenant.
        let unproven = connection.as_ref().filter(|connection| {
            connection.is_budgeted()
                || (principal == Principal::Anonymous && self.budgets.memory.is_enforced())
        });
        let is_unproven = unproven.is_some();
        // A forwarded read was admitted by its first node.
        let is_reserved = operation.is_reserved() || matches!(principal, Principal::Forwarded(..));
        let is_patient = is_reserved || is_patient(timeout);
        let at = Instant::now();
        let deadline = Deadline::of(timeout, kind, at);
        let tenant = connection.as_ref().map_or(Tenant::UNLIMITED, Caller::tenant);
        // The latency of calls that wait or stream says nothing about load.
        let needs_slot = matches!(kind, Kind::Read | Kind::Change) && !is_unproven;
        let demand = needs_slot.then(|| {
            let deadline = deadline.map(|deadline| deadline.gate);
            Demand { kind, class, tenant, is_reserved, is_patient, deadline }
        });
        let slot = demand.and_then(|demand| self.budgets.overload.try_enter(demand));
        if needs_slot && slot.is_none() && !is_patient {
            self.budgets.metrics.record_overload_refused(class.name(), Limit::Calls);
            return Err(Rejection::Overloaded(class));
        }
        // A credential names the call's own tenant, who may be another one than the connection's.
        let is_of_connection = needs_slot || operation.permission == Permission::Public;
        let tenant = if is_of_connection { tenant } else { Tenant::UNLIMITED };
        let permit = match unproven {
            Some(connection) => self.budgets.admit_unproven(operation, connection),
            None if slot.is_some() => Ok(None),
            None => self.budgets.admit(operation, connection.as_ref(), tenant).map(Some),
        };
        let permit = permit.map_err(Rejection::Refused)?;
        let ticket = Ticket {
            operation,
            at,
            deadline,
            demand,
            slot,
            // A call that may wait changes its permit after the request was read.
            permit: if kind == Kind::Wait { None } else { permit.clone() },
            budgets: Arc::clone(&self.budgets),
            drain: Arc::clone(&self.drain),
        };
        let call = Call {
            operation,
            principal,
            deadline: deadline.map(|deadline| deadline.handler),
            // A read or a change has its permit only until it gets a slot.
            permit: if needs_slot { None } else { permit },
            is_unproven,
            is_patient,
            connection,
            budgets: Arc::clone(&self.budgets),
            rights: None,
            tenant,
            outline_view: None,
            login: None,
            origins: None,
            is_base: false,
            only_queries: false,
            view_wait: None,
            guard: None,
        };
        Ok((AdmittedCall(call), ticket))
    }

    /// Checks that a new connection is not beyond the limit, for a front end that closes it then.
    ///
    /// # Errors
    /// `OVERLOADED`.
    pub fn admit_connection(&self, connection: &Caller) -> Result<(), Refusal> {
        let admitted = self.budgets.memory.admit(connection);
        admitted.map_err(|full| self.budgets.refuse(full, Limit::Connections, Class::Keys))
    }

    /// The memory that the node holds for its connections.
    #[must_use]
    pub fn connection_memory(&self) -> &Arc<ConnectionMemory> {
        &self.budgets.memory
    }

    /// Makes `held` cover the bytes of a request that have arrived and that its handler has not read.
    ///
    /// # Errors
    /// `OVERLOADED` if too many bytes wait. The front end discards the bytes then.
    pub fn hold_unread(
        &self,
        connection: &Caller,
        held: &mut Option<Permit>,
        bytes: usize,
    ) -> Result<(), Refusal> {
        const ANY: Operation = Operation::new("", Kind::Stream, Class::Keys, Permission::Public);
        if bytes <= Memory::UNCOUNTED_MAX {
            return Ok(());
        }
        self.budgets.memory.unread(Some(connection)).cover(held, bytes).map_err(|full| {
            self.budgets.refuse_bytes(full, &ANY, bytes, false).with("stream", "ended")
        })
    }

    /// The memory budgets of a call, for a front end that converts its messages before and after the gate.
    #[must_use]
    pub fn memory(&self, operation: &'static Operation, connection: &Caller) -> Memory {
        Memory::new(Arc::clone(&self.budgets), Some(connection.clone()), operation)
    }

    /// The signals that end calls.
    #[must_use]
    pub fn drain(&self) -> &Drain {
        &self.drain
    }

    /// The size of the largest message that may be decoded, in bytes.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        self.budgets.message_bytes_max
    }

    /// Changes the limit of open streams; those above it stay open.
    pub fn set_streams_max(&self, max: usize) {
        self.budgets.set_streams_max(max);
    }
}

fn draining() -> Refusal {
    refusal(Reason::Draining, "this node is shutting down; use another node")
}

/// The right to run an admitted call.
#[derive(Debug)]
#[must_use = "a call is held to its deadline only inside `run`"]
pub struct Ticket {
    operation: &'static Operation,
    at: Instant,
    deadline: Option<Deadline>,
    /// `None` if the call runs without a slot.
    demand: Option<Demand>,
    slot: Option<Slot>,
    /// Counts the call as open while it has no slot.
    permit: Option<Arc<Permit>>,
    budgets: Arc<Budgets>,
    drain: Arc<Drain>,
}

impl Ticket {
    /// When the response must have been sent; slightly after [`Call::deadline`].
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline.map(|deadline| deadline.gate)
    }

    /// The call's permit, for a stream that the front end serves itself.
    #[must_use]
    pub fn permit(&self) -> Option<Arc<Permit>> {
        self.permit.clone()
    }

    /// Waits for the request of a read or a change. If the request has not arrived yet, or waits for
    /// memory, the call gives up its slot and counts as open. So callers that never finish their
    /// requests cannot block others.
    ///
    /// # Errors
    /// As [`Ticket::run`], and `OVERLOADED`. Nothing was done.
    pub async fn receive<T>(
        &mut self,
        call: &Call,
        request: impl Future<Output = T>,
    ) -> Result<T, Refusal> {
        if let Some(demand) = &mut self.demand {
            demand.tenant = call.tenant;
        }
        let mut request = pin!(request);
        if let Poll::Ready(request) =
            poll_fn(|context| Poll::Ready(request.as_mut().poll(context))).await
        {
            return Ok(request);
        }
        // Boxed, so that the future of a call whose request has arrived stays small.
        Box::pin(self.receive_later(call, request)).await
    }

    async fn receive_later<T>(
        &mut self,
        call: &Call,
        request: impl Future<Output = T>,
    ) -> Result<T, Refusal> {
        // If streams have taken all open calls, the call keeps its slot.
        let open = self.budgets.open.of(call.connection.as_ref()).for_tenant(call.tenant);
        if self.slot.is_some()
            && let Ok(permit) = open.take(1)
        {
            self.permit = Some(Arc::new(permit));
            self.slot.take().into_iter().for_each(Slot::ignore);
        }
        let limit = self.at + DEADLINE_DEFAULT;
        let limit = self.deadline().map_or(limit, |deadline| deadline.min(limit));
        tokio::select! {
            biased;
            request = timeout_at(limit, request) => request.map_err(|_| deadline::passed()),
            () = self.drain.requests.cancelled() => Err(draining()),
        }
    }

    /// Waits for a slot. The call has not begun, so the first stage of a drain ends the wait.
    async fn wait_for_slot(&mut self, demand: Demand) -> Result<(), Refusal> {
        let slot = self.drain.streams.run_until_cancelled(self.budgets.slot(demand)).await;
        self.slot = Some(slot.unwrap_or_else(|| Err(draining()))?);
        self.permit = None;
        Ok(())
    }

    /// Waits for a slot if the call needs one. Then runs everything from decoding the request until
    /// the response, or a stream's first response. The latency steers overload control, unless
    /// `is_rejection` finds that the node did no work because it is unavailable or full.
    ///
    /// # Errors
    /// If the call gets no slot in time, or the deadline or a drain ends it first; `work` is dropped then.
    pub async fn run<T>(
        mut self,
        mut work: impl Future<Output = T> + Unpin,
        is_rejection: impl FnOnce(&T) -> bool,
    ) -> Result<T, Refusal> {
        if self.deadline.is_some_and(|deadline| deadline.has_passed()) {
            return Err(deadline::passed());
        }
        if let Some(demand) = self.demand
            && self.slot.is_none()
        {
            Box::pin(self.wait_for_slot(demand)).await?;
        }
        let Self { operation, deadline, mut slot, mut permit, drain, .. } = self;
        let work = poll_fn(|context| {
            RELEASE_REQUESTED.set(false);
            let polled = Pin::new(&mut work).poll(context);
            if RELEASE_REQUESTED.take() {
                slot.take().into_iter().for_each(Slot::ignore);
                drop(permit.take());
            }
            polled
        });
        let work = async {
            tokio::select! {
                biased;
                done = quorate_runtime::with_offload(work) => Ok(done),
                refusal = async { drain.ends(operation).await } => Err(refusal),
            }
        };
        let done = {
            let work = pin!(work);
            match deadline {
                Some(deadline) => timeout_at(deadline.gate, work)
                    .await
                    .unwrap_or_else(|_| Err(deadline_exceeded(operation.kind))),
                None => work.await,
            }
        };
        if let Some(slot) = slot
            && done.as_ref().is_ok_and(is_rejection)
        {
            slot.ignore();
        }
        done
    }
}
