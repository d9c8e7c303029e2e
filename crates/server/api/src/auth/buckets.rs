//! The token buckets of one namespace on one node. Time is an argument.
//!
//! A request passes while a token is left, and may leave a debt, so a batch is never too large and the
//! average holds. Writes share one rate, but each lane of them has its own debt and a small reserve.
//! The rate refills all lanes that lack tokens in equal parts, so none starves another, and one alone
//! gets all of it. Each other meter has a rate of its own.

use tokio::time::Instant;

use quorate_types::Duration;

/// The tokens of this many seconds are reserved for each lane.
const RESERVE_SECONDS: f64 = 0.1;

/// However low the rate is, this many calls that are not ordinary writes may arrive at once.
const BURST_MIN: f64 = 10.0;

/// An erasure counts as this many calls, but a namespace can start one each second.
const ERASURE_CALLS: f64 = 100.0;

/// The most writes of a request in the lanes for small batches.
const SMALL_BATCH_MAX: f64 = 16.0;

/// What a write changes, or how it arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// Documents, instances, permissions and all other objects.
    Objects,
    /// Locks and sessions.
    Locks,
    Keys,
    Events,
    /// Kafka's batches and put streams. They wait in the node, and would take each free token first.
    Waiting,
}

/// The lanes of each source: for single writes, small batches and large ones.
const SIZES: usize = 3;
const SOURCE_LANES: usize = (Source::Waiting as usize + 1) * SIZES;
const LANES: usize = SOURCE_LANES + 3;
const METERS: usize = LANES + 5;

/// What a request counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Meter {
    Write(Source),
    Commit,
    Abort,
    ResolverAbort,
    Control,
    Freeing,
    /// What a node proposes for a namespace.
    Background,
    Report,
    Erasure,
}

impl Meter {
    fn index(self, count: f64) -> usize {
        match self {
            Self::Write(source) => {
                let size = usize::from(count > 1.0) + usize::from(count > SMALL_BATCH_MAX);
                source as usize * SIZES + size
            }
            Self::Commit => SOURCE_LANES,
            Self::Abort => SOURCE_LANES + 1,
            Self::ResolverAbort => SOURCE_LANES + 2,
            Self::Control => LANES,
            Self::Freeing => LANES + 1,
            Self::Background => LANES + 2,
            Self::Report => LANES + 3,
            Self::Erasure => METERS - 1,
        }
    }

    /// What it counts, for a refusal.
    pub(super) const fn unit(self) -> &'static str {
        match self {
            Self::Write(_) | Self::Commit | Self::Abort | Self::ResolverAbort => "writes",
            Self::Control | Self::Background => "fetches and changes of state",
            Self::Freeing => "deletions, releases and acknowledgements",
            Self::Report => "reports and aborts of reported transactions",
            Self::Erasure => "erasures",
        }
    }
}

/// The buckets of a namespace.
#[derive(Clone, Debug)]
pub(super) struct Buckets {
    per_second: f64,
    /// The tokens that all lanes share. There are some only while no lane lacks any.
    shared: f64,
    /// How many tokens each lane and each other meter lacks.
    used: [f64; METERS],
    at: Instant,
}

impl Buckets {
    /// Full buckets for a quota above 0.
    pub(super) fn new(writes_per_second: u64, now: Instant) -> Self {
        let per_second = writes_per_second as f64;
        let empty = Self { per_second, shared: 0.0, used: [0.0; METERS], at: now };
        Self { shared: empty.shared_max(), ..empty }
    }

    pub(super) const fn writes_per_second(&self) -> u64 {
        self.per_second as u64
    }

    /// The rate of a meter.
    pub(super) fn per_second(&self, meter: Meter) -> f64 {
        self.rate_of(meter.index(1.0))
    }

    fn rate_of(&self, index: usize) -> f64 {
        if index == METERS - 1 {
            (self.per_second / ERASURE_CALLS).max(1.0)
        } else {
            self.per_second
        }
    }

    fn capacity_of(&self, index: usize) -> f64 {
        match index {
            ..SOURCE_LANES => (self.per_second * RESERVE_SECONDS).max(1.0),
            SOURCE_LANES..LANES => (self.per_second * RESERVE_SECONDS).max(BURST_MIN),
            _ => self.rate_of(index).max(BURST_MIN),
        }
    }

    /// With its reserve, one lane can take the writes of a second at once.
    fn shared_max(&self) -> f64 {
        self.per_second - self.capacity_of(0)
    }

    fn refill(&mut self, now: Instant) {
        let seconds = now.saturating_duration_since(self.at).as_secs_f64();
        self.at = self.at.max(now);
        for index in LANES..METERS {
            self.used[index] = (self.used[index] - seconds * self.rate_of(index)).max(0.0);
        }
        let mut tokens = seconds * self.per_second;
        // Each round fills a lane, or uses up the tokens.
        while self.shared == 0.0 && tokens > 0.0 {
            let lacking = || self.used[..LANES].iter().copied().filter(|used| *used > 0.0);
            let Some(least) = lacking().reduce(f64::min) else { break };
            let count = lacking().count() as f64;
            let part = least.min(tokens / count);
            self.used[..LANES].iter_mut().for_each(|used| *used = (*used - part).max(0.0));
            tokens = if part < least { 0.0 } else { tokens - part * count };
        }
        self.shared = (self.shared + tokens.max(0.0)).min(self.shared_max());
    }

    /// How long a request must wait at least; longer if other lanes lack tokens too.
    pub(super) fn wait(&mut self, meter: Meter, count: f64, now: Instant) -> Duration {
        self.refill(now);
        let index = meter.index(count);
        let missing = self.used[index] + 1.0 - self.capacity_of(index);
        if missing <= 0.0 {
            return Duration::ZERO;
        }
        Duration::from_secs_f64(missing / self.rate_of(index)).max(Duration::from_millis(1))
    }

    /// Takes tokens, after [`Buckets::wait`] has refilled the buckets.
    pub(super) fn take(&mut self, meter: Meter, count: f64) {
        let index = meter.index(count);
        let shared = if index < LANES { self.shared.min(count) } else { 0.0 };
        self.shared -= shared;
        self.used[index] += count - shared;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: f64 = 2_000.0;
    const SECONDS: u32 = 40;

    /// For writers that each try so many writes every so many milliseconds: how many writes passed,
    /// and how many attempts were refused.
    fn run(writers: &[(Meter, f64, u32)]) -> Vec<(f64, u32)> {
        let start = Instant::now();
        let mut buckets = Buckets::new(RATE as u64, start);
        let mut results = vec![(0.0, 0); writers.len()];
        for millis in 0..SECONDS * 1_000 {
            let now = start + Duration::from_millis(millis.into());
            for (&(meter, count, interval), (passed, refused)) in writers.iter().zip(&mut results) {
                if millis % interval != 0 {
                    continue;
                }
                if buckets.wait(meter, count, now).is_zero() {
                    buckets.take(meter, count);
                    *passed += count;
                } else {
                    *refused += 1;
                }
            }
        }
        results
    }

    fn assert_rate(passed: f64, share: f64) {
        let ratio = passed / (RATE * f64::from(SECONDS) * share);
        assert!((0.85..1.15).contains(&ratio), "{passed} writes are {ratio} of their share");
    }

    #[test]
    fn bulk_writes_starve_no_lock_or_key_and_the_average_holds() {
        for (source, count) in [
            (Source::Waiting, 4_000.0),
            (Source::Waiting, 3.0),
            (Source::Events, 1_000.0),
            (Source::Keys, 128.0),
            (Source::Keys, 10.0),
            (Source::Objects, 2.0),
        ] {
            let results = run(&[
                (Meter::Write(source), count, 1),
                (Meter::Write(Source::Locks), 1.0, 10),
                (Meter::Write(Source::Keys), 1.0, 10),
                (Meter::Commit, 2.0, 20),
                (Meter::Abort, 1.0, 20),
            ]);
            assert!(results[1..].iter().all(|(_, refused)| *refused == 0), "{results:?}");
            assert_rate(results.iter().map(|(passed, _)| passed).sum(), 1.0);
        }
    }

    #[test]
    fn writers_above_the_rate_get_equal_parts_of_it() {
        let writers = [
            (Meter::Write(Source::Keys), 1.0, 1),
            (Meter::Write(Source::Events), 1_000.0, 200),
            (Meter::Write(Source::Waiting), 500.0, 1),
            (Meter::Write(Source::Waiting), 1.0, 1),
        ];
        run(&writers).into_iter().for_each(|(passed, _)| assert_rate(passed, 0.25));
    }

    #[test]
    fn fetches_and_acknowledgements_take_nothing_from_writes_or_each_other() {
        let meters = [Meter::Write(Source::Events), Meter::Control, Meter::Freeing];
        for (passed, _) in run(&meters.map(|meter| (meter, 4.0, 1))) {
            assert_rate(passed, 1.0);
        }
        assert_rate(run(&[(Meter::Erasure, 1.0, 1)])[0].0, 1.0 / ERASURE_CALLS);
    }
}
