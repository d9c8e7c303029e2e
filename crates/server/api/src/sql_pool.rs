//! What the queries of a node share: a few threads of low priority, and limits on their number and
//! their memory.
//!
//! A query does its work in jobs, one at a time. A job that takes long counts its memory, yields,
//! and ends if its caller has left. Memory is also counted after each job. The limit can therefore
//! be exceeded by what one time slice on each thread allocates. Tenants take turns on the threads,
//! and have shares of the statements and of the memory (`limits/sql_memory.rs`).

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use tokio::{
    sync::oneshot,
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

use crate::limits::{
    budgets::too_many,
    sql_memory::{Held, SqlMemory},
};
use crate::operation::Class;
use quorate_metrics::{Limit, Metrics, QueryKind};
use quorate_net::{Budget, Caller, Permit, Resource, Tenant};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_runtime::Background;
use quorate_sql::Pace;
use quorate_types::lock;

/// The maximum number of threads for queries.
const THREADS_MAX: usize = 4;

/// Statements beyond the limit that are admitted unless they turn out to be a SELECT.
const SPARE_STATEMENTS: usize = 8;

/// An operation of this many steps takes about one time slice, so it yields to waiting jobs first.
const STEPS_PER_SLICE: u64 = 100_000;

/// The caches of all persistent queries take this part of the memory.
const CACHE_PARTS: usize = 4;

/// The limits of a node's queries.
#[derive(Clone, Copy, Debug)]
pub struct SqlLimits {
    /// Statements of clients that run at the same time.
    pub queries_max: usize,
    /// Bytes of all queries. Interactive ones get at most half, also one alone.
    pub memory: usize,
}

/// The refusal of an interactive query that alone needs more than `limit` bytes.
pub(crate) fn beyond_memory(limit: usize) -> Refusal {
    let message = format!(
        "the query needs more than {limit} bytes of memory: make it a materialized view, whose \
         state is on disk, or raise --sql-memory"
    );
    refusal(Reason::QueryLimit, message).with("limit", limit)
}

/// The threads and limits of a node's queries. Clones share them.
#[derive(Clone, Debug)]
pub struct Pool(Arc<PoolState>);

#[derive(Debug)]
struct PoolState {
    threads: Background,
    limits: SqlLimits,
    metrics: Metrics,
    statements: Arc<Budget>,
    spare: Arc<Budget>,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    /// The number of queries, by [`QueryKind`].
    queries: [usize; 2],
    memory: SqlMemory,
    /// The signals of the queries, by id.
    signals: BTreeMap<u64, Arc<Signals>>,
    last_id: u64,
    /// When a query last advanced the log's time.
    ticked: Option<Instant>,
}

impl Pool {
    /// Starts the threads.
    ///
    /// # Errors
    /// If the system refuses one.
    pub fn start(limits: SqlLimits, metrics: Metrics) -> io::Result<Self> {
        let threads = Background::start("sql", THREADS_MAX)?;
        let statements = Budget::new(Resource::Statements, limits.queries_max);
        let spare = Budget::new(Resource::Statements, SPARE_STATEMENTS);
        Ok(Self(Arc::new(PoolState {
            threads,
            limits,
            metrics,
            statements,
            spare,
            usage: Mutex::default(),
        })))
    }

    pub(crate) fn limits(&self) -> SqlLimits {
        self.0.limits
    }

    /// Runs a job, and fails if it panics. If the future is dropped, a waiting job is not started.
    async fn run<T: Send + 'static>(
        &self,
        tenant: Tenant,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let (sender, result) = oneshot::channel();
        self.0.threads.spawn(tenant.id(), move || {
            if !sender.is_closed() {
                let _abandoned = sender.send(job());
            }
        });
        result.await.map_err(|_| {
            refusal(
                Reason::Internal,
                "the query failed because of a bug; the node's log has the details",
            )
        })
    }

    /// Drops a value that is large or deeply nested.
    pub fn discard(&self, value: impl Send + 'static) {
        self.0.threads.spawn(Tenant::UNLIMITED.id(), move || drop(value));
    }

    /// Admits a client's statement, unless the node, its tenant or its connection has too many. A few more
    /// are admitted for planning, so that open queries cannot block PAUSE or DROP.
    pub(crate) fn interactive(
        &self,
        caller: Option<&Caller>,
        tenant: Tenant,
    ) -> Result<Lease, Refusal> {
        let permit = self.0.statements.of(caller).for_tenant(tenant).take(1);
        let permit = permit.map_err(|full| too_many(full, Limit::Queries, Class::Lists));
        let (permit, refusal) = match permit {
            Ok(permit) => (permit, None),
            Err(refusal) => (
                self.0.spare.of(None).for_tenant(tenant).take(1).map_err(|_| refusal.clone())?,
                Some(refusal),
            ),
        };
        Ok(self.lease(QueryKind::Interactive, tenant, Some(permit), refusal))
    }

    /// Counts a persistent query. The catalog bounds their number.
    pub fn persistent(&self, tenant: Tenant) -> Lease {
        self.lease(QueryKind::Persistent, tenant, None, None)
    }

    /// Whether the caller is the first within `interval` that wants to advance the log's time.
    pub(crate) fn claim_tick(&self, interval: Duration) -> bool {
        let mut usage = lock(&self.0.usage);
        let is_due = usage.ticked.is_none_or(|last| last.elapsed() >= interval);
        if is_due {
            usage.ticked = Some(Instant::now());
        }
        is_due
    }

    fn lease(
        &self,
        kind: QueryKind,
        tenant: Tenant,
        permit: Option<Permit>,
        refusal: Option<Refusal>,
    ) -> Lease {
        let mut usage = lock(&self.0.usage);
        usage.queries[kind as usize] += 1;
        usage.last_id += 1;
        let id = usage.last_id;
        let signals = Arc::default();
        usage.signals.insert(id, Arc::clone(&signals));
        self.report(&usage);
        Lease(Arc::new(Account {
            pool: self.clone(),
            id,
            kind,
            tenant,
            bytes: AtomicUsize::new(0),
            refusal,
            abandoned: CancellationToken::new(),
            signals,
            _permit: permit,
        }))
    }

    fn report(&self, usage: &Usage) {
        for kind in [QueryKind::Interactive, QueryKind::Persistent] {
            let queries = usage.queries[kind as usize];
            let bytes = usage.memory.bytes(kind);
            self.0.metrics.set_sql_usage(kind, queries, bytes);
        }
    }
}

/// One query's part of the node's limits; released when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Lease(Arc<Account>);

#[derive(Debug)]
struct Account {
    pool: Pool,
    id: u64,
    kind: QueryKind,
    tenant: Tenant,
    /// The memory that was last granted.
    bytes: AtomicUsize,
    /// Why the statement may not be a SELECT.
    refusal: Option<Refusal>,
    /// Cancelled if the caller no longer waits for a job.
    abandoned: CancellationToken,
    signals: Arc<Signals>,
    _permit: Option<Permit>,
}

/// How a query learns that it must end for lack of memory.
#[derive(Debug, Default)]
struct Signals {
    /// The reason, and how many bytes the query needs.
    shortage: OnceLock<(Refusal, usize)>,
    /// Cancelled if another tenant's query has taken the memory.
    evicted: CancellationToken,
}

impl Lease {
    /// Fails if the statement was admitted beyond the limit.
    pub(crate) fn may_select(&self) -> Result<(), Refusal> {
        let Some(refusal) = &self.0.refusal else { return Ok(()) };
        self.0.pool.0.metrics.record_overload_refused(Class::Lists.name(), Limit::Queries);
        Err(refusal.clone())
    }

    /// Runs a job, and fails if it panics. If the future is dropped, [`Lease::pace`] ends the job.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let waiting = self.0.abandoned.clone().drop_guard();
        let result = self.0.pool.run(self.0.tenant, job).await;
        waiting.disarm();
        result
    }

    /// Makes planning or an engine yield to other jobs. After a job, call [`Lease::check`] before
    /// using its result.
    pub fn pace(&self) -> Pace {
        let account = Arc::downgrade(&self.0);
        Pace::new(move |usage| {
            if usage.steps < STEPS_PER_SLICE && !Background::is_slice_over() {
                return true;
            }
            let Some(lease) = account.upgrade().map(Self) else { return false };
            if lease.set_memory(usage.bytes.max(lease.0.bytes.load(Relaxed))).is_err() {
                return false;
            }
            Background::yield_slice();
            !lease.0.abandoned.is_cancelled()
        })
    }

    /// Yields if the job's time slice is over. Returns whether its caller still waits.
    pub(crate) fn yield_if_due(&self) -> bool {
        if Background::is_slice_over() {
            Background::yield_slice();
        }
        !self.0.abandoned.is_cancelled()
    }

    /// Fails if the query must end for lack of memory. [`Lease::pace`] may then have ended its job.
    pub fn check(&self) -> Result<(), Refusal> {
        self.0.signals.shortage.get().map_or(Ok(()), |(refusal, _)| Err(refusal.clone()))
    }

    /// How many bytes the query needs, if it must end for lack of memory.
    #[must_use]
    pub fn shortage(&self) -> Option<usize> {
        self.0.signals.shortage.get().map(|(_, bytes)| *bytes)
    }

    /// Runs a query, and drops it if it is evicted, so that an idle query frees its memory too.
    pub async fn unless_evicted(
        &self,
        query: impl Future<Output = Result<(), Refusal>>,
    ) -> Result<(), Refusal> {
        self.0.signals.evicted.run_until_cancelled(query).await.unwrap_or_else(|| self.check())
    }

    /// Records the query's memory. Fails if the node has none for its tenant: the query must end.
    pub fn set_memory(&self, bytes: usize) -> Result<(), Refusal> {
        if !self.try_memory(bytes) {
            let limit = self.0.pool.limits().memory;
            let message = format!(
                "this node's memory for queries is full ({limit} bytes, at most half of them for \
                 interactive ones): end another query, or raise --sql-memory"
            );
            let refusal = match self.0.kind {
                QueryKind::Interactive if bytes > limit / 2 => beyond_memory(limit / 2),
                _ => refusal(Reason::Overloaded, message).with("limit", limit),
            };
            self.0.signals.shortage.get_or_init(|| (refusal, bytes));
        }
        self.check()
    }

    /// Records the query's memory, and evicts queries of tenants that hold more, if necessary. Returns
    /// false if there is not enough; the query then keeps what it had.
    pub fn try_memory(&self, bytes: usize) -> bool {
        let Account { pool, id, kind, tenant, signals, .. } = &*self.0;
        let limit = pool.limits().memory;
        let mut usage = lock(&pool.0.usage);
        if signals.shortage.get().is_some() {
            return false;
        }
        let held = Held { tenant: *tenant, kind: *kind, bytes };
        let Some(evicted) = usage.memory.resize(*id, held, limit) else { return false };
        for (victim, held) in evicted {
            let refusal = if held.kind as usize == *kind as usize {
                let message = format!(
                    "this node's memory for queries is full ({limit} bytes), and the query's namespace \
                     holds more than its share: end another of its queries, or raise --sql-memory"
                );
                refusal(Reason::Overloaded, message).with("scope", "namespace")
            } else {
                let message = format!(
                    "this node's memory for queries is full ({limit} bytes), and stored queries come \
                     first: try again, make it a materialized view, or raise --sql-memory"
                );
                refusal(Reason::Overloaded, message)
            };
            let signals = &usage.signals[&victim];
            signals.shortage.get_or_init(|| (refusal.with("limit", limit), held.bytes));
            signals.evicted.cancel();
        }
        self.0.bytes.store(bytes, Relaxed);
        pool.report(&usage);
        true
    }

    /// The memory in which a persistent query may cache its state, in bytes.
    #[must_use]
    pub fn cache_bytes(&self) -> usize {
        let queries = lock(&self.0.pool.0.usage).queries[QueryKind::Persistent as usize];
        self.memory_max() / CACHE_PARTS / queries.max(1)
    }

    /// The memory for all queries of the node, in bytes.
    #[must_use]
    pub fn memory_max(&self) -> usize {
        self.0.pool.limits().memory
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let mut usage = lock(&self.pool.0.usage);
        usage.queries[self.kind as usize] -= 1;
        usage.memory.remove(self.id);
        usage.signals.remove(&self.id);
        self.pool.report(&usage);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool() -> Pool {
        let limits = SqlLimits { queries_max: 2, memory: 100 };
        Pool::start(limits, Metrics::new()).unwrap()
    }

    #[tokio::test]
    async fn a_panic_fails_only_its_job() {
        let pool = pool();
        for _ in 0..=THREADS_MAX {
            let failed: Result<(), _> = pool.run(Tenant::UNLIMITED, || panic!("on purpose")).await;
            assert_eq!(failed.unwrap_err().reason(), Reason::Internal);
        }
        assert_eq!(pool.run(Tenant::UNLIMITED, || 7).await.unwrap(), 7);
    }

    #[tokio::test]
    async fn a_long_job_ends_if_the_memory_that_it_holds_is_refused() {
        let lease = pool().interactive(None, Tenant::UNLIMITED).unwrap();
        let mut catalog = quorate_sql::Catalog::default();
        catalog.set_pace(lease.pace());
        let plan = move || {
            while !Background::is_slice_over() {
                std::thread::yield_now();
            }
            catalog.query("SELECT 1").is_ok()
        };
        assert!(!lease.run(plan).await.unwrap());
        assert!(lease.check().unwrap_err().message.contains("--sql-memory"));
    }

    #[test]
    fn a_large_query_cannot_end_a_small_one() {
        let limits = SqlLimits { queries_max: 2, memory: 512 << 20 };
        let pool = Pool::start(limits, Metrics::new()).unwrap();
        let [large, small] = [(); 2].map(|()| pool.interactive(None, Tenant::UNLIMITED).unwrap());
        large.set_memory(256 << 20).unwrap();
        small.set_memory(1 << 20).unwrap();
        small.set_memory(2 << 20).unwrap_err();
        large.set_memory(256 << 20).unwrap();
        pool.persistent(Tenant::UNLIMITED).set_memory(200 << 20).unwrap();
    }

    #[test]
    fn interactive_queries_get_at_most_half_of_the_memory_and_yield_it_to_persistent_ones() {
        let pool = pool();
        let [first, second] = [(); 2].map(|()| pool.interactive(None, Tenant::UNLIMITED).unwrap());
        first.set_memory(40).unwrap();
        second.set_memory(11).unwrap_err();
        let persistent = pool.persistent(Tenant::UNLIMITED);
        persistent.set_memory(60).unwrap();
        first.check().unwrap();
        persistent.set_memory(100).unwrap();
        assert!(first.check().unwrap_err().message.contains("stored queries come first"));
        assert!(!persistent.try_memory(101));
    }
}
