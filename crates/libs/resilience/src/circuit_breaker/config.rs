//! The parameters of a circuit breaker.
//!
//! [`Config`] has the values as given, [`ValidConfig`] the validated ones. Each of the three
//! conditions can be disabled.

use crate::{ConfigError, backoff};
use quorate_types::Duration;

/// When a breaker opens, for how long, and when it closes again.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// Opens after this many consecutive failures; `None` disables it. Default 5.
    pub consecutive_failures: Option<u32>,
    /// Whether failures of concurrent calls count as one consecutive failure: a failure counts
    /// only if its call began after the previous failure. Then an event that breaks many calls at
    /// once, such as a restart, does not open the breaker by itself. Default `false`.
    pub bursts_count_once: bool,
    /// Opens if this percentage of the calls in the window failed; `None` disables it. Default 50.
    pub failure_rate: Option<u32>,
    /// Opens if too many calls in the window were slow; `None` disables it. Default `None`.
    pub slow_rate: Option<SlowRate>,
    /// The window for the rates. Default: the last 10 s, in 10 buckets.
    pub window: Window,
    /// The minimum number of calls in the window for the rates to apply; at least 1, and at most
    /// the size of a window of calls. Default 20.
    pub minimum_calls: u32,
    /// The duration of the open state. `base` is the first one; each opening without a closing in
    /// between multiplies it by `factor`, up to `max`, with `jitter`. Default: 1 s, doubled up to
    /// 60 s, with a jitter of 0.2.
    pub open: backoff::Config,
    /// The maximum number of concurrent probes in the half-open state; 1 to 1000. Default 1.
    pub probes: u32,
    /// The number of successful probes after which it closes; at least 1. Default 1.
    pub probe_successes: u32,
    /// After this time a probe releases its slot to another one, so that a hanging call
    /// does not keep the breaker half-open. Its result still counts. Default 10 s.
    pub probe_timeout: Duration,
}

/// The calls for which the rates are calculated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Window {
    /// The last calls, this many; 1 to 65,536. Takes one byte per call.
    Calls(u32),
    /// The calls of the last time span.
    Time {
        /// The length; up to 1 h.
        span: Duration,
        /// The number of equal buckets; 1 to 1000. The window advances by one bucket at a time, so
        /// that it covers between `span` minus one bucket and `span`.
        buckets: u32,
    },
}

/// The condition for slow calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowRate {
    /// A call is slow if its response took at least this long to begin, or if it ended without a
    /// response after at least this time, whatever the result.
    pub threshold: Duration,
    /// The percentage of slow calls at which the breaker opens.
    pub percent: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            consecutive_failures: Some(5),
            bursts_count_once: false,
            failure_rate: Some(50),
            slow_rate: None,
            window: Window::Time { span: Duration::from_secs(10), buckets: 10 },
            minimum_calls: 20,
            open: backoff::Config {
                base: Duration::from_secs(1),
                factor: 2.0,
                jitter: 0.2,
                max: Duration::from_secs(60),
            },
            probes: 1,
            probe_successes: 1,
            probe_timeout: Duration::from_secs(10),
        }
    }
}

impl Config {
    /// Validates the parameters.
    ///
    /// # Errors
    /// The first invalid parameter.
    ///
    /// ```
    /// use quorate_resilience::{ConfigError, circuit_breaker::{Config, Window}};
    ///
    /// let config = Config { window: Window::Calls(10), ..Config::default() };
    /// let refused = config.validate().expect_err("a window of 10 never contains 20 calls");
    /// assert!(matches!(refused, ConfigError::OutOfRange { field: "minimum_calls", .. }));
    /// ```
    pub fn validate(self) -> Result<ValidConfig, ConfigError> {
        ConfigError::zero(self.consecutive_failures == Some(0), "consecutive_failures")?;
        if let Some(percent) = self.failure_rate {
            ConfigError::zero(percent == 0, "failure_rate")?;
            ConfigError::percent(percent, "failure_rate")?;
        }
        if let Some(rule) = self.slow_rate {
            ConfigError::zero(rule.threshold.is_zero(), "slow_rate.threshold")?;
            ConfigError::zero(rule.percent == 0, "slow_rate.percent")?;
            ConfigError::percent(rule.percent, "slow_rate.percent")?;
        }
        ConfigError::zero(self.minimum_calls == 0, "minimum_calls")?;
        match self.window {
            Window::Calls(calls) => {
                let sizes = 1..=65_536;
                ConfigError::range(sizes.contains(&calls), "window.calls", "1 to 65536")?;
                let reachable = self.minimum_calls <= calls || !self.has_shares();
                ConfigError::range(reachable, "minimum_calls", "1 to the calls of the window")?;
            }
            Window::Time { span, buckets } => {
                let spans = Duration::from_millis(1)..=Duration::from_hours(1);
                ConfigError::range(spans.contains(&span), "window.span", "1 ms to 1 h")?;
                let parts = 1..=1_000;
                ConfigError::range(parts.contains(&buckets), "window.buckets", "1 to 1000")?;
            }
        }
        let open = self.open.validate()?;
        ConfigError::range((1..=1_000).contains(&self.probes), "probes", "1 to 1000")?;
        ConfigError::zero(self.probe_successes == 0, "probe_successes")?;
        ConfigError::zero(self.probe_timeout.is_zero(), "probe_timeout")?;
        Ok(ValidConfig { config: self, open })
    }

    /// Whether any rate is configured.
    const fn has_shares(&self) -> bool {
        self.failure_rate.is_some() || self.slow_rate.is_some()
    }
}

/// A valid [`Config`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ValidConfig {
    pub(super) config: Config,
    pub(super) open: backoff::ValidConfig,
}

impl Default for ValidConfig {
    fn default() -> Self {
        Config::default().validate().expect("the defaults work")
    }
}

impl ValidConfig {
    /// The maximum number of concurrent probes.
    pub(super) const fn probes(&self) -> usize {
        self.config.probes as usize
    }

    /// As [`Config::has_shares`].
    pub(super) const fn has_shares(&self) -> bool {
        self.config.has_shares()
    }

    /// How long after its last problem an unused breaker is equivalent to a new one.
    pub(super) fn forgets_after(&self) -> Duration {
        let window = match self.config.window {
            Window::Time { span, .. } => span,
            Window::Calls(_) => Duration::ZERO,
        };
        self.config.open.max.max(self.config.open.base).saturating_mul(2).saturating_add(window)
    }

    /// Whether a call that took `span` was slow.
    pub(crate) fn is_slow(&self, span: Duration) -> bool {
        self.config.slow_rate.is_some_and(|rule| span >= rule.threshold)
    }
}
