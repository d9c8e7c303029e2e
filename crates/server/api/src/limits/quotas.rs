//! The quotas of a node for all its clients, and the refusals if they are exceeded.
//!
//! Unary calls are limited per node only: each ends soon, and `overload.rs` limits their latency.
//! Calls that can stay open as long as the client wants are also limited per connection
//! (`quota.rs` of `quorate-net`), as are the bytes of unsent responses and unanswered requests. Each quota has
//! a share for each tenant.

use std::sync::Arc;

use crate::{
    limits::{overload::OverloadControl, turns::Turns},
    operation::{Class, Kind, Operation},
};
use quorate_metrics::Metrics;
use quorate_net::{
    Caller, ConnectionMemory, Full, Permit, Quota, REFLECTION_SERVICE, Resource, Share, Tenant,
    call_bytes,
};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};

/// The maximum number of open health checks. They have a separate quota, so that they work when
/// everything else is refused; a client that watches a node's health has one open.
const EXEMPT_MAX: usize = 8_192;

/// The number of open reflection calls that need no buffers, and the maximum of those whose caller is not
/// known. Each has the [state](call_bytes) of twenty other calls.
const REFLECTION_MAX: usize = 64;

/// The limits of concurrent calls on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Reads and writes.
    pub calls_max: usize,
    /// Calls that wait for a lock.
    pub waits_max: usize,
    /// Open streams.
    pub streams_max: usize,
    /// The maximum size of a message; a larger one is rejected without decoding.
    pub message_bytes_max: usize,
    /// The maximum number of bytes in unsent responses and unanswered requests.
    pub buffer_bytes_max: usize,
    /// The most bytes in each of these: the rights of callers, verified JWTs, and Kafka's groups.
    pub cache_bytes_max: usize,
    /// How long a large read may hold a view, which keeps replaced rows in memory and on disk.
    pub view_timeout: core::time::Duration,
    /// Whether the limits are lowered under overload.
    pub overload_control: OverloadControl,
}

impl Limits {
    /// The most calls that admitted callers can have open at the replica, which has no shares: unary calls
    /// under the adaptive and the fixed limit, renewals of streams, and one for each stream and waiting call.
    #[must_use]
    pub const fn replica_calls_max(&self) -> usize {
        let open = self.streams_max.saturating_add(self.waits_max);
        self.calls_max.saturating_mul(6).saturating_add(open)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            calls_max: 4_096,
            waits_max: 16_384,
            streams_max: 40_960,
            message_bytes_max: 8 << 20,
            buffer_bytes_max: 256 << 20,
            cache_bytes_max: 64 << 20,
            view_timeout: core::time::Duration::from_secs(60),
            overload_control: OverloadControl::default(),
        }
    }
}

/// The quotas of a node.
#[derive(Debug)]
pub(crate) struct Quotas {
    calls: Arc<Quota>,
    acquires: Arc<Quota>,
    waits: Arc<Quota>,
    streams: Arc<Quota>,
    keep_alives: Arc<Quota>,
    exempt: Arc<Quota>,
    reflection: Arc<Quota>,
    unproven_reflection: Arc<Quota>,
    pub(crate) turns: Turns,
    pub(crate) view_timeout: core::time::Duration,
    pub(crate) memory: Arc<ConnectionMemory>,
    /// The size above which a request is refused.
    pub(crate) message_bytes_max: usize,
    /// The most memory for one response: the share of a connection.
    pub(crate) response_bytes_max: usize,
    /// Up to this many buffered bytes, reflection calls may add to them.
    spare_bytes_max: usize,
    pub(crate) metrics: Metrics,
}

impl Quotas {
    pub(crate) fn new(limits: &Limits, metrics: Metrics) -> Self {
        let memory = ConnectionMemory::new(limits.buffer_bytes_max);
        metrics.read_connection_memory(Arc::clone(&memory));
        Self {
            calls: Quota::new(Resource::Calls, limits.calls_max),
            acquires: Quota::new(Resource::Acquires, limits.waits_max),
            waits: Quota::new(Resource::Waits, limits.waits_max),
            streams: Quota::new(Resource::Streams, limits.streams_max),
            // A separate quota of the same size, so that watches cannot use up the permits of
            // session renewals.
            keep_alives: Quota::new(Resource::KeepAlives, limits.streams_max),
            exempt: Quota::new(Resource::Exempt, EXEMPT_MAX),
            reflection: Quota::new(Resource::Reflection, REFLECTION_MAX),
            unproven_reflection: Quota::new(Resource::Reflection, REFLECTION_MAX),
            turns: Turns::new(),
            view_timeout: limits.view_timeout,
            memory,
            message_bytes_max: limits.message_bytes_max,
            response_bytes_max: limits.buffer_bytes_max / 4,
            spare_bytes_max: limits.buffer_bytes_max / 2,
            metrics,
        }
    }

    /// Changes the limit of open streams; those above it stay open.
    pub(crate) fn set_streams_max(&self, max: usize) {
        self.streams.set_max(max);
        self.keep_alives.set_max(max);
    }

    /// The permit for a new call. If its tenant is not known yet, [assign](Quotas::assign) it later.
    pub(crate) fn admit(
        &self,
        (kind, class): (Kind, Class),
        caller: Option<&Caller>,
        tenant: Tenant,
    ) -> Result<Arc<Permit>, Refusal> {
        let (quota, what) = self.quota_of(kind, class);
        let caller = caller.filter(|_| !matches!(kind, Kind::Read | Kind::Change));
        self.take(&quota.of(caller).for_tenant(tenant), what, class)
    }

    /// The permit for a watch that counts as this many streams.
    pub(crate) fn admit_streams(
        &self,
        count: usize,
        caller: Option<&Caller>,
        tenant: Tenant,
    ) -> Result<Arc<Permit>, Refusal> {
        let permit = self.streams.of(caller).for_tenant(tenant).take(count);
        permit.map(Arc::new).map_err(|full| self.refuse(full, "streams", Class::Keys))
    }

    /// Counts the permit of a call against the share of its tenant.
    pub(crate) fn assign(
        &self,
        permit: &Permit,
        call: &Operation,
        tenant: Tenant,
    ) -> Result<(), Refusal> {
        let (_, what) = self.quota_of(call.kind, call.class);
        permit.assign(tenant).map_err(|full| self.refuse(full, what, call.class))
    }

    fn quota_of(&self, kind: Kind, class: Class) -> (&Arc<Quota>, &'static str) {
        match kind {
            Kind::Read | Kind::Change => (&self.calls, "calls"),
            // Only the request says whether the call waits, and it has not been read yet.
            Kind::Wait => (&self.acquires, "lock calls"),
            Kind::Stream if class == Class::Sessions => {
                (&self.keep_alives, "streams that keep sessions alive")
            }
            Kind::Stream => (&self.streams, "streams"),
            Kind::Exempt | Kind::HealthWatch => (&self.exempt, "health checks"),
        }
    }

    /// The permit for a reflection call. A budget is not enough to bound these, because they outlast the
    /// login of their connection. grpcurl keeps one open during its whole call, so further ones of known
    /// callers take their state from the buffers, while half of those stay free.
    pub(crate) fn admit_reflection(
        &self,
        class: Class,
        caller: Option<&Caller>,
        is_unproven: bool,
    ) -> Result<Arc<Permit>, Refusal> {
        let quota = if is_unproven { &self.unproven_reflection } else { &self.reflection };
        let permit = quota.of(caller).take(1).or_else(|full| {
            let bytes = call_bytes(REFLECTION_SERVICE);
            if is_unproven || self.memory.buffered_bytes() + bytes > self.spare_bytes_max {
                return Err(full);
            }
            self.bytes(caller).take(bytes).map_err(|_| full)
        });
        permit.map(Arc::new).map_err(|full| self.refuse(full, "reflection calls", class))
    }

    /// The permit for a call whose caller is not known. It takes nothing from the tenants.
    pub(crate) fn admit_unproven(
        &self,
        class: Class,
        caller: Option<&Caller>,
    ) -> Result<Arc<Permit>, Refusal> {
        // The budget of its connection bounds the call. A refusal would let a flood keep out a
        // user's first call.
        if caller.is_some_and(Caller::is_budgeted) {
            return Ok(Arc::new(self.exempt.of(caller).count(1)));
        }
        self.take(&self.exempt.of(caller), "calls without a credential", class)
    }

    /// The permit for a call that waits for a lock.
    pub(crate) fn wait(
        &self,
        caller: Option<&Caller>,
        tenant: Tenant,
    ) -> Result<Arc<Permit>, Refusal> {
        self.take(
            &self.waits.of(caller).for_tenant(tenant),
            "calls that wait for a lock",
            Class::Locks,
        )
    }

    /// The permit for a large read, which waits for its turn and for its client.
    pub(crate) fn wait_to_read(
        &self,
        caller: Option<&Caller>,
        tenant: Tenant,
    ) -> Result<Arc<Permit>, Refusal> {
        let share = self.waits.of(caller).for_tenant(tenant);
        self.take(&share, "large reads and calls that wait", Class::Lists)
    }

    /// The quota for buffered bytes of a connection.
    pub(crate) fn bytes(&self, caller: Option<&Caller>) -> Share {
        self.memory.bytes(caller)
    }

    /// The quota for bytes that a connection's streams read ahead of their readers.
    pub(crate) fn queued_bytes(&self, caller: Option<&Caller>) -> Share {
        self.memory.queued(caller)
    }

    /// The refusal if buffering `bytes` more would exceed the quota of a connection: for a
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
        let reason = if matches!(full, Full::Tenant { .. }) { scope } else { "memory" };
        self.metrics.record_overload_refused(class.name(), reason);
        let message = match full {
            Full::Node { .. } => format!(
                "this node has reached its limit of {limit} bytes for unread responses and unanswered \
                 requests, and cannot hold {bytes} more; retry later or use another node"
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

    fn take(&self, share: &Share, what: &str, class: Class) -> Result<Arc<Permit>, Refusal> {
        share.take(1).map(Arc::new).map_err(|full| self.refuse(full, what, class))
    }

    /// The refusal at a limit of open calls or connections.
    pub(crate) fn refuse(&self, full: Full, what: &str, class: Class) -> Refusal {
        let (scope, limit) = scope(full);
        let message = match full {
            Full::Node { .. } => format!(
                "this node has reached its limit of {limit} open {what}; retry later or use another node"
            ),
            Full::Connection { .. } => format!(
                "this connection has reached its limit of {limit} open {what}; close some, or use another \
                 node"
            ),
            Full::Tenant { max, .. } => format!(
                "the caller's namespace has used its share of this node's {max} open {what}, now {limit}; \
                 close some, or use another node"
            ),
        };
        let reason = if matches!(full, Full::Node { .. }) { "limit" } else { scope };
        self.metrics.record_overload_refused(class.name(), reason);
        let refusal = refusal(Reason::Overloaded, message).with("class", class.name());
        refusal.with("resource", what).with("scope", scope).with("limit", limit)
    }
}

/// The scope of the exceeded limit, and its value.
pub(crate) const fn scope(full: Full) -> (&'static str, usize) {
    match full {
        Full::Node { limit } => ("node", limit),
        Full::Connection { limit } => ("connection", limit),
        Full::Tenant { limit, .. } => ("namespace", limit),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_stay_open_is_shared_out_by_connection_and_reported() {
        let quotas = Quotas::new(&Limits::default(), Metrics::new());
        let greedy = Caller::default();
        for (kind, class, share) in [
            (Kind::Wait, Class::Locks, 4_096),
            (Kind::Stream, Class::Keys, 10_240),
            (Kind::Stream, Class::Sessions, 10_240),
            (Kind::Exempt, Class::Keys, 2_048),
        ] {
            let take =
                |caller: Option<&Caller>| quotas.admit((kind, class), caller, Tenant::UNLIMITED);
            let held: Vec<_> = core::iter::from_fn(|| take(Some(&greedy)).ok()).collect();
            assert_eq!(held.len(), share, "{kind:?}");
            let refused = take(Some(&greedy)).expect_err("it has its share");
            assert_eq!(refused.reason(), Reason::Overloaded);
            let details = refused.metadata;
            assert_eq!(
                (&*details["scope"], &*details["limit"]),
                ("connection", &*share.to_string())
            );
            assert!(take(Some(&Caller::default())).is_ok(), "another connection's {kind:?}");
            assert!(take(None).is_ok(), "what another node passed on");
        }
        let waits: Vec<_> =
            core::iter::from_fn(|| quotas.wait(Some(&greedy), Tenant::UNLIMITED).ok()).collect();
        assert_eq!(waits.len(), 4_096);
    }

    #[test]
    fn a_full_node_says_whose_limit_it_is() {
        let limits = Limits { streams_max: 1, ..Limits::default() };
        let quotas = Quotas::new(&limits, Metrics::new());
        let _open = quotas
            .admit((Kind::Stream, Class::Keys), None, Tenant::UNLIMITED)
            .expect("there is one");
        let refused = quotas
            .admit((Kind::Stream, Class::Keys), None, Tenant::UNLIMITED)
            .expect_err("there is no other");
        let details = refused.metadata;
        assert_eq!((&*details["scope"], &*details["resource"]), ("node", "streams"));
    }
}
