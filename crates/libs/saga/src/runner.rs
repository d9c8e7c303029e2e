//! Runs the sagas of a queue: it fetches wake-ups from the consumer group, and does for each what
//! its [`Machine`] asks. It makes no decision about a saga itself.
//!
//! A saga that has to wait is handed back to the group, so it uses no slot here. A cancellation
//! ends that wait, and drops an action in flight.

use std::{
    collections::BTreeMap,
    fmt,
    panic::resume_unwind,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use quorate_client::{Client, Reason};
use quorate_proto::{
    event::v1::RecordedEvent,
    group::v1::{Action, Delivery, ExtendRequest, Extension, Group, SettleRequest, Settlement},
};
use quorate_runtime::Clock;
use tokio::{
    task::{JoinError, JoinSet},
    time::{MissedTickBehavior, interval, sleep, timeout},
};
use tokio_rustls::rustls::ClientConfig;

use crate::{
    cancellations::{Cancellations, Notices},
    credentials::{Authenticated, Credentials},
    error::Error,
    protocol::{Input, Invalid, Machine, Operation, Output, Queue, Request, Scheme, State, Target},
    route::{BUSY_PAUSE, Routes},
    transport::Participant,
};

/// The most sagas that a runner works on at once: one request extends or settles them all.
const CONCURRENCY_MAX: usize = 1_000;
/// The pause after a call to the cluster has failed.
const PAUSE: Duration = Duration::from_secs(1);
/// How often the key is read while an action is in flight, in case a notice of its change is lost.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

type ClusterResult<T> = Result<T, quorate_client::Error>;

/// What a runner has done since its start. An end whose write had an unknown outcome is not counted.
#[derive(Debug, Default)]
pub struct Counts {
    completed: AtomicU64,
    compensated: AtomicU64,
    malformed: AtomicU64,
}

impl Counts {
    /// The sagas that it has completed.
    pub fn completed(&self) -> u64 {
        self.completed.load(Relaxed)
    }

    /// The sagas that it has compensated.
    pub fn compensated(&self) -> u64 {
        self.compensated.load(Relaxed)
    }

    /// The wake-ups that it has logged and skipped, because they or their keys were malformed.
    pub fn malformed(&self) -> u64 {
        self.malformed.load(Relaxed)
    }
}

/// Runs the sagas of a queue. Any number of runners can share one; give them the same targets.
#[must_use]
pub struct Runner {
    client: Client,
    queue: Queue,
    allowed: Vec<(Target, Credentials)>,
    local: BTreeMap<String, Arc<dyn Participant>>,
    tls: Option<Arc<ClientConfig>>,
    concurrency: usize,
    ack_timeout: Duration,
    counts: Arc<Counts>,
}

impl fmt::Debug for Runner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runner").field("queue", &self.queue).finish_non_exhaustive()
    }
}

impl Runner {
    /// A runner that allows no target yet.
    pub fn new(client: &Client, queue: Queue) -> Self {
        Self {
            client: client.clone(),
            queue,
            allowed: Vec::new(),
            local: BTreeMap::new(),
            tls: None,
            concurrency: 256,
            ack_timeout: Duration::from_secs(10),
            counts: Arc::default(),
        }
    }

    /// Allows the URLs that this one [covers](Target::covers). A saga with any other URL is stuck
    /// before this runner makes a call for it.
    pub fn allow(self, prefix: Target) -> Self {
        self.allow_with(prefix, Credentials::default())
    }

    /// As [`Runner::allow`], and presents credentials to these URLs. If several allowed URLs cover one,
    /// the longest decides, also if it has no credentials.
    pub fn allow_with(mut self, prefix: Target, credentials: Credentials) -> Self {
        self.allowed.push((prefix, credentials));
        self
    }

    /// Allows the URLs `local://NAME/...`, and carries them out in this process. The name is a host
    /// name.
    pub fn local(mut self, name: &str, participant: impl Participant) -> Self {
        self.local.insert(name.to_ascii_lowercase(), Arc::new(participant));
        self
    }

    /// The CAs and the client certificate for `https` and `grpcs`. Default: the CAs in the file that
    /// `SSL_CERT_FILE` names, or else the system's.
    pub fn tls(mut self, config: Arc<ClientConfig>) -> Self {
        self.tls = Some(config);
        self
    }

    /// How many sagas it works on at once; 1 to 1,000, default 256. Half as many calls may be in
    /// flight to one host and port.
    pub const fn concurrency(mut self, sagas: usize) -> Self {
        self.concurrency = sagas;
        self
    }

    /// After how long the sagas of a dead runner go to another one; 1 s to 24 h, default 10 s. It
    /// applies only if this runner creates the queue's consumer group.
    pub const fn ack_timeout(mut self, timeout: Duration) -> Self {
        self.ack_timeout = timeout;
        self
    }

    /// Its counters, which change while it runs.
    #[must_use]
    pub fn counts(&self) -> Arc<Counts> {
        Arc::clone(&self.counts)
    }

    /// Runs sagas until `stop` completes. Then it finishes the calls in flight, stores their
    /// outcomes, and hands its sagas back. It waits while the cluster cannot be reached.
    ///
    /// Cancel-safe: another runner continues after the ack timeout, and repeats the last calls.
    ///
    /// # Errors
    /// If a setting is not valid; if a call to the cluster is denied; if the queue's consumer group
    /// is deleted, or exists with other settings.
    pub async fn run(self, stop: impl Future<Output = ()> + Send + 'static) -> Result<(), Error> {
        self.serve(Box::pin(stop)).await
    }

    async fn serve(self, mut stop: BoxFuture<'static, ()>) -> Result<(), Error> {
        let shared = Arc::new(self.share()?);
        let ack_timeout = tokio::select! {
            created = self.create_group() => created?,
            () = &mut stop => return Ok(()),
        };
        Ok(consume(shared, self.concurrency, ack_timeout, stop).await?)
    }

    fn share(&self) -> Result<Shared, Invalid> {
        let sagas = self.concurrency;
        if !(1..=CONCURRENCY_MAX).contains(&sagas) {
            return Err(Invalid(format!("the concurrency is {sagas}; use 1 to {CONCURRENCY_MAX}")));
        }
        let limit = self.ack_timeout;
        if !(Duration::from_secs(1)..=Duration::from_secs(86_400)).contains(&limit) {
            return Err(Invalid(format!("the ack timeout is {limit:?}; use 1s to 24h")));
        }
        let routes = self.routes()?;
        Ok(Shared {
            client: self.client.clone(),
            queue: self.queue.clone(),
            allowed: routes.prefixes(),
            routes,
            cancellations: Cancellations::new(),
            clock: Clock::start(),
            is_stopping: AtomicBool::new(false),
            counts: self.counts(),
        })
    }

    /// The routes to the local participants and to the allowed URLs.
    fn routes(&self) -> Result<Routes, Invalid> {
        let mut routes = Routes::new(self.concurrency.div_ceil(2));
        for (name, participant) in &self.local {
            routes.add(format!("local://{name}").parse()?, Arc::clone(participant));
        }
        for (at, (prefix, credentials)) in self.allowed.iter().enumerate() {
            let same = self.allowed[..at].iter().filter(|(other, _)| other.is_same_prefix(prefix));
            let is_plain = *credentials == Credentials::default();
            let mut earlier = same.map(|(_, earlier)| earlier).peekable();
            // If a URL is allowed twice, the entry with credentials wins, in either order.
            if is_plain && earlier.peek().is_some() {
                continue;
            }
            if earlier.any(|earlier| *earlier != Credentials::default()) {
                return Err(Invalid(format!("{prefix} has credentials twice; keep one entry")));
            }
            let participant = self.participant(prefix, credentials);
            let invalid = |why| Invalid(format!("cannot call {prefix}: {why}"));
            routes.add(prefix.clone(), participant.map_err(invalid)?);
        }
        Ok(routes)
    }

    fn participant(
        &self,
        prefix: &Target,
        credentials: &Credentials,
    ) -> Result<Arc<dyn Participant>, String> {
        if prefix.scheme() == Scheme::Local {
            let found = self.local.get(prefix.host()).cloned();
            return found.ok_or_else(|| "this program has no such participant".to_owned());
        }
        Ok(Arc::new(Authenticated::new(prefix.scheme(), credentials.clone(), self.tls.clone())?))
    }

    /// Returns the group's ack timeout.
    async fn create_group(&self) -> ClusterResult<Duration> {
        let mut ack_timeout = self.ack_timeout.try_into().ok();
        loop {
            let group = Group { ack_timeout, ..self.queue.group() };
            match self.client.groups().create(group).await {
                Ok(response) => {
                    let actual = response.group.and_then(|group| group.ack_timeout);
                    return Ok(actual.and_then(|timeout| timeout.try_into().ok()).unwrap_or(PAUSE));
                }
                // An existing group keeps its timeout.
                Err(error)
                    if error.reason() == Some(Reason::GroupExists) && ack_timeout.is_some() =>
                {
                    ack_timeout = None;
                }
                Err(error) => pause_after(error).await?,
            }
        }
    }
}

/// Returns the error if waiting does not help.
async fn pause_after(error: quorate_client::Error) -> ClusterResult<()> {
    let lasting = [Reason::GroupNotFound, Reason::GroupExists, Reason::InvalidArgument];
    if error.is_denied() || error.reason().is_some_and(|reason| lasting.contains(&reason)) {
        return Err(error);
    }
    tracing::warn!(%error, "saga runner interrupted");
    sleep(PAUSE).await;
    Ok(())
}

/// Fetches, extends and settles deliveries, with at most one request of each kind in flight. What
/// becomes due in the meantime goes into the next one.
async fn consume(
    shared: Arc<Shared>,
    concurrency: usize,
    ack_timeout: Duration,
    mut stop: BoxFuture<'static, ()>,
) -> ClusterResult<()> {
    let name = quorate_runtime::random().to_string();
    // The positions of the events in work, with the ids of their newest deliveries.
    let mut held: BTreeMap<u64, u64> = BTreeMap::new();
    let mut settlements = Vec::new();
    let mut sagas: JoinSet<ClusterResult<Settlement>> = JoinSet::new();
    let mut fetching = None;
    let mut settling = None;
    let mut extending = None;
    let mut early: JoinSet<ClusterResult<()>> = JoinSet::new();
    let mut listening = shared.cancellations.listen(&shared.client, &shared.queue).boxed();
    let mut notices = shared.cancellations.notices();
    let mut ticks = interval(ack_timeout / 3);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        if settling.is_none() && !settlements.is_empty() {
            settling = Some(shared.settle(std::mem::take(&mut settlements)).boxed());
        }
        let is_stopping = shared.is_stopping.load(Relaxed);
        if is_stopping && held.is_empty() && early.is_empty() && settling.is_none() {
            return Ok(());
        }
        let free = concurrency - held.len() - settlements.len();
        if fetching.is_none() && free > 0 && !is_stopping {
            fetching = Some(shared.fetch(&name, free).boxed());
        }
        tokio::select! {
            () = &mut stop, if !is_stopping => {
                shared.is_stopping.store(true, Relaxed);
                fetching = None;
            }
            deliveries = finish(&mut fetching) => {
                for Delivery { event, delivery_id, .. } in deliveries? {
                    let event = event.unwrap_or_default();
                    if held.insert(event.position, delivery_id).is_none() {
                        sagas.spawn(Arc::clone(&shared).handle(event));
                    }
                }
            }
            Some(ended) = sagas.join_next() => {
                let Some(mut settlement) = joined(ended)? else { return Ok(()) };
                settlement.delivery_id = held.remove(&settlement.position).expect("it was held");
                settlements.push(settlement);
            }
            () = &mut listening => {}
            notice = notices.next() => {
                if let Some((id, position)) = notice && early.len() < concurrency && shared.cancellations.begin_early(&id) {
                    early.spawn(Arc::clone(&shared).drive_early(id, position));
                }
            }
            Some(ended) = early.join_next() => joined(ended)?.unwrap_or(()),
            _ = ticks.tick(), if extending.is_none() && !held.is_empty() => {
                extending = Some(shared.extend(held.clone()).boxed());
            }
            () = finish(&mut settling) => {}
            () = finish(&mut extending) => {}
        }
    }
}

/// The result of a task; `None` if the runtime shuts down.
fn joined<T>(ended: Result<ClusterResult<T>, JoinError>) -> ClusterResult<Option<T>> {
    match ended {
        Ok(result) => result.map(Some),
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        Err(_) => Ok(None),
    }
}

/// Waits for the request in flight, if there is one. Cancel-safe.
async fn finish<T>(request: &mut Option<BoxFuture<'_, T>>) -> T {
    let Some(future) = request else { return std::future::pending().await };
    let result = future.await;
    *request = None;
    result
}

/// What the tasks of a runner share.
struct Shared {
    client: Client,
    queue: Queue,
    allowed: Arc<[Target]>,
    routes: Routes,
    cancellations: Cancellations,
    clock: Clock,
    is_stopping: AtomicBool,
    counts: Arc<Counts>,
}

impl Shared {
    async fn fetch(&self, name: &str, most: usize) -> ClusterResult<Vec<Delivery>> {
        let most = u32::try_from(most).expect("it is at most the concurrency");
        let consumer = self.client.groups().consumer(self.queue.name(), name).batch_size(most);
        loop {
            match consumer.fetch().await {
                Ok(deliveries) => return Ok(deliveries),
                Err(error) => pause_after(error).await?,
            }
        }
    }

    /// If it fails, the events are delivered again.
    async fn settle(&self, settlements: Vec<Settlement>) {
        let group = self.queue.name().to_owned();
        let request = SettleRequest { group, settlements, request_id: String::new() };
        if let Err(error) = self.client.groups().settle(request).await {
            tracing::warn!(%error, "sagas not settled");
        }
    }

    /// The work on a lost delivery continues: the key's revision lets only one runner write.
    async fn extend(&self, held: BTreeMap<u64, u64>) {
        let extension = |(position, delivery_id)| Extension { position, delivery_id };
        let extensions = held.into_iter().map(extension).collect();
        let request = ExtendRequest { group: self.queue.name().to_owned(), extensions };
        if let Err(error) = self.client.groups().extend(request).await {
            tracing::warn!(%error, "sagas not extended");
        }
    }

    /// Works on the saga of an event, and returns the settlement without its delivery id.
    async fn handle(self: Arc<Self>, event: RecordedEvent) -> ClusterResult<Settlement> {
        let delay = match Queue::id_of(&event) {
            Ok(id) if !self.cancellations.take_up(&id) => Some(PAUSE),
            Ok(id) => self.drive(&id, event.position).await?,
            Err(invalid) => {
                self.skip(event.position, &invalid);
                None
            }
        };
        let action = if delay.is_some() { Action::Retry } else { Action::Acknowledge };
        Ok(Settlement {
            position: event.position,
            action: action.into(),
            delay: delay.and_then(|delay| delay.try_into().ok()),
            ..Settlement::default()
        })
    }

    /// Works on a saga, and returns after how long it needs a runner again, if it does.
    async fn drive(&self, id: &str, position: u64) -> ClusterResult<Option<Duration>> {
        let mut notices = self.cancellations.notices();
        let delay = self.advance(id, position, &mut notices).await?;
        Ok(delay.map(|delay| self.cancellations.hand_back(id, delay, notices)))
    }

    /// Compensates a cancelled saga while the group delays its wake-up.
    async fn drive_early(self: Arc<Self>, id: Arc<str>, position: u64) -> ClusterResult<()> {
        let delay = self.advance(&id, position, &mut self.cancellations.notices()).await;
        self.cancellations.finish_early(&id);
        delay.map(drop)
    }

    /// Makes a call; `None` if the participant has too many in flight. An action is dropped once the
    /// key no longer has this revision.
    async fn call(&self, request: Request, revision: u64, notices: &mut Notices) -> Option<Input> {
        let id = request.call.saga_id.clone();
        let operation = request.call.operation;
        let changed = async {
            loop {
                let _is_notified = timeout(RECHECK_INTERVAL, notices.wait_for(&id)).await;
                if let Ok(stored) = self.client.kv().get(self.queue.key(&id)).await
                    && stored.as_ref().is_none_or(|stored| stored.mod_revision != revision)
                {
                    return stored;
                }
            }
        };
        tokio::select! {
            biased;
            outcome = self.routes.call(request) => outcome.map(Input::Called),
            stored = changed, if operation == Operation::Action => Some(Input::Read(stored)),
        }
    }

    async fn advance(
        &self,
        id: &str,
        position: u64,
        notices: &mut Notices,
    ) -> ClusterResult<Option<Duration>> {
        let mut input = match self.client.kv().get(self.queue.key(id)).await {
            Ok(stored) => Input::Read(stored),
            Err(error) => return tolerate(id, error).map(|()| Some(PAUSE)),
        };
        let mut machine =
            Machine::new(self.queue.clone(), id.to_owned(), Arc::clone(&self.allowed));
        loop {
            let now = self.clock.wall();
            input = match machine.step(now, input) {
                Output::Call(_) if self.is_stopping.load(Relaxed) => {
                    return Ok(Some(Duration::ZERO));
                }
                Output::Call(request) => {
                    match self.call(request, machine.revision(), notices).await {
                        Some(input) => input,
                        None => return Ok(Some(BUSY_PAUSE)),
                    }
                }
                Output::Write(write) => match self.client.transactions().write(write).await {
                    Ok(response) => match response.keys {
                        Some(keys) if response.succeeded => Input::Written(keys.revision),
                        _ => Input::NotWritten,
                    },
                    Err(error) => tolerate(id, error).map(|()| Input::NotWritten)?,
                },
                Output::Wait(until) => return Ok(Some(until.since(now))),
                Output::Done(state) => {
                    self.count(id, state);
                    return Ok(None);
                }
                Output::Malformed(invalid) => {
                    self.skip(position, &invalid);
                    return Ok(None);
                }
            };
        }
    }

    fn count(&self, id: &str, state: Option<State>) {
        match state {
            Some(State::Completed) => _ = self.counts.completed.fetch_add(1, Relaxed),
            Some(State::Compensated) => _ = self.counts.compensated.fetch_add(1, Relaxed),
            Some(State::Stuck) => tracing::warn!(queue = self.queue.name(), id, "saga stuck"),
            Some(State::Running | State::Abandoned | State::Deleted) | None => {}
        }
    }

    /// A parked event would count towards the group's limit, so it is acknowledged.
    fn skip(&self, position: u64, error: &Invalid) {
        self.counts.malformed.fetch_add(1, Relaxed);
        tracing::warn!(queue = self.queue.name(), position, %error, "malformed saga skipped");
    }
}

/// Returns a denial, which ends the runner, and logs any other error.
fn tolerate(id: &str, error: quorate_client::Error) -> ClusterResult<()> {
    if error.is_denied() {
        return Err(error);
    }
    tracing::warn!(id, %error, "saga interrupted");
    Ok(())
}
