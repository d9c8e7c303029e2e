//! A percentile of recent latencies, without a lock or a clock.
//!
//! Uses a histogram with eight buckets per power of two, so that the error is at most an eighth
//! upwards. The counts are halved whenever there are 2,048 latencies, so that recent ones have
//! more weight. The percentile is calculated at every 32nd latency and read from one word.

use core::{
    array, fmt,
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
};

use quorate_types::Duration;

/// The number of buckets per power of two, in bits.
const SUB_BITS: u32 = 3;
const SUB: u64 = 1 << SUB_BITS;

/// Latencies above 2^27 µs, more than two minutes, share a bucket.
const POWER_MAX: u32 = 27;
const BUCKETS: usize = (POWER_MAX - SUB_BITS + 2) as usize * SUB as usize;

/// The number of latencies at which the counts are halved.
const HELD_MAX: u32 = 2_048;

/// The number of latencies between two calculations of the percentile, and before the first.
const STEP: u32 = 32;

/// The recent latencies of a service.
pub struct Latencies {
    buckets: [AtomicU32; BUCKETS],
    held: AtomicU32,
    /// In nanoseconds; zero before the first calculation.
    percentile: AtomicU64,
    share: f64,
}

impl Latencies {
    /// Starts empty. `share` is the percentile; 0 to 1.
    pub(super) fn new(share: f64) -> Self {
        Self {
            buckets: array::from_fn(|_| AtomicU32::new(0)),
            held: AtomicU32::new(0),
            percentile: AtomicU64::new(0),
            share,
        }
    }

    /// Records a latency.
    pub(super) fn record(&self, latency: Duration) {
        self.buckets[bucket(latency)].fetch_add(1, Relaxed);
        let held = self.held.fetch_add(1, Relaxed) + 1;
        if held.is_multiple_of(STEP) {
            self.look();
        }
        // One caller halves the counts; concurrent recordings may be lost, which is harmless.
        if held.is_multiple_of(HELD_MAX) {
            let halved = self.buckets.iter().map(|bucket| {
                let half = bucket.load(Relaxed) / 2;
                bucket.fetch_sub(half, Relaxed);
                half
            });
            self.held.fetch_sub(halved.sum(), Relaxed);
        }
    }

    /// The latency that this share of calls does not exceed. `None` until there are enough
    /// latencies.
    pub(super) fn percentile(&self) -> Option<Duration> {
        match self.percentile.load(Relaxed) {
            0 => None,
            nanos => Some(Duration::from_nanos(nanos)),
        }
    }

    fn look(&self) {
        let total: u64 = self.buckets.iter().map(|bucket| u64::from(bucket.load(Relaxed))).sum();
        let wanted = (total as f64 * self.share).ceil() as u64;
        let mut below = 0;
        let at = self.buckets.iter().position(|bucket| {
            below += u64::from(bucket.load(Relaxed));
            below >= wanted
        });
        let upper = upper_micros(at.unwrap_or(BUCKETS - 1));
        self.percentile.store(upper * 1_000, Relaxed);
    }
}

impl fmt::Debug for Latencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Latencies")
            .field("share", &self.share)
            .field("held", &self.held.load(Relaxed))
            .field("percentile", &self.percentile())
            .finish_non_exhaustive()
    }
}

/// The bucket of a latency.
fn bucket(latency: Duration) -> usize {
    let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
    let micros = micros.min((1 << (POWER_MAX + 1)) - 1);
    if micros < SUB {
        return micros as usize;
    }
    let power = micros.ilog2();
    let sub = (micros >> (power - SUB_BITS)) & (SUB - 1);
    (u64::from(power - SUB_BITS + 1) * SUB + sub) as usize
}

/// The upper bound of a bucket.
const fn upper_micros(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    if bucket < SUB {
        return bucket + 1;
    }
    (SUB + bucket % SUB + 1) << (bucket / SUB - 1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const fn micros(count: u64) -> Duration {
        Duration::from_micros(count)
    }

    #[test]
    fn nothing_is_known_until_enough_were_seen() {
        let latencies = Latencies::new(0.95);
        for _ in 1..STEP {
            latencies.record(micros(500));
        }
        assert_eq!(latencies.percentile(), None);
        latencies.record(micros(500));
        let seen = latencies.percentile().expect("it is known");
        assert!(seen > micros(500) && seen <= micros(563), "{seen:?}");
    }

    #[test]
    fn what_was_seen_last_weighs_most() {
        let latencies = Latencies::new(0.5);
        (0..20_000).for_each(|_| latencies.record(micros(100)));
        assert!(latencies.percentile().expect("it is known") < micros(120));
        (0..3_000).for_each(|_| latencies.record(micros(10_000)));
        assert!(latencies.percentile().expect("it is known") > micros(9_000));
        assert!(latencies.held.load(Relaxed) < HELD_MAX);
    }

    #[test]
    fn the_longest_have_a_bucket_too() {
        assert_eq!(bucket(Duration::MAX), BUCKETS - 1);
        assert_eq!(bucket(Duration::ZERO), 0);
    }

    proptest! {
        #[test]
        fn a_bucket_holds_what_is_below_its_end_and_errs_by_an_eighth(latency in 0_u64..(1 << 28)) {
            let bucket = bucket(micros(latency));
            let upper = upper_micros(bucket);
            prop_assert!(latency < upper);
            prop_assert!(upper - latency <= latency / SUB + 1);
            prop_assert!(bucket == 0 || upper_micros(bucket - 1) <= latency);
        }

        #[test]
        fn the_percentile_is_that_of_a_sorted_list(
            seen in proptest::collection::vec(1_u64..1_000_000, 32..33),
            share in 0.5_f64..0.999,
        ) {
            let latencies = Latencies::new(share);
            seen.iter().for_each(|latency| latencies.record(micros(*latency)));
            let mut sorted = seen;
            sorted.sort_unstable();
            let place = (sorted.len() as f64 * share).ceil() as usize;
            let exact = sorted[place - 1];
            let reported = latencies.percentile().expect("it is known").as_micros() as u64;
            prop_assert!(reported > exact && reported <= exact + exact / SUB + 1, "{reported}, not {exact}");
        }
    }
}
