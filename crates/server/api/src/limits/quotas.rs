//! The quotas of a node for all its clients, and the refusals if they are exceeded.
//!
//! Unary calls are limited per node only: each ends soon, and `overload.rs` limits their latency.
//! Calls that can stay open as long as the client wants are also limited per connection
//! (`quota.rs` of `quorate-net`), as are the bytes of unsent responses and unanswered requests.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use crate::{
    limits::overload::OverloadControl,
    operation::{Class, Kind, Operation},
};
use quorate_metrics::Metrics;
use quorate_net::{Caller, Full, Permit, Quota, Resource, Share};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_state_machine::HomeNamespace;
use quorate_types::lock;

/// The maximum number of open health check and reflection calls. They have separate quotas, so
/// that they work when everything else is refused; a client that watches a node's health has one
/// open.
const EXEMPT_MAX: usize = 8_192;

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
    /// Whether the limits are lowered under overload.
    pub overload_control: OverloadControl,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            calls_max: 4_096,
            waits_max: 16_384,
            streams_max: 16_384,
            message_bytes_max: 8 << 20,
            buffer_bytes_max: 256 << 20,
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
    bytes: Arc<Quota>,
    queued_bytes: Arc<Quota>,
    /// The waiting calls, streams and keep-alives of namespaces. A namespace counts here as one
    /// connection, so that opening more connections gains it nothing.
    shares: [Arc<Quota>; 3],
    namespaces: Mutex<BTreeMap<u32, Caller>>,
    /// The size above which a request is refused.
    pub(crate) message_bytes_max: usize,
    /// The most memory for one response: the share of a connection.
    pub(crate) response_bytes_max: usize,
    metrics: Metrics,
}

impl Quotas {
    pub(crate) fn new(limits: &Limits, metrics: Metrics) -> Self {
        let bytes = Quota::new(Resource::Bytes, limits.buffer_bytes_max);
        let buffered = Arc::clone(&bytes);
        metrics.read_buffered_bytes(move || buffered.taken());
        Self {
            calls: Quota::new(Resource::Calls, limits.calls_max),
            acquires: Quota::new(Resource::Acquires, limits.waits_max),
            waits: Quota::new(Resource::Waits, limits.waits_max),
            streams: Quota::new(Resource::Streams, limits.streams_max),
            // A separate quota of the same size, so that watches cannot use up the permits of
            // session renewals.
            keep_alives: Quota::new(Resource::KeepAlives, limits.streams_max),
            exempt: Quota::new(Resource::Exempt, EXEMPT_MAX),
            bytes,
            // This quota is separate from that of the buffers, because a message also needs buffer
            // bytes when it leaves the queue.
            queued_bytes: Quota::new(Resource::Queued, limits.buffer_bytes_max),
            shares: [
                Quota::new(Resource::Waits, limits.waits_max),
                Quota::new(Resource::Streams, limits.streams_max),
                Quota::new(Resource::KeepAlives, limits.streams_max),
            ],
            namespaces: Mutex::default(),
            message_bytes_max: limits.message_bytes_max,
            response_bytes_max: limits.buffer_bytes_max / 4,
            metrics,
        }
    }

    /// Changes the limit of open streams; those above it stay open.
    pub(crate) fn set_streams_max(&self, max: usize) {
        self.streams.set_max(max);
        self.keep_alives.set_max(max);
        self.shares[1..].iter().for_each(|quota| quota.set_max(max));
    }

    /// The permit for a new call.
    pub(crate) fn admit(
        &self,
        kind: Kind,
        class: Class,
        caller: Option<&Caller>,
    ) -> Result<Arc<Permit>, Refusal> {
        match kind {
            Kind::Read | Kind::Change => self.take(&self.calls, None, "calls", class),
            // Only the request says whether the call waits, and it has not been read yet.
            Kind::Wait => self.take(&self.acquires, caller, "lock calls", class),
            Kind::Stream if class == Class::Sessions => {
                self.take(&self.keep_alives, caller, "streams that keep sessions alive", class)
            }
            Kind::Stream => self.take(&self.streams, caller, "streams", class),
            Kind::Exempt | Kind::HealthWatch => {
                self.take(&self.exempt, caller, "health checks and reflection calls", class)
            }
        }
    }

    /// The permit of a namespace for a call that stays open.
    pub(crate) fn admit_namespace(
        &self,
        call: &Operation,
        home: &HomeNamespace,
    ) -> Result<Arc<Permit>, Refusal> {
        let (quota, what) = match (call.kind, call.class) {
            (Kind::Wait, _) => (&self.shares[0], "calls that may wait"),
            (_, Class::Sessions) => (&self.shares[2], "streams that keep sessions alive"),
            _ => (&self.shares[1], "streams"),
        };
        let mut namespaces = lock(&self.namespaces);
        let share = quota.of(Some(namespaces.entry(home.number).or_default()));
        drop(namespaces);
        share.take(1).map(Arc::new).map_err(|full| {
            let (name, (_, limit)) = (&home.name, scope(full));
            self.metrics.record_overload_refused(call.class.name(), "limit");
            let message = format!(
                "namespace {name:?} has reached its limit of {limit} open {what} on this node; close \
                 some, or use another node"
            );
            let refusal = refusal(Reason::Overloaded, message).with("class", call.class.name());
            refusal.with("resource", what).with("scope", "namespace").with("limit", limit)
        })
    }

    /// The permit for a call that waits for a lock.
    pub(crate) fn wait(&self, caller: Option<&Caller>) -> Result<Arc<Permit>, Refusal> {
        self.take(&self.waits, caller, "calls that wait for a lock", Class::Locks)
    }

    /// The quota for buffered bytes of a connection.
    pub(crate) fn bytes(&self, caller: Option<&Caller>) -> Share {
        self.bytes.of(caller)
    }

    /// The quota for bytes that a connection's streams read ahead of their readers.
    pub(crate) fn queued_bytes(&self, caller: Option<&Caller>) -> Share {
        self.queued_bytes.of(caller)
    }

    /// Waits until a connection must be closed, because it keeps memory that others wait for.
    pub(crate) fn stalled(&self, caller: &Caller) -> impl Future<Output = ()> + Send + use<> {
        quorate_net::stalled([self.bytes(Some(caller)), self.queued_bytes(Some(caller))])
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
        self.metrics.record_overload_refused(class.name(), "memory");
        let (scope, limit) = scope(full);
        let message = match full {
            Full::Node { .. } => format!(
                "this node has reached its limit of {limit} bytes for unread responses and unanswered \
                 requests, and cannot hold {bytes} more; retry later or use another node"
            ),
            Full::Connection { .. } => format!(
                "this connection has reached its limit of {limit} bytes for unread responses and \
                 unanswered requests, and cannot hold {bytes} more; read responses faster or request less at once"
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

    fn take(
        &self,
        quota: &Arc<Quota>,
        caller: Option<&Caller>,
        what: &str,
        class: Class,
    ) -> Result<Arc<Permit>, Refusal> {
        quota.of(caller).take(1).map(Arc::new).map_err(|full| {
            let (scope, limit) = scope(full);
            let (reason, message) = match full {
                Full::Node { .. } => (
                    "limit",
                    format!(
                        "this node has reached its limit of {limit} open {what}; retry later or use another \
                         node"
                    ),
                ),
                Full::Connection { .. } => (
                    "connection",
                    format!(
                        "this connection has reached its limit of {limit} open {what}; close some, or use another \
                         node"
                    ),
                ),
            };
            self.metrics.record_overload_refused(class.name(), reason);
            let refusal = refusal(Reason::Overloaded, message).with("class", class.name());
            refusal.with("resource", what).with("scope", scope).with("limit", limit)
        })
    }
}

/// The scope of the exceeded limit, and its value.
const fn scope(full: Full) -> (&'static str, usize) {
    match full {
        Full::Node { limit } => ("node", limit),
        Full::Connection { limit } => ("connection", limit),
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
            (Kind::Stream, Class::Keys, 4_096),
            (Kind::Stream, Class::Sessions, 4_096),
            (Kind::Exempt, Class::Keys, 2_048),
        ] {
            let take = |caller: Option<&Caller>| quotas.admit(kind, class, caller);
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
        let waits: Vec<_> = core::iter::from_fn(|| quotas.wait(Some(&greedy)).ok()).collect();
        assert_eq!(waits.len(), 4_096);
    }

    #[test]
    fn a_full_node_says_whose_limit_it_is() {
        let limits = Limits { streams_max: 1, ..Limits::default() };
        let quotas = Quotas::new(&limits, Metrics::new());
        let _open = quotas.admit(Kind::Stream, Class::Keys, None).expect("there is one");
        let refused = quotas.admit(Kind::Stream, Class::Keys, None).expect_err("there is no other");
        let details = refused.metadata;
        assert_eq!((&*details["scope"], &*details["resource"]), ("node", "streams"));
    }
}
