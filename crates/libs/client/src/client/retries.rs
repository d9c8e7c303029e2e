//! The retry budget of a client, for all its calls together.
//!
//! A single call is retried until its time limit. Many such calls would keep an overloaded cluster
//! down, so their retries come out of one budget. While it is exhausted, calls wait instead of
//! failing. This module only decides; it sends nothing.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_resilience::{
    log_limit::LogOnce,
    retry_budget::{Config, RetryBudget, Share, ValidConfig},
};
use quorate_runtime::Clock;
use quorate_types::Duration;

/// The default budget of a client. Its minimum is more than a busy client needs during an
/// election, and it is restored after two seconds: before the waiting calls reach their time
/// limit.
pub(crate) const BUDGET: Config =
    Config::Share(Share { ratio: 0.2, per_second_min: 250, window: Duration::from_secs(2) });

/// Statistics about the retries of a client, including its clones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetryStats {
    /// The number of retries.
    pub sent: u64,
    /// How often a retry was delayed because the budget was exhausted.
    pub held_back: u64,
}

/// The budget of a client's calls, and its statistics.
#[derive(Debug)]
pub(crate) struct Retries {
    budget: Option<RetryBudget>,
    clock: Clock,
    /// Tracks whether the budget is exhausted, for logging.
    is_empty: LogOnce,
    sent: AtomicU64,
    held_back: AtomicU64,
}

impl Retries {
    /// Without a budget, no retry is delayed.
    pub(crate) fn new(budget: Option<ValidConfig>) -> Self {
        Self {
            budget: budget.map(RetryBudget::new),
            clock: Clock::start(),
            is_empty: LogOnce::default(),
            sent: AtomicU64::new(0),
            held_back: AtomicU64::new(0),
        }
    }

    /// Called at the start of a call, which adds to the budget.
    pub(crate) fn called(&self) {
        if let Some(budget) = &self.budget {
            budget.called(self.clock.now());
        }
    }

    /// Whether a request can be retried now; takes it out of the budget.
    pub(crate) fn allows(&self) -> bool {
        let now = self.clock.now();
        if self.budget.as_ref().is_none_or(|budget| budget.withdraw(now)) {
            self.sent.fetch_add(1, Relaxed);
            return true;
        }
        self.held_back.fetch_add(1, Relaxed);
        if self.is_empty.started(now) {
            tracing::warn!("too many calls fail, retries wait for the retry budget");
        }
        false
    }

    pub(crate) fn stats(&self) -> RetryStats {
        RetryStats { sent: self.sent.load(Relaxed), held_back: self.held_back.load(Relaxed) }
    }
}
