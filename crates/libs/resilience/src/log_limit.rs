//! Keeps logs short when something happens often: [`LogLimit`] limits the rate of messages, and
//! [`LogOnce`] logs only the start and the end of a problem.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::rate_limit::{Config, RateLimiter};
use quorate_types::{Duration, Instant};

/// Limits the rate of log messages and counts the omitted ones.
#[derive(Debug)]
pub struct LogLimit {
    limiter: RateLimiter,
    omitted: AtomicU64,
}

impl LogLimit {
    /// Allows `per_second` messages on average, and up to `burst` at once. Both are clamped to 1
    /// to 1,000,000.
    #[must_use]
    pub fn new(per_second: u32, burst: u32) -> Self {
        let [rate, burst] = [per_second, burst].map(|count| count.clamp(1, 1_000_000));
        let config = Config { rate, burst, ..Config::default() };
        let config = config.validate().expect("the limits of a log are small and above zero");
        Self { limiter: RateLimiter::new(config), omitted: AtomicU64::new(0) }
    }

    /// Whether another message may be logged; if so, the number of messages that were omitted since
    /// the last one.
    pub fn pass(&self, now: Instant) -> Option<u64> {
        if self.limiter.try_take(1, now).is_ok() {
            return Some(self.omitted.swap(0, Relaxed));
        }
        self.omitted.fetch_add(1, Relaxed);
        None
    }
}

/// After this time without an occurrence, a problem has ended, and the next one is new.
const QUIET: Duration = Duration::from_secs(1);

/// The time of a problem's last occurrence, in nanoseconds; zero after its end was reported.
#[derive(Debug, Default)]
pub struct LogOnce(AtomicU64);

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
    fn a_flood_is_counted_and_not_logged() {
        let limit = LogLimit::new(1, 20);
        let logged = (0..1_000).filter(|_| limit.pass(at(5)).is_some()).count();
        assert_eq!(logged, 20);
        assert_eq!(limit.pass(at(1_005)), Some(980), "the next message has the omitted ones");
        assert_eq!(limit.pass(at(1_005)), None);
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
