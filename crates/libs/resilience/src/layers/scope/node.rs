//! The state of a scope, shared by its handle and its tasks: running tasks, the reason of a
//! cancellation, and failures.
//!
//! Counts running tasks itself instead of using tokio-util's `TaskTracker`, which cannot be
//! checked and closed in one step and does not support trees. A new task is counted in each scope
//! up to the root, each under its own lock, so a scope that is found empty and closed has also
//! closed everything below it. Locks are never held together or across an await.

use std::{
    iter,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::layers::scope::outcome::{Cause, Counts, Ended, Failure, Outcome, Reason, Tally};
use quorate_types::Duration;

/// The time limits of tasks and cleanups.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) grace: Duration,
    pub(super) cleanup: Duration,
}

#[derive(Debug)]
pub(super) struct Node {
    parent: Option<Arc<Self>>,
    pub(super) token: CancellationToken,
    state: Mutex<State>,
    /// Notified when the last running task has ended.
    emptied: Notify,
}

#[derive(Debug)]
struct State {
    /// The number of running tasks in this scope and below.
    running: usize,
    /// No new tasks can start in this scope or below.
    closed: bool,
    /// Failures are not passed on to the parent.
    contained: bool,
    limits: Limits,
    reason: Option<Reason>,
    tally: Tally,
}

impl Node {
    pub(super) fn root(limits: Limits) -> Arc<Self> {
        Self::new(None, CancellationToken::new(), limits)
    }

    pub(super) fn child(self: &Arc<Self>) -> Arc<Self> {
        Self::new(Some(Arc::clone(self)), self.token.child_token(), self.limits())
    }

    fn new(parent: Option<Arc<Self>>, token: CancellationToken, limits: Limits) -> Arc<Self> {
        let state = State {
            running: 0,
            closed: false,
            contained: false,
            limits,
            reason: None,
            tally: Tally::default(),
        };
        Arc::new(Self { parent, token, state: Mutex::new(state), emptied: Notify::new() })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing under it panics")
    }

    /// This scope and its ancestors.
    fn upwards(&self) -> impl Iterator<Item = &Self> {
        iter::successors(Some(self), |node| node.parent.as_deref())
    }

    pub(super) fn limits(&self) -> Limits {
        self.lock().limits
    }

    pub(super) fn set_limits(&self, change: impl FnOnce(&mut Limits)) {
        change(&mut self.lock().limits);
    }

    pub(super) fn contain(&self) {
        self.lock().contained = true;
    }

    pub(super) fn counts(&self) -> Counts {
        self.lock().tally.counts
    }

    pub(super) fn running(&self) -> usize {
        self.lock().running
    }

    /// Cancels the scope and everything below it. Only the first reason is kept.
    pub(super) fn cancel(&self, reason: Reason) {
        if !self.token.is_cancelled() {
            let running = {
                let mut state = self.lock();
                if state.reason.is_none() && !state.closed {
                    state.reason = Some(reason.clone());
                }
                state.running
            };
            if running > 0 {
                tracing::debug!(%reason, running, "cancelling tasks");
            }
        }
        self.token.cancel();
    }

    /// Why the scope is cancelled, if it is.
    pub(super) fn reason(&self) -> Option<Reason> {
        self.upwards().find_map(|node| node.lock().reason.clone())
    }

    /// Cancels the tree because of a failure, up to the next contained scope.
    pub(super) fn fail(&self, task: &'static str, cause: Cause) {
        match &cause {
            Cause::Error(error) => tracing::debug!(task, %error, "task failed"),
            cause => tracing::error!(task, error = %cause, "task failed"),
        }
        let failure = Arc::new(Failure { task, cause });
        for node in self.upwards() {
            let contained = {
                let mut state = node.lock();
                state.tally.failure.get_or_insert_with(|| Arc::clone(&failure));
                state.contained
            };
            node.cancel(Reason::Failed(task));
            if contained {
                break;
            }
        }
    }

    /// Updates the statistics of this scope and its ancestors.
    pub(super) fn note(&self, mut write: impl FnMut(&mut Tally)) {
        for node in self.upwards() {
            write(&mut node.lock().tally);
        }
    }

    /// Counts a new task. `None` if this scope or an ancestor is closed.
    pub(super) fn enter(self: &Arc<Self>) -> Option<Running> {
        for (entered, node) in self.upwards().enumerate() {
            let mut state = node.lock();
            if state.closed {
                drop(state);
                self.upwards().take(entered).for_each(Self::leave);
                return None;
            }
            state.running += 1;
        }
        Some(Running(Arc::clone(self)))
    }

    fn leave(&self) {
        let mut state = self.lock();
        state.running -= 1;
        if state.running == 0 {
            drop(state);
            self.emptied.notify_waiters();
        }
    }

    /// Waits until nothing is running in this scope and below, and closes it.
    pub(super) async fn closed(&self) {
        loop {
            let mut emptied = pin!(self.emptied.notified());
            emptied.as_mut().enable();
            {
                let mut state = self.lock();
                if state.running == 0 {
                    state.closed = true;
                    return;
                }
            }
            emptied.await;
        }
    }

    pub(super) fn outcome(&self) -> Outcome {
        let cancelled = self.reason();
        let Tally { counts, uncancellable, failure } = self.lock().tally.clone();
        Outcome { cancelled, failure, counts, uncancellable }
    }
}

/// A running task, counted in its scope until this is dropped, even by the runtime.
#[derive(Debug)]
pub(super) struct Running(Arc<Node>);

impl Running {
    pub(super) fn node(&self) -> &Arc<Node> {
        &self.0
    }

    /// Records how the task has ended.
    pub(super) fn ended(&self, task: &'static str, ended: Ended) {
        self.0.note(|tally| tally.ended(&ended));
        match ended {
            Ended::Failed(error) => self.0.fail(task, Cause::Error(error)),
            Ended::Panicked(message) => self.0.fail(task, Cause::Panicked(message)),
            Ended::Aborted => {
                tracing::warn!(task, "task did not stop within its grace period and was dropped")
            }
            Ended::Done | Ended::Cancelled | Ended::NotStarted => {}
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.upwards().for_each(Node::leave);
    }
}
