//! Accepts the connections of Kafka's clients, and runs a task for each.

use std::sync::Arc;

use futures_util::StreamExt as _;
use tokio::task::{JoinHandle, JoinSet};

use crate::{connection, request::ListenerShared};
use quorate_api::Api;
use quorate_listener::Listener;

/// Kafka's protocol on a node.
#[derive(Debug)]
pub struct Frontend {
    api: Arc<Api>,
    address: String,
}

impl Frontend {
    /// All APIs over a request layer. `address` is the `host:port` at which clients reach this listener.
    #[must_use]
    pub const fn new(api: Arc<Api>, address: String) -> Self {
        Self { api, address }
    }

    /// Serves clients until the listener stops, then until the last connection has closed. It ignores
    /// the listener's gate, because error codes make these clients use another node.
    pub fn serve(self, listener: Listener) -> JoinHandle<()> {
        let Listener { mut incoming, limits, stop, .. } = listener;
        tokio::spawn(async move {
            let shared = Arc::new(ListenerShared::new(self.api, &self.address));
            let mut connections = JoinSet::new();
            loop {
                let next = tokio::select! {
                    biased;
                    () = stop.cancelled() => break,
                    Some(_) = connections.join_next() => continue,
                    next = incoming.next() => next,
                };
                let Some(Ok(socket)) = next else { break };
                socket.keep_alive(&limits);
                let (shared, login_timeout) = (Arc::clone(&shared), limits.handshake_timeout);
                connections.spawn(connection::serve(
                    socket,
                    shared,
                    login_timeout,
                    stop.child_token(),
                ));
            }
            // This closes the socket, so that new clients try another node.
            drop(incoming);
            while connections.join_next().await.is_some() {}
        })
    }
}
