//! Statistics about the calls of an endpoint: updated by the callers without a lock, and read by
//! the policies.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwapOption;
use tokio::sync::Notify;
use tonic::Code;

use quorate_resilience::{
    ewma::{self, PeakEwma, SuccessRate},
    layers::{BoxError, Due, Outcome},
    outlier::Tally,
};
use quorate_runtime::Clock;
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
    /// Whether calls were sent on the current connection without a response so far.
    asked: AtomicBool,
    spoke: AtomicBool,
    /// The time of the last response, in nanoseconds.
    spoke_at: AtomicU64,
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
            latency: PeakEwma::new(ewma::ValidConfig::default(), now),
            success_rate: SuccessRate::new(ewma::ValidConfig::default(), now),
            latency_buckets: Default::default(),
            latency_sum_micros: AtomicU64::new(0),
            tally,
            asked: AtomicBool::new(false),
            spoke: AtomicBool::new(false),
            spoke_at: AtomicU64::new(0),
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

    /// The number of failed calls: with a code that indicates a broken endpoint, or without a
    /// response.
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
    pub(crate) fn latencies(&self) -> ([u64; LATENCY_BOUNDS.len() + 1], Duration) {
        let buckets = std::array::from_fn(|at| self.latency_buckets[at].load(Ordering::Relaxed));
        (buckets, Duration::from_micros(self.latency_sum_micros.load(Ordering::Relaxed)))
    }

    /// Records that a call has had no response for long.
    pub(crate) fn silent(&self, now: Instant) {
        self.success_rate.record(false, now);
        self.latency.observe(FAILURE_COSTS, now);
    }

    pub(crate) fn why_broken(&self) -> Option<Arc<BoxError>> {
        self.broke.load_full()
    }

    /// Whether calls were sent on the current connection and none was answered.
    pub(crate) fn was_asked_in_vain(&self) -> bool {
        self.asked.load(Ordering::Relaxed) && !self.spoke.load(Ordering::Relaxed)
    }

    pub(crate) fn mended(&self) {
        self.asked.store(false, Ordering::Relaxed);
        self.spoke.store(false, Ordering::Relaxed);
        self.broke.store(None);
    }

    /// Whether a call that began at `started` and was cancelled after `waited` indicates an
    /// unresponsive endpoint: responses normally take less time, and other calls got none either.
    fn was_silent(&self, started: Instant, waited: Duration) -> bool {
        let (buckets, sum) = self.latencies();
        let answers = u32::try_from(buckets.iter().sum::<u64>()).unwrap_or(u32::MAX);
        let spoke_at = Instant::from_nanos(self.spoke_at.load(Ordering::Relaxed));
        answers > 0 && waited > sum / answers && spoke_at <= started
    }

    fn answered(&self, took: Duration, now: Instant) {
        self.spoke_at.store(now.as_nanos(), Ordering::Relaxed);
        let bucket = LATENCY_BOUNDS.iter().position(|bound| took <= *bound);
        let bucket = bucket.unwrap_or(LATENCY_BOUNDS.len());
        self.latency_buckets[bucket].fetch_add(1, Ordering::Relaxed);
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.latency_sum_micros.fetch_add(micros, Ordering::Relaxed);
    }
}

/// A call in flight. Dropping it without a result is a cancellation. That only shows that the
/// response would have taken longer, and that the endpoint does not respond if no other call was
/// answered in the meantime.
#[derive(Debug)]
pub(crate) struct Call {
    load: Arc<Load>,
    clock: Clock,
    started: Instant,
    /// Whether the response has begun, or the call ended without one.
    settled: bool,
    /// Its deadline. `None` once a response message has arrived, because a stream may be complete.
    due: Option<Due>,
}

/// The minimum latency that a failure counts as: failing fast must not look like being fast.
const FAILURE_COSTS: Duration = Duration::from_secs(5);

impl Call {
    pub(crate) fn start(load: Arc<Load>, clock: Clock) -> Self {
        load.in_flight.fetch_add(1, Ordering::Relaxed);
        load.picks.fetch_add(1, Ordering::Relaxed);
        raise(&load.asked);
        let started = clock.now();
        Self { load, clock, started, settled: false, due: None }
    }

    /// Sets a deadline: if the call is dropped after it, it was too slow.
    pub(crate) const fn due(mut self, due: Option<Due>) -> Self {
        self.due = due;
        self
    }

    /// Records that the response has begun.
    pub(crate) fn answered(&mut self) {
        let now = self.clock.now();
        let took = now.since(self.started);
        self.settled = true;
        raise(&self.load.spoke);
        self.load.answered(took, now);
        self.load.latency.observe(took, now);
    }

    /// Records that the call broke. Returns the error for the caller.
    pub(crate) fn broke(self, error: BoxError) -> BoxError {
        let error = Arc::new(error);
        self.load.broke.store(Some(Arc::clone(&error)));
        self.ended(Outcome::Broken);
        Box::new(Breakage(error))
    }

    /// Records that the request was not sent, so its waiting time has no meaning.
    pub(crate) fn not_sent(mut self) {
        self.settled = true;
        self.due = None;
    }

    /// Records that a response message has arrived.
    pub(crate) const fn streams(&mut self) {
        self.due = None;
    }

    /// Records the result of the call.
    pub(crate) fn ended(mut self, outcome: Outcome) {
        self.end(outcome);
    }

    fn end(&mut self, outcome: Outcome) {
        let failed = outcome.is_failure();
        // An overloaded endpoint gets fewer calls. Ejecting it would move its load to the others.
        let is_busy = outcome == Outcome::Status(Code::ResourceExhausted);
        self.settled = true;
        self.due = None;
        let load = &self.load;
        let now = self.clock.now();
        let counter = if failed { &load.failures } else { &load.successes };
        counter.fetch_add(1, Ordering::Relaxed);
        load.success_rate.record(!failed, now);
        if failed {
            load.latency.observe(now.since(self.started).max(FAILURE_COSTS), now);
        }
        if load.tally.record(!failed || is_busy) {
            load.suspicion.notify_one();
        }
    }
}

/// Sets a flag that is usually set already, without writing to its cache line in that case.
fn raise(flag: &AtomicBool) {
    if !flag.load(Ordering::Relaxed) {
        flag.store(true, Ordering::Relaxed);
    }
}

/// An error that is both returned to a caller and kept.
#[derive(Debug)]
struct Breakage(Arc<BoxError>);

impl fmt::Display for Breakage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for Breakage {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&**self.0)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.load.in_flight.fetch_sub(1, Ordering::Relaxed);
        if self.due.is_some_and(|due| due.left().is_zero()) {
            self.end(Outcome::Status(Code::DeadlineExceeded));
        }
        if self.settled {
            return;
        }
        // Cancelled without a response, for example because a hedge was faster: the response would
        // have taken longer than this. A very early cancellation has no meaning.
        let now = self.clock.now();
        let waited = now.since(self.started);
        if waited > self.load.latency.cost(now) {
            self.load.latency.observe(waited, now);
        }
        // If hedges always respond in time, a dead endpoint would otherwise never be noticed.
        if self.load.was_silent(self.started, waited) && self.load.tally.record(false) {
            self.load.suspicion.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_is_given_up_without_an_answer_would_have_taken_longer() {
        let clock = Clock::start();
        let load = Arc::new(Load::new(Arc::default(), Arc::default(), clock.now()));
        let call = || Call::start(Arc::clone(&load), clock);
        let after = async |millis| tokio::time::advance(Duration::from_millis(millis)).await;
        let mut answered = call();
        after(10).await;
        answered.answered();
        answered.ended(Outcome::Status(Code::Ok));
        let millis = || load.latency(clock.now()).as_millis();
        assert_eq!(millis(), 10);

        let given_up = call();
        after(400).await;
        drop(given_up);
        assert_eq!((millis(), load.failures()), (400, 0), "slow, and no failure");
        drop(call());
        assert_eq!(millis(), 400, "what is given up at once tells nothing");

        // Each counts as a consecutive failure for the outlier detector, unless other calls are
        // answered.
        let in_a_row = || load.tally.run();
        assert_eq!(in_a_row(), 1, "that one");
        for silences in 2..=4 {
            let given_up = call();
            after(400).await;
            drop(given_up);
            assert_eq!(in_a_row(), silences);
        }
        let (slow, mut other) = (call(), call());
        after(400).await;
        other.answered();
        drop(slow);
        other.ended(Outcome::Status(Code::Ok));
        assert_eq!(in_a_row(), 0, "it answers others");

        let mut streaming = call();
        streaming.answered();
        after(5_000).await;
        drop(streaming);
        assert!(millis() < 400, "its answer had begun");
        assert_eq!(load.in_flight(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_has_too_much_to_do_gets_less_and_is_not_taken_out() {
        let clock = Clock::start();
        let load = Arc::new(Load::new(Arc::default(), Arc::default(), clock.now()));
        for _ in 0..10 {
            let call = Call::start(Arc::clone(&load), clock);
            call.ended(Outcome::Status(Code::ResourceExhausted));
        }
        assert_eq!((load.tally.run(), load.failures()), (0, 10));
        assert!(load.latency(clock.now()) >= FAILURE_COSTS, "it looks slow");
    }
}
