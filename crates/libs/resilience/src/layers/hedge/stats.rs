//! Statistics of hedging. The counters never decrease.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::log_limit::LogOnce;
use quorate_types::Duration;

/// The statistics of a hedging layer since it was created, including its clones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Calls, including those that are not repeatable.
    pub calls: u64,
    /// Calls with more than one copy.
    pub hedged: u64,
    /// Copies after the first one.
    pub copies: u64,
    /// Calls that got their response from a later copy than the first.
    pub won: u64,
    /// Copies that were dropped because another one got a response.
    pub dropped: u64,
    /// Calls for which the budget did not allow another copy.
    pub denied: u64,
    /// The current delay before another copy is sent.
    pub delay: Duration,
}

/// The counters behind [`Stats`].
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) calls: AtomicU64,
    pub(super) hedged: AtomicU64,
    pub(super) copies: AtomicU64,
    pub(super) won: AtomicU64,
    pub(super) dropped: AtomicU64,
    pub(super) denied: AtomicU64,
    /// Tracks whether the budget is exhausted, for logging.
    pub(super) dry: LogOnce,
}

impl Counters {
    pub(super) fn read(&self, delay: Duration) -> Stats {
        Stats {
            calls: self.calls.load(Relaxed),
            hedged: self.hedged.load(Relaxed),
            copies: self.copies.load(Relaxed),
            won: self.won.load(Relaxed),
            dropped: self.dropped.load(Relaxed),
            denied: self.denied.load(Relaxed),
            delay,
        }
    }
}
