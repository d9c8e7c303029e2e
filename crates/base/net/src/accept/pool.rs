//! The connections of one or more listeners: their number, the budgets of those that have not
//! authenticated, and the closing of those that exceed a budget or a time limit, or are stalled.
//!
//! A pool closes a connection below its protocol, by failing its reads and writes, so it works for
//! every listener. It never refuses a connection while an unauthenticated one can make way. Its lock
//! is not taken for the calls of an authenticated connection (decision 55).

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout},
};

use super::{
    budget::{ConnectionBudget, Size, Source},
    freeing::Freeing,
    stall::Stalls,
};
use crate::{
    Caller, ConnectionLimits, ConnectionMemory, Meter,
    caller::{BUFFER_WEIGHT, Class},
};
use quorate_runtime::Clock;
use quorate_types::{Duration, LogLimit, lock};

/// How often the time limits and the progress of connections are checked.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The time for a login, beyond that for the handshake.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a connection stays open after it was asked to end.
const CLOSE_GRACE: Duration = Duration::from_secs(2);

/// How long a new connection waits for the socket of the one that makes way.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// New connections wait for the logins of earlier ones, and a token bucket of time limits that.
/// This is its capacity.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(1);
/// What each successful login adds to the bucket.
const QUEUE_TIME_PER_LOGIN: Duration = Duration::from_millis(10);
/// What each sweep without a crowd adds. So callers that never log in delay others by a tenth of the time.
const QUEUE_TIME_PER_SWEEP: Duration = Duration::from_millis(100);
/// What one wait takes from the bucket.
pub(crate) const QUEUE_STEP: Duration = Duration::from_millis(5);

/// The most connections in a budget of unauthenticated clients.
const UNAUTHENTICATED_MAX: usize = 1_024;

/// The reserve for connections that have asked for the node's health.
const PROBES_MAX: Size = Size { connections: 64, bytes: 4 << 20 };

/// The memory for connections to the peer port that are not known to be peers. It fits the first
/// message of a peer, which may hold the largest batch of Kafka's clients.
const PEER_BYTES_MAX: usize = BUFFER_WEIGHT * (16 << 20);

/// The memory for each connection of a listener without credentials, on average.
const PUBLIC_BYTES_EACH: usize = 64 << 10;

/// Who connects to the listeners of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    Clients,
    Peers,
    Anyone,
}

/// Why a pool ends a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Evicted,
    LoginTimeout,
    Stalled,
}

/// The connections of one or more listeners.
#[derive(Debug)]
pub struct Pool {
    pub(crate) audience: Audience,
    pub(crate) memory: Arc<ConnectionMemory>,
    pub(crate) connections_max: usize,
    /// The size of the budget of unknown callers, and of that of guests.
    pub(crate) budget: Size,
    login_timeout: Option<Duration>,
    sockets: Arc<Semaphore>,
    state: Mutex<State>,
    pub(crate) freeing: Arc<Freeing>,
    evictions: AtomicUsize,
    clock: Clock,
    log_limit: LogLimit,
}

#[derive(Debug)]
struct State {
    members: BTreeMap<u64, Member>,
    budgets: Budgets,
    stall_checks: [StallCheck; 3],
    /// How much longer new connections may wait for logins.
    queue_time: Duration,
    next_id: u64,
    swept_at: Instant,
}

/// The budget of each [`Class`].
#[derive(Debug)]
struct Budgets {
    unknown: ConnectionBudget,
    probe: ConnectionBudget,
    guest: ConnectionBudget,
}

/// Finds the connections that are stalled on one quota of memory.
#[derive(Debug)]
struct StallCheck {
    stalls: Stalls,
    /// Whether the connections in a budget use this quota, or else all others.
    is_for_budgeted: bool,
}

#[derive(Debug)]
struct Member {
    caller: Caller,
    from: SocketAddr,
    source: Source,
    meter: Arc<dyn Meter>,
    /// The budget that has the connection.
    class: Option<Class>,
    /// When it entered a budget.
    since: Instant,
    has_expired: bool,
    /// Its part of [`Pool::freeing`].
    closing_bytes: usize,
}

impl Pool {
    /// The pool of all listeners for clients. A connection is in its budgets until it has authenticated,
    /// while permissions are enforced. So is one [beyond the limit](ConnectionLimits::surplus_max).
    #[must_use]
    pub fn for_clients(limits: &ConnectionLimits, memory: &Arc<ConnectionMemory>) -> Arc<Self> {
        let max = limits.connections_max;
        memory.connections.set_max(max);
        let connections = (max / 4).max(max.min(16)).min(UNAUTHENTICATED_MAX);
        let budget = Size { connections, bytes: limits.unauthenticated_bytes_max };
        let login_timeout = Some(limits.handshake_timeout + LOGIN_TIMEOUT);
        let sockets = max.saturating_add(limits.surplus_max());
        let pool = Self::new(Audience::Clients, sockets, budget, memory);
        Arc::new(Self { login_timeout, connections_max: max, ..pool })
    }

    /// The pool of the listener for peers. A connection is in its budget until it has shown a
    /// certificate or its server calls [`Caller::authenticate`].
    #[must_use]
    pub fn for_peers(max: usize, memory: &Arc<ConnectionMemory>) -> Arc<Self> {
        let budget = Size { connections: max - max / 8, bytes: PEER_BYTES_MAX };
        Arc::new(Self::new(Audience::Peers, max, budget, memory))
    }

    /// The pool of a listener that serves without a credential. All its connections are in its
    /// budget.
    #[must_use]
    pub fn for_anyone(max: usize, memory: &Arc<ConnectionMemory>) -> Arc<Self> {
        let budget = Size { connections: max - max / 8, bytes: max * PUBLIC_BYTES_EACH };
        Arc::new(Self::new(Audience::Anyone, max, budget, memory))
    }

    /// A pool that only refuses connections above a number, for a listener outside of a node.
    #[must_use]
    pub fn without_budget(max: usize) -> Arc<Self> {
        Arc::new(Self::new(Audience::Clients, max, Size::default(), &ConnectionMemory::unlimited()))
    }

    fn new(audience: Audience, max: usize, budget: Size, memory: &Arc<ConnectionMemory>) -> Self {
        let probes =
            Size { connections: PROBES_MAX.connections.min(max / 16), bytes: PROBES_MAX.bytes };
        let state = State {
            members: BTreeMap::new(),
            budgets: Budgets {
                unknown: ConnectionBudget::new(budget),
                probe: ConnectionBudget::new(probes),
                guest: ConnectionBudget::new(budget),
            },
            stall_checks: [
                StallCheck { stalls: Stalls::new(&memory.bytes), is_for_budgeted: false },
                StallCheck { stalls: Stalls::new(&memory.queued), is_for_budgeted: false },
                StallCheck { stalls: Stalls::new(&memory.guests_queued), is_for_budgeted: true },
            ],
            queue_time: QUEUE_TIME_MAX,
            next_id: 0,
            swept_at: Instant::now(),
        };
        Self {
            audience,
            memory: Arc::clone(memory),
            connections_max: max,
            budget,
            login_timeout: None,
            sockets: Arc::new(Semaphore::new(max.min(Semaphore::MAX_PERMITS))),
            state: Mutex::new(state),
            freeing: Freeing::new(budget.bytes / 8),
            evictions: AtomicUsize::new(0),
            clock: Clock::start(),
            log_limit: LogLimit::new(1, 5),
        }
    }

    /// Waits for one step if the budget is too crowded for a new client and logins succeed, and returns
    /// whether it has. Otherwise a burst of users would displace each other.
    pub(crate) async fn wait_for_logins(&self, source: Source) -> bool {
        let must_wait = self.audience == Audience::Clients && self.take_queue_step(source);
        if must_wait {
            sleep(QUEUE_STEP).await;
        }
        must_wait
    }

    fn take_queue_step(&self, source: Source) -> bool {
        let mut state = lock(&self.state);
        let budget = &state.budgets.unknown;
        if state.queue_time < QUEUE_STEP || !budget.is_crowded_for(source) {
            return false;
        }
        state.queue_time -= QUEUE_STEP;
        true
    }

    /// Whether another source is above its share of the budget, so that this one goes first.
    pub(crate) fn has_priority(&self, source: Source) -> bool {
        lock(&self.state).budgets.unknown.larger(source).is_some()
    }

    /// The permit for a socket that waits. An eighth of them is left for the other listeners.
    pub(crate) fn spare_socket(&self) -> Option<OwnedSemaphorePermit> {
        let is_spare = self.sockets.available_permits() > self.connections_max / 8;
        is_spare.then(|| Arc::clone(&self.sockets).try_acquire_owned().ok())?
    }

    /// The permit for one more socket; `None` if all are taken and no connection can make way.
    pub(crate) async fn socket(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = Arc::clone(&self.sockets).try_acquire_owned() {
            return Some(permit);
        }
        if !self.evict_any() {
            return None;
        }
        timeout(HANDOVER_TIMEOUT, Arc::clone(&self.sockets).acquire_owned()).await.ok()?.ok()
    }

    /// Closes one connection of any budget, and returns whether there was one.
    fn evict_any(&self) -> bool {
        let mut state = lock(&self.state);
        while let Some(victim) = state.budgets.any_victim() {
            if self.evict(&mut state, victim) {
                return true;
            }
        }
        false
    }

    /// Adds a connection, and returns its id.
    pub(crate) fn insert(
        &self,
        caller: &Caller,
        listener: &'static str,
        from: SocketAddr,
        meter: &Arc<dyn Meter>,
    ) -> u64 {
        if !self.admit(caller) {
            meter.refused(listener);
            if let Some(left_out) = self.log_limit.pass(self.clock.now()) {
                let most = self.connections_max;
                tracing::warn!(listener, %from, most, left_out, "connection refused, too many are open");
            }
        }
        let member = Member {
            caller: caller.clone(),
            from,
            source: Source::new(listener, from.ip()),
            meter: Arc::clone(meter),
            class: None,
            since: Instant::now(),
            has_expired: false,
            closing_bytes: 0,
        };
        meter.opened(listener);
        let mut state = lock(&self.state);
        let id = state.next_id;
        state.next_id += 1;
        state.members.insert(id, member);
        state.classify(id);
        self.enforce_budgets(&mut state);
        id
    }

    pub(crate) fn remove(&self, id: u64) {
        let mut state = lock(&self.state);
        state.leave_budget(id);
        if let Some(member) = state.members.remove(&id) {
            self.freeing.subtract_soon(member.closing_bytes);
            member.meter.closed(member.source.listener);
        }
    }

    /// Records the current class and bytes of a connection. That may close it or others.
    pub(crate) fn update(&self, id: u64) {
        let mut state = lock(&self.state);
        state.classify(id);
        self.enforce_budgets(&mut state);
    }

    /// How many connections have made way.
    pub(crate) fn evictions(&self) -> usize {
        self.evictions.load(Relaxed)
    }

    /// Decides whether a connection is in a budget until it authenticates. Returns `false` for a
    /// client beyond the limit.
    fn admit(&self, caller: &Caller) -> bool {
        if self.audience == Audience::Clients {
            return self.memory.admit(caller).is_ok();
        }
        caller.set_restricted(true);
        true
    }

    /// Whether all connections that have not authenticated are in a budget.
    pub(crate) fn is_restricted(&self) -> bool {
        self.audience != Audience::Clients || self.memory.is_enforced()
    }

    /// Applies the current mode of permissions, enforces the login timeout, and closes stalled
    /// connections. Each listener of the pool calls it at [`SWEEP_INTERVAL`].
    pub(crate) fn sweep(&self) {
        let mut state = lock(&self.state);
        let now = Instant::now();
        // Only one listener sweeps in each interval. The margin allows for the jitter of its timer.
        if now < state.swept_at + SWEEP_INTERVAL * 9 / 10 {
            return;
        }
        state.swept_at = now;
        if !state.is_crowded() {
            state.add_queue_time(QUEUE_TIME_PER_SWEEP);
        }
        let mut budgeted = Vec::new();
        for (id, member) in &mut state.members {
            self.admit(&member.caller);
            // A connection whose server does not notice its end must not block the others.
            self.freeing.subtract_soon(std::mem::take(&mut member.closing_bytes));
            if member.class.is_some() || member.caller.is_budgeted() {
                budgeted.push(*id);
            }
        }
        for id in budgeted {
            state.classify(id);
            self.check_time_limit(&mut state, id, now);
        }
        self.enforce_budgets(&mut state);
        if self.audience == Audience::Clients {
            self.close_stalled(&mut state);
        }
    }

    /// Closes the connections that keep memory which others need.
    fn close_stalled(&self, state: &mut State) {
        let State { members, stall_checks, .. } = state;
        for StallCheck { stalls, is_for_budgeted } in stall_checks {
            let callers = members.iter().map(|(id, member)| (*id, &member.caller));
            let callers = callers.filter(|(_, caller)| {
                caller.is_budgeted() == *is_for_budgeted && !caller.is_closed()
            });
            for member in stalls.check(callers).iter().filter_map(|id| members.get(id)) {
                member.caller.close();
                self.report(member, Cause::Stalled);
            }
        }
    }

    fn check_time_limit(&self, state: &mut State, id: u64, now: Instant) {
        let Some((member, limit)) = state.members.get_mut(&id).zip(self.login_timeout) else {
            return;
        };
        if matches!(member.class, None | Some(Class::Guest)) || now < member.since + limit {
            return;
        }
        if !std::mem::replace(&mut member.has_expired, true) {
            member.caller.expire();
            self.report(member, Cause::LoginTimeout);
        } else if now >= member.since + limit + CLOSE_GRACE {
            member.caller.close();
            state.leave_budget(id);
        }
    }

    fn enforce_budgets(&self, state: &mut State) {
        while let Some(victim) = state.budgets.first_exceeded().and_then(ConnectionBudget::victim) {
            self.evict(state, victim);
        }
    }

    /// Takes a connection out of its budget, and closes it unless it belongs elsewhere by now.
    /// Returns whether it was closed.
    fn evict(&self, state: &mut State, id: u64) -> bool {
        let before = state.members.get(&id).and_then(|member| member.class);
        state.classify(id);
        if state.members.get(&id).and_then(|member| member.class) != before {
            return false;
        }
        let bytes = state.leave_budget(id);
        let Some(member) = state.members.get_mut(&id) else { return false };
        member.closing_bytes = bytes;
        self.freeing.add(bytes);
        self.evictions.fetch_add(1, Relaxed);
        member.caller.close();
        self.report(member, Cause::Evicted);
        true
    }

    fn report(&self, member: &Member, cause: Cause) {
        let listener = member.source.listener;
        let from = member.from;
        let reason = match cause {
            Cause::Evicted => "evicted",
            Cause::LoginTimeout => "login_timeout",
            Cause::Stalled => "stalled",
        };
        member.meter.ended(listener, reason);
        if cause == Cause::LoginTimeout {
            // Channels that connect before their first call cause this.
            tracing::debug!(listener, %from, "closing a connection that has not authenticated");
        } else if let Some(left_out) = self.log_limit.pass(self.clock.now()) {
            if cause == Cause::Stalled {
                tracing::warn!(listener, %from, left_out, "closing a connection that keeps memory");
            } else if self.is_restricted() {
                let Size { connections, bytes } = self.budget;
                tracing::warn!(
                    listener, %from, connections, bytes, left_out,
                    "closing an unauthenticated connection, their budget is full"
                );
            }
        }
    }
}

impl State {
    fn is_crowded(&self) -> bool {
        self.budgets.unknown.is_crowded()
    }

    fn add_queue_time(&mut self, time: Duration) {
        self.queue_time = QUEUE_TIME_MAX.min(self.queue_time + time);
    }

    /// Puts a connection, with its current bytes, into the budget of its current class.
    fn classify(&mut self, id: u64) {
        let Some(member) = self.members.get_mut(&id) else { return };
        if let Some(class) = member.class {
            self.budgets.get_mut(class).remove(id);
        }
        let bytes = member.caller.budgeted_bytes();
        let class = match member.caller.class() {
            Some(_) if member.caller.is_closed() => None,
            // No connection of the reserve makes way for another, so a flood cannot empty it.
            Some(Class::Probe) if !self.budgets.probe.has_space(member.source, bytes) => {
                Some(Class::Unknown)
            }
            class => class,
        };
        if let Some(class) = class {
            self.budgets.get_mut(class).insert(id, member.source, bytes);
        }
        let has_logged_in = member.class.is_some() && member.caller.is_authenticated();
        member.set_class(class);
        if has_logged_in {
            self.add_queue_time(QUEUE_TIME_PER_LOGIN);
        }
    }

    /// Returns the bytes that the connection had in its budget.
    fn leave_budget(&mut self, id: u64) -> usize {
        let Some(member) = self.members.get_mut(&id) else { return 0 };
        let bytes = member.class.and_then(|class| self.budgets.get_mut(class).remove(id));
        member.set_class(None);
        bytes.unwrap_or(0)
    }
}

impl Budgets {
    fn all(&self) -> [&ConnectionBudget; 3] {
        [&self.unknown, &self.probe, &self.guest]
    }

    fn any_victim(&self) -> Option<u64> {
        self.all().into_iter().find_map(ConnectionBudget::victim)
    }

    fn first_exceeded(&self) -> Option<&ConnectionBudget> {
        self.all().into_iter().find(|budget| budget.is_exceeded())
    }

    fn get_mut(&mut self, class: Class) -> &mut ConnectionBudget {
        match class {
            Class::Unknown => &mut self.unknown,
            Class::Probe => &mut self.probe,
            Class::Guest => &mut self.guest,
        }
    }
}

impl Member {
    fn set_class(&mut self, class: Option<Class>) {
        if class.is_some() != self.class.is_some() {
            self.meter.budgeted(self.source.listener, class.is_some());
            self.since = Instant::now();
        }
        self.class = class;
    }
}
