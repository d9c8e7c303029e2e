//! Runs a task until its end or its cancellation, and then its cleanups. The task's own future is
//! dropped before the first cleanup.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::{select, sync::Notify, time::timeout};

use crate::layers::{
    BoxError, BoxFuture,
    scope::{
        caught::{Caught, Payload, panic_message},
        node::{Node, Running},
        outcome::{Cause, Ended},
        output::Work,
    },
};

type Cleanup = (&'static str, BoxFuture<()>);

/// Runs a task and its cleanups.
pub(super) async fn run(
    running: Running,
    name: &'static str,
    mut work: Work,
    control: Option<Arc<Control>>,
) {
    let ended = match drive(running.node(), &mut work, control.as_deref()).await {
        // The future is dropped before the cleanups begin.
        ended @ (Ended::Cancelled | Ended::Aborted | Ended::NotStarted) => {
            work.end().map_or_else(|payload| Ended::Panicked(panic_message(&payload)), |()| ended)
        }
        ended => ended,
    };
    // Before the cleanups, so that the others are notified of a failure immediately.
    running.ended(name, ended);
    if let Some(control) = control {
        while let Some((cleanup, future)) = control.next_cleanup() {
            clean(running.node(), name, cleanup, future).await;
        }
    }
}

async fn drive(node: &Node, work: &mut Work, control: Option<&Control>) -> Ended {
    if node.token.is_cancelled() {
        return Ended::NotStarted;
    }
    select! {
        biased;
        () = node.token.cancelled() => {}
        ended = &mut *work => return ended_as(ended),
    }
    let Some(control) = control else { return Ended::Cancelled };
    if let Ok(ended) = timeout(node.limits().grace, &mut *work).await {
        return ended_as(ended);
    }
    while control.is_in_section() {
        select! {
            biased;
            // First, so that the task is not polled again after it has left the section.
            () = control.left_section() => {}
            ended = &mut *work => return ended_as(ended),
        }
    }
    Ended::Aborted
}

fn ended_as(ended: Result<Result<(), BoxError>, Payload>) -> Ended {
    match ended {
        Ok(Ok(())) => Ended::Done,
        Ok(Err(error)) => Ended::Failed(error),
        Err(payload) => Ended::Panicked(panic_message(&payload)),
    }
}

/// Runs a cleanup until its end or its time limit.
pub(super) async fn clean(
    node: &Node,
    task: &'static str,
    cleanup: &'static str,
    future: BoxFuture<()>,
) {
    let mut caught = Caught::new(future);
    let cause = match timeout(node.limits().cleanup, &mut caught).await {
        Ok(Ok(())) => return node.note(|tally| tally.counts.cleanups += 1),
        Ok(Err(payload)) => Cause::CleanupPanicked(cleanup, panic_message(&payload)),
        Err(_) => match caught.end() {
            Ok(()) => Cause::CleanupLate(cleanup),
            Err(payload) => Cause::CleanupPanicked(cleanup, panic_message(&payload)),
        },
    };
    node.note(|tally| tally.counts.cleanups_failed += 1);
    node.fail(task, cause);
}

/// Starts `work` unless the scope is cancelled or closed.
pub(super) fn start(
    node: &Arc<Node>,
    name: &'static str,
    work: Work,
    control: Option<Arc<Control>>,
) {
    match node.enter() {
        Some(running) => drop(tokio::spawn(run(running, name, work, control))),
        None => {
            tracing::debug!(task = name, "task spawned after its scope had ended");
            node.note(|tally| tally.counts.not_started += 1);
        }
    }
}

/// The cleanups and uncancellable sections of a task, shared with the code that runs it.
pub(super) struct Control {
    state: Mutex<State>,
    left: Notify,
}

pub(super) struct State {
    /// `None` after they were run.
    pub(super) cleanups: Option<Vec<Cleanup>>,
    /// The number of uncancellable sections that the task is in.
    sections: usize,
}

impl Control {
    pub(super) fn new() -> Arc<Self> {
        let state = State { cleanups: Some(Vec::new()), sections: 0 };
        Arc::new(Self { state: Mutex::new(state), left: Notify::new() })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing under it panics")
    }

    pub(super) fn is_in_section(&self) -> bool {
        self.lock().sections > 0
    }

    pub(super) async fn left_section(&self) {
        self.left.notified().await;
    }

    /// The next cleanup to run. After `None`, no more are accepted.
    pub(super) fn next_cleanup(&self) -> Option<Cleanup> {
        let cleanups = &mut self.lock().cleanups;
        let next = cleanups.as_mut().and_then(Vec::pop);
        if next.is_none() {
            *cleanups = None;
        }
        next
    }
}

impl fmt::Debug for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.lock();
        f.debug_struct("Control")
            .field("cleanups", &state.cleanups.as_ref().map(Vec::len))
            .field("sections", &state.sections)
            .finish_non_exhaustive()
    }
}

/// An uncancellable section that the task is in.
pub(super) struct Inside<'a>(&'a Control);

impl<'a> Inside<'a> {
    pub(super) fn enter(control: &'a Control) -> Self {
        control.lock().sections += 1;
        Self(control)
    }
}

impl Drop for Inside<'_> {
    fn drop(&mut self) {
        self.0.lock().sections -= 1;
        self.0.left.notify_one();
    }
}
