//! Groups of background tasks that stop together. A panic in one stops all groups of the node.

use std::sync::{Arc, OnceLock};

use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// A group of tasks. Dropping it cancels them.
#[derive(Debug)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    /// The parent of the `stop` of all groups.
    failed: CancellationToken,
    /// The name of the first task that has panicked, in any group.
    culprit: Arc<OnceLock<&'static str>>,
    stop: CancellationToken,
}

impl Tasks {
    pub(crate) fn new() -> Self {
        let failed = CancellationToken::new();
        let stop = failed.child_token();
        Self { tracker: TaskTracker::new(), failed, culprit: Arc::default(), stop }
    }

    /// A group that is cancelled with this one, and can be closed before it.
    pub(crate) fn child(&self) -> Self {
        Self {
            tracker: TaskTracker::new(),
            failed: self.failed.clone(),
            culprit: Arc::clone(&self.culprit),
            stop: self.stop.child_token(),
        }
    }

    /// Starts a task that is dropped at its current await when the group is cancelled.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = quorate_runtime::catch_panic_async(Box::pin(task));
        let stop = self.stop.clone();
        let failed = self.failed.clone();
        let culprit = Arc::clone(&self.culprit);
        self.tracker.spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                ended = task => if let Err(error) = ended {
                    tracing::error!(task = name, %error, "task failed");
                    culprit.get_or_init(|| name);
                    failed.cancel();
                }
            }
        });
    }

    /// A token that is cancelled with the group.
    pub(crate) fn token(&self) -> CancellationToken {
        self.stop.child_token()
    }

    /// Waits until a task of any group has panicked, and returns its name.
    pub(crate) async fn failed(&self) -> &'static str {
        self.failed.cancelled().await;
        self.culprit.get().expect("it is set before the token is cancelled")
    }

    /// Cancels the tasks, and waits until they are dropped.
    pub(crate) async fn close(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
