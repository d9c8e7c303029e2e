//! Runs this node's share of the persistent queries (decision 22).
//!
//! The decisions are those of `quorate_persistent_query::Owner`; this file gives each owner its
//! threads, its input and its proposals. The node has one commit in flight, and waits after it, so that
//! the writes of clients come first.

use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use tokio::{
    sync::Mutex,
    time::{Duration, Instant, sleep_until, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;

use quorate_api::sql::{Input, Lease, Pool};
use quorate_metrics::QueryKind;
use quorate_persistent_query::{EntrySize, Owner, OwnerStep};
use quorate_proto::command::v1::{AssignQueries, Refusal, command::Op, outcome};
use quorate_replica::{Handle, to_refusal};
use quorate_state_machine::{Assignment, OFFER_TTL};
use quorate_types::SessionId;

/// How often the share is read, and the input of a query that has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between two renewals of the session.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// The time limit of a proposal.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a proposal has failed, as without a leader or with a full disk.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The longest delay after a commit.
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(250);
/// The delay after a commit is as long as the commit took. After a large commit in a busy log, it is
/// this many times as long.
const BUSY_DELAY_FACTOR: u32 = 9;
/// The size from which a commit is large, in bytes.
const LARGE_BYTES: usize = 16 << 10;
/// The log is busy if it grows by more entries than this during a commit and the delay before it.
const BUSY_ENTRIES: u64 = 8;

/// The persistent queries of a node.
#[derive(Debug)]
pub(crate) struct PersistentQueries {
    node: Handle,
    pool: Pool,
    /// The session with which this process has offered itself; 0 if it has not.
    session: AtomicU64,
    /// Held while a commit is in flight; has the time at which the next one may start.
    turn: Mutex<Instant>,
}

impl PersistentQueries {
    pub(crate) fn new(node: Handle, pool: Pool) -> Arc<Self> {
        Arc::new(Self { node, pool, session: AtomicU64::new(0), turn: Mutex::new(Instant::now()) })
    }

    /// Runs the node's share as long as it is polled.
    pub(crate) async fn run(self: Arc<Self>) -> ! {
        let (mut owners, mut renewals, mut seen) = (BTreeMap::new(), None, None);
        loop {
            sleep_until(Instant::now() + POLL_INTERVAL).await;
            let index = Some(self.node.feed().head().index);
            if index == seen {
                continue;
            }
            let (view, own_id) = (self.node.view(), self.node.directory().node_id);
            let session = self.session();
            let read = quorate_runtime::blocking(move || view.query_share(own_id, session));
            let Ok(Ok(share)) = read.await else { continue };
            self.node.metrics().set_sql_paused(share.paused);
            let renew = || AbortOnDropHandle::new(tokio::spawn(Arc::clone(&self).renew()));
            renewals = share.is_needed.then(|| renewals.unwrap_or_else(renew));
            // A finished task stays until its epoch has ended, so that no epoch gets two owners.
            let mut before = mem::take(&mut owners);
            for query in share.queries {
                let key = (query.id, query.epoch);
                let start =
                    || AbortOnDropHandle::new(tokio::spawn(Arc::clone(&self).run_query(query)));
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
            let op = Op::AssignQueries(AssignQueries { node_id, session_id, leaves: true });
            let _or_expires = self.node.propose(op, Some(Instant::now() + limit)).await;
        }
    }

    fn session(&self) -> SessionId {
        SessionId::new(self.session.load(Relaxed))
    }

    async fn offer(&self, assign: AssignQueries) -> Result<(), Refusal> {
        // A node that is behind must not take queries that it cannot run yet.
        self.node.read_barrier(Some(Instant::now() + OFFER_TTL / 2)).await?;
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
        tracing::info!(query = query.name, epoch = query.epoch, "running a query");
        let Err(refusal) = self.drive(&query).await else { return };
        let node = self.node.directory().node_id;
        let reason = format!("node {node}: {}; then run RESUME QUERY", refusal.message);
        while matches!(self.propose(Owner::pause(&query, &reason)).await, Ok(false)) {}
    }

    async fn drive(&self, query: &Assignment) -> Result<(), Refusal> {
        let (started, lease) = (Instant::now(), self.pool.persistent());
        let owner = Box::new(Owner::new(query.clone(), EntrySize::default()).paced(lease.pace()));
        let mut held = OwnerGuard { owner: Some(owner), pool: &self.pool };
        let mut input = None;
        let mut next_read = started;
        loop {
            let owner = held.owner.take().expect("each step returns it");
            let (owner, step) = self.step(&lease, owner, started.elapsed()).await?;
            let owner = held.owner.insert(owner);
            lease.check()?;
            lease.set_memory(owner.memory_bytes())?;
            match step {
                OwnerStep::Continue => {}
                OwnerStep::Stop => return Ok(()),
                OwnerStep::Propose(op) => drop(self.propose(op).await?),
                OwnerStep::Read { after, until, from_feed } => {
                    input.take_if(|input: &mut Input| input.position() != after);
                    let input = input.get_or_insert_with(|| {
                        let (of, timed) = (owner.selections(), owner.follows_log_time());
                        Input::new(self.node.clone(), &self.pool, of, after, timed)
                            .of(query.id, from_feed)
                    });
                    sleep_until(next_read).await;
                    let read = match until.map(|at| started + Duration::from_nanos(at.as_nanos())) {
                        Some(until) => timeout_at(until, input.next()).await.ok(),
                        None => Some(input.next().await),
                    };
                    let Some(batch) = read.transpose()? else { continue };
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
    ) -> Result<(Box<Owner>, OwnerStep), Refusal> {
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
            Ok((owner, step.map_err(to_refusal)?))
        };
        lease.run(job).await?
    }

    /// Proposes a command once no other commit is in flight. Returns whether it is known to be
    /// applied, and fails if the state machine refuses it.
    async fn propose(&self, op: Op) -> Result<bool, Refusal> {
        let mut turn = self.turn.lock().await;
        let index = || self.node.feed().head().index.value();
        let before = index();
        sleep_until(*turn).await;
        let (began, bytes) = (Instant::now(), op.encoded_len());
        let pause = if let Op::PauseQuery(pause) = &op { Some(pause.clone()) } else { None };
        // A command without progress is a part of a larger commit, or appends its output.
        let is_part = matches!(&op, Op::CommitQuery(commit) if commit.progress.is_none());
        let outcome = self.node.propose(op, Some(began + ATTEMPT_TIMEOUT)).await;
        let yields = (is_part || bytes >= LARGE_BYTES) && index() > before + BUSY_ENTRIES;
        let delay = began.elapsed() * if yields { BUSY_DELAY_FACTOR } else { 1 };
        let delay = if outcome.is_ok() { delay.min(COMMIT_DELAY_MAX) } else { RETRY_INTERVAL };
        *turn = Instant::now() + delay;
        match (outcome.map(|outcome| outcome.result), pause) {
            (Ok(Some(outcome::Result::Refusal(refusal))), _) => return Err(refusal),
            (Ok(Some(outcome::Result::CatalogChanged(done))), Some(of)) if done.changed => {
                tracing::warn!(query = of.name, reason = of.reason, "query paused")
            }
            (Ok(_), Some(_)) => {}
            (Ok(_), None) => self.node.metrics().record_sql_commit(bytes),
            (Err(refusal), _) => {
                tracing::debug!(error = refusal.message, "a query cannot commit yet");
                self.node.metrics().record_sql_commit_failure();
                return Ok(false);
            }
        }
        Ok(true)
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
