//! The scope for its owner, the handle for others that spawn tasks in it, and the interface of a
//! task to its scope. Only the owner can join a scope; dropping it cancels the scope.

use std::{borrow::Cow, panic::resume_unwind, sync::Arc};

use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use crate::layers::{
    BoxFuture,
    scope::{
        caught::{Caught, panic_message},
        node::{Limits, Node},
        outcome::{Cause, Counts, Outcome, Reason},
        output::{Returned, TaskOutput, work},
        run::{Control, Inside, clean, start},
    },
};
use quorate_types::Duration;

/// The default grace period of a cancelled task.
const GRACE: Duration = Duration::from_secs(1);

/// The default time limit of a cleanup.
const CLEANUP_LIMIT: Duration = Duration::from_secs(5);

/// A tree of tasks that end together; see the [module](super). Dropping it cancels all of them
/// without waiting.
#[derive(Debug)]
#[must_use = "dropping it cancels what it runs"]
pub struct Scope(Handle);

impl Scope {
    /// A new root scope, with a grace period of 1 s and a time limit of 5 s for cleanups.
    pub fn new() -> Self {
        Self(Handle(Node::root(Limits { grace: GRACE, cleanup: CLEANUP_LIMIT })))
    }

    /// Cancels the scope at `deadline`, on tokio's clock. The earliest deadline counts, including
    /// those of ancestors. Must be called within a tokio runtime.
    pub fn with_deadline(self, deadline: Instant) -> Self {
        let node = Arc::clone(self.0.node());
        tokio::spawn(async move {
            tokio::select! {
                biased;
                // The scope was joined or dropped.
                () = node.token.cancelled() => {}
                () = sleep_until(deadline) => node.cancel(Reason::Deadline),
            }
        });
        self
    }

    /// Sets how long a cancelled task spawned with [`Scope::spawn_with`] may continue before it is
    /// dropped; default 1 s. Scopes created below this one later inherit it.
    pub fn with_grace(self, grace: Duration) -> Self {
        self.0.node().set_limits(|limits| limits.grace = grace);
        self
    }

    /// Sets the time limit of each cleanup; default 5 s. Scopes created below this one later
    /// inherit it.
    pub fn with_cleanup_limit(self, limit: Duration) -> Self {
        self.0.node().set_limits(|limits| limits.cleanup = limit);
        self
    }

    /// Contains failures in this scope: a failed task here or below cancels this scope, but
    /// nothing above it, and only this scope's outcome reports it.
    pub fn contained(self) -> Self {
        self.0.node().contain();
        self
    }

    /// A handle with which others can spawn tasks in this scope and cancel it.
    #[must_use]
    pub const fn handle(&self) -> &Handle {
        &self.0
    }

    /// As [`Handle::child`].
    pub fn child(&self) -> Self {
        self.0.child()
    }

    /// As [`Handle::spawn`].
    pub fn spawn<F>(
        &self,
        name: &'static str,
        future: F,
    ) -> Returned<<F::Output as TaskOutput>::Value>
    where
        F: Future<Output: TaskOutput> + Send + 'static,
    {
        self.0.spawn(name, future)
    }

    /// As [`Handle::spawn_with`].
    pub fn spawn_with<F, Fut>(
        &self,
        name: &'static str,
        body: F,
    ) -> Returned<<Fut::Output as TaskOutput>::Value>
    where
        F: FnOnce(Task) -> Fut + Send + 'static,
        Fut: Future<Output: TaskOutput> + Send + 'static,
    {
        self.0.spawn_with(name, body)
    }

    /// As [`Handle::cancel`].
    pub fn cancel(&self, reason: impl Into<Cow<'static, str>>) {
        self.0.cancel(reason);
    }

    /// Waits until every task in this scope and below has ended, by itself or by a cancellation,
    /// and every cleanup has been run. After that, no new tasks can start in the scope. Does not
    /// cancel anything; see [`Scope::close`].
    ///
    /// Dropping this future drops the scope, which cancels it.
    pub async fn join(self) -> Outcome {
        let node = self.0.node();
        node.closed().await;
        let outcome = node.outcome();
        // For tasks that only wait for the end, such as the deadline.
        node.token.cancel();
        outcome
    }

    /// Cancels the scope and joins it.
    pub async fn close(self, reason: impl Into<Cow<'static, str>>) -> Outcome {
        self.cancel(reason);
        self.join().await
    }
}

impl Default for Scope {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Scope {
    fn drop(&mut self) {
        self.0.node().cancel(Reason::Dropped);
    }
}

/// Access to a [`Scope`] without owning it. Cheap to clone; does not keep the scope alive.
#[derive(Clone, Debug)]
pub struct Handle(Arc<Node>);

impl Handle {
    pub(super) const fn node(&self) -> &Arc<Node> {
        &self.0
    }

    /// Creates a scope below this one: it is cancelled and joined with this one, and inherits its
    /// time limits. Cancelling it does not affect this scope; a failure in it does, unless it is
    /// [`Scope::contained`].
    pub fn child(&self) -> Scope {
        Scope(Self(self.0.child()))
    }

    /// Starts a task that is dropped at its current await when the scope is cancelled. An error
    /// that it returns, or a panic, cancels the tree. If the scope is cancelled or closed, the
    /// task is not started. Must be called within a tokio runtime.
    pub fn spawn<F>(
        &self,
        name: &'static str,
        future: F,
    ) -> Returned<<F::Output as TaskOutput>::Value>
    where
        F: Future<Output: TaskOutput> + Send + 'static,
    {
        let (work, returned) = work(future);
        start(&self.0, name, work, None);
        returned
    }

    /// Starts a task that is notified of a cancellation through its [`Task`], and dropped if it
    /// does not end within the grace period. Otherwise as [`Handle::spawn`]. `body` is called when
    /// the task begins.
    pub fn spawn_with<F, Fut>(
        &self,
        name: &'static str,
        body: F,
    ) -> Returned<<Fut::Output as TaskOutput>::Value>
    where
        F: FnOnce(Task) -> Fut + Send + 'static,
        Fut: Future<Output: TaskOutput> + Send + 'static,
    {
        let control = Control::new();
        let task = Task::new(name, self.clone(), Arc::clone(&control));
        let (work, returned) = work(async move { body(task).await });
        start(&self.0, name, work, Some(control));
        returned
    }

    /// Cancels the scope and everything below it; the outcome contains the reason. Only the first
    /// reason counts. Returns immediately.
    pub fn cancel(&self, reason: impl Into<Cow<'static, str>>) {
        self.0.cancel(Reason::Requested(reason.into()));
    }

    /// Whether the scope is cancelled or joined.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.0.token.is_cancelled()
    }

    /// Waits until the scope is cancelled or joined. Cancel-safe.
    pub async fn cancelled(&self) {
        self.0.token.cancelled().await;
    }

    /// A token that is cancelled with the scope, for code that needs one. Cancelling it does not
    /// affect the scope.
    #[must_use]
    pub fn token(&self) -> CancellationToken {
        self.0.token.child_token()
    }

    /// Why the scope is cancelled, if it is.
    #[must_use]
    pub fn reason(&self) -> Option<Reason> {
        self.0.reason()
    }

    /// The number of running tasks, uncancellable sections and late cleanups, in this scope and
    /// below.
    #[must_use]
    pub fn running(&self) -> usize {
        self.0.running()
    }

    /// How the completed tasks in this scope and below ended.
    #[must_use]
    pub fn stats(&self) -> Counts {
        self.0.counts()
    }
}

/// The interface of a task to its scope, for tasks spawned with [`super::Scope::spawn_with`].
#[derive(Debug)]
pub struct Task {
    name: &'static str,
    handle: Handle,
    control: Arc<Control>,
}

impl Task {
    const fn new(name: &'static str, handle: Handle, control: Arc<Control>) -> Self {
        Self { name, handle, control }
    }

    /// The task's name.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// The task's scope, for spawning more tasks.
    #[must_use]
    pub const fn scope(&self) -> &Handle {
        &self.handle
    }

    /// Whether the task should stop.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.handle.is_cancelled()
    }

    /// Waits until the task should stop. After the grace period it will be dropped.
    ///
    /// Cancel-safe.
    pub async fn cancelled(&self) {
        self.handle.cancelled().await;
    }

    /// Runs `future` after the task has ended, in whatever way, and its own future was dropped.
    /// Cleanups run in reverse order, each with the scope's time limit, after which it is dropped
    /// and reported. `join` waits for them.
    ///
    /// If the task has already ended, because it passed its `Task` on, the cleanup runs
    /// immediately.
    pub fn cleanup(&self, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        let future: BoxFuture<()> = Box::pin(future);
        let late = match &mut self.control.lock().cleanups {
            Some(cleanups) => {
                cleanups.push((name, future));
                return;
            }
            None => future,
        };
        let node = Arc::clone(self.handle.node());
        let task = self.name;
        tracing::warn!(task, cleanup = name, "cleanup registered after its task had ended");
        // Counted in the innermost scope that is not closed, so that it is waited for.
        let running = node.enter();
        tokio::spawn(async move {
            clean(&node, task, name, late).await;
            drop(running);
        });
    }

    /// Executes something that cannot be undone once it has begun, such as a proposal that was
    /// sent to a log: neither a cancellation nor the end of the grace period stops it, and the
    /// task that awaits it is not dropped. `join` waits for it, and the outcome names it if it
    /// ended after a cancellation. It has no time limit: use your own deadline.
    ///
    /// `future` runs in a separate task, so it continues even if this future is dropped. A panic
    /// is resumed here, or reported under `name` if this future was dropped.
    pub async fn uncancellable<F>(&self, name: &'static str, future: F) -> F::Output
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let _inside = Inside::enter(&self.control);
        let node = Arc::clone(self.handle.node());
        let (notifier, reported) = oneshot::channel();
        let running = node.enter();
        tokio::spawn(async move {
            let ended = Caught::new(future).await;
            if node.token.is_cancelled() {
                tracing::debug!(section = name, "waited for an uncancellable section");
                node.note(|tally| tally.waited_for(name));
            }
            if let Err(Err(payload)) = notifier.send(ended) {
                node.fail(name, Cause::Panicked(panic_message(&payload)));
            }
            drop(running);
        });
        match reported.await {
            Ok(Ok(output)) => output,
            Ok(Err(payload)) => resume_unwind(payload),
            // The runtime shuts down, and this task with it.
            Err(_) => std::future::pending().await,
        }
    }
}
