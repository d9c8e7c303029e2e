//! Turns a cursor into a stream of responses: a task that produces only while the queue has free slots, a
//! small queue, and an end that needs no slot.
//!
//! The task ends with the call, with the call's deadline, when the node drains or cannot serve, or
//! when it has waited too long for memory. Queued responses are delivered before the refusal that ends it, unless that is a denial.

use core::{
    pin::Pin,
    task::{Context, Poll, ready},
};
use std::sync::Arc;

use futures_core::Stream;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, MissedTickBehavior, interval_at},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    Needs, Outages, awaits_repair,
    streaming::{
        cursor::{Cursor, for_tenant},
        queue::{Queue, Queued},
        steps::{Source, Update},
    },
};
use quorate_metrics::Metrics;
use quorate_net::{Permit, Share, Tenant};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_runtime::boxed;
use quorate_types::Duration;

/// The most queued responses for a slow reader; its cursor pauses when the queue is full.
const QUEUED_RESPONSES_MAX: usize = 2;

/// How often a reader without new items is notified of its position, if that has changed. It can
/// then resume from there and not from a much older position.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Ends a stream when its caller may no longer read it.
pub trait Guard: core::fmt::Debug + Send + Sync {
    /// Authorizes the stream against the current state, which is at least as new as any of its
    /// responses.
    ///
    /// # Errors
    /// The refusal that ends the stream.
    fn check(&self) -> Result<(), Refusal>;

    /// As [`Guard::check`], after the repair of the permissions that it needs.
    fn check_intact(&self) -> Pin<Box<dyn Future<Output = Result<(), Refusal>> + Send + '_>> {
        Box::pin(core::future::ready(self.check()))
    }

    /// Waits until [`Guard::check_intact`] fails.
    fn denied(&self) -> Pin<Box<dyn Future<Output = Refusal> + Send + '_>>;
}

/// The conditions under which the server ends a stream, and the resources that the stream holds.
#[derive(Debug)]
pub struct StreamScope {
    /// Cancelled when the node drains.
    pub drain: CancellationToken,
    /// The node's outages.
    pub outages: Outages,
    /// Decides which outages end the stream.
    pub needs: Needs,
    /// The call's deadline.
    pub deadline: Option<Instant>,
    /// Whose share the stream's reads count against.
    pub tenant: Tenant,
    /// The permit for an open stream.
    pub permit: Option<Arc<Permit>>,
    /// The memory limit for queued data from the state; `None` for no limit.
    pub memory: Option<Share>,
    /// Counts readers that fall behind.
    pub metrics: Metrics,
    /// Checks the permissions before each response.
    pub guard: Option<Arc<dyn Guard>>,
}

/// The responses of a stream, and at most one refusal, which ends it.
#[derive(Debug)]
pub struct Updates<R> {
    queue: mpsc::Receiver<Queued<R>>,
    end: Option<oneshot::Receiver<Result<(), Refusal>>>,
    guard: Option<Arc<dyn Guard>>,
    unchecked: Option<Box<Unchecked<R>>>,
}

/// A response whose authorization waits for a repair.
#[derive(Debug)]
struct Unchecked<R> {
    response: R,
    _memory: Option<Permit>,
    check: AbortOnDropHandle<Result<(), Refusal>>,
}

/// Streams the responses that a producer adds to its queue. The producer is dropped when the caller
/// has left or the scope end the stream; an error of the producer ends the stream too.
pub fn updates<R, F>(
    scope: StreamScope,
    produce: impl FnOnce(Queue<R>) -> F + Send + 'static,
) -> Updates<R>
where
    R: Send + 'static,
    F: Future<Output = Result<(), Refusal>> + Send,
{
    let memory = scope.memory.clone().map(Share::for_stream);
    let (sender, queue) = Queue::new(QUEUED_RESPONSES_MAX, memory);
    let (end_sender, end) = oneshot::channel();
    let guard = scope.guard.clone();
    tokio::spawn(boxed(async move {
        let StreamScope { drain, outages, needs, deadline, tenant, permit, guard, .. } = scope;
        let denied = async {
            match &guard {
                Some(guard) => guard.denied().await,
                None => core::future::pending().await,
            }
        };
        let end = tokio::select! {
            biased;
            () = sender.closed() => return,
            () = drain.cancelled() => Err(draining()),
            refusal = outages.wait(needs) => Err(refusal),
            denial = denied => Err(denial),
            () = sender.starved() => Err(starved(&scope.metrics)),
            () = expired(deadline) => Err(deadline_exceeded()),
            end = quorate_runtime::with_offload(Box::pin(for_tenant(tenant, produce(sender.clone())))) => end,
        };
        // The caller may have left, and then does not need the status.
        let _ = end_sender.send(end);
        drop((sender, permit));
    }));
    Updates { queue, end: Some(end), guard, unchecked: None }
}

/// Streams `opening`, then the updates of the cursor, each converted into a response.
pub fn follow<S: Source + Send + Sync + 'static, R: Send + 'static>(
    scope: StreamScope,
    opening: Vec<R>,
    cursor: Cursor<S>,
    respond: impl Fn(Update<S>) -> R + Send + 'static,
) -> Updates<R> {
    let metrics = scope.metrics.clone();
    updates(scope, async move |queue: Queue<R>| {
        for response in opening {
            if queue.send(response).await.is_err() {
                return Ok(());
            }
        }
        deliver(&queue, cursor, respond, &metrics).await
    })
}

/// Adds the updates of the cursor to the queue as long as there is a reader.
pub(super) async fn deliver<S: Source + Send + Sync + 'static, R: Send>(
    queue: &Queue<R>,
    cursor: Cursor<S>,
    respond: impl Fn(Update<S>) -> R + Send,
    metrics: &Metrics,
) -> Result<(), Refusal> {
    deliver_paced(queue, cursor, respond, metrics, PROGRESS_INTERVAL).await
}

async fn deliver_paced<S: Source + Send + Sync + 'static, R: Send>(
    queue: &Queue<R>,
    mut cursor: Cursor<S>,
    respond: impl Fn(Update<S>) -> R + Send,
    metrics: &Metrics,
    pace: Duration,
) -> Result<(), Refusal> {
    let mut progress = interval_at(Instant::now() + pace, pace);
    progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut reported = cursor.read_position();
    cursor.memory.clone_from(&queue.memory);
    loop {
        let Ok(mut slot) = queue.reserve().await else { return Ok(()) };
        let update = loop {
            let live = cursor.is_live();
            tokio::select! {
                update = cursor.next() => break update?,
                _ = progress.tick(), if live => {
                    cursor.skip_unmatched();
                    let read_position = cursor.read_position();
                    if cursor.is_live() && read_position != reported {
                        break Update {
                            items: Vec::new(),
                            read_position,
                            caught_up: false,
                            fell_behind: false,
                            fragment: false,
                        };
                    }
                }
            }
        };
        reported = update.read_position;
        if update.fell_behind {
            metrics.record_fell_behind();
        }
        slot.memory = cursor.held.take();
        slot.send(respond(update));
    }
}

impl<R> Updates<R> {
    /// The next queued response, if the guard allows it.
    fn poll_checked(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<R, Refusal>>> {
        if self.unchecked.is_none() {
            let Some((response, _memory)) = ready!(self.queue.poll_recv(cx)) else {
                return Poll::Ready(None);
            };
            let Some(guard) = &self.guard else { return Poll::Ready(Some(Ok(response))) };
            let checked = guard.check();
            if !checked.as_ref().is_err_and(awaits_repair) {
                return Poll::Ready(Some(checked.map(|()| response)));
            }
            let guard = Arc::clone(guard);
            let check =
                AbortOnDropHandle::new(tokio::spawn(boxed(
                    async move { guard.check_intact().await },
                )));
            self.unchecked = Some(Box::new(Unchecked { response, _memory, check }));
        }
        let unchecked = self.unchecked.as_mut().expect("it was set above");
        let checked = ready!(Pin::new(&mut unchecked.check).poll(cx));
        let checked = checked.unwrap_or_else(|_| Err(task_ended()));
        Poll::Ready(self.unchecked.take().map(|unchecked| checked.map(|()| unchecked.response)))
    }
}

impl<R> Stream for Updates<R> {
    type Item = Result<R, Refusal>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(checked) = ready!(self.poll_checked(cx)) {
            if checked.is_err() {
                // This response may be newer than the revocation, so it is dropped with all later ones.
                self.queue = mpsc::channel(1).1;
                self.end = None;
            }
            return Poll::Ready(Some(checked));
        }
        let Some(end) = &mut self.end else { return Poll::Ready(None) };
        let end = ready!(Pin::new(end).poll(cx));
        self.end = None;
        Poll::Ready(match end {
            Ok(Ok(())) => None,
            Ok(Err(refusal)) => Some(Err(refusal)),
            Err(_) => Some(Err(task_ended())),
        })
    }
}

async fn expired(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => core::future::pending().await,
    }
}

/// Counts a stream that has waited too long for memory, and returns the refusal that ends it.
#[must_use]
pub fn starved(metrics: &Metrics) -> Refusal {
    metrics.record_overload_refused("keys", quorate_metrics::Limit::Buffers);
    let message = "the stream has waited too long for memory (--buffer-memory) of this node or this \
                   connection: resume after the last delivered position, also on another node";
    refusal(Reason::Overloaded, message).with("resource", "bytes").with("stream", "ended")
}

fn task_ended() -> Refusal {
    refusal(Reason::Internal, "the stream's task ended unexpectedly")
}

fn draining() -> Refusal {
    refusal(
        Reason::Draining,
        "this node is stopping: resume on another node after the last delivered position",
    )
}

fn deadline_exceeded() -> Refusal {
    refusal(
        Reason::DeadlineExceeded,
        "the stream's deadline has passed: resume after the last delivered position",
    )
}

#[cfg(test)]
mod tests;
