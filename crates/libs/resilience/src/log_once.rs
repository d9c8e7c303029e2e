//! Keeps logs short when something happens often: only the start and the end of a problem are logged.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_types::{Duration, Instant};

/// After this time without an occurrence, a problem has ended, and the next one is new.
const QUIET: Duration = Duration::from_secs(1);

/// Decides when to log a problem that occurs many times.
///
/// ```
/// use quorate_resilience::{Instant, LogOnce};
///
/// let refusals = LogOnce::default();
/// assert!(refusals.started(Instant::ZERO) && !refusals.started(Instant::ZERO));
/// ```
#[derive(Debug, Default)]
pub struct LogOnce(
    /// The time of the last occurrence, in nanoseconds; zero after the end was reported.
    AtomicU64,
);

impl LogOnce {
    /// Records an occurrence. Returns whether the problem is new, so that it should be logged.
    pub fn started(&self, now: Instant) -> bool {
        let last = self.0.swap(now.as_nanos().max(1), Relaxed);
        last == 0 || now.since(Instant::from_nanos(last)) > QUIET
    }

    /// Records a success. Returns whether the problem has just ended, so that this should be logged.
    pub fn ended(&self, now: Instant) -> bool {
        let last = self.0.load(Relaxed);
        // Usually there was no problem, so avoid writing to the cache line.
        last != 0 && now.since(Instant::from_nanos(last)) > QUIET && self.0.swap(0, Relaxed) != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn a_problem_and_its_end_are_logged_once_each() {
        let problem = LogOnce::default();
        assert!(!problem.ended(at(0)), "there was none");
        assert!(problem.started(at(0)) && !problem.started(at(900)));
        assert!(!problem.ended(at(1_000)) && !problem.started(at(1_800)), "it continues");
        assert!(problem.ended(at(2_900)) && !problem.ended(at(2_900)));
        assert!(problem.started(at(3_000)), "it is new");
        assert!(problem.started(at(9_000)), "even without a report that it was over");
    }
}
