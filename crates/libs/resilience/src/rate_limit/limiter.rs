//! The rate limiter and its parameters.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::ConfigError;
use quorate_types::{Duration, Instant};

/// How many calls are allowed.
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

impl Config {
    /// Validates the parameters.
    ///
    /// # Errors
    /// The first invalid parameter.
    ///
    /// ```
    /// use quorate_resilience::{ConfigError, rate_limit::Config};
    ///
    /// let refused = Config { burst: 0, ..Config::default() }.validate().expect_err("all calls fail");
    /// assert_eq!(refused, ConfigError::Zero { field: "burst" });
    /// ```
    pub fn validate(self) -> Result<ValidConfig, ConfigError> {
        ConfigError::zero(self.rate == 0, "rate")?;
        ConfigError::zero(self.burst == 0, "burst")?;
        let periods = Duration::from_nanos(1)..=Duration::from_hours(24);
        ConfigError::range(periods.contains(&self.period), "period", "1 ns to 24 h")?;
        let period = u64::try_from(self.period.as_nanos()).unwrap_or(u64::MAX);
        let interval = period.div_ceil(u64::from(self.rate));
        ConfigError::range(interval >= 1_000, "rate", "one call in a microsecond at most")?;
        let fills = interval.saturating_mul(u64::from(self.burst));
        let in_a_year = fills <= 366 * 86_400 * 1_000_000_000;
        ConfigError::range(in_a_year, "burst", "what the rate fills within a year")?;
        Ok(ValidConfig { config: self, interval })
    }
}

/// A valid [`Config`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValidConfig {
    config: Config,
    /// The time between two calls at the full rate, in nanoseconds.
    interval: u64,
}

impl Default for ValidConfig {
    fn default() -> Self {
        Config::default().validate().expect("the defaults work")
    }
}

impl ValidConfig {
    /// The original parameters.
    #[must_use]
    pub const fn config(&self) -> Config {
        self.config
    }

    /// How far into the future allowed calls can reach, in nanoseconds.
    const fn reach(&self) -> u64 {
        self.interval * self.config.burst as u64
    }
}

/// Limits the rate of calls.
///
/// ```
/// use quorate_resilience::{rate_limit::{Config, RateLimiter}, Duration, Instant};
///
/// let config = Config { rate: 10, burst: 2, ..Config::default() };
/// let limiter = RateLimiter::new(config.validate()?);
/// let now = Instant::ZERO;
/// assert!(limiter.try_take(1, now).is_ok() && limiter.try_take(1, now).is_ok());
/// let again = limiter.try_take(1, now).expect_err("the burst is used up");
/// assert_eq!(again.since(now), Duration::from_millis(100));
/// assert!(limiter.try_take(1, again).is_ok());
/// # Ok::<(), quorate_resilience::ConfigError>(())
/// ```
#[derive(Debug)]
pub struct RateLimiter {
    config: ValidConfig,
    /// GCRA's theoretical arrival time, in nanoseconds: when the calls allowed so far would have
    /// ended at the full rate. Relaxed ordering is enough, because no other data depends on it.
    ahead: AtomicU64,
}

/// Calls that are allowed at a future time; see [`RateLimiter::reserve`].
#[derive(Debug, PartialEq, Eq)]
pub struct Reservation {
    at: Instant,
    before: u64,
    after: u64,
}

impl Reservation {
    /// When the calls may be sent; a time in the past means immediately.
    #[must_use]
    pub const fn at(&self) -> Instant {
        self.at
    }
}

impl RateLimiter {
    /// An idle limiter: a full burst is allowed immediately.
    #[must_use]
    pub const fn new(config: ValidConfig) -> Self {
        Self { config, ahead: AtomicU64::new(0) }
    }

    /// Allows `n` calls, or none.
    ///
    /// # Errors
    /// When they would be allowed, if there are no other calls; [`Instant::FAR`] if `n` exceeds
    /// the burst, so that they never would be.
    pub fn try_take(&self, n: u32, now: Instant) -> Result<(), Instant> {
        self.reserve(n, now, Duration::ZERO).map(|_| ())
    }

    /// Allows `n` calls at the earliest possible time, if that is within `wait_max`. Later callers
    /// get later times, so that waiting callers are served in order.
    ///
    /// # Errors
    /// As [`try_take`](Self::try_take).
    pub fn reserve(
        &self,
        n: u32,
        now: Instant,
        wait_max: Duration,
    ) -> Result<Reservation, Instant> {
        if n > self.config.config.burst {
            return Err(Instant::FAR);
        }
        let reach = self.config.reach();
        let cost = self.config.interval * u64::from(n);
        let latest = now.after(wait_max).as_nanos();
        let mut before = self.ahead.load(Relaxed);
        loop {
            let after = before.max(now.as_nanos()).saturating_add(cost);
            let at = after.saturating_sub(reach);
            if at > latest {
                return Err(Instant::from_nanos(at));
            }
            match self.ahead.compare_exchange_weak(before, after, Relaxed, Relaxed) {
                Ok(_) => return Ok(Reservation { at: Instant::from_nanos(at), before, after }),
                Err(changed) => before = changed,
            }
        }
    }

    /// Returns a reservation whose calls are not sent. Only has an effect if there was no later
    /// reservation, because the times of those do not change. Returns whether it had an effect.
    #[expect(clippy::needless_pass_by_value, reason = "it can be given back once")]
    pub fn cancel(&self, reservation: Reservation) -> bool {
        let Reservation { before, after, .. } = reservation;
        self.ahead.compare_exchange(after, before, Relaxed, Relaxed).is_ok()
    }

    /// How many calls would be allowed at `now`.
    #[must_use]
    pub fn available(&self, now: Instant) -> u32 {
        let ahead = self.ahead.load(Relaxed).saturating_sub(now.as_nanos());
        let capacity = self.config.reach().saturating_sub(ahead) / self.config.interval;
        u32::try_from(capacity).unwrap_or(u32::MAX)
    }

    /// Whether it is idle, so that a new one would be equivalent.
    #[must_use]
    pub fn is_idle(&self, now: Instant) -> bool {
        self.ahead.load(Relaxed) <= now.as_nanos()
    }

    /// Its parameters.
    #[must_use]
    pub const fn config(&self) -> Config {
        self.config.config
    }
}
