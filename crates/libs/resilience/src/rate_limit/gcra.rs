//! The generic cell rate algorithm, and its parameters. It does not wait or read a clock.
//!
//! Its state is one number: the time until which the calls allowed so far would have lasted at the
//! full rate. A call is allowed if that time is not further in the future than the burst permits.
//! The interval between two calls is rounded up to whole nanoseconds.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::ConfigError;
use quorate_types::{Duration, Instant};

/// How many calls are allowed. [`RateLimiter`](super::RateLimiter) has an example.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The number of calls per `period`; at least 1, and at most one per microsecond. Default 1000.
    pub rate: u32,
    /// The period of `rate`; up to 24 h. Default 1 s.
    pub period: Duration,
    /// The maximum number of calls at once after an idle time; at least 1, and at most the calls
    /// of a year. Default 100.
    pub burst: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self { rate: 1_000, period: Duration::from_secs(1), burst: 100 }
    }
}

/// A rate limit that takes the time as an argument.
///
/// ```
/// use quorate_resilience::{rate_limit::{Config, Gcra}, Duration, Instant};
///
/// let limiter = Gcra::new(Config { rate: 10, burst: 2, ..Config::default() })?;
/// let now = Instant::ZERO;
/// assert!(limiter.try_take(1, now).is_ok() && limiter.try_take(1, now).is_ok());
/// let again = limiter.try_take(1, now).expect_err("the burst is used up");
/// assert_eq!(again.since(now), Duration::from_millis(100));
/// assert!(limiter.try_take(1, again).is_ok());
/// # Ok::<(), quorate_resilience::ConfigError>(())
/// ```
#[derive(Debug)]
pub struct Gcra {
    config: Config,
    /// The time between two calls at the full rate, in nanoseconds.
    interval: u64,
    /// How far into the future allowed calls can reach, in nanoseconds.
    reach: u64,
    /// The theoretical arrival time, in nanoseconds: when the calls allowed so far would have
    /// ended at the full rate. Relaxed ordering is enough, because no other data depends on it.
    ahead: AtomicU64,
}

impl Gcra {
    /// An idle limiter: a full burst is allowed immediately.
    ///
    /// # Errors
    /// The first invalid field of `config`.
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        let check = ConfigError::check;
        check(config.rate > 0, "rate", "at least 1")?;
        check(config.burst > 0, "burst", "at least 1")?;
        let periods = Duration::from_nanos(1)..=Duration::from_hours(24);
        check(periods.contains(&config.period), "period", "1 ns to 24 h")?;
        let period = u64::try_from(config.period.as_nanos()).unwrap_or(u64::MAX);
        let interval = period.div_ceil(u64::from(config.rate));
        check(interval >= 1_000, "rate", "at most one call per microsecond")?;
        let reach = interval.saturating_mul(u64::from(config.burst));
        check(reach <= 366 * 86_400 * 1_000_000_000, "burst", "at most the calls of a year")?;
        Ok(Self { config, interval, reach, ahead: AtomicU64::new(0) })
    }

    /// Allows `n` calls, or none.
    ///
    /// # Errors
    /// When they would be allowed, if there are no other calls; [`Instant::FAR`] if `n` exceeds
    /// the burst, so that they never would be.
    pub fn try_take(&self, n: u32, now: Instant) -> Result<(), Instant> {
        self.reserve(n, now, Duration::ZERO).map(|_| ())
    }

    /// Allows `n` calls at the earliest possible time, if that is within `wait_max`, and returns
    /// that time. Later callers get later times, so that waiting callers are served in order.
    ///
    /// # Errors
    /// As [`try_take`](Self::try_take).
    pub fn reserve(&self, n: u32, now: Instant, wait_max: Duration) -> Result<Instant, Instant> {
        if n > self.config.burst {
            return Err(Instant::FAR);
        }
        let cost = self.interval * u64::from(n);
        let latest = now.after(wait_max).as_nanos();
        let mut before = self.ahead.load(Relaxed);
        loop {
            let after = before.max(now.as_nanos()).saturating_add(cost);
            let at = after.saturating_sub(self.reach);
            if at > latest {
                return Err(Instant::from_nanos(at));
            }
            match self.ahead.compare_exchange_weak(before, after, Relaxed, Relaxed) {
                Ok(_) => return Ok(Instant::from_nanos(at)),
                Err(changed) => before = changed,
            }
        }
    }

    /// How many calls would be allowed at `now`.
    #[must_use]
    pub fn available(&self, now: Instant) -> u32 {
        let ahead = self.ahead.load(Relaxed).saturating_sub(now.as_nanos());
        let capacity = self.reach.saturating_sub(ahead) / self.interval;
        u32::try_from(capacity).unwrap_or(u32::MAX)
    }

    /// Its parameters.
    #[must_use]
    pub const fn config(&self) -> Config {
        self.config
    }
}
