//! The gate that every call passes. It rejects calls when limits are reached (`overload.rs`,
//! `quotas.rs`) or the node drains or cannot serve, and enforces deadlines.
//!
//! A rejected call was certainly not proposed, and its request was not read.

use core::{
    cell::Cell,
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
};
use crate::{
    auth::principal::Principal,
    call::{AdmittedCall, Call},
    limits::{
        overload::{Overload, OverloadCause, OverloadControl, Slot},
        quotas::{Limits, Quotas},
    },
    operation::{Class, Kind, Operation, Permission},
};
use quorate_metrics::Metrics;
use quorate_net::{Caller, ConnectionMemory, Permit, REFLECTION_SERVICE, Tenant};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_replica::Outages;
use quorate_types::Duration;

/// The measured memory of a call that waits for its request.
const OPEN_CALL_BYTES: usize = 8 << 10;

/// The start of the paths of gRPC's health checks.
const HEALTH_SERVICE: &str = "/grpc.health.";

/// What a front end knows of a call before it reads the request.
#[derive(Clone, Debug)]
pub struct Arrival {
    /// The operation that is called.
    pub operation: &'static Operation,
    /// The caller's credential.
    pub principal: Principal,
    /// The client's connection; without one, only the node's quotas apply.
    pub connection: Option<Caller>,
    /// How long the caller waits. Without it, calls that wait or stream have no deadline, and others
    /// have a minute.
    pub timeout: Option<Duration>,
}

/// Why a call was not admitted.
#[derive(Clone, Debug, PartialEq)]
pub enum Rejection {
    /// Overload control rejected the call. This allocates nothing, so a front end can prepare its
    /// responses.
    Overloaded(Class, OverloadCause),
    /// The call was refused for any other reason.
    Refused(Refusal),
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Overloaded(class, why) => why.refusal(class),
            Rejection::Refused(refusal) => refusal,
        }
    }
}

/// Admits the calls of all front ends of a node. Clones share the limits.
#[derive(Clone, Debug)]
pub struct Admission {
    overload: Option<Arc<Overload>>,
    pub(crate) quotas: Arc<Quotas>,
    drain: Arc<Drain>,
    pub(crate) outages: Outages,
}

impl Admission {
    /// Streams and waiting calls are refused during `outages`.
    #[must_use]
    pub fn new(limits: &Limits, drain: Drain, outages: Outages, metrics: &Metrics) -> Self {
        let overload = (limits.overload_control == OverloadControl::Adaptive)
            .then(|| Arc::new(Overload::new(limits.calls_max, metrics.clone())));
        let quotas = Arc::new(Quotas::new(limits, metrics.clone()));
        Self { overload, quotas, drain: Arc::new(drain), outages }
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
        // Callers without a valid credential have a separate budget, so that they displace no tenant.
        let is_unproven = connection.as_ref().is_some_and(|connection| {
            connection.is_budgeted()
                || (principal == Principal::Anonymous && self.quotas.memory.is_enforced())
        });
        // A forwarded read was admitted by its first node, and is not shed here.
        let is_forwarded = matches!(principal, Principal::Forwarded(..));
        let overload = if is_forwarded || is_unproven { None } else { self.overload.as_ref() };
        let mut slot = None;
        let tenant = connection.as_ref().map_or(Tenant::UNLIMITED, Caller::tenant);
        if !kind.is_exempt() {
            if self.drain.streams.is_cancelled() {
                return Err(Rejection::Refused(draining()));
            }
            if let Some(overload) = overload {
                slot = overload
                    .enter(kind, class, tenant)
                    .map_err(|why| Rejection::Overloaded(class, why))?;
            }
            if let Some(refusal) = self.outages.current(needs) {
                return Err(Rejection::Refused(refusal));
            }
        }
        // A credential names the call's own tenant, who may be another one than the connection's.
        let tenant =
            if operation.permission == Permission::Public { tenant } else { Tenant::UNLIMITED };
        let permit = if slot.is_some() {
            None
        } else {
            let permit = self.fixed_permit(operation, connection.as_ref(), tenant, is_unproven);
            Some(permit.map_err(Rejection::Refused)?)
        };
        let at = Instant::now();
        let deadline = Deadline::of(timeout, kind, at);
        let ticket = Ticket {
            operation,
            at,
            deadline,
            slot,
            // A call that may wait changes its permit after the request was read.
            permit: if kind == Kind::Wait { None } else { permit.clone() },
            overload: overload.cloned(),
            drain: Arc::clone(&self.drain),
        };
        let call = Call {
            operation,
            principal,
            deadline: deadline.map(|deadline| deadline.handler),
            permit,
            is_unproven,
            connection,
            overload: overload.cloned(),
            quotas: Arc::clone(&self.quotas),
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

    /// Takes a permit of the fixed limits, for a call that is not subject to the adaptive one.
    fn fixed_permit(
        &self,
        operation: &Operation,
        connection: Option<&Caller>,
        tenant: Tenant,
        is_unproven: bool,
    ) -> Result<Arc<Permit>, Refusal> {
        let Operation { name, kind, class, .. } = *operation;
        if kind.is_exempt() && name.starts_with(REFLECTION_SERVICE) {
            self.quotas.admit_reflection(class, connection, is_unproven)
        } else if is_unproven {
            self.quotas.admit_unproven(class, connection)
        } else {
            self.quotas.admit((kind, class), connection, tenant)
        }
    }

    /// The memory that the node holds for its connections.
    #[must_use]
    pub fn connection_memory(&self) -> &Arc<ConnectionMemory> {
        &self.quotas.memory
    }

    /// Makes `held` cover the bytes of a request that have arrived and that its handler has not read.
    ///
    /// # Errors
    /// `OVERLOADED` if there is no memory to spare. The front end discards the bytes then.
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
        let share = self.quotas.bytes(Some(connection));
        let covered = share.check_spare().and_then(|()| share.cover(held, bytes));
        covered.map_err(|full| {
            self.quotas.refuse_bytes(full, &ANY, bytes, false).with("stream", "ended")
        })
    }

    /// The memory quotas of a call, for a front end that converts its messages before and after the gate.
    #[must_use]
    pub fn memory(&self, operation: &'static Operation, connection: &Caller) -> Memory {
        Memory::new(Arc::clone(&self.quotas), Some(connection.clone()), operation)
    }

    /// The signals that end calls.
    #[must_use]
    pub fn drain(&self) -> &Drain {
        &self.drain
    }

    /// The size of the largest message that may be decoded, in bytes.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        self.quotas.message_bytes_max
    }

    /// Changes the limit of open streams; those above it stay open.
    pub fn set_streams_max(&self, max: usize) {
        self.quotas.set_streams_max(max);
    }
}

fn draining() -> Refusal {
    refusal(Reason::Draining, "this node is shutting down; use another node")
}

thread_local! {
    /// Set by [`release_slot`] for the [`Ticket::run`] that polls it.
    static RELEASE_REQUESTED: Cell<bool> = const { Cell::new(false) };
}

/// Releases the slot of the current call when it next waits. For a read that turns out to wait for
/// something else than this node: its latency says nothing about load.
pub(crate) fn release_slot() {
    RELEASE_REQUESTED.set(true);
}

/// The right to run an admitted call.
#[derive(Debug)]
#[must_use = "a call is held to its deadline only inside `run`"]
pub struct Ticket {
    operation: &'static Operation,
    at: Instant,
    deadline: Option<Deadline>,
    slot: Option<Slot>,
    permit: Option<Arc<Permit>>,
    overload: Option<Arc<Overload>>,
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

    /// Waits for the request of a read or a change. If the request has not arrived yet, the call
    /// releases its concurrency permit while it waits, and counts as memory of its connection
    /// instead. So callers that never finish their requests cannot block others.
    ///
    /// # Errors
    /// As [`Ticket::run`], and `OVERLOADED`. Nothing was done.
    pub async fn receive<T>(
        &mut self,
        call: &mut Call,
        request: impl Future<Output = T>,
    ) -> Result<T, Refusal> {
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
        call: &mut Call,
        request: impl Future<Output = T>,
    ) -> Result<T, Refusal> {
        let Operation { kind, class, .. } = *self.operation;
        let had_slot = self.slot.take().map(Slot::ignore).is_some();
        self.permit = None;
        call.permit = None;
        let mut held = None;
        Memory::of(call).hold_request(&mut held, OPEN_CALL_BYTES)?;
        let limit = self.at + DEADLINE_DEFAULT;
        let limit = self.deadline().map_or(limit, |deadline| deadline.min(limit));
        let request = tokio::select! {
            biased;
            request = timeout_at(limit, request) => request.map_err(|_| deadline::passed())?,
            () = self.drain.requests.cancelled() => return Err(draining()),
        };
        if had_slot && let Some(overload) = &self.overload {
            let slot = overload.acquire_slot(class, call.tenant);
            self.slot = Some(slot.map_err(|cause| cause.refusal(class))?);
        } else if call.is_unproven {
            self.permit = Some(call.quotas.admit_unproven(class, call.connection.as_ref())?);
        } else {
            self.permit = Some(call.quotas.admit((kind, class), None, call.tenant)?);
        }
        // Time spent waiting for the caller does not count as this node's latency.
        self.at = Instant::now();
        Ok(request)
    }

    /// Runs everything from decoding the request until the response, or a stream's first response.
    /// The latency steers overload control, unless `is_rejection` finds that the node did no work
    /// because it is unavailable or full.
    ///
    /// # Errors
    /// If the deadline or a drain ends the call first; `work` is dropped then.
    pub async fn run<T>(
        self,
        mut work: impl Future<Output = T> + Unpin,
        is_rejection: impl FnOnce(&T) -> bool,
    ) -> Result<T, Refusal> {
        let Self { operation, at, deadline, mut slot, mut permit, overload, drain } = self;
        if deadline.is_some_and(|deadline| deadline.has_passed()) {
            return Err(deadline::passed());
        }
        if let Some(overload) = &overload {
            overload.measure(operation.class, at).await;
        }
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
        if let Some((slot, overload)) = slot.zip(overload) {
            let allowed = deadline.map(|deadline| deadline.gate.saturating_duration_since(at));
            overload.leave(slot, operation.kind, done.as_ref().is_ok_and(is_rejection), allowed);
        }
        done
    }
}
