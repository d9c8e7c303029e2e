//! The cursor of all watches and subscriptions. It reads history first, then live changes. It
//! returns to history if the feed's ring has moved on or a snapshot replaced the state.
//!
//! `steps.rs` decides what comes next. This file waits for the feed, reads history on a blocking
//! thread, has a quorum confirm the live end, and turns errors into refusals. It holds no items
//! between two calls, so dropping a call loses nothing.

use core::{fmt, future::poll_fn, pin::Pin, task::Poll};
use std::sync::{Arc, LazyLock};

use tokio::{
    sync::watch,
    time::{Duration, Instant, sleep_until},
};

use crate::{
    FeedHead, Handle,
    streaming::{
        queue::READ_BYTES,
        steps::{CursorCore, CursorStep, Source, Update},
    },
    to_refusal,
};
use quorate_metrics::{Metrics, Reader};
use quorate_net::{Budget, Permit, Resource, Share, Tenant};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_state_machine::Error;

/// The most readers of history in this process at the same time. Each uses a thread.
static CATCH_UP_PERMITS: LazyLock<Arc<Budget>> = LazyLock::new(|| Budget::new(Resource::Work, 16));

tokio::task_local! {
    /// The tenant whose stream or query the task serves.
    static TENANT: Tenant;
}

/// Runs a future whose reads of history count against a tenant's share.
pub fn for_tenant<F: Future>(tenant: Tenant, future: F) -> impl Future<Output = F::Output> {
    TENANT.scope(tenant, future)
}

/// How long a reader may skip positions before its progress is reported.
const PROGRESS_DELAY: Duration = Duration::from_millis(100);

/// The position of a reader in a source.
pub struct Cursor<S: Source> {
    core: CursorCore<S>,
    head: watch::Receiver<FeedHead>,
    reader: Option<Reader>,
    /// The node that confirms the live end.
    node: Option<Handle>,
    confirming: Option<Confirming>,
    /// When to report the position although nothing was delivered.
    report_at: Option<Instant>,
    /// The position that the reader wants reported as soon as it is reached.
    demand: Option<watch::Receiver<u64>>,
    /// The memory limit for data read from the state; `None` for no limit.
    pub(super) memory: Option<Share>,
    /// The memory of the update that is being read or was last delivered.
    pub(super) held: Option<Permit>,
}

/// The position of the feed at the live end.
type Confirming = Pin<Box<dyn Future<Output = FeedHead> + Send>>;

impl<S: Source + Send + Sync + 'static> Cursor<S> {
    /// Starts after a position, in history. The first update that reaches the live end reports it.
    #[must_use]
    pub fn catching_up(source: S, head: watch::Receiver<FeedHead>, after: S::Position) -> Self {
        let core = CursorCore::catching_up(source, &head.borrow(), after);
        Self::new(core, head)
    }

    /// Starts after a position that the reader already knows to be the live end.
    #[must_use]
    pub fn caught_up(source: S, head: watch::Receiver<FeedHead>, after: S::Position) -> Self {
        let core = CursorCore::caught_up(source, &head.borrow(), after);
        Self::new(core, head)
    }

    /// Runs `core` while `head` changes. The end of the feed counts as the live end.
    #[must_use]
    pub fn new(core: CursorCore<S>, head: watch::Receiver<FeedHead>) -> Self {
        Self {
            core,
            head,
            reader: None,
            node: None,
            confirming: None,
            report_at: None,
            demand: None,
            memory: None,
            held: None,
        }
    }

    /// Runs `core` on a node. A quorum confirms the live end, and the reader's position is included
    /// in the node's metrics.
    #[must_use]
    pub fn of(core: CursorCore<S>, node: &Handle) -> Self {
        let cursor = Self::new(core, node.feed().subscribe()).measured(node.metrics());
        Self { node: Some(node.clone()), ..cursor }
    }

    /// Sets the live end, if it is known: the position of the feed at `head`.
    #[must_use]
    pub fn confirmed(mut self, head: FeedHead) -> Self {
        self.core.confirm(head);
        self
    }

    /// For a reader that merges several cursors. This one reports its position once that has reached
    /// the number in `demand`, even without items.
    #[must_use]
    pub fn on_demand(self, demand: watch::Receiver<u64>) -> Self {
        Self { demand: Some(demand), ..self }
    }

    /// Includes the reader's position in the node's metrics.
    #[must_use]
    pub fn measured(mut self, metrics: &Metrics) -> Self {
        self.reader =
            Some(metrics.reader(self.core.source().kind(), S::number(self.core.read_position())));
        self
    }

    /// Everything up to this position was delivered or is not selected by the reader.
    #[must_use]
    pub const fn read_position(&self) -> S::Position {
        self.core.read_position()
    }

    /// Whether the cursor has read everything that this node has applied.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        self.core.is_live()
    }

    /// Waits for the next update. Dropping the call loses nothing.
    ///
    /// # Errors
    /// If history is no longer kept, the state cannot be read or repaired, or the node has stopped.
    pub async fn next(&mut self) -> Result<Update<S>, Refusal> {
        loop {
            self.core.skip_unmatched();
            let head = *self.head.borrow_and_update();
            let source = self.core.source();
            if self.core.is_live()
                && source.live_reads_state()
                && source.is_behind(self.core.read_position(), &head)
            {
                self.acquire_memory().await;
            }
            let step = self.core.step(&head);
            let found = self.find_live_end(head).await;
            self.report_position();
            let report_pending = self.demand.as_mut().map(|demand| *demand.borrow_and_update());
            let report_pending = report_pending.filter(|number| self.core.needs_report(*number));
            let has_reached =
                report_pending.is_some_and(|number| number <= S::number(self.core.read_position()));
            match step {
                CursorStep::Deliver(update) => return Ok(update),
                CursorStep::Wait if found => {}
                CursorStep::Wait if has_reached || self.is_report_due() => {
                    return Ok(self.core.report());
                }
                CursorStep::Wait => {
                    // Nothing was read, and the wait may be long.
                    self.held = None;
                    self.wait(report_pending.is_some()).await?;
                }
                CursorStep::ReadHistory(after) => {
                    self.acquire_memory().await;
                    let source = self.core.source().clone();
                    let piece = match (read(move || source.history(after)).await, &self.node) {
                        (Err(refusal), Some(node)) => {
                            self.held = None;
                            node.await_repair(refusal, None).await?;
                            continue;
                        }
                        (piece, _) => piece?,
                    };
                    self.find_live_end(head).await;
                    let update = self.core.take_history(piece);
                    self.report_position();
                    if let Some(update) = update {
                        return Ok(update);
                    }
                }
            }
        }
    }

    /// Brings the position up to date after a call of [`Cursor::next`] was dropped.
    pub(super) fn skip_unmatched(&mut self) {
        self.core.skip_unmatched();
        self.report_position();
    }

    /// Waits for the memory for one update that is read from the state.
    async fn acquire_memory(&mut self) {
        if self.held.is_none()
            && let Some(memory) = &self.memory
        {
            // A reader that merges cursors takes nothing from the others until this revision is
            // complete, so they would never release their memory.
            let is_awaited = self.demand.is_some() && S::splits_step(self.core.read_position());
            let held =
                if is_awaited { memory.count(READ_BYTES) } else { memory.wait(READ_BYTES).await };
            self.held = Some(held);
        }
    }

    fn report_position(&self) {
        if let Some(reader) = &self.reader {
            reader.at(S::number(self.core.read_position()));
        }
    }

    /// Whether the reader has skipped positions for long enough that its progress is reported.
    fn is_report_due(&mut self) -> bool {
        if !self.core.has_unreported() {
            self.report_at = None;
            return false;
        }
        let now = Instant::now();
        let is_due = *self.report_at.get_or_insert(now + PROGRESS_DELAY) <= now;
        if is_due {
            self.report_at = None;
        }
        is_due
    }

    /// Waits until the feed or the demand has changed, the live end is known, or a report is due. A
    /// cursor with a pending report does not sleep, because any batch may reach the demanded
    /// position.
    async fn wait(&mut self, needs_report: bool) -> Result<(), Refusal> {
        let report_at = self.report_at;
        let report = async {
            match report_at {
                Some(at) => sleep_until(at).await,
                None => core::future::pending().await,
            }
        };
        let confirming = async {
            match &mut self.confirming {
                Some(confirming) => confirming.await,
                None => core::future::pending().await,
            }
        };
        let demanded = async {
            match &mut self.demand {
                Some(demand) => demand.changed().await.ok(),
                None => None,
            }
        };
        let changed = async {
            let sleeper = if needs_report { None } else { self.core.sleeper() };
            let Some(sleeper) = sleeper else {
                return self.head.changed().await;
            };
            // A reader that sleeps does not lag.
            if let Some(reader) = &self.reader {
                reader.at(u64::MAX);
            }
            sleeper.woken().await;
            Ok(())
        };
        tokio::select! {
            changed = changed => changed.map_err(|_| stopped()),
            head = confirming => {
                self.confirming = None;
                self.core.confirm(head);
                Ok(())
            }
            () = report => Ok(()),
            Some(()) = demanded => Ok(()),
        }
    }

    /// Requests the live end if it is needed, without waiting for the response. Returns whether it
    /// is known.
    async fn find_live_end(&mut self, head: FeedHead) -> bool {
        if !self.core.wants_confirmation() {
            return false;
        }
        let Some(node) = &self.node else {
            self.core.confirm(head);
            return true;
        };
        let confirming = self.confirming.get_or_insert_with(|| {
            let node = node.clone();
            Box::pin(async move { node.confirmed_head().await })
        });
        let response = poll_fn(|context| Poll::Ready(confirming.as_mut().poll(context))).await;
        let Poll::Ready(head) = response else { return false };
        self.confirming = None;
        self.core.confirm(head);
        true
    }
}

/// Reads the state on a blocking thread, for a reader that catches up, and again after each repair
/// that it needs. The number of threads is limited, and divided among [tenants](for_tenant).
///
/// # Errors
/// As [`Handle::await_repair`].
pub async fn catch_up<T: Send + 'static>(
    node: &Handle,
    attempt: impl FnOnce() -> Result<T, Error> + Clone + Send + Sync + 'static,
) -> Result<T, Refusal> {
    node.retry_after_repair(None, || read(attempt.clone())).await
}

async fn read<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Refusal> {
    let tenant = TENANT.try_with(|tenant| *tenant).unwrap_or(Tenant::UNLIMITED);
    let permit = CATCH_UP_PERMITS.acquire(tenant).await;
    let read = move || {
        let found = read();
        // The permit is released only now, because the thread continues to read after its reader
        // has left.
        drop(permit);
        found
    };
    quorate_runtime::blocking(read)
        .await
        .map_err(|error| refusal(Reason::Internal, format!("reading history failed: {error}")))?
        .map_err(to_refusal)
}

/// The feed's writer no longer exists: the node has stopped.
fn stopped() -> Refusal {
    refusal(
        Reason::Draining,
        "this node has stopped: resume on another node after the last delivered position",
    )
}

impl<S: Source> fmt::Debug for Cursor<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cursor").field("core", &self.core).finish_non_exhaustive()
    }
}

#[cfg(test)]
pub(crate) mod tests;
