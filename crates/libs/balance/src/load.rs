//! Statistics about the calls of an endpoint: updated by the callers without a lock, and read by
//! the policies.

mod call;
pub(crate) mod ewma;

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
};

use arc_swap::ArcSwapOption;
use tokio::sync::Notify;

use crate::{outlier::Tally, subchannel::Usage};
pub(crate) use call::Call;
use ewma::{PeakEwma, SuccessRate};
use quorate_resilience::BoxError;
use quorate_types::{Duration, Instant};

/// The upper bounds of the latency histogram's buckets.
pub(crate) const LATENCY_BOUNDS: [Duration; 12] = [
    Duration::from_micros(250),
    Duration::from_micros(500),
    Duration::from_millis(1),
    Duration::from_micros(2_500),
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(25),
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(250),
    Duration::from_secs(1),
    Duration::from_secs(5),
];

/// The minimum latency that a failure counts as: failing fast must not look like being fast.
const FAILURE_COSTS: Duration = Duration::from_secs(5);

/// After this time, an old latency or result has a weight of 1/e, about 37 %; as in Finagle.
const DECAY: Duration = Duration::from_secs(10);

/// The statistics of an endpoint.
#[derive(Debug)]
pub struct Load {
    in_flight: AtomicU32,
    picks: AtomicU64,
    successes: AtomicU64,
    failures: AtomicU64,
    latency: PeakEwma,
    success_rate: SuccessRate,
    latency_buckets: [AtomicU64; LATENCY_BOUNDS.len() + 1],
    latency_sum_micros: AtomicU64,
    pub(crate) tally: Arc<Tally>,
    /// Whether a call was sent on the current connection.
    has_sent: AtomicBool,
    /// Whether a response has arrived on the current connection.
    has_response: AtomicBool,
    /// Why the last call broke, until there is a new connection.
    broke: ArcSwapOption<BoxError>,
    /// Notified when consecutive failures of an endpoint should be checked.
    suspicion: Arc<Notify>,
}

impl Load {
    pub(crate) fn new(tally: Arc<Tally>, suspicion: Arc<Notify>, now: Instant) -> Self {
        Self {
            in_flight: AtomicU32::new(0),
            picks: AtomicU64::new(0),
            successes: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            latency: PeakEwma::new(DECAY, now),
            success_rate: SuccessRate::new(DECAY, now),
            latency_buckets: Default::default(),
            latency_sum_micros: AtomicU64::new(0),
            tally,
            has_sent: AtomicBool::new(false),
            has_response: AtomicBool::new(false),
            broke: ArcSwapOption::empty(),
            suspicion,
        }
    }

    /// For an endpoint without a balancer, with calls in flight that never end.
    pub(crate) fn detached(in_flight: u32) -> Self {
        let load = Self::new(Arc::default(), Arc::default(), Instant::ZERO);
        load.in_flight.store(in_flight, Ordering::Relaxed);
        load
    }

    /// The number of calls in flight.
    #[must_use]
    pub fn in_flight(&self) -> u32 {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// The number of calls for which it was chosen.
    #[must_use]
    pub fn picks(&self) -> u64 {
        self.picks.load(Ordering::Relaxed)
    }

    /// The number of answered calls, including refusals.
    #[must_use]
    pub fn successes(&self) -> u64 {
        self.successes.load(Ordering::Relaxed)
    }

    /// The number of calls that broke, ended with a server error, or exceeded a time limit of this
    /// process. A cancelled call is neither a success nor a failure.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// Its latency until the first byte of a response: a moving average that follows peaks
    /// immediately and counts failures as slow responses.
    #[must_use]
    pub fn latency(&self, now: Instant) -> Duration {
        self.latency.cost(now)
    }

    /// Whether there is no data yet, so that its latency is an estimate.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        self.latency.is_guess()
    }

    /// Resets latency and failures, because the endpoint was restarted.
    pub(crate) fn forget(&self, now: Instant) {
        self.latency.forget(now);
        self.success_rate.forget(now);
    }

    /// The share of its latest calls that it answered, from 0 to 1.
    #[must_use]
    pub fn success_rate(&self, now: Instant) -> f64 {
        self.success_rate.rate(now)
    }

    /// The latency histogram: the number of responses per bucket, and the sum of latencies.
    #[cfg(feature = "metrics")]
    pub(crate) fn latencies(&self) -> ([u64; LATENCY_BOUNDS.len() + 1], Duration) {
        let buckets = std::array::from_fn(|at| self.latency_buckets[at].load(Ordering::Relaxed));
        (buckets, Duration::from_micros(self.latency_sum_micros.load(Ordering::Relaxed)))
    }

    pub(crate) fn why_broken(&self) -> Option<Arc<BoxError>> {
        self.broke.load_full()
    }

    /// How the current connection was used.
    pub(crate) fn usage(&self) -> Usage {
        if self.has_response.load(Ordering::Relaxed) {
            Usage::Worked
        } else if self.has_sent.load(Ordering::Relaxed) {
            Usage::Unanswered
        } else {
            Usage::Unused
        }
    }

    /// Forgets how the previous connection was used, and why it broke.
    pub(crate) fn reset_connection(&self) {
        self.has_sent.store(false, Ordering::Relaxed);
        self.has_response.store(false, Ordering::Relaxed);
        self.broke.store(None);
    }

    fn count_latency(&self, took: Duration) {
        let bucket = LATENCY_BOUNDS.iter().position(|bound| took <= *bound);
        let bucket = bucket.unwrap_or(LATENCY_BOUNDS.len());
        self.latency_buckets[bucket].fetch_add(1, Ordering::Relaxed);
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.latency_sum_micros.fetch_add(micros, Ordering::Relaxed);
    }
}
