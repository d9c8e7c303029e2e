//! Runs this node's share of the persistent queries (decision 22).
//!
//! The decisions are those of `quorate_persistent_query::Owner`; this file gives each owner its
//! threads, its input and its proposals. `commits.rs` proposes their commands. A query that lacks memory
//! or disk space is paused, and its next owner resumes it once there is enough.

mod commits;

use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use tokio::time::{Duration, Instant, sleep, sleep_until, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use self::commits::{ATTEMPT_TIMEOUT, Proposer};
use quorate_api::{
    Api,
    sql::{Input, Lease, Pool},
};
use quorate_metrics::QueryKind;
use quorate_net::{Tenant, signature};
use quorate_persistent_query::{EntrySize, Owner, OwnerStep};
use quorate_proto::command::v1::{
    AssignQueries, Reason, Refusal, ResumeQuery, command::Op, outcome,
};
use quorate_replica::{Handle, streaming::for_tenant, to_refusal};
use quorate_runtime::boxed;
use quorate_state_machine::{Assignment, OFFER_TTL};
use quorate_types::{Position, SessionId, lock};

/// How often the share is read, and the input of a query that has caught up, unless it is a view.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between two renewals of the session.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// How often a paused query asks for its memory, and the first delay before it does.
const MEMORY_INTERVAL: Duration = Duration::from_secs(1);
/// The longest delay before a paused query asks for its memory. The delay doubles with each pause.
const MEMORY_DELAY_MAX: Duration = Duration::from_secs(60);
/// A query that was not paused for this long starts with the first delay again.
const MEMORY_DELAY_RESET: Duration = Duration::from_secs(600);

/// An idle query with more memory than this wakes so often, to shrink its cache for new queries.
const IDLE_CACHE_BYTES: usize = 256 << 10;
const IDLE_CACHE_INTERVAL: Duration = Duration::from_secs(2);

/// The persistent queries of a node.
#[derive(Debug)]
pub(crate) struct PersistentQueries {
    node: Handle,
    pool: Pool,
    api: Arc<Api>,
    /// The session with which this process has offered itself; 0 if it has not.
    session: AtomicU64,
    proposer: Proposer,
    /// The last delay of each query that has recently waited for memory, and when it began.
    memory_delays: Mutex<BTreeMap<u64, (Duration, Instant)>>,
}

impl PersistentQueries {
    pub(crate) fn new(node: Handle, pool: Pool, api: Arc<Api>) -> Arc<Self> {
        Arc::new(Self {
            proposer: Proposer::new(node.clone()),
            node,
            pool,
            api,
            session: AtomicU64::new(0),
            memory_delays: Mutex::default(),
        })
    }

    /// Runs the node's share as long as it is polled.
    pub(crate) async fn run(self: Arc<Self>) -> ! {
        let mut owners = BTreeMap::new();
        let mut renewals = None;
        let mut seen = None;
        loop {
            sleep(POLL_INTERVAL).await;
            let index = Some(self.node.feed().head().index);
            if index == seen {
                continue;
            }
            let view = self.node.view();
            let own_id = self.node.directory().node_id;
            let session = self.session();
            let read = quorate_runtime::blocking(move || view.query_share(own_id, session));
            let Ok(Ok(share)) = read.await else { continue };
            self.node.metrics().set_sql_paused(share.paused);
            let renew = || AbortOnDropHandle::new(tokio::spawn(boxed(Arc::clone(&self).renew())));
            renewals = share.is_needed.then(|| renewals.unwrap_or_else(renew));
            // A finished task stays until its epoch has ended, so that no epoch gets two owners.
            let mut before = mem::take(&mut owners);
            for query in share.queries {
                let key = (query.id, query.epoch);
                let start = || {
                    AbortOnDropHandle::new(tokio::spawn(boxed(Arc::clone(&self).run_query(query))))
                };
                owners.insert(key, before.remove(&key).unwrap_or_else(start));
            }
            drop(before);
            let Some(assign) = share.assign else {
                seen = index;
                continue;
            };
            if let Err(refusal) = self.offer(assign).await {
                tracing::debug!(error = refusal.message, "cannot assign queries yet");
            }
        }
    }

    /// Passes the queries to the other nodes, after [`PersistentQueries::run`] has ended.
    pub(crate) async fn leave(&self, limit: Duration) {
        let node_id = self.node.directory().node_id.value();
        let session_id = self.session().value();
        if session_id > 0 {
            let op = Op::AssignQueries(AssignQueries {
                node_id,
                session_id,
                leaves: true,
                ..Default::default()
            });
            let _or_expires = self.node.propose(op, Some(Instant::now() + limit)).await;
        }
    }

    fn session(&self) -> SessionId {
        SessionId::new(self.session.load(Relaxed))
    }

    async fn offer(&self, assign: AssignQueries) -> Result<(), Refusal> {
        // A node that is behind must not take queries that it cannot run yet.
        self.node.read_barrier(Some(Instant::now() + OFFER_TTL / 2)).await?;
        let assign = AssignQueries { token_key: signature::new_key().to_vec().into(), ..assign };
        let offered =
            self.node.propose(Op::AssignQueries(assign), Some(Instant::now() + ATTEMPT_TIMEOUT));
        if let Some(outcome::Result::OpenSession(opened)) = offered.await?.result {
            self.session.store(opened.session_id, Relaxed);
        }
        Ok(())
    }

    /// Renews the session while this node's state keeps up with the log.
    async fn renew(self: Arc<Self>) {
        loop {
            let next = Instant::now() + RENEW_INTERVAL;
            let deadline = || Some(Instant::now() + OFFER_TTL / 2);
            if self.node.read_barrier(deadline()).await.is_ok() {
                let _shown_by_the_share = self.node.renew(self.session(), deadline()).await;
            }
            sleep_until(next).await;
        }
    }

    /// Runs a query for one epoch. Pauses it if this node cannot continue.
    async fn run_query(self: Arc<Self>, query: Assignment) {
        if query.awaited_bytes == 0 {
            tracing::info!(query = query.name, epoch = query.epoch, "running a query");
        }
        // If the state cannot be repaired, the first step reports that.
        let tenant = self.api.tenants().of_query(&query).await.unwrap_or_default();
        let lease = self.pool.persistent(tenant);
        let running = lease.unless_evicted(self.drive(&query, tenant, &lease));
        let Err(refusal) = for_tenant(tenant, running).await else { return };
        let node = self.node.directory().node_id;
        let message = &refusal.message;
        let (reason, awaited_bytes) = match lease.shortage() {
            Some(bytes) => (
                format!(
                    "node {node}: {message}; the query resumes by itself when it can have {bytes} bytes"
                ),
                bytes,
            ),
            // Its next owner needs no more memory, but the leader refuses to resume it without space.
            None if refusal.reason() == Reason::NoSpace => {
                (format!("{message}; the query then resumes by itself"), 1)
            }
            None => (format!("node {node}: {message}; then run RESUME QUERY"), 0),
        };
        drop(lease);
        let pause = Owner::pause(&query, &reason, awaited_bytes as u64);
        while matches!(self.propose_despite_full_disk(tenant, pause.clone()).await, Ok(false)) {}
    }

    /// Like [`Proposer::propose`], but a lack of disk space is a reason to try again. Each attempt is delayed.
    async fn propose_despite_full_disk(&self, tenant: Tenant, op: Op) -> Result<bool, Refusal> {
        match self.proposer.propose(tenant, op).await {
            Err(refusal) if refusal.reason() == Reason::NoSpace => Ok(false),
            other => other,
        }
    }

    /// Waits until the lease has the memory that a query lacked, and resumes the query. Returns how much
    /// it has reserved: a quarter more, so that the query is not paused again at once.
    async fn resume(
        &self,
        query: &Assignment,
        tenant: Tenant,
        lease: &Lease,
    ) -> Result<usize, Refusal> {
        let needed = usize::try_from(query.awaited_bytes).unwrap_or(usize::MAX);
        let reserved = needed.saturating_add(needed / 4).min(lease.memory_max());
        sleep(self.memory_delay(query.id)).await;
        while needed > reserved || !lease.try_memory(reserved) {
            sleep(MEMORY_INTERVAL).await;
        }
        let name = query.name.clone();
        let epoch = query.epoch;
        let query_id = if query.is_view() { query.id } else { 0 };
        let resume =
            Op::ResumeQuery(ResumeQuery { name, epoch, query_id, ..ResumeQuery::default() });
        while !self.propose_despite_full_disk(tenant, resume.clone()).await? {}
        tracing::info!(
            query = query.name,
            epoch,
            "resuming a query that waited for memory or disk space"
        );
        Ok(reserved)
    }

    async fn has_pending_output(&self, query: &Assignment) -> Result<bool, Refusal> {
        let row = self.node.read(None, |view| view.owned_query(query.id, query.epoch)).await?;
        Ok(row.is_some_and(|row| row.has_pending_output()))
    }

    /// Whether a stream may have been deleted since a position. The feed keeps its events until they are
    /// erased, but a query that was paused must not get them.
    fn has_deletion_since(&self, position: u64) -> bool {
        let feed = self.node.feed();
        let first = feed.after_position(Position::new(position.saturating_sub(1)), 1);
        first.is_none_or(|first| first.iter().any(|batch| batch.notices < feed.head().notices))
    }

    fn memory_delay(&self, id: u64) -> Duration {
        let mut delays = lock(&self.memory_delays);
        delays.retain(|_, (_, since)| since.elapsed() < MEMORY_DELAY_RESET);
        let delay =
            delays.get(&id).map_or(MEMORY_INTERVAL, |(last, _)| MEMORY_DELAY_MAX.min(*last * 2));
        delays.insert(id, (delay, Instant::now()));
        delay
    }

    async fn drive(
        &self,
        query: &Assignment,
        tenant: Tenant,
        lease: &Lease,
    ) -> Result<(), Refusal> {
        let started = Instant::now();
        let mut is_waiting = query.awaited_bytes > 0;
        let mut reserved = 0;
        let owner = Box::new(Owner::new(query.clone(), EntrySize::default()).paced(lease.pace()));
        let mut held = OwnerGuard { owner: Some(owner), pool: &self.pool };
        let mut input = None;
        let mut is_loaded_again = false;
        let mut next_read = started;
        loop {
            // A waiting query first appends the output that it has committed.
            if is_waiting && unless_damaged(self.has_pending_output(query).await)? == Some(false) {
                reserved = self.resume(query, tenant, lease).await?;
                is_waiting = false;
            }
            let mut owner = held.owner.take().expect("each step returns it");
            owner.set_cache_bytes(lease.cache_bytes());
            let (owner, step) = self.step(lease, owner, started.elapsed()).await?;
            let owner = held.owner.insert(owner);
            is_loaded_again |= owner.counts().is_none();
            lease.check()?;
            lease.set_memory(owner.memory_bytes().max(reserved))?;
            let step = match step {
                Ok(step) => step,
                Err(refusal) => {
                    unless_damaged(self.node.await_repair(refusal, None).await)?;
                    continue;
                }
            };
            match step {
                OwnerStep::Continue => {}
                OwnerStep::Stop => return Ok(()),
                OwnerStep::Propose(op) => {
                    unless_damaged(self.api.pace(&[&query.name, &query.streams.output]).await)?;
                    if is_waiting || matches!(op, Op::PauseQuery(_)) {
                        self.propose_despite_full_disk(tenant, op).await?;
                    } else {
                        self.proposer.propose(tenant, op).await?;
                    }
                }
                OwnerStep::Read { after, until, from_feed } => {
                    // The owner has processed all events, so it holds what it needs.
                    if reserved > 0 && next_read > started {
                        lease.set_memory(owner.memory_bytes())?;
                        reserved = 0;
                    }
                    // Discard an input that no longer matches the owner.
                    input.take_if(|input: &mut Input| input.position() != after || is_loaded_again);
                    let input = input.get_or_insert_with(|| {
                        let timed = owner.follows_log_time();
                        Input::new(self.node.clone(), &self.pool, owner.events(), after, timed)
                            .of(query.id, from_feed && !self.has_deletion_since(after))
                            .sleeping(query.is_view())
                    });
                    input.set_views(owner.views());
                    is_loaded_again = false;
                    if !query.is_view() {
                        sleep_until(next_read).await;
                    }
                    let due = until.map(|at| started + Duration::from_nanos(at.as_nanos()));
                    let shrinks = (owner.memory_bytes() > IDLE_CACHE_BYTES)
                        .then(|| Instant::now() + IDLE_CACHE_INTERVAL);
                    let read = match due.or(shrinks) {
                        Some(until) => timeout_at(until, input.next()).await.ok(),
                        None => Some(input.next().await),
                    };
                    let Some(batch) = unless_damaged(read.transpose())?.flatten() else { continue };
                    if batch.caught_up {
                        next_read = Instant::now() + POLL_INTERVAL;
                    }
                    owner.deliver(batch);
                }
            }
        }
    }

    async fn step(
        &self,
        lease: &Lease,
        mut owner: Box<Owner>,
        age: Duration,
    ) -> Result<(Box<Owner>, Result<OwnerStep, Refusal>), Refusal> {
        let node = self.node.clone();
        let job = move || {
            let before = owner.counts();
            let step = owner.step(quorate_types::Instant::ZERO.after(age), &node.view());
            if let Some((old, new)) = before.zip(owner.counts()) {
                node.metrics().record_sql_events(
                    QueryKind::Persistent,
                    new.events - old.events,
                    new.late - old.late,
                    new.skipped - old.skipped,
                );
            }
            (owner, step.map_err(to_refusal))
        };
        lease.run(job).await
    }
}

/// `None` if a repair takes long. The query keeps trying, because a pause would need an operator.
fn unless_damaged<T>(result: Result<T, Refusal>) -> Result<Option<T>, Refusal> {
    match result {
        Err(refusal) if refusal.reason() == Reason::StateDamaged => Ok(None),
        other => other.map(Some),
    }
}

/// Frees the state of an owner off the runtime, even if its task is aborted.
struct OwnerGuard<'a> {
    owner: Option<Box<Owner>>,
    pool: &'a Pool,
}

impl Drop for OwnerGuard<'_> {
    fn drop(&mut self) {
        self.pool.discard(self.owner.take());
    }
}
