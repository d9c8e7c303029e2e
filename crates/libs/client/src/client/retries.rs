//! The retry budget of a client, for all its calls together, and the pauses of one call.
//!
//! A single call is retried until its time limit. Many such calls would keep an overloaded cluster
//! down, so their retries come out of one budget. While it is exhausted, calls wait instead of
//! failing. This module only decides; it sends nothing.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_resilience::{
    LogOnce, retry,
    retry_budget::{Config, RetryBudget},
};
use quorate_runtime::Clock;
use quorate_types::{Duration, Rng};

/// The default budget of a client. Its minimum is more than a busy client needs during an
/// election, and it is restored after two seconds: before the waiting calls reach their time
/// limit.
pub(crate) const BUDGET: Config =
    Config { ratio: 0.2, per_second_min: 250, window: Duration::from_secs(2) };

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
    pub(crate) fn new(budget: Option<RetryBudget>) -> Self {
        Self {
            budget,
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

/// The pauses of a call that is repeated until its deadline, however many attempts that takes.
#[derive(Debug)]
pub(crate) struct Pauses {
    config: retry::Config,
    failures: u32,
    rng: Rng,
}

impl Pauses {
    /// Starts without failures.
    pub(crate) const fn new(config: retry::Config, rng: Rng) -> Self {
        Self { config, failures: 0, rng }
    }

    /// Records a failed attempt and returns the pause before the next one: at least what the other
    /// side has requested and up to half as much again, but at most the longest pause.
    pub(crate) fn next_pause(&mut self, pushback: Option<Duration>) -> Duration {
        self.failures = self.failures.saturating_add(1);
        let pause = self.config.pause(self.failures, &mut self.rng);
        let Some(pushback) = pushback else { return pause };
        let longest = self.config.max;
        let pushback = pushback.min(longest);
        // Clients that got the same request to wait should not return at the same time.
        let spread = self.rng.between(Duration::ZERO, pushback / 2);
        pushback.saturating_add(spread).min(longest).max(pause)
    }

    /// The pause while the retry budget is exhausted.
    pub(crate) fn longest(&mut self) -> Duration {
        let longest = self.config.max;
        self.rng.between(longest / 2, longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_their_bound_and_obey_the_answer() {
        let millis = Duration::from_millis;
        let longest = millis(250);
        let config = retry::Config { base: millis(10), max: longest, ..retry::Config::default() };
        let mut pauses = Pauses::new(config, Rng::new(1));
        let all: Vec<_> = (0..200).map(|_| pauses.next_pause(None)).collect();
        for (bound, pause) in [10, 20, 40, 80, 160].into_iter().zip(&all) {
            assert!(*pause < millis(bound), "{all:?}");
        }
        assert!(all.iter().all(|pause| *pause < longest), "{all:?}");
        assert!(all.iter().any(|pause| *pause > longest / 2), "{all:?}");
        let pushback = millis(100);
        let first = |seed| Pauses::new(config, Rng::new(seed)).next_pause(Some(pushback));
        let spread: Vec<_> = (0..50).map(first).collect();
        assert!(
            spread.iter().all(|pause| (pushback..=pushback * 3 / 2).contains(pause)),
            "{spread:?}"
        );
        assert!(spread.iter().any(|pause| *pause > pushback * 5 / 4), "{spread:?}");
        assert_eq!(pauses.next_pause(Some(Duration::from_secs(9))), longest);
    }
}
