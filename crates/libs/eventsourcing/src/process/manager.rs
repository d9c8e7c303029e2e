//! Runs a process manager: fetches its events, runs its timers, and stops before it would pass over an
//! event or react to one that a restore has lost.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    future::Future,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use quorate_client::{Condition, Consumer, Delete, Put, Range, Reason, Txn};
use quorate_proto::{
    event::v1::RecordedEvent,
    group::v1::{
        Action, CreateRequest, Delivery, DescribeRequest, Group, ListParkedRequest, ParkedAction,
        Progress, SettleParkedRequest, SettleRequest, Settlement, Strategy,
    },
};
use quorate_resilience::backoff;
use quorate_runtime::catch_panic_async;
use tokio::time::timeout;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    BoxError, Gap, Panic, Parked, Prefixed, Recorded, Repository, Restored, RunStatus, Selection,
    Store, StoreError, UnknownField, UnknownType, clock,
    error::Unknown,
    error::is_final,
    gaps::{self, Tolerance},
    process::steps::{Due, Process, Steps, Timer},
    records::{GAPS_ACCEPTED, GROUP_CREATED, Record, Records},
};

/// The keys of timers begin with this.
const TIMERS: &str = "eventsourcing/timers/";
/// How often timers are looked up.
const TICK: Duration = Duration::from_secs(1);
/// The maximum number of timers that run at the same time.
const TIMERS_MAX: u64 = 32;
/// The pause before the second attempt; it doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// After how many attempts an event is parked: after about a quarter of an hour.
const ATTEMPTS: u32 = 20;
/// How often a command is decided if other commands change its aggregate at the same time.
const COMMAND_ATTEMPTS: u32 = 20;

/// From this attempt on, the status reports an event that fails.
const ATTEMPTS_REPORTED: u32 = 5;

/// How long the status reports a failure: longer than the pause before the next attempt.
const FAILED_FOR: Duration = PAUSE_MAX.saturating_mul(2);
/// How many events are handled at the same time before more are fetched.
const EVENTS_IN_FLIGHT_MAX: usize = 100;
/// How long other events may still take when one stops the process manager.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The reason of an event that has stopped a process manager begins with this.
const STOPPED: &str = "stopped: ";

/// Why a process manager stopped.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// An event has a type that this program does not know. Another process gets it next.
    #[error(transparent)]
    UnknownType(#[from] UnknownType),
    /// An event has a field that this program does not know. Another process gets it next.
    #[error(transparent)]
    UnknownField(#[from] UnknownField),
    /// Events were removed before they were handled. See [`ProcessManager::accept_gaps`] and
    /// [`Selection::allow_gaps`].
    #[error("{0}; to continue without them, call `accept_gaps`, or `allow_gaps` on the selection")]
    Gap(#[from] Gap),
    /// The cluster was restored. The next run continues where the backup was, and does not undo what
    /// lost events have caused outside the cluster.
    #[error("{0}; run the process manager again")]
    Restored(#[from] Restored),
    /// The process panicked on an event, which another process gets next.
    #[error("event at position {position}: {source}")]
    Event {
        /// The position of the event.
        position: u64,
        /// The panic.
        source: Panic,
    },
    /// The process panicked elsewhere. A timer runs again after a minute.
    #[error(transparent)]
    Panic(#[from] Panic),
    /// A call was denied, or the consumer group was deleted or was created for other events.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<quorate_client::Error> for ProcessError {
    fn from(error: quorate_client::Error) -> Self {
        Self::Store(StoreError::Other(error.into()))
    }
}

impl ProcessError {
    /// Whether waiting does not help.
    fn is_final(&self) -> bool {
        let Self::Store(error) = self else { return true };
        error.of_cluster().is_some_and(|error| {
            is_final(error)
                || matches!(error.reason(), Some(Reason::GroupNotFound | Reason::GroupExists))
        })
    }
}

/// Runs a process manager.
#[derive(Clone, Debug)]
pub struct ProcessManager<P> {
    cluster: Prefixed,
    /// The name of the consumer group.
    group: String,
    /// The prefix of the keys of timers.
    timers: String,
    repository: Repository,
    records: Records,
    status: RunStatus,
    process: P,
    from_end: bool,
}

impl<P: Process> ProcessManager<P> {
    /// Its events are recorded with its name as the actor. `cluster` is a `&Client` or a
    /// [`&Prefixed`](Prefixed).
    pub fn new(cluster: impl Into<Prefixed>, process: P) -> Self {
        let cluster: Prefixed = cluster.into();
        let store: Arc<dyn Store> = Arc::new(cluster.clone());
        Self {
            group: cluster.name(P::NAME),
            timers: cluster.name(&format!("{TIMERS}{}/", P::NAME)),
            repository: Repository::new(cluster.clone()).by(P::NAME).attempts(COMMAND_ATTEMPTS),
            records: Records::new(&store, "processes", P::NAME),
            status: RunStatus::default(),
            cluster,
            process,
            from_end: false,
        }
    }

    /// Reacts only to events that are recorded after its first start. By default, it starts with the
    /// first event.
    #[must_use]
    pub const fn from_end(mut self) -> Self {
        self.from_end = true;
        self
    }

    /// Its commands save snapshots, as with [`Repository::snapshot_every`].
    #[must_use]
    pub fn snapshot_every(mut self, events: u64) -> Self {
        self.repository = self.repository.snapshot_every(events);
        self
    }

    /// Whether [`ProcessManager::run`] works, for a health check.
    #[must_use]
    pub fn status(&self) -> RunStatus {
        self.status.clone()
    }

    /// Reacts to events and timers. Waits while the cluster cannot be reached.
    ///
    /// Cancel-safe: what was interrupted is done again, with the same commands.
    ///
    /// Returns the first error for which waiting does not help.
    pub async fn run(&self) -> ProcessError {
        let _run = self.status.start();
        let Err(error) =
            catch_panic_async(self.work()).await.unwrap_or_else(|panic| Err(panic.into()));
        tracing::error!(process = P::NAME, %error, "process manager stopped");
        self.status.fail(&error);
        error
    }

    /// Parks the event at a position the next time that it fails, panics or has an unknown type or field. The
    /// stream `eventsourcing/processes/NAME` records that with the reason, and the consumer group keeps
    /// the event for a replay.
    ///
    /// # Errors
    /// If the position is 0 or after the last event, or the record cannot be appended.
    pub async fn park(&self, position: u64, reason: &str) -> Result<(), StoreError> {
        self.records.park(position, reason).await
    }

    /// The events that an operator has parked. The consumer group also lists those that failed 20 times.
    ///
    /// # Errors
    /// If the cluster cannot be reached.
    pub async fn parked(&self) -> Result<Vec<Parked>, StoreError> {
        self.records.parked().await
    }

    /// Accepts that the events which it has missed until now are never handled. It is recorded like
    /// [`ProcessManager::park`]. The next missed event stops it again.
    ///
    /// # Errors
    /// If the cluster cannot be reached.
    pub async fn accept_gaps(&self, reason: &str) -> Result<(), StoreError> {
        let missed = self.progress().await?.map(|progress| progress.missed_count);
        self.records.add(GAPS_ACCEPTED, Record { missed, ..Record::because(reason) }).await
    }

    async fn work(&self) -> Result<Infallible, ProcessError> {
        let selection = self.process.events();
        let identity = self.retry(|| self.start(&selection)).await?;
        let run = Run { manager: self, selection, identity, missed: 0.into(), parked: 0.into() };
        self.retry(|| run.check()).await?;
        tokio::select! {
            stopped = run.events() => stopped,
            stopped = run.timers() => stopped,
        }
    }

    /// Repeats calls until they succeed or waiting does not help.
    async fn retry<T, F: Future<Output = Result<T, ProcessError>>>(
        &self,
        calls: impl Fn() -> F,
    ) -> Result<T, ProcessError> {
        loop {
            match calls().await {
                Err(error) if !error.is_final() => {
                    tracing::warn!(process = P::NAME, %error, "process manager interrupted");
                    self.status.fail(&error);
                }
                outcome => return outcome,
            }
            clock::pause(TICK).await;
        }
    }

    /// Creates the consumer group, and returns the identity of the cluster.
    async fn start(&self, selection: &Selection) -> Result<String, ProcessError> {
        let identity = self.cluster.identity().await?;
        if self.progress().await?.is_none() {
            // A group counts only the events that are removed after its creation.
            let prefixes = selection.prefixes();
            let tolerance = selection.tolerance;
            if !self.from_end
                && let Some(gap) =
                    gaps::find(&self.cluster, &prefixes, tolerance, &self.records).await?
            {
                return Err(gap.into());
            }
            if self.records.accepted().await?.missed > 0 {
                self.records.add(GROUP_CREATED, Record::because("the group was deleted")).await?;
            }
        }
        let group = Group {
            name: self.group.clone(),
            filters: self.cluster.confine(selection.filters()),
            strategy: Strategy::OrderedByStream.into(),
            max_attempts: ATTEMPTS,
            ..Group::default()
        };
        let request = CreateRequest { from_end: self.from_end, ..group.into() };
        self.cluster.client.groups().create(request).await?;
        Ok(identity)
    }

    /// The progress of the consumer group, if it exists.
    async fn progress(&self) -> Result<Option<Progress>, quorate_client::Error> {
        let request = DescribeRequest { group: self.group.clone(), stale: false };
        match self.cluster.client.groups().describe(request).await {
            Err(error) if error.reason() == Some(Reason::GroupNotFound) => Ok(None),
            response => Ok(response?.progress),
        }
    }
}

/// One call of [`ProcessManager::run`].
struct Run<'a, P> {
    manager: &'a ProcessManager<P>,
    selection: Selection,
    /// The identity of the cluster at the start.
    identity: String,
    /// How many missed events are accepted.
    missed: AtomicU64,
    /// How many events were parked at the last check.
    parked: AtomicU64,
}

impl<P: Process> Run<'_, P> {
    /// Checks that the cluster is the same, and that the group has passed over no event.
    async fn check(&self) -> Result<(), ProcessError> {
        let progress = self.manager.progress().await?.unwrap_or_default();
        self.check_identity().await?;
        let Progress { missed_count, parked_count, .. } = progress;
        if self.selection.tolerance < Tolerance::All
            && missed_count > self.missed.load(Ordering::Relaxed)
        {
            let accepted = self.manager.records.accepted().await?.missed;
            if missed_count > accepted {
                return Err(Gap::Missed(missed_count).into());
            }
            self.missed.store(accepted, Ordering::Relaxed);
        }
        if parked_count != self.parked.load(Ordering::Relaxed) {
            self.review_parked().await?;
            self.parked.store(parked_count, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn check_identity(&self) -> Result<(), ProcessError> {
        let identity = self.manager.cluster.identity().await?;
        if identity == self.identity { Ok(()) } else { Err(Restored::new(&identity).into()) }
    }

    /// The group also parks an event that has stopped its consumers 20 times. Only an operator may
    /// decide that, so the event stops this run too, or is delivered again.
    async fn review_parked(&self) -> Result<(), ProcessError> {
        let ProcessManager { cluster, group, records, .. } = self.manager;
        let mut request = ListParkedRequest { group: group.clone(), ..Default::default() };
        loop {
            let page = cluster.client.groups().list_parked(request.clone()).await?;
            for delivery in
                page.parked.into_iter().filter(|parked| parked.reason.starts_with(STOPPED))
            {
                let event = cluster.strip(delivery.event.unwrap_or_default());
                if !records.is_parked(event.position).await? {
                    // Called for its error: a type or field that is still unknown stops this run.
                    self.selection.selects(&event).map_err(Unknown::into_error::<ProcessError>)?;
                    let replay = SettleParkedRequest {
                        group: group.clone(),
                        positions: vec![event.position],
                        action: ParkedAction::Replay.into(),
                        request_id: String::new(),
                    };
                    cluster.client.groups().settle_parked(replay).await?;
                }
            }
            if page.next_after == 0 {
                return Ok(());
            }
            request.after = page.next_after;
        }
    }

    /// Handles events until one stops it.
    async fn events(&self) -> Result<Infallible, ProcessError> {
        let ProcessManager { cluster, group, .. } = self.manager;
        let consumer = cluster.client.groups().consumer(group, Uuid::new_v4().to_string());
        let running = Running::default();
        let mut handling = FuturesUnordered::new();
        // A fetch must not be dropped while it checks its events, which would wait for their timeout.
        let mut fetch = Box::pin(self.fetch(&consumer));
        let error = loop {
            tokio::select! {
                deliveries = &mut fetch, if handling.len() < EVENTS_IN_FLIGHT_MAX => {
                    let new = deliveries?.into_iter().filter(|delivery| running.begin(delivery));
                    handling.extend(new.map(|delivery| self.handle(delivery, &running)));
                    fetch = Box::pin(self.fetch(&consumer));
                }
                Some(handled) = handling.next() => if let Err(error) = handled {
                    break error;
                }
            }
        };
        drop(fetch);
        // Events that take longer are delivered again after their timeout.
        let _unfinished = timeout(DRAIN_TIMEOUT, handling.count()).await;
        Err(error)
    }

    /// Waits for events that follow no gap, also while the cluster cannot be reached.
    async fn fetch(&self, consumer: &Consumer) -> Result<Vec<Delivery>, ProcessError> {
        let fetched = self.manager.retry(|| async { Ok(consumer.fetch().await?) }).await;
        // The check also follows an error, which a restore may have caused.
        let checked = self.manager.retry(|| self.check()).await;
        if let Ok(deliveries) = &fetched
            && let Err(gap @ ProcessError::Gap(_)) = &checked
        {
            let release = |delivery: &Delivery| Settlement {
                position: delivery.event.as_ref().map_or(0, |event| event.position),
                delivery_id: delivery.delivery_id,
                ..stopping(gap)
            };
            self.settle(deliveries.iter().map(release).collect()).await;
        }
        checked.and(fetched)
    }

    /// Handles and settles an event. If it cannot be settled, it is delivered again.
    async fn handle(&self, delivery: Delivery, running: &Running) -> Result<(), ProcessError> {
        let event = self.manager.cluster.strip(delivery.event.unwrap_or_default());
        let position = event.position;
        let reacted = catch_panic_async(self.react(event, delivery.attempt > 1)).await;
        let reacted =
            reacted.unwrap_or_else(|source| Err(ProcessError::Event { position, source }));
        let is_parked = || async { Ok(self.manager.records.is_parked(position).await?) };
        let (mut settlement, mut stop) = match reacted {
            Ok(Ok(())) => (settlement(Action::Acknowledge, None, ""), None),
            Ok(Err(error)) => (self.retry_later(position, delivery.attempt, &error), None),
            Err(error) => (stopping(&error), Some(error)),
        };
        if settlement.action() == Action::Retry && self.manager.retry(is_parked).await? {
            tracing::warn!(process = P::NAME, position, "event parked");
            settlement.action = Action::Park.into();
            settlement.delay = None;
            stop = None;
        }
        // In a restored cluster, the position may belong to another event.
        self.manager.retry(|| self.check_identity()).await?;
        self.settle(vec![Settlement {
            position,
            delivery_id: running.end(position),
            ..settlement
        }])
        .await;
        stop.map_or(Ok(()), Err)
    }

    /// Reports that the process has failed on an event, and returns the settlement that retries it.
    fn retry_later(&self, position: u64, attempt: u32, error: &BoxError) -> Settlement {
        tracing::warn!(process = P::NAME, position, %error, "event failed");
        if attempt >= ATTEMPTS_REPORTED {
            let problem = format!("the event at position {position} keeps failing: {error}");
            self.manager.status.fail_for(problem, FAILED_FOR);
        }
        let pause = backoff::doubled(PAUSE, attempt, PAUSE_MAX);
        settlement(Action::Retry, Some(pause), &error.to_string())
    }

    /// Passes an event to the process. The outer error stops the manager; the inner one comes from the
    /// process, and the event is retried.
    async fn react(
        &self,
        event: RecordedEvent,
        replayed: bool,
    ) -> Result<Result<(), BoxError>, ProcessError> {
        // A group does not count what compaction removes. That takes a later event with a key.
        if event.key.is_some() && self.selection.tolerance < Tolerance::All {
            self.manager.retry(|| self.check_compaction(&event.stream)).await?;
        }
        if !self.selection.selects(&event).map_err(Unknown::into_error::<ProcessError>)? {
            return Ok(Ok(()));
        }
        // Unlike its position, an event's id stays the same when the event is imported elsewhere.
        let cause = format!("{} {}", event.stream, event.id);
        let event = Recorded::new(event, replayed);
        let steps = self.steps(&cause, event.time());
        let reacted = self.manager.process.on_event(&event, &steps).await;
        steps.unknown.into_inner().map_or(Ok(reacted), |unknown| Err(unknown.into_error()))
    }

    async fn check_compaction(&self, stream: &str) -> Result<(), ProcessError> {
        let ProcessManager { cluster, records, .. } = self.manager;
        let limits = cluster.describe(stream).await?.and_then(|stream| stream.limits);
        if !limits.is_some_and(|limits| limits.compact()) {
            return Ok(());
        }
        let floor = records.accepted().await?.position;
        gaps::in_stream(cluster, stream, floor).await?.map_or(Ok(()), |gap| Err(gap.into()))
    }

    async fn settle(&self, settlements: Vec<Settlement>) {
        let ProcessManager { cluster, group, .. } = self.manager;
        let request =
            SettleRequest { group: group.clone(), settlements, request_id: String::new() };
        if let Err(error) = cluster.client.groups().settle(request).await {
            tracing::warn!(process = P::NAME, %error, "event not settled");
        }
    }

    fn steps(&self, cause: &str, time: SystemTime) -> Steps {
        Steps {
            client: self.manager.cluster.client.clone(),
            repository: self.manager.repository.clone(),
            timers: self.manager.timers.clone(),
            // Of a fixed length, because a timer's id follows from it, and other timers may follow.
            cause: format!("{}/{:032x}", P::NAME, xxh3_128(cause.as_bytes())),
            identity: self.identity.clone(),
            time,
            next: AtomicU64::new(0),
            unknown: Default::default(),
        }
    }

    /// Runs timers until an error stops it. It also finds a gap or a restore that no event follows.
    async fn timers(&self) -> Result<Infallible, ProcessError> {
        loop {
            if !self.manager.retry(|| self.run_due()).await? {
                clock::pause(TICK).await;
            }
        }
    }

    /// Runs the timers that are due; returns whether there may be more.
    async fn run_due(&self) -> Result<bool, ProcessError> {
        let ProcessManager { cluster, timers, status, .. } = self.manager;
        let found = cluster.client.kv().range(Range::prefix(timers).limit(TIMERS_MAX)).await?.kvs;
        self.check().await?;
        status.recover();
        let now = clock::now();
        let due = found.into_iter().filter_map(|timer| {
            let due = Due::parse(timers, &timer.key).filter(|due| due.at <= now)?;
            Some(self.run_timer(due, timer.value))
        });
        let outcomes = join_all(due).await;
        let many = outcomes.len() as u64 == TIMERS_MAX;
        let errors = outcomes.into_iter().filter_map(Result::err);
        // An error that stops the manager takes precedence over one that is retried.
        errors.max_by_key(ProcessError::is_final).map_or(Ok(many), Err)
    }

    /// Runs a timer, unless another process does. It is postponed first, so that it runs again if it
    /// fails or this process ends.
    async fn run_timer(&self, due: Due, data: bytes::Bytes) -> Result<(), ProcessError> {
        let ProcessManager { cluster, timers, process, .. } = self.manager;
        let key = due.key(timers);
        let kv = cluster.client.kv();
        let later = Due { at: clock::now() + PAUSE_MAX, ..due };
        let postpone = Txn::new()
            .when(Condition::exists(key.clone()))
            .then(Delete::key(key))
            .then(Put::new(later.key(timers), data.clone()));
        if !kv.txn(postpone).await?.succeeded {
            return Ok(());
        }
        let steps = self.steps(&later.id, later.due);
        let ran =
            catch_panic_async(async { process.on_timer(&Timer { data }, &steps).await }).await?;
        if let Some(unknown) = steps.unknown.into_inner() {
            return Err(unknown.into_error());
        }
        match ran {
            Ok(()) => {
                kv.delete_range(Delete::key(later.key(timers))).await?;
            }
            Err(error) => {
                tracing::warn!(process = P::NAME, timer = %later.id, %error, "timer failed");
                self.manager
                    .status
                    .fail_for(format!("timer {} failed: {error}", later.id), FAILED_FOR);
            }
        }
        Ok(())
    }
}

/// A settlement without its delivery.
fn settlement(action: Action, delay: Option<Duration>, reason: &str) -> Settlement {
    Settlement {
        action: action.into(),
        delay: delay.and_then(|delay| delay.try_into().ok()),
        reason: Settlement::fit_reason(reason),
        ..Settlement::default()
    }
}

/// Leaves an event to the next process, once the last fetch of this one has ended.
fn stopping(error: &ProcessError) -> Settlement {
    settlement(Action::Retry, Some(TICK), &format!("{STOPPED}{error}"))
}

/// The events that are being handled, with the ids of their newest deliveries. One that takes longer
/// than its timeout is delivered again, and is not handled twice at the same time.
#[derive(Default)]
struct Running(Mutex<BTreeMap<u64, u64>>);

impl Running {
    /// Notes a delivery; returns whether its event was not being handled.
    fn begin(&self, delivery: &Delivery) -> bool {
        let position = delivery.event.as_ref().map_or(0, |event| event.position);
        self.events().insert(position, delivery.delivery_id).is_none()
    }

    /// The newest delivery of an event that was handled.
    fn end(&self, position: u64) -> u64 {
        self.events().remove(&position).unwrap_or_default()
    }

    fn events(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
