//! Limits the rate of log messages, so that a flood of events does not flood the log.
//!
//! The limit is a token bucket that is stored as one time (GCRA). It reads no clock.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::{Duration, Instant};

/// The highest rate per second, and the largest burst.
const MESSAGES_MAX: u32 = 1_000_000;

/// Limits the rate of log messages and counts the omitted ones.
#[derive(Debug)]
pub struct LogLimit {
    /// The time in which the bucket gains one message.
    interval: Duration,
    burst: u32,
    /// When the bucket is full again, in nanoseconds.
    full_at: AtomicU64,
    omitted: AtomicU64,
}

impl LogLimit {
    /// Allows `per_second` messages on average, and up to `burst` at once. Both are clamped to 1
    /// to 1,000,000.
    #[must_use]
    pub fn new(per_second: u32, burst: u32) -> Self {
        let interval = Duration::from_secs(1) / per_second.clamp(1, MESSAGES_MAX);
        Self { burst: burst.clamp(1, MESSAGES_MAX), ..Self::every(interval) }
    }

    /// Allows the first message at once, and each further one `interval` after the last.
    #[must_use]
    pub const fn every(interval: Duration) -> Self {
        Self { interval, burst: 1, full_at: AtomicU64::new(0), omitted: AtomicU64::new(0) }
    }

    /// Whether another message may be logged; if so, the number of messages that were omitted since
    /// the last one.
    pub fn pass(&self, now: Instant) -> Option<u64> {
        let latest = now.after(self.interval * self.burst);
        let taken = self.full_at.try_update(Relaxed, Relaxed, |nanos| {
            let full_at = Instant::from_nanos(nanos).max(now).after(self.interval);
            if full_at <= latest { Some(full_at.as_nanos()) } else { None }
        });
        if taken.is_ok() {
            return Some(self.omitted.swap(0, Relaxed));
        }
        self.omitted.fetch_add(1, Relaxed);
        None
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
    fn messages_keep_their_interval_even_after_a_silence() {
        let limit = LogLimit::every(Duration::from_millis(10));
        let passed = [0, 9, 10, 95, 104, 105].map(|millis| limit.pass(at(millis)));
        assert_eq!(passed, [Some(0), None, Some(1), Some(0), None, Some(1)]);
    }
}
