//! Accepts the connections of Kafka's clients, and runs a task for each.

use std::sync::Arc;

use tokio::task::JoinHandle;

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

    /// Serves clients until the listener stops, then until the last connection has closed.
    pub fn serve(self, listener: Listener) -> JoinHandle<()> {
        let limits = listener.options().limits;
        let shared = Arc::new(ListenerShared::new(self.api, &self.address));
        listener.serve_each(move |socket, end| {
            socket.keep_alive(&limits);
            let login_timeout = limits.handshake_timeout;
            connection::serve(socket, Arc::clone(&shared), login_timeout, end.child_token())
        })
    }
}
