//! A running node and the parts that it owns. `assemble.rs` builds it, and `drain.rs` stops it.

use std::sync::Arc;

use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    Addresses, Error, auth::Certificates, health::NodeHealth, queries::PersistentQueries,
    registration::Registration, tasks::Tasks,
};
use quorate_api::Api;
use quorate_listener::{Reporters, Spans};
use quorate_metrics::Metrics;
use quorate_peer::PeerTransport;
use quorate_replica::{Handle, Running};
use quorate_runtime::Dedicated;

/// A running node. Dropping it without [`Server::stop`] ends it like a crash.
#[derive(Debug)]
pub struct Server {
    pub(super) addresses: Addresses,
    pub(super) running: Running,
    pub(super) transport: Arc<PeerTransport>,
    pub(super) health: NodeHealth,
    pub(super) spans: Spans,
    pub(super) registration: Registration,
    pub(super) queries: Arc<PersistentQueries>,
    pub(super) api: Arc<Api>,
    pub(super) reporters: Arc<Reporters>,
    /// Closed first: the node then no longer reports itself as healthy or renews its registration.
    pub(super) leaving: Tasks,
    /// Cancelled next: the listeners for clients then accept no more connections.
    pub(super) closing: CancellationToken,
    /// Closed last, parent of `leaving`: the admin pages and the node's background tasks. The peer
    /// listener ends with it. Cancelled if one of its tasks fails.
    pub(super) tasks: Tasks,
    /// The listeners for clients. Each ends when its last connection has closed.
    pub(super) clients: Vec<AbortOnDropHandle<()>>,
    pub(super) peers: AbortOnDropHandle<()>,
    pub(super) metrics: Metrics,
    pub(super) certificates: Certificates,
    /// Runs the driver and the connections to peers, and no task of a client (decision 32).
    pub(super) _consensus: Dedicated,
}

impl Server {
    /// The addresses that the node listens on.
    #[must_use]
    pub const fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// The interface to the node.
    #[must_use]
    pub const fn handle(&self) -> &Handle {
        self.running.handle()
    }

    /// Reloads the certificates. Invalid ones are logged, and the previous ones stay in use; open
    /// connections are not affected.
    pub fn reload(&self) {
        for tls in self.certificates.all() {
            tls.reload(&self.metrics);
        }
    }

    /// Waits until the node fails: its disk failed, its cluster rejects it, or one of its tasks
    /// failed. Pending forever otherwise.
    pub async fn failed(&mut self) -> Error {
        tokio::select! {
            error = self.running.failed() => Error::Node(error),
            words = self.transport.refused() => Error::Refused(words),
            task = self.tasks.failed() => Error::Task(format!("task {task} failed")),
        }
    }
}
