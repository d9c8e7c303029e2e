//! Watches: requests with a stream of responses, which the node produces as fast as the caller reads.

use std::sync::Arc;

use crate::{call::Call, node::Api};
use quorate_proto::command::v1::Refusal;
use quorate_replica::streaming::Updates;

/// A request with a stream of responses.
pub trait Watch: Send + 'static {
    /// One response.
    type Response: Send + 'static;

    /// Checks the request, and starts the task that produces the responses.
    fn open(
        self,
        api: &Arc<Api>,
        call: Call,
    ) -> impl Future<Output = Result<Updates<Self::Response>, Refusal>> + Send;
}

impl Api {
    /// Opens a stream. It holds the call's permit, and ends when it is dropped, or with a refusal:
    /// at the deadline, in a drain, or in an outage that its operation cannot bear.
    ///
    /// # Errors
    /// If the request is invalid, or its start cannot be determined.
    pub async fn watch<W: Watch>(
        self: &Arc<Self>,
        request: W,
        call: Call,
    ) -> Result<Updates<W::Response>, Refusal> {
        request.open(self, call).await
    }
}
