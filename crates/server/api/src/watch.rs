//! Watches: requests with a stream of responses, which the node produces as fast as the caller reads.

use std::sync::Arc;

use crate::{auth::guard::required_accesses, call::Call, node::Api};
use quorate_proto::command::v1::Refusal;
use quorate_replica::streaming::Updates;
use quorate_runtime::boxed;
use quorate_state_machine::Requires;

/// A request with a stream of responses.
pub trait Watch: Requires + Send + Sync + 'static {
    /// Whether the request's stream ends when the caller loses what the request requires. If not,
    /// `open` must authorize what it reads.
    const IS_GUARDED: bool = true;

    /// One response.
    type Response: Send + 'static;

    /// Checks the request, and starts the task that produces the responses. If it meets damage, it is
    /// called again after the repair.
    fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> impl Future<Output = Result<Updates<Self::Response>, Refusal>> + Send;
}

impl Api {
    /// Opens a stream. The stream holds the call's permit, and ends when it is dropped, or with a
    /// refusal: at the deadline, in a drain, at a revocation, or in an outage that its operation
    /// does not tolerate.
    ///
    /// # Errors
    /// If the request is invalid, or its start cannot be determined.
    pub async fn watch<W: Watch>(
        self: &Arc<Self>,
        request: W,
        mut call: Call,
    ) -> Result<Updates<W::Response>, Refusal> {
        let request = Arc::new(request);
        let deadline = call.deadline;
        if W::IS_GUARDED {
            let rights = self.authorize(&call, &*request).await?;
            call.guard =
                Some(Arc::new(self.guard(&call, Some(rights), required_accesses(&*request))));
        }
        if self.may_be_lost(&*request, &call) {
            boxed(self.check_history(&*request, &call)).await?;
        }
        let open = || boxed(Arc::clone(&request).open(self, call.clone()));
        let opened = self.node.retry_after_repair(deadline, open).await;
        // `open` may have read a newer state, and even a refusal reveals something about it.
        if let Some(guard) = call.guard.as_ref()
            && W::IS_GUARDED
        {
            self.node.read(deadline, |view| guard.reauthorize(view)).await?;
        }
        opened
    }
}
