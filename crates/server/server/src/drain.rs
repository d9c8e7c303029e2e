//! Shuts a node down without an interruption for clients: reports it as draining, transfers
//! leadership, ends streams with a status that refers to other nodes, completes requests, and
//! finally removes the registration. Each step has a time limit; what is left after it is aborted.

use std::sync::Arc;

use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::{Boxed, Error, Server};
use quorate_proto::cluster::v1::Role;
use quorate_types::Duration;

/// The time limit for the whole shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limit for reporting this node as draining.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum time for clients to switch to other nodes after that.
const NOTICE_PERIOD: Duration = Duration::from_millis(200);

/// The time limit for removing the registration.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(1);

/// The time limit for the leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long requests may continue after the streams have ended.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(3);

/// The time limit for closing connections without requests.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether other nodes keep running when this one stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only this node stops: leadership is transferred first.
    Node,
    /// The whole cluster stops, or no longer talks to this node: a leadership transfer would be useless.
    Cluster,
}

impl Server {
    /// Waits until the node is removed from its cluster, and returns how to [stop](Self::stop) it.
    pub fn removed(&self) -> Boxed<'static, Scope> {
        let directory = Arc::clone(self.handle().directory());
        let refused = self.transport.removed();
        Box::pin(async move {
            let mut changes = directory.watch();
            tokio::select! {
                // The leader still serves this node for a while, so its calls can finish.
                _ = changes.wait_for(|()| directory.is_removed(directory.node_id)) => Scope::Node,
                () = refused.cancelled() => Scope::Cluster,
            }
        })
    }

    /// Drains and stops the node, within 10 seconds. Returns whether everything completed; if not,
    /// the rest was aborted, as in a crash.
    pub fn stop(self, scope: Scope) -> Boxed<'static, bool> {
        Box::pin(async move { timeout(DRAIN_TIMEOUT, self.drain(scope)).await.is_ok() })
    }

    /// Reports that the node will stop and hands over leadership, but serves all listeners for `delay`:
    /// a load balancer sends new connections until it has learned that. Cancel safe.
    pub(crate) async fn linger(&mut self, delay: Duration) -> Result<(), Error> {
        tracing::info!(?delay, "not ready, serving until the shutdown delay ends");
        let end = Instant::now() + delay;
        self.health.registry.drain();
        self.handle().set_draining();
        self.registration.drain(REPORT_TIMEOUT).await;
        self.hand_over().await;
        timeout_at(end, self.failed()).await.map_or(Ok(()), Err)
    }

    async fn drain(mut self, scope: Scope) {
        tracing::info!(?scope, "draining");
        self.health.registry.drain();
        self.handle().set_draining();
        self.leaving.close().await;
        if scope == Scope::Node {
            tokio::join!(
                self.registration.drain(REPORT_TIMEOUT),
                self.queries.leave(REPORT_TIMEOUT)
            );
            let noticed = Instant::now() + NOTICE_PERIOD;
            self.hand_over().await;
            sleep_until(noticed).await;
        }

        self.handle().redirect_waiters();
        self.api.admission().drain().streams.cancel();
        self.closing.cancel();
        if timeout(REQUESTS_TIMEOUT, self.clients_closed()).await.is_err() {
            tracing::warn!("aborting unfinished requests, their outcome is unknown to clients");
            self.api.admission().drain().requests.cancel();
            let _given_up = timeout(CLOSE_TIMEOUT, self.clients_closed()).await;
        }

        if scope == Scope::Node {
            self.registration.remove(DEREGISTER_TIMEOUT).await;
        }
        self.transport.shutdown().await;
        self.tasks.close().await;
        let _given_up = timeout(CLOSE_TIMEOUT, &mut self.peers).await;
        self.running.stop().await;
        self.spans.close().await;
        tracing::info!("stopped");
    }

    /// Waits until all listeners for clients have ended. Cancel safe.
    async fn clients_closed(&mut self) {
        while let Some(listener) = self.clients.last_mut() {
            let _ended = listener.await;
            self.clients.pop();
        }
    }

    async fn hand_over(&self) {
        let handle = self.handle();
        let alone = handle.directory().peers().len() <= 1;
        if alone || handle.status().role() != Role::Leader {
            return;
        }
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        match timeout(TRANSFER_TIMEOUT, handle.transfer(None, Some(deadline))).await {
            Ok(Ok((leader, term))) => tracing::info!(%leader, %term, "leadership handed over"),
            Ok(Err(refused)) => tracing::warn!(
                error = refused.message,
                "leadership transfer refused, shutting down anyway"
            ),
            Err(_) => tracing::warn!("no node took over leadership in time, shutting down anyway"),
        }
    }
}
