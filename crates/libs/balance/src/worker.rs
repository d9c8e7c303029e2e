//! The balancer's task: receives endpoints, maintains their connections, ejects failing ones, and
//! publishes the snapshot for callers. Only this task changes anything except counters.

use std::{fmt, sync::Arc};

use tokio::{
    sync::{Notify, mpsc},
    time::sleep_until,
};
use tower::discover::{Change, Discover};

use crate::{
    BoxError, Connection, Connectivity, Endpoint, Load, health,
    member::{Health, Member},
    outlier::{self, Detector},
    panics,
    policy::{Backend, Candidates, Connects, Picker},
    service::Shared,
    snapshot::{Failure, Snapshot},
    subchannel::{Subchannel, Usage},
};
use quorate_net::Fault;
use quorate_types::{Instant, Rng};

/// The maximum number of queued events.
const EVENTS_WAITING_MAX: usize = 256;

/// The maximum number of changes to process before a new snapshot is published.
const CHANGES_TAKEN_MAX: usize = 1_024;

/// An event of a member.
enum Event {
    Connected(Arc<dyn Connection>),
    Failed(BoxError),
    Closed(Option<BoxError>),
    /// The connector, the connection or an interceptor panicked.
    Panicked(String),
    Health(Health),
}

/// An event, with the member and the attempt that it belongs to.
struct Report {
    number: u64,
    attempt: u64,
    event: Event,
}

/// The output of discovery: a change or an error.
type Discovery<D> = Result<Change<<D as Discover>::Key, Endpoint>, <D as Discover>::Error>;

pub(crate) struct Worker<D> {
    shared: Arc<Shared>,
    /// `None` once it has ended; its last endpoints stay.
    discover: Option<std::pin::Pin<Box<D>>>,
    resolver_error: Option<Arc<str>>,
    /// Whether discovery has delivered anything, even an empty list.
    resolved: bool,
    /// The members in the resolver's order.
    members: Vec<Member>,
    last_number: u64,
    detector: Detector<u64>,
    suspicion: Arc<Notify>,
    events: mpsc::Receiver<Report>,
    reports: mpsc::Sender<Report>,
    rng: Rng,
    /// The endpoints for which the current picker was created, besides the available ones.
    all: Vec<Endpoint>,
}

impl<D> Worker<D>
where
    D: Discover<Service = Endpoint>,
    D::Key: AsRef<str>,
    D::Error: fmt::Display,
{
    pub(crate) fn new(shared: Arc<Shared>, discover: D) -> Self {
        let (reports, events) = mpsc::channel(EVENTS_WAITING_MAX);
        let now = shared.clock.now();
        Self {
            detector: Detector::new(shared.options.outlier, now)
                .expect("the builder has checked it"),
            rng: Rng::new(shared.options.seed).stream("worker"),
            shared,
            discover: Some(Box::pin(discover)),
            resolver_error: None,
            resolved: false,
            members: Vec::new(),
            last_number: 0,
            suspicion: Arc::default(),
            events,
            reports,
            all: Vec::new(),
        }
    }

    pub(crate) async fn run(mut self) {
        if let Err(panic) = panics::catch("the balancer's policy or discovery", self.work()).await {
            self.shared.fatal.get_or_init(|| panic.into());
        }
    }

    async fn work(&mut self) {
        let stop = self.shared.stop.clone();
        while !stop.is_cancelled() {
            let deadline = self.next_deadline();
            let timer = async {
                match deadline {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            let suspicion = Arc::clone(&self.suspicion);
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                change = next_change(&mut self.discover) => self.take_changes(change).await,
                Some(reported) = self.events.recv() => self.take_events(reported),
                () = suspicion.notified() => {}
                () = timer => {}
            }
            self.update_ejections();
            self.connect();
            self.publish();
        }
    }

    fn now(&self) -> Instant {
        self.shared.clock.now()
    }

    fn next_deadline(&self) -> Option<tokio::time::Instant> {
        let retries = self.members.iter().filter_map(|member| member.subchannel.next_deadline());
        let connects_one = self.shared.options.policy.connects() == Connects::One;
        let now = self.now();
        let slow = self.members.iter().filter_map(|member| member.subchannel.slow_at());
        let slow = slow.filter(|at| connects_one && *at > now);
        let sweep = if self.members.is_empty() { None } else { self.detector.next_deadline() };
        retries.chain(slow).chain(sweep).min().map(|at| self.shared.clock.at(at))
    }

    /// Processes a change and all others that are available.
    async fn take_changes(&mut self, first: Option<Discovery<D>>) {
        let mut next = first;
        for taken in 1.. {
            match next {
                None => {
                    // The last endpoints stay valid; there will be no more changes.
                    self.discover = None;
                    self.resolved = true;
                    return;
                }
                Some(Err(error)) => {
                    tracing::debug!(%error, "resolving endpoints failed");
                    self.resolver_error = Some(error.to_string().into());
                }
                Some(Ok(change)) => {
                    self.resolver_error = None;
                    self.resolved = true;
                    match change {
                        Change::Insert(key, endpoint) => self.insert(key.as_ref(), endpoint),
                        Change::Remove(key) => self.remove(key.as_ref()),
                    }
                }
            }
            // Checked before the next change is taken, which would otherwise be lost.
            if taken == CHANGES_TAKEN_MAX {
                return;
            }
            next = tokio::select! {
                biased;
                change = next_change(&mut self.discover) => change,
                () = std::future::ready(()) => return,
            };
        }
    }

    fn insert(&mut self, key: &str, endpoint: Endpoint) {
        let endpoint = if endpoint.id() == key { endpoint } else { endpoint.with_id(key) };
        let mut index = self.members.len();
        if let Some(at) = self.members.iter().position(|member| member.endpoint.id() == key) {
            let member = &mut self.members[at];
            if member.endpoint.address() == endpoint.address() {
                // What went wrong with an earlier process says nothing about a new one.
                let is_out = member.has_failed || self.detector.is_ejected(&member.number);
                if !is_out || member.endpoint.generation() == endpoint.generation() {
                    return member.update(endpoint);
                }
                index = at;
            } else {
                index -= 1;
            }
            self.remove(key);
        }
        tracing::debug!(endpoint = endpoint.address(), "endpoint added");
        self.last_number += 1;
        let tally = self.detector.insert(self.last_number);
        let load = Arc::new(Load::new(tally, Arc::clone(&self.suspicion), self.now()));
        let subchannel = Subchannel::new(self.shared.options.backoff.clone());
        self.members.insert(index, Member::new(self.last_number, endpoint, load, subchannel));
    }

    /// Removes an endpoint. Its calls in flight continue: the connection closes after the last one.
    fn remove(&mut self, key: &str) {
        let Some(at) = self.members.iter().position(|member| member.endpoint.id() == key) else {
            return;
        };
        let mut member = self.members.remove(at);
        member.subchannel.shut_down();
        self.detector.remove(&member.number);
        tracing::debug!(endpoint = member.endpoint.address(), "endpoint removed");
    }

    fn take_events(&mut self, first: Report) {
        let mut next = Some(first);
        while let Some(reported) = next {
            self.take_event(reported);
            next = self.events.try_recv().ok();
        }
    }

    fn take_event(&mut self, Report { number, attempt, event }: Report) {
        let now = self.now();
        let checks_health = self.shared.options.health.is_some();
        let Some(member) = self.members.iter_mut().find(|member| member.number == number) else {
            return;
        };
        if member.attempt != attempt {
            return;
        }
        let address = member.endpoint.address().to_owned();
        match event {
            Event::Connected(connection) => {
                tracing::debug!(endpoint = address, "connected");
                let health = if checks_health { Health::Unknown } else { Health::Serving };
                member.load.reset_connection();
                member.connected(connection, health, now);
            }
            Event::Failed(error) => {
                tracing::debug!(endpoint = address, %error, "connecting failed");
                member.subchannel.failed(now, &mut self.rng);
                let message = root_cause(&*error).to_string();
                member.disconnected(message.into(), Some(Arc::new(error)));
            }
            Event::Closed(error) => {
                tracing::debug!(endpoint = address, "connection closed");
                let usage = member.load.usage();
                member.subchannel.closed(usage, now, &mut self.rng);
                let message = match &error {
                    Some(error) => format!("the connection was closed: {}", root_cause(&**error)),
                    None => "the connection was closed".to_owned(),
                };
                member.disconnected(message.into(), error.map(Arc::new));
            }
            Event::Panicked(panic) => {
                match member.subchannel.state() {
                    Connectivity::Connecting => member.subchannel.failed(now, &mut self.rng),
                    Connectivity::Ready => {
                        member.subchannel.closed(Usage::Unanswered, now, &mut self.rng)
                    }
                    _ => {}
                }
                member.disconnected(panic.into(), None);
            }
            Event::Health(health) if member.health != health => {
                tracing::debug!(endpoint = address, ?health, "health changed");
                member.health = health;
            }
            Event::Health(_) => {}
        }
    }

    /// Ejects failing endpoints, and readmits those whose ejection has ended.
    fn update_ejections(&mut self) {
        let now = self.now();
        let mut decided = self.detector.enforce(now, &mut self.rng);
        decided.extend(self.detector.tick(now, &mut self.rng));
        for event in decided {
            let (outlier::Event::Ejected { host, .. } | outlier::Event::Returned { host }) = &event;
            let Some(member) = self.members.iter_mut().find(|member| member.number == *host) else {
                continue;
            };
            let endpoint = member.endpoint.address();
            match event {
                outlier::Event::Ejected { cause, times, .. } => {
                    member.ejections += 1;
                    tracing::info!(endpoint, ?cause, times, "endpoint ejected");
                }
                outlier::Event::Returned { .. } => {
                    member.load.forget(now);
                    tracing::info!(endpoint, "endpoint returned");
                }
            }
        }
    }

    /// Opens the connections that are needed now.
    fn connect(&mut self) {
        let now = self.now();
        let connects_one = self.shared.options.policy.connects() == Connects::One;
        let wanted = self.wanted(connects_one, now);
        for (member, wanted) in self.members.iter_mut().zip(wanted) {
            if !member.subchannel.want(wanted, now) {
                continue;
            }
            let (attempt, token) = member.begin();
            let reporter =
                Reporter { number: member.number, attempt, reports: self.reports.clone() };
            let work =
                run_connection(Arc::clone(&self.shared), member.endpoint.clone(), reporter.clone());
            tokio::spawn(token.run_until_cancelled_owned(async move {
                if let Err(panic) = panics::catch("the connection's task", work).await {
                    reporter.report(Event::Panicked(panic)).await;
                }
            }));
        }
    }

    /// Returns which members get calls and are therefore connected: those that are not draining,
    /// or all of them once each of these has failed. An endpoint may have stopped draining while
    /// that could not be reported, and a draining endpoint is better than none. (Kubernetes treats
    /// terminating endpoints the same way.)
    fn serving(&self) -> impl Fn(&Member) -> bool + use<D> {
        let takes_calls = |member: &Member| !member.endpoint.is_draining() && !member.has_failed;
        let spares_draining = self.members.iter().any(takes_calls);
        move |member| !spares_draining || !member.endpoint.is_draining()
    }

    /// The members that should be connected.
    fn wanted(&self, connects_one: bool, now: Instant) -> Vec<bool> {
        let serves = self.serving();
        if !connects_one {
            return self.members.iter().map(&serves).collect();
        }
        let usable = |member: &&Member| {
            serves(member)
                && member.health != Health::NotServing
                && !self.detector.is_ejected(&member.number)
        };
        let chosen =
            self.members.iter().filter(usable).find(|member| member.is_ready()).or_else(|| {
                let is_eligible = |member: &&Member| {
                    let Member { subchannel, .. } = member;
                    subchannel.next_deadline().is_none_or(|at| now >= at)
                        && subchannel.slow_at().is_none_or(|at| now < at)
                };
                self.members.iter().filter(usable).find(is_eligible)
            });
        let chosen = chosen.map(|member| member.number);
        self.members.iter().map(|member| Some(member.number) == chosen).collect()
    }

    /// Publishes a new snapshot.
    fn publish(&mut self) {
        let policy = Arc::clone(&self.shared.options.policy);
        let connects_one = policy.connects() == Connects::One;
        let (chosen, panics) = self.candidates(connects_one);
        let mut ready: Vec<Arc<Backend>> = Vec::with_capacity(chosen.len());
        let mut connections = Vec::with_capacity(chosen.len());
        for at in chosen {
            let member = &mut self.members[at];
            let Some(connection) = &member.connection else { continue };
            connections.push(Arc::clone(connection));
            ready.push(member.backend());
        }
        let serves = self.serving();
        let all: Vec<Endpoint> = self
            .members
            .iter()
            .filter(|member| serves(member))
            .map(|member| member.endpoint.clone())
            .collect();
        let candidates = Candidates { ready: &ready, all: &all };
        let picker = (!ready.is_empty()).then(|| match self.reusable_picker(&candidates) {
            Some(picker) => picker,
            None => policy.picker(&candidates).into(),
        });
        let state = match (self.shared.fatal.get(), ready.is_empty()) {
            (Some(_), _) if self.members.is_empty() => Connectivity::Shutdown,
            (Some(_), false) => Connectivity::TransientFailure,
            (None, false) => Connectivity::Ready,
            (_, true) => self.idle_state(),
        };
        let failure = ready.is_empty().then(|| self.failure());
        let members =
            self.members.iter().map(|m| m.status(self.detector.is_ejected(&m.number))).collect();
        self.all = all;
        self.shared.publish(Snapshot {
            ready,
            connections,
            picker,
            state,
            failure,
            resolver_error: self.resolver_error.clone(),
            panics,
            members,
        });
    }

    /// The current picker, if nothing relevant for it has changed.
    fn reusable_picker(&self, now: &Candidates<'_>) -> Option<Arc<dyn Picker>> {
        let before = self.shared.snapshot.load();
        let unchanged = before.ready.len() == now.ready.len()
            && before.ready.iter().zip(now.ready).all(|(old, new)| Arc::ptr_eq(old, new))
            && self.all == now.all;
        if unchanged { before.picker.clone() } else { None }
    }

    /// The indexes of the members that can get calls, and whether those include excluded ones.
    ///
    /// A member that reports NOT_SERVING may be draining, so unlike an ejected one it gets no calls
    /// while another serves, or may be about to.
    fn candidates(&self, connects_one: bool) -> (Vec<usize>, bool) {
        let serves = self.serving();
        let with = |health| -> Vec<usize> {
            let is =
                |member: &Member| member.is_ready() && serves(member) && member.health == health;
            (0..self.members.len()).filter(|at| is(&self.members[*at])).collect()
        };
        let serving = with(Health::Serving);
        let is_admitted = |at: &usize| !self.detector.is_ejected(&self.members[*at].number);
        let mut chosen: Vec<usize> = serving.iter().copied().filter(is_admitted).collect();
        // A policy with one connection switches to the next endpoint instead.
        if connects_one {
            chosen.truncate(1);
            return (chosen, false);
        }
        let threshold = self.shared.options.panic_threshold;
        if (chosen.len() as f64) < threshold * serving.len() as f64 {
            return (serving, true);
        }
        let is_pending =
            |member: &Member| serves(member) && !member.is_ready() && !member.has_failed;
        if serving.is_empty() && threshold > 0.0 && !self.members.iter().any(is_pending) {
            let not_serving = with(Health::NotServing);
            let panics = !not_serving.is_empty();
            return (not_serving, panics);
        }
        (chosen, false)
    }

    /// gRPC's combined state if no endpoint is available: failed once all of them have failed.
    fn idle_state(&self) -> Connectivity {
        let serves = self.serving();
        let may_become_ready = |member: &Member| {
            serves(member)
                && !member.has_failed
                && member.health != Health::NotServing
                && !self.detector.is_ejected(&member.number)
        };
        let waits = !self.resolved && self.resolver_error.is_none();
        if waits || self.members.iter().any(may_become_ready) {
            Connectivity::Connecting
        } else {
            Connectivity::TransientFailure
        }
    }

    /// Why no endpoint is available, per endpoint.
    fn failure(&self) -> Failure {
        if self.members.is_empty() {
            let cause = self.resolver_error.as_deref().unwrap_or("no endpoints known");
            let message = format!("no endpoint is available: {cause}").into();
            return Failure { message, cause: None };
        }
        let mut reasons = Vec::new();
        for member in &self.members {
            let cause = match (&member.error, member.health) {
                (Some(error), _) => error,
                _ if member.endpoint.is_draining() => "draining",
                (None, Health::NotServing) => "not serving",
                _ if self.detector.is_ejected(&member.number) => "ejected",
                _ => "not connected",
            };
            reasons.push(format!("{}: {cause}", member.endpoint.address()));
        }
        let causes = self
            .members
            .iter()
            .rev()
            .filter_map(|member| member.cause.clone().or_else(|| member.load.why_broken()));
        // Temporary causes are more useful than permanent ones, because the call may succeed later.
        let is_transient =
            |cause: &Arc<BoxError>| !Fault::behind(&***cause).is_some_and(Fault::stays);
        let (transient, permanent): (Vec<_>, Vec<_>) = causes.partition(is_transient);
        let cause = transient.into_iter().chain(permanent).next();
        let message = format!("no endpoint is available: {}", reasons.join(", ")).into();
        Failure { message, cause }
    }
}

/// Notifies waiting callers when the task has ended, for whatever reason.
impl<D> Drop for Worker<D> {
    fn drop(&mut self) {
        let failure = self
            .shared
            .fatal
            .get()
            .map(|panic| Failure { message: Arc::clone(panic), cause: None });
        self.shared.publish(Snapshot {
            state: Connectivity::Shutdown,
            failure,
            ..Snapshot::empty()
        });
    }
}

/// Sends events of one attempt to the task.
#[derive(Clone)]
struct Reporter {
    number: u64,
    attempt: u64,
    reports: mpsc::Sender<Report>,
}

impl Reporter {
    async fn report(&self, event: Event) {
        let reported = Report { number: self.number, attempt: self.attempt, event };
        // Fails if the balancer has ended.
        let _ = self.reports.send(reported).await;
    }
}

/// Connects, and waits until the connection is closed.
async fn run_connection(shared: Arc<Shared>, endpoint: Endpoint, reporter: Reporter) {
    let connection = match shared.options.connect.connect(&endpoint).await {
        Ok(connection) => shared.options.interceptors.over(connection),
        Err(error) => return reporter.report(Event::Failed(error)).await,
    };
    reporter.report(Event::Connected(Arc::clone(&connection))).await;
    let closed = connection.closed();
    let cause = match &shared.options.health {
        None => {
            // From here on only callers hold it, so that an unused connection closes.
            drop(connection);
            closed.await
        }
        Some(service) => {
            let reports = reporter.clone();
            let reported = move |health| {
                let reports = reports.clone();
                async move { reports.report(Event::Health(health)).await }
            };
            let watching = async {
                health::watch(connection, Arc::clone(service), reported).await;
                // The endpoint has no health service.
                std::future::pending().await
            };
            tokio::select! {
                biased;
                cause = closed => cause,
                cause = watching => cause,
            }
        }
    };
    reporter.report(Event::Closed(cause)).await;
}

/// The root cause of an error.
fn root_cause<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> &'a (dyn std::error::Error + 'static) {
    let mut last = error;
    while let Some(cause) = last.source() {
        last = cause;
    }
    last
}

async fn next_change<D: Discover>(
    discover: &mut Option<std::pin::Pin<Box<D>>>,
) -> Option<Result<Change<D::Key, D::Service>, D::Error>> {
    match discover {
        Some(discover) => {
            std::future::poll_fn(|context| discover.as_mut().poll_discover(context)).await
        }
        None => std::future::pending().await,
    }
}
