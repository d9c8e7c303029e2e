//! The metrics of a node's listeners: open and rejected connections.
//!
//! The labels are the listener's name and a short reason, both constants of this code base.

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

/// The listeners that speak gRPC.
const LISTENERS: [&str; 2] = ["client", "peer"];

/// The reasons that are exported with zero from the start; others appear when they first occur.
const REASONS: [&str; 4] = ["plaintext", "no_certificate", "unknown_ca", "expired"];

#[derive(Default)]
pub(super) struct Connections {
    pub(super) open: Family<ListenerLabel, Gauge>,
    pub(super) refused: Family<ListenerLabel, Counter>,
    pub(super) unauthenticated: Family<ListenerLabel, Gauge>,
    pub(super) closed: Family<FailureLabel, Counter>,
    pub(super) tls_failures: Family<FailureLabel, Counter>,
    pub(super) tls_reloads: Family<ReloadLabel, Counter>,
    pub(super) tls_expiry: Family<FileLabel, Gauge>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct FileLabel {
    pub(super) listener: &'static str,
    pub(super) file: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ListenerLabel {
    pub(super) listener: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct FailureLabel {
    pub(super) listener: &'static str,
    pub(super) reason: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ReloadLabel {
    pub(super) listener: &'static str,
    pub(super) result: &'static str,
}

impl Connections {
    /// Registers the metrics, with zero for all rows on which an alert may depend.
    pub(super) fn register(&self, registry: &mut Registry) {
        for listener in LISTENERS {
            drop(self.open.get_or_create(&ListenerLabel { listener }));
            drop(self.refused.get_or_create(&ListenerLabel { listener }));
            drop(self.unauthenticated.get_or_create(&ListenerLabel { listener }));
            drop(self.closed.get_or_create(&FailureLabel { listener, reason: "evicted" }));
            for reason in REASONS {
                drop(self.tls_failures.get_or_create(&FailureLabel { listener, reason }));
            }
            for result in ["ok", "failed"] {
                drop(self.tls_reloads.get_or_create(&ReloadLabel { listener, result }));
            }
        }
        registry.register("connections_open", "Open connections", self.open.clone());
        registry.register(
            "connections_refused",
            "Connections closed immediately because too many were open",
            self.refused.clone(),
        );
        registry.register(
            "unauthenticated_connections",
            "Open connections in a budget of unauthenticated callers",
            self.unauthenticated.clone(),
        );
        registry.register(
            "connections_closed",
            "Connections that the node has ended, by reason",
            self.closed.clone(),
        );
        registry.register(
            "tls_handshake_failures",
            "Connections rejected before their first request",
            self.tls_failures.clone(),
        );
        registry.register(
            "tls_reloads",
            "Reloads of certificates, by result",
            self.tls_reloads.clone(),
        );
        registry.register(
            "tls_expiry_timestamp_seconds",
            "When the certificates in use expire, in seconds since 1970",
            self.tls_expiry.clone(),
        );
    }
}

/// The links to the peers, and whether they leave a leader without a quorum.
#[derive(Debug, Default)]
pub(super) struct Links {
    pub(super) failing: Gauge,
    pub(super) cannot_commit: Gauge,
}

impl Links {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Peers that this node cannot resolve or dial";
        registry.register("peer_links_failing", help, self.failing.clone());
        let help = "1 while this node leads and cannot commit";
        registry.register("raft_cannot_commit", help, self.cannot_commit.clone());
    }
}
