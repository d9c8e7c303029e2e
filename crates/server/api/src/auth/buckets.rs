//! The token buckets of one namespace on one node. Time is an argument.
//!
//! A request passes while a token is left, and may leave a debt, so a batch is never too large and the
//! average holds. Each meter has a rate of its own, except that bulk writes get what other writes leave.

use tokio::time::Instant;

use quorate_types::Duration;

/// However low the rate is, this many calls that are not writes may arrive at once.
const BURST_MIN: f64 = 10.0;

/// An erasure counts as this many calls, but a namespace can start one each second.
const ERASURE_CALLS: f64 = 100.0;

/// What a request counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Meter {
    Write,
    /// Kafka's batches and put streams. They wait in the node, and would take each free token first.
    Bulk,
    Control,
    Freeing,
    /// What a node proposes for a namespace.
    Background,
    Erasure,
}

impl Meter {
    const ALL: [Self; 6] =
        [Self::Write, Self::Bulk, Self::Control, Self::Freeing, Self::Background, Self::Erasure];

    /// What it counts, for a refusal.
    pub(super) const fn unit(self) -> &'static str {
        match self {
            Self::Write | Self::Bulk => "writes",
            Self::Control | Self::Background => "fetches, reports and changes of state",
            Self::Freeing => "deletions, releases and acknowledgements",
            Self::Erasure => "erasures",
        }
    }
}

/// The buckets of a namespace.
#[derive(Clone, Debug)]
pub(super) struct Buckets {
    per_second: f64,
    /// How many tokens each meter lacks.
    used: [f64; Meter::ALL.len()],
    at: Instant,
}

impl Buckets {
    /// Full buckets for a quota above 0.
    pub(super) const fn new(writes_per_second: u64, now: Instant) -> Self {
        Self { per_second: writes_per_second as f64, used: [0.0; Meter::ALL.len()], at: now }
    }

    pub(super) const fn writes_per_second(&self) -> u64 {
        self.per_second as u64
    }

    /// The rate of a meter.
    pub(super) fn per_second(&self, meter: Meter) -> f64 {
        match meter {
            Meter::Erasure => (self.per_second / ERASURE_CALLS).max(1.0),
            _ => self.per_second,
        }
    }

    fn capacity(&self, meter: Meter) -> f64 {
        match meter {
            Meter::Write | Meter::Bulk => self.per_second,
            _ => self.per_second(meter).max(BURST_MIN),
        }
    }

    /// How long a request must wait at least.
    pub(super) fn wait(&mut self, meter: Meter, now: Instant) -> Duration {
        let seconds = now.saturating_duration_since(self.at).as_secs_f64();
        self.at = self.at.max(now);
        for meter in Meter::ALL {
            let refilled = seconds * self.per_second(meter);
            self.used[meter as usize] = (self.used[meter as usize] - refilled).max(0.0);
        }
        let missing = self.used[meter as usize] + 1.0 - self.capacity(meter);
        if missing <= 0.0 {
            return Duration::ZERO;
        }
        Duration::from_secs_f64(missing / self.per_second(meter)).max(Duration::from_millis(1))
    }

    /// Takes tokens, after [`Buckets::wait`] has refilled the buckets.
    pub(super) fn take(&mut self, meter: Meter, count: f64) {
        self.used[meter as usize] += count;
        if meter == Meter::Write {
            self.used[Meter::Bulk as usize] += count;
        }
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
                if buckets.wait(meter, now).is_zero() {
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
        for count in [4_000.0, 3.0] {
            let results = run(&[(Meter::Bulk, count, 1), (Meter::Write, 2.0, 5)]);
            assert_eq!(results[1].1, 0, "{results:?}");
            assert_rate(results.iter().map(|(passed, _)| passed).sum(), 1.0);
        }
    }

    #[test]
    fn fetches_and_acknowledgements_take_nothing_from_writes_or_each_other() {
        let meters = [Meter::Write, Meter::Control, Meter::Freeing];
        for (passed, _) in run(&meters.map(|meter| (meter, 4.0, 1))) {
            assert_rate(passed, 1.0);
        }
        assert_rate(run(&[(Meter::Erasure, 1.0, 1)])[0].0, 1.0 / ERASURE_CALLS);
    }
}
