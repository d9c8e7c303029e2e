//! Estimates of an endpoint's latency and success rate, without a lock.
//!
//! [`PeakEwma`] is Finagle's (`finagle-core`, `loadbalancer/PeakEwma.scala`), which tower and
//! linkerd use too: a time-weighted average of round-trip times that follows peaks immediately and
//! decays slowly. [`SuccessRate`] is a success rate that decays at the same rate. A value and its
//! time share one atomic word, so that calls record with `&self`. This module does not read a
//! clock.
//!
//! The weights for unevenly spaced samples: Eckner, "Algorithms for unevenly spaced time series".

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_types::{Duration, Instant};

/// The latency of an endpoint before its first measurement, as in linkerd.
const SEED: Duration = Duration::from_millis(30);

/// The minimum latency. An idle endpoint decays to it; it is above zero, so that calls in flight
/// still count.
const FLOOR: Duration = Duration::from_micros(100);

/// The expected round-trip time of an endpoint, pessimistic about peaks.
#[derive(Debug)]
pub(crate) struct PeakEwma {
    word: Word,
}

impl PeakEwma {
    /// An endpoint without measurements.
    pub(crate) fn new(decay: Duration, now: Instant) -> Self {
        // A negative value marks the initial value, which the first measurement replaces.
        Self { word: Word::new(-nanos(SEED), decay, now) }
    }

    /// Resets the estimate to the initial value.
    pub(crate) fn forget(&self, now: Instant) {
        self.word.update(now, |_, _| -nanos(SEED));
    }

    /// Whether there are no measurements yet.
    pub(crate) fn is_guess(&self) -> bool {
        self.word.value().is_sign_negative()
    }

    /// Records a round trip that ended at `now`. A value above the estimate replaces it; a lower
    /// one reduces the estimate according to the time since the last one.
    pub(crate) fn observe(&self, rtt: Duration, now: Instant) {
        let rtt = nanos(rtt);
        // Never below `rtt`, so that a peak has its full effect. The same applies to the first
        // measurement, because the initial value is negative.
        self.word.update(now, |cost, weight| cost.mul_add(weight, rtt * (1.0 - weight)).max(rtt));
    }

    /// The estimate at `now`. Without new measurements it decays to the floor, so that an endpoint
    /// that was slow is tried again.
    pub(crate) fn cost(&self, now: Instant) -> Duration {
        let (cost, weight) = self.word.read(now);
        Duration::from_nanos((cost.abs() * weight).max(nanos(FLOOR)) as u64)
    }
}

/// The success rate of calls, with a higher weight for recent ones.
///
/// It is `(successes + 1) / (calls + 1)`, with counts that decay with time and with each call, so
/// that at most 32 calls count: an endpoint that begins to fail is detected after that many. An
/// endpoint without calls has 1; one that failed and is idle returns towards 1, so that it is
/// tried again.
#[derive(Debug)]
pub(crate) struct SuccessRate {
    successes: Word,
    failures: Word,
}

impl SuccessRate {
    /// An endpoint without calls.
    pub(crate) fn new(decay: Duration, now: Instant) -> Self {
        let word = || Word::new(0.0, decay, now);
        Self { successes: word(), failures: word() }
    }

    /// Records a call that ended at `now`.
    pub(crate) fn record(&self, success: bool, now: Instant) {
        for (word, counts) in [(&self.successes, success), (&self.failures, !success)] {
            // Most endpoints never fail, so avoid writing the second word.
            if counts || word.value() > 0.0 {
                let one = f32::from(counts);
                word.update(now, |count, weight| count.mul_add(weight * CALL_WEIGHT, one));
            }
        }
    }

    /// Resets the estimate.
    pub(crate) fn forget(&self, now: Instant) {
        for word in [&self.successes, &self.failures] {
            word.update(now, |_, _| 0.0);
        }
    }

    /// The success rate at `now`, above 0 and at most 1. Reads two words, so a concurrent call may
    /// be counted partially.
    pub(crate) fn rate(&self, now: Instant) -> f64 {
        let count = |word: &Word| {
            let (count, weight) = word.read(now);
            f64::from(count * weight)
        };
        let good = count(&self.successes) + 1.0;
        good / (good + count(&self.failures))
    }
}

/// The factor by which each call reduces the weight of earlier ones: 32 calls in total.
const CALL_WEIGHT: f32 = 1.0 - 1.0 / 32.0;

/// A tick is 2^20 ns, about 1 ms.
const TICK_BITS: u32 = 20;

/// A time stamp up to this far in the future counts as late instead of wrapped; 68 s.
const LATE_TICKS: u32 = 1 << 16;

/// A value (`f32`, upper half) and the tick of its last change (lower half) in one atomic word.
///
/// The tick wraps after 52 days: a value that is older looks newer by that time. `f32` has 24 bits
/// of precision.
#[derive(Debug)]
struct Word {
    packed: AtomicU64,
    /// The time after which a value has a weight of 1/e.
    decay_ticks: f32,
}

impl Word {
    fn new(value: f32, decay: Duration, now: Instant) -> Self {
        let decay_ticks = nanos(decay) / (1_u64 << TICK_BITS) as f32;
        Self { packed: AtomicU64::new(pack(value, tick(now))), decay_ticks }
    }

    /// The value at its last change.
    fn value(&self) -> f32 {
        unpack(self.packed.load(Relaxed)).0
    }

    /// The value at its last change, and the weight that is left at `now`, from 0 to 1.
    fn read(&self, now: Instant) -> (f32, f32) {
        let (value, stamp) = unpack(self.packed.load(Relaxed));
        (value, self.weight(stamp, tick(now)))
    }

    /// Replaces the value with `next(value, weight)`.
    fn update(&self, now: Instant, next: impl Fn(f32, f32) -> f32) {
        let now = tick(now);
        let changed = |packed| {
            let (value, stamp) = unpack(packed);
            let weight = self.weight(stamp, now);
            let stamp = if age(stamp, now) == 0 { stamp } else { now };
            Some(pack(next(value, weight), stamp))
        };
        self.packed.try_update(Relaxed, Relaxed, changed).expect("every value has a next one");
    }

    fn weight(&self, stamp: u32, now: u32) -> f32 {
        match age(stamp, now) {
            // Many calls end within a tick, so avoid calculating the power.
            0 => 1.0,
            ticks => (-(ticks as f32) / self.decay_ticks).exp(),
        }
    }
}

/// The ticks from `stamp` to `now`; zero if `now` is earlier, because concurrent calls report in
/// any order.
const fn age(stamp: u32, now: u32) -> u32 {
    let ticks = now.wrapping_sub(stamp);
    if ticks > u32::MAX - LATE_TICKS { 0 } else { ticks }
}

const fn tick(now: Instant) -> u32 {
    (now.as_nanos() >> TICK_BITS) as u32
}

fn pack(value: f32, stamp: u32) -> u64 {
    u64::from(value.to_bits()) << 32 | u64::from(stamp)
}

fn unpack(packed: u64) -> (f32, u32) {
    (f32::from_bits((packed >> 32) as u32), packed as u32)
}

fn nanos(span: Duration) -> f32 {
    span.as_nanos() as f32
}

#[cfg(test)]
mod tests;
