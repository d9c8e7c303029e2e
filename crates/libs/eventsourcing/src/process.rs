//! Process managers: programs that react to events with commands and timers.
//!
//! A process manager is a consumer group, so several processes share its work, and events that fail
//! repeatedly are parked. Each command has an id that follows from the event, and its outcome is
//! recorded, so an event that is delivered again leads to the same steps.

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use quorate_client::{Client, Condition, Consumer, Delete, Put, Range, Reason, Txn};
use quorate_proto::group::v1::{Action, Delivery, Group, SettleRequest, Settlement, Strategy};
use serde::{Serialize, de::DeserializeOwned};
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Aggregate, BoxError, CommandError, Committed, Prefixed, Recorded, Repository, Scope, Selection,
    clock, repository::Once,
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
/// How many events are handled at the same time before more are fetched.
const EVENTS_MANY: usize = 100;

/// Reacts to events with commands, for example to move money from one account to another.
///
/// The methods may run again for the same event after a failure. They must then make the same calls in
/// the same order: the calls that were made before return what they returned then. Decide by the event
/// and by what [`Steps::execute`] returns, not by other reads. Only these calls take effect once;
/// anything else, such as an e-mail, may happen again.
pub trait Process: Send + Sync + 'static {
    /// The name of the process manager, and of its consumer group.
    const NAME: &'static str;

    /// The events to which it reacts. If you select other streams or filters later, delete the
    /// consumer group first: the new one starts with the first event, and commands that were executed
    /// before are not executed again.
    fn events(&self) -> Selection;

    /// Reacts to an event. The events of one stream arrive in order. Take less than 30 seconds: then
    /// another process that runs the same process manager gets the event, too.
    ///
    /// # Errors
    /// The event is delivered again after a pause of up to a minute, and parked after 20 attempts.
    fn on_event(
        &self,
        event: &Recorded,
        steps: &Steps,
    ) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Reacts to a timer that [`Steps::remind`] has set.
    ///
    /// # Errors
    /// The timer runs again after a pause.
    fn on_timer(
        &self,
        _timer: &Timer,
        _steps: &Steps,
    ) -> impl Future<Output = Result<(), BoxError>> + Send {
        async { Ok(()) }
    }
}

/// The commands and timers of one reaction.
#[derive(Debug)]
pub struct Steps {
    client: Client,
    repository: Repository,
    /// The prefix of the keys of timers.
    timers: String,
    /// Identifies the event or timer.
    cause: String,
    /// When that happened.
    time: SystemTime,
    next: AtomicU64,
}

impl Steps {
    /// Executes a command once. If it is called again for the same event, it returns the same outcome,
    /// also a rejection.
    ///
    /// # Errors
    /// The rejection, or a failure. Return the failure, so that the event is delivered again.
    pub async fn execute<A: Aggregate>(
        &self,
        scope: impl Into<Scope> + Send,
        command: A::Command,
    ) -> Result<Committed<A::Event>, CommandError<A::Rejection>> {
        let id = self.next();
        self.repository
            .run::<A>(&scope.into(), command, Some(Once { id: &id, durable: true }))
            .await
    }

    /// Sets a timer: [`Process::on_timer`] runs this long after the event, at most about a second late.
    /// It survives restarts.
    ///
    /// # Errors
    /// If the timer cannot be saved. Return the error, so that the event is delivered again.
    pub async fn remind<T: Serialize + Sync>(
        &self,
        after: Duration,
        about: &T,
    ) -> Result<(), BoxError> {
        let at = self.time + after;
        let due = Due { at, due: at, id: self.next() };
        let data = serde_json::to_vec(about)?;
        self.client.kv().put(Put::new(due.key(&self.timers), data)).await?;
        Ok(())
    }

    fn next(&self) -> String {
        format!("{}/{}", self.cause, self.next.fetch_add(1, Ordering::Relaxed))
    }
}

/// When a timer runs, and its identity.
struct Due {
    /// When it runs next; later than `due` after a failure.
    at: SystemTime,
    due: SystemTime,
    id: String,
}

impl Due {
    /// The key; in the order of time.
    fn key(&self, timers: &str) -> String {
        let [at, due] = [self.at, self.due].map(|time| {
            time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis()
        });
        format!("{timers}{at:016}/{due}/{}", self.id)
    }

    fn parse(timers: &str, key: &[u8]) -> Option<Self> {
        let rest = std::str::from_utf8(key).ok()?.strip_prefix(timers)?;
        let mut parts = rest.splitn(3, '/');
        let mut time = || {
            let millis = Duration::from_millis(parts.next()?.parse().ok()?);
            SystemTime::UNIX_EPOCH.checked_add(millis)
        };
        let (at, due) = (time()?, time()?);
        Some(Self { at, due, id: parts.next()?.to_owned() })
    }
}

/// A timer that is due.
#[derive(Clone, Debug)]
pub struct Timer {
    data: bytes::Bytes,
}

impl Timer {
    /// What [`Steps::remind`] was given.
    ///
    /// # Errors
    /// If it is not a `T`.
    pub fn about<T: DeserializeOwned>(&self) -> Result<T, BoxError> {
        Ok(serde_json::from_slice(&self.data)?)
    }
}

/// Runs a process manager.
#[derive(Clone, Debug)]
pub struct ProcessManager<P> {
    cluster: Prefixed,
    /// The prefix of the keys of timers.
    timers: String,
    repository: Repository,
    process: P,
    from_end: bool,
}

impl<P: Process> ProcessManager<P> {
    /// Its events are recorded with its name as the actor. `cluster` is a `&Client` or a
    /// [`&Prefixed`](Prefixed).
    pub fn new(cluster: impl Into<Prefixed>, process: P) -> Self {
        let cluster: Prefixed = cluster.into();
        let repository = Repository::new(cluster.clone()).by(P::NAME).attempts(20);
        let timers = cluster.name(&format!("{TIMERS}{}/", P::NAME));
        Self { cluster, timers, repository, process, from_end: false }
    }

    /// Reacts only to events that are recorded after its first start. By default, it starts with the
    /// first event.
    #[must_use]
    pub const fn from_end(mut self) -> Self {
        self.from_end = true;
        self
    }

    /// Reacts to events and timers until it is dropped. Waits while the cluster cannot be reached.
    ///
    /// Cancel-safe: what was interrupted is done again, with the same commands.
    ///
    /// Returns an error if the consumer group was deleted or was created for other events, or if a
    /// call of the process manager itself is denied.
    pub async fn run(&self) -> quorate_client::Error {
        let events = async {
            loop {
                let ended = match self.create_group().await {
                    Ok(()) => self.events().await,
                    Err(error) => error,
                };
                if is_final(&ended) {
                    return ended;
                }
                pause(&ended).await;
            }
        };
        let timers = async {
            loop {
                match self.run_due().await {
                    Ok(true) => {}
                    Ok(false) => clock::pause(TICK).await,
                    Err(error) if error.is_denied() => return error,
                    Err(error) => pause(&error).await,
                }
            }
        };
        tokio::select! {
            error = events => error,
            error = timers => error,
        }
    }

    async fn create_group(&self) -> Result<(), quorate_client::Error> {
        let group = Group {
            name: self.cluster.name(P::NAME),
            filters: self.cluster.confine(self.process.events().streams()),
            strategy: Strategy::OrderedByStream.into(),
            max_attempts: ATTEMPTS,
            ..Group::default()
        };
        let mut request = quorate_proto::group::v1::CreateRequest::from(group);
        request.from_end = self.from_end;
        self.cluster.client.groups().create(request).await?;
        Ok(())
    }

    /// Handles events; returns the error that ends it.
    async fn events(&self) -> quorate_client::Error {
        let group = self.cluster.name(P::NAME);
        let consumer = self.cluster.client.groups().consumer(group, Uuid::new_v4().to_string());
        let running = Running::default();
        let mut handling = FuturesUnordered::new();
        // A fetch must not be dropped, because its events would wait for their timeout.
        let mut fetch = Box::pin(fetch(&consumer));
        loop {
            tokio::select! {
                deliveries = &mut fetch, if handling.len() < EVENTS_MANY => {
                    let deliveries = match deliveries {
                        Ok(deliveries) => deliveries,
                        Err(error) => return error,
                    };
                    let new = |delivery: &Delivery| running.begin(delivery);
                    let new = deliveries.into_iter().filter(new);
                    handling.extend(new.map(|delivery| self.handle(delivery, &running)));
                    fetch = Box::pin(self::fetch(&consumer));
                }
                Some(()) = handling.next() => {}
            }
        }
    }

    /// Handles and settles an event. If it cannot be settled, it is delivered again.
    async fn handle(&self, delivery: Delivery, running: &Running) {
        let event = self.cluster.strip(delivery.event.unwrap_or_default());
        let position = event.position;
        // Unlike its position, an event's id stays the same when the event is imported elsewhere.
        let cause = format!("{} {}", event.stream, event.id);
        let event = Recorded::new(event, delivery.attempt > 1);
        let steps = self.steps(&cause, event.time());
        let (action, delay, reason) = match self.process.on_event(&event, &steps).await {
            Ok(()) => (Action::Acknowledge, None, String::new()),
            Err(error) => {
                let process = P::NAME;
                tracing::warn!(process, position, %error, "event failed");
                let pause = PAUSE.saturating_mul(1 << delivery.attempt.min(16)).min(PAUSE_MAX);
                let reason = Settlement::fit_reason(&error.to_string());
                (Action::Retry, prost_types::Duration::try_from(pause).ok(), reason)
            }
        };
        let delivery_id = running.end(position);
        let settlement = Settlement { position, delivery_id, action: action.into(), delay, reason };
        let request = SettleRequest {
            group: self.cluster.name(P::NAME),
            settlements: vec![settlement],
            request_id: String::new(),
        };
        if let Err(error) = self.cluster.client.groups().settle(request).await {
            let process = P::NAME;
            tracing::warn!(process, position, %error, "event not settled");
        }
    }

    fn steps(&self, cause: &str, time: SystemTime) -> Steps {
        Steps {
            client: self.cluster.client.clone(),
            repository: self.repository.clone(),
            timers: self.timers.clone(),
            // Of a fixed length, because a timer's id follows from it, and other timers may follow.
            cause: format!("{}/{:032x}", P::NAME, xxh3_128(cause.as_bytes())),
            time,
            next: AtomicU64::new(0),
        }
    }

    /// Runs the timers that are due; returns whether there may be more.
    async fn run_due(&self) -> Result<bool, quorate_client::Error> {
        let range = Range::prefix(&self.timers).limit(TIMERS_MAX);
        let timers = self.cluster.client.kv().range(range).await?.kvs;
        let now = clock::now();
        let due = timers.into_iter().filter_map(|timer| {
            let due = Due::parse(&self.timers, &timer.key).filter(|due| due.at <= now)?;
            Some(self.run_timer(due, timer.value))
        });
        let outcomes = join_all(due).await;
        let many = outcomes.len() as u64 == TIMERS_MAX;
        outcomes.into_iter().collect::<Result<(), _>>()?;
        Ok(many)
    }

    /// Runs a timer, unless another process does. It is postponed first, so that it runs again if it
    /// fails or this process ends.
    async fn run_timer(&self, due: Due, data: bytes::Bytes) -> Result<(), quorate_client::Error> {
        let (key, kv) = (due.key(&self.timers), self.cluster.client.kv());
        let later = Due { at: clock::now() + PAUSE_MAX, ..due };
        let postpone = Txn::new()
            .when(Condition::exists(key.clone()))
            .then(Delete::key(key))
            .then(Put::new(later.key(&self.timers), data.clone()));
        if !kv.txn(postpone).await?.succeeded {
            return Ok(());
        }
        let steps = self.steps(&later.id, later.due);
        match self.process.on_timer(&Timer { data }, &steps).await {
            Ok(()) => {
                kv.delete_range(Delete::key(later.key(&self.timers))).await?;
            }
            Err(error) => {
                let process = P::NAME;
                tracing::warn!(process, timer = %later.id, %error, "timer failed");
            }
        }
        Ok(())
    }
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

/// Waits for events, also while the cluster cannot be reached.
async fn fetch(consumer: &Consumer) -> Result<Vec<Delivery>, quorate_client::Error> {
    loop {
        match consumer.fetch().await {
            Err(error) if !is_final(&error) => pause(&error).await,
            outcome => return outcome,
        }
    }
}

/// Whether waiting does not help.
fn is_final(error: &quorate_client::Error) -> bool {
    error.is_denied()
        || matches!(
            error.reason(),
            Some(
                Reason::GroupNotFound
                    | Reason::GroupExists
                    | Reason::InvalidArgument
                    | Reason::TooLarge
            )
        )
}

async fn pause(error: &quorate_client::Error) {
    tracing::warn!(%error, "process manager interrupted");
    clock::pause(TICK).await;
}
