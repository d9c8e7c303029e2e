//! Counts the calls of a host.
//!
//! Atomics behind `&self`, without a clock or a lock: a call is recorded once, when it ends. The
//! detector takes and resets the counts at each sweep, which replaces A50's two buckets.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};

/// The calls of a host since the last sweep, and its consecutive failures.
///
/// Shared by the calls and the [`Detector`](super::Detector) that created it.
///
/// The default value never reaches a threshold, for hosts without a detector.
#[derive(Debug, Default)]
pub struct Tally {
    successes: AtomicU64,
    failures: AtomicU64,
    run: AtomicU32,
    /// The threshold was reached, and the detector has not checked it yet. A later success does
    /// not reset this.
    tripped: AtomicBool,
    /// Zero disables it.
    threshold: u32,
}

/// The counts of one interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) successes: u64,
    pub(super) failures: u64,
}

impl Tally {
    pub(super) const fn new(threshold: u32) -> Self {
        Self {
            successes: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            run: AtomicU32::new(0),
            tripped: AtomicBool::new(false),
            threshold,
        }
    }

    /// Records a completed call. Omit results that say nothing about the host, such as
    /// cancellations.
    ///
    /// Returns `true` if the consecutive failures have just reached the threshold: then notify the
    /// owner of the detector, which must call [`enforce`](super::Detector::enforce).
    pub fn record(&self, success: bool) -> bool {
        if success {
            self.successes.fetch_add(1, Relaxed);
            // Most successes follow another one, so avoid writing to the cache line.
            if self.run.load(Relaxed) != 0 {
                self.run.store(0, Relaxed);
            }
            return false;
        }
        self.failures.fetch_add(1, Relaxed);
        let run = self.run.fetch_add(1, Relaxed).wrapping_add(1);
        let reached = run == self.threshold;
        if reached {
            self.tripped.store(true, Relaxed);
        }
        reached
    }

    /// The current number of consecutive failures.
    #[must_use]
    pub fn run(&self) -> u32 {
        self.run.load(Relaxed)
    }

    /// Takes and resets the counts.
    pub(super) fn take(&self) -> Counts {
        Counts {
            successes: self.successes.swap(0, Relaxed),
            failures: self.failures.swap(0, Relaxed),
        }
    }

    /// Whether the threshold was reached since the last check. The consecutive failures are then
    /// reset, as in Envoy, so that a host that could not be ejected can reach it again.
    pub(super) fn take_tripped(&self) -> bool {
        // For the many hosts that did not reach it, a load is enough.
        let tripped = self.tripped.load(Relaxed) && self.tripped.swap(false, Relaxed);
        if tripped {
            self.run.store(0, Relaxed);
        }
        tripped
    }

    /// Resets the consecutive failures, as Envoy does for a host that returns.
    pub(super) fn reset_run(&self) {
        self.run.store(0, Relaxed);
        self.tripped.store(false, Relaxed);
    }
}
