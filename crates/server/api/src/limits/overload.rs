//! Overload control: the budget of reads and writes in flight, and the reserve beside it (decision 13).
//!
//! The budget's size follows the latency, relative to the callers' deadlines: additive increase and
//! multiplicative decrease, after `AIMDLimit` and `WindowedLimit` in Netflix's `concurrency-limits`.
//! A call that finds no slot waits for one. If its deadline is short, it is refused at once instead,
//! because a queue would use the time that the calls behind it lack.
//!
//! Renewals run in the reserve: a session that expires under load releases its locks and
//! registrations, which causes more load.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use tokio::time::Instant;

use crate::operation::{Class, Kind};
use quorate_metrics::{Metrics, OverloadReading};
use quorate_net::{Budget, Permit, Resource, Tenant};
use quorate_proto::{command::v1::Refusal, status::retry_delay};
use quorate_types::{Duration, lock};

/// A call with a longer deadline is patient: it waits for a slot.
const SHORT_TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// The limit decreases if the calls take more than this part of their time, on average.
const LOAD_MAX: f64 = 0.25;

/// Shorter deadlines count as this one: missing a few milliseconds is no sign of overload.
const TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// A call that begins with at most this many in flight measures the baseline latency.
const BASELINE_CALLS_MAX: usize = 64;

/// A latency of this many times the baseline counts as raised by load.
const LOADED_LATENCY_FACTOR: u32 = 2;

/// The limit is multiplied by this after a window above [`LOAD_MAX`] in which at least [`LIMIT_MIN`]
/// calls were in flight. It starts at its maximum, and reaches its minimum within two seconds.
const DECREASE_FACTOR: f64 = 0.8;

/// After any window below [`LOAD_MAX`], the limit grows by this part: to its maximum in six seconds.
const GROWTH: f64 = 0.05;

/// The minimum of the limit. Concurrent writes share an fsync and a replication round, so a low
/// limit means low throughput; a pause of all calls, such as an election, must not cause that.
const LIMIT_MIN: usize = 256;

/// A window lasts this long, or until it has [`WINDOW_CALLS_MIN`] calls.
const WINDOW: Duration = Duration::from_millis(100);
const WINDOW_CALLS_MIN: u32 = 10;

/// Calls of locks that find no slot may use the reserve, up to this part of the limit.
const LOCKS_DIVISOR: usize = 10;

/// The baseline latency of one kind of call, without load, in nanoseconds: an average that rises
/// quickly and falls slowly, so that it is near the slower calls of a mix.
#[derive(Debug, Default)]
struct BaselineLatency(AtomicU64);

impl BaselineLatency {
    fn get(&self) -> Duration {
        Duration::from_nanos(self.0.load(Relaxed))
    }

    fn record(&self, latency: Duration) {
        let mean = self.get();
        let mean = match latency.checked_sub(mean) {
            Some(more) => mean + more / 8,
            None => mean - (mean - latency) / 64,
        };
        // A concurrent sample may be lost, which an average tolerates.
        self.0.store(u64::try_from(mean.as_nanos()).unwrap_or(u64::MAX), Relaxed);
    }
}

/// Whether a call with this timeout waits when the node is busy. Any other is refused at once.
#[must_use]
pub fn is_patient(timeout: Option<Duration>) -> bool {
    timeout.is_none_or(|timeout| timeout > SHORT_TIMEOUT_MAX)
}

/// Whether a call ended because the node is unavailable or full. The latency of such a call says
/// nothing about load.
pub(crate) fn is_rejection<T>(result: &Result<T, Refusal>) -> bool {
    result.as_ref().is_err_and(|refusal| retry_delay(refusal.reason()).is_some())
}

/// A call that needs a slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    pub(crate) kind: Kind,
    pub(crate) class: Class,
    pub(crate) tenant: Tenant,
    /// Whether it runs in the reserve.
    pub(crate) is_reserved: bool,
    /// Whether it waits for a slot.
    pub(crate) is_patient: bool,
    pub(crate) deadline: Option<Instant>,
}

/// A call in flight. When it is dropped, its latency steers the limit.
#[derive(Debug)]
pub(crate) struct Slot {
    _permit: Permit,
    /// `None` in the reserve.
    sample: Option<Sample>,
}

#[derive(Debug)]
struct Sample {
    overload: Arc<Overload>,
    kind: Kind,
    since: Instant,
    deadline: Option<Instant>,
    /// The number of calls in flight when it began, including this one.
    in_flight: usize,
}

impl Slot {
    /// Releases the slot without reporting a latency.
    pub(crate) fn ignore(mut self) {
        self.sample = None;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(sample) = &self.sample {
            sample.overload.record(sample);
        }
    }
}

/// The calls that are evaluated together.
#[derive(Debug, Default)]
struct Window {
    since: Option<Instant>,
    calls: u32,
    /// The sum of the parts of their time that they took.
    load_sum: f64,
    in_flight_max: usize,
}

/// The overload control of a node.
#[derive(Debug)]
pub(crate) struct Overload {
    calls: Arc<Budget>,
    /// For renewals, reads that peers forward, and the cluster's status.
    pub(crate) reserve: Arc<Budget>,
    calls_max: usize,
    window: Mutex<Window>,
    reads: BaselineLatency,
    changes: BaselineLatency,
}

impl Overload {
    pub(crate) fn new(calls_max: usize, metrics: &Metrics) -> Arc<Self> {
        let calls = Budget::new(Resource::Work, calls_max);
        metrics.read_overload({
            let calls = Arc::clone(&calls);
            move || OverloadReading {
                limit: calls.max(),
                in_flight: calls.taken(),
                waiting: calls.waiting(),
            }
        });
        Arc::new(Self {
            calls,
            reserve: Budget::new(Resource::Work, calls_max),
            calls_max,
            window: Mutex::default(),
            reads: BaselineLatency::default(),
            changes: BaselineLatency::default(),
        })
    }

    /// Whether a list may run that cannot wait. Such lists leave half of the limit to other calls.
    pub(crate) fn has_space_for_list(&self, tenant: Tenant) -> bool {
        self.calls.taken() <= self.calls.max() / 2
            || self.calls.available_to(tenant) > 0 && self.calls.is_inside_share(tenant)
    }

    /// A slot, if the call need not wait for it.
    pub(crate) fn try_enter(self: &Arc<Self>, demand: Demand) -> Option<Slot> {
        let Demand { class, tenant, is_reserved, is_patient, .. } = demand;
        let one_of = |budget: &Arc<Budget>| budget.of(None).for_tenant(tenant).try_acquire(1);
        let reserved = || one_of(&self.reserve).map(|_permit| Slot { _permit, sample: None });
        if is_reserved {
            return reserved();
        }
        if class == Class::Lists && !is_patient && !self.has_space_for_list(tenant) {
            return None;
        }
        one_of(&self.calls).map(|permit| self.slot(permit, demand)).or_else(|| {
            let has_space = self.reserve.taken() < self.calls.max() / LOCKS_DIVISOR;
            (class == Class::Locks && has_space).then(reserved)?
        })
    }

    /// Waits for a slot. Cancel safe.
    pub(crate) async fn enter(self: &Arc<Self>, demand: Demand) -> Slot {
        if demand.is_reserved {
            Slot { _permit: self.reserve.acquire(demand.tenant).await, sample: None }
        } else {
            self.slot(self.calls.acquire(demand.tenant).await, demand)
        }
    }

    fn slot(self: &Arc<Self>, _permit: Permit, Demand { kind, deadline, .. }: Demand) -> Slot {
        let overload = Arc::clone(self);
        let in_flight = self.calls.taken();
        let sample = Sample { overload, kind, since: Instant::now(), deadline, in_flight };
        Slot { _permit, sample: Some(sample) }
    }

    /// The part of its time that a call took. The caller chooses the deadline, so a short one counts
    /// only for a latency that the load has raised.
    fn load(&self, sample: &Sample, latency: Duration) -> f64 {
        let allowed = sample.deadline.map_or(Duration::MAX, |deadline| deadline - sample.since);
        let baseline = if sample.kind == Kind::Read { &self.reads } else { &self.changes };
        // If the deadline may have ended the call, its duration is only a lower bound of the latency.
        let hit_deadline = latency >= allowed / 2;
        if sample.in_flight <= BASELINE_CALLS_MAX && (!hit_deadline || latency > baseline.get()) {
            baseline.record(latency);
        }
        let is_raised = latency > LOADED_LATENCY_FACTOR * baseline.get();
        latency.div_duration_f64(allowed.max(if is_raised {
            TIMEOUT_MIN
        } else {
            SHORT_TIMEOUT_MAX
        }))
    }

    /// Records a call that has ended, and evaluates a complete window.
    fn record(&self, sample: &Sample) {
        let now = Instant::now();
        let load = self.load(sample, now - sample.since);
        let mut window = lock(&self.window);
        let since = *window.since.get_or_insert(now);
        window.calls += 1;
        window.load_sum += load;
        window.in_flight_max = window.in_flight_max.max(sample.in_flight);
        if window.calls < WINDOW_CALLS_MIN || now - since < WINDOW {
            return;
        }
        let Window { calls, load_sum, in_flight_max, .. } = std::mem::take(&mut *window);
        let factor = if load_sum / f64::from(calls) <= LOAD_MAX {
            1.0 + GROWTH
        } else if in_flight_max >= LIMIT_MIN {
            DECREASE_FACTOR
        } else {
            return;
        };
        let limit = (self.calls.max() as f64 * factor) as usize;
        self.calls.set_max(limit.max(LIMIT_MIN).min(self.calls_max));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn demand(class: Class, timeout: Duration) -> Demand {
        Demand {
            kind: Kind::Change,
            class,
            tenant: Tenant::UNLIMITED,
            is_reserved: class == Class::Sessions,
            is_patient: is_patient(Some(timeout)),
            deadline: Some(Instant::now() + timeout),
        }
    }

    fn fill(overload: &Arc<Overload>, demand: Demand, count_max: usize) -> Vec<Slot> {
        std::iter::from_fn(|| overload.try_enter(demand)).take(count_max).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn hurried_lists_leave_half_to_keys_and_locks_and_renewals_have_the_reserve() {
        let overload = Overload::new(100, &Metrics::new());
        let classes = [Class::Lists, Class::Keys, Class::Locks, Class::Sessions];
        let mut held = classes.map(|class| fill(&overload, demand(class, MS), usize::MAX));
        assert_eq!(held.each_ref().map(Vec::len), [51, 49, 10, 90]);
        held[1].clear();
        let patient = demand(Class::Lists, 2 * SHORT_TIMEOUT_MAX);
        assert_eq!(fill(&overload, patient, usize::MAX).len(), 49);
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_follows_the_part_of_their_time_that_calls_take() {
        let overload = Overload::new(4_096, &Metrics::new());
        let limit_after = async |count, windows, latency: u32, timeout: u32| {
            for _ in 0..2 * windows {
                let slots = fill(&overload, demand(Class::Keys, timeout * MS), count);
                advance(latency * MS).await;
                drop(slots);
            }
            overload.calls.max()
        };
        assert_eq!(limit_after(LIMIT_MIN - 1, 30, 300, 1_000).await, 4_096, "slow, but few");
        assert_eq!(limit_after(4_096, 30, 3_000, 60_000).await, 4_096, "slow, but patient");
        assert!(limit_after(1_000, 3, 300, 1_000).await < 2_000, "less than half is in use");
        assert_eq!(limit_after(4_096, 15, 300, 1_000).await, LIMIT_MIN, "too slow");
        assert_eq!(limit_after(4_096, 80, 200, 1_000).await, 4_096, "soon enough again");
    }

    /// The limit after ten windows of 3,000 calls with a deadline of `allowed` ms. The first 100 of
    /// each take `first` ms, and the others `rest` ms.
    async fn limit_after(first: u32, rest: u32, allowed: u32) -> usize {
        let overload = Overload::new(4_096, &Metrics::new());
        for _ in 0..10 {
            let mut slots = fill(&overload, demand(Class::Keys, allowed * MS), 3_000);
            advance(first * MS).await;
            slots.drain(..100);
            advance((rest - first) * MS).await;
            drop(slots);
            advance(100 * MS).await;
        }
        overload.calls.max()
    }

    #[tokio::test(start_paused = true)]
    async fn a_latency_that_the_load_has_raised_counts_by_the_time_that_the_call_was_given() {
        assert_eq!(limit_after(10, 150, 1_000).await, 4_096, "soon enough");
        assert!(limit_after(10, 150, 200).await < 3_500, "hardly in time");
        assert!(limit_after(10, 200, 200).await < 3_500);
        assert!(limit_after(10, 100, 100).await < 3_500, "all calls expire");
    }

    #[tokio::test(start_paused = true)]
    async fn no_deadline_lowers_the_limit_of_a_node_that_is_as_fast_as_without_load() {
        for latency in [5, 60, 150, 240] {
            for allowed in [0, 1, 15, 60, 100, 200, 400] {
                let took = latency.min(allowed);
                assert_eq!(limit_after(took, took, allowed).await, 4_096, "{latency} {allowed}");
            }
        }
    }

    #[tokio::test]
    async fn a_tenant_that_fills_the_limit_leaves_the_others_their_shares() {
        let overload = Overload::new(320, &Metrics::new());
        let [shop, bank] = [1, 2].map(|number| Tenant::namespace(number, 2));
        let of = |tenant| fill(&overload, Demand { tenant, ..demand(Class::Keys, MS) }, usize::MAX);
        let greedy = of(shop);
        assert!(!overload.has_space_for_list(shop) && overload.has_space_for_list(bank));
        let of_bank = of(bank);
        let of_administrators = of(Tenant::UNLIMITED);
        assert_eq!([greedy.len(), of_bank.len(), of_administrators.len()], [170, 103, 47]);
    }
}
