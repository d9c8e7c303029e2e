//! Ends the calls of a node that stops.
//!
//! A graceful shutdown of a listener alone would wait for open streams indefinitely. So streams end
//! first, with a refusal that makes the client continue at another node. Calls that may have been
//! proposed get time to complete; after that their outcome is unknown. Calls that wait for a lock
//! are ended by the replica (`replica/leaving.rs` of `quorate-replica`).

use tokio_util::sync::CancellationToken;

use crate::operation::Operation;
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};

/// The two stages of a drain. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Drain {
    /// Refuses new calls, and ends streams.
    pub streams: CancellationToken,
    /// Ends everything else, with an unknown outcome.
    pub requests: CancellationToken,
}

impl Drain {
    /// Waits for the stage that ends a call of this operation, and returns the refusal for it.
    pub fn ends(&self, operation: &Operation) -> impl Future<Output = Refusal> + Send + use<> {
        let (stage, reason, message) = if operation.completes {
            let message =
                "this node shut down before the request completed; its outcome is unknown";
            (&self.requests, Reason::OutcomeUnknown, message)
        } else {
            let message = "this node is shutting down; continue with another node";
            (&self.streams, Reason::Draining, message)
        };
        let stage = stage.clone();
        async move {
            stage.cancelled().await;
            refusal(reason, message)
        }
    }
}
