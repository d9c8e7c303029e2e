//! Measures how long writes wait for the log's disk, so that a leader whose disk hangs can hand over.
//!
//! It counts writes that were handed out and not synced yet, and never accesses a disk.

use std::collections::VecDeque;

use quorate_types::{Duration, Instant};

/// Detects a stalled disk of the log (rule 21).
#[derive(Debug, Default)]
pub struct Disk {
    /// When each unsynced batch was handed out.
    waiting: VecDeque<Instant>,
    stalled: bool,
}

impl Disk {
    /// The number of unsynced batches.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// A batch was handed out.
    pub fn handed_over(&mut self, now: Instant) {
        self.waiting.push_back(now);
    }

    /// The oldest batches, as many as given, are durable.
    ///
    /// # Panics
    /// If fewer batches are unsynced.
    pub fn synced(&mut self, batches: u64) {
        for _ in 0..batches {
            assert!(self.waiting.pop_front().is_some(), "only what was handed out is synced");
        }
    }

    /// Returns a change since the last check: whether the disk has stalled or recovered.
    pub fn check(&mut self, now: Instant, timeout: Duration) -> Option<bool> {
        let stalled = self.waiting.front().is_some_and(|since| now.since(*since) >= timeout);
        let changed = stalled != self.stalled;
        self.stalled = stalled;
        if changed {
            tracing::warn!(stalled, "the log's disk stalled or recovered");
        }
        changed.then_some(stalled)
    }
}
