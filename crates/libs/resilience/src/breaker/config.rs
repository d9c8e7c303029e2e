//! The parameters of a circuit breaker.

use crate::{ConfigError, backoff};
use quorate_types::Duration;

/// When a breaker opens, for how long, and when it closes again.
///
/// ```
/// use quorate_resilience::{Breaker, breaker::Config};
///
/// let config = Config { failure_rate: Some(80), minimum_calls: 100, ..Config::default() };
/// let breaker = Breaker::new("stock", config)?;
/// # Ok::<(), quorate_resilience::ConfigError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// Opens after this many failures in a row; `None` disables the rule. Overlapping calls that
    /// fail within half a second count once, as after a restart. Default 5.
    pub consecutive_failures: Option<u32>,
    /// Opens if this percentage of the calls in the window failed; `None` disables the rule.
    /// Default 50.
    pub failure_rate: Option<u32>,
    /// The window has the calls that ended in this many seconds, including the current one; 1 to
    /// 3,600. Default 10.
    pub window_seconds: u32,
    /// With fewer calls in the window, the rate does not count; at least 1. Default 20.
    pub minimum_calls: u32,
    /// How long it stays open. The pause grows with each probe that fails. Default: 1 s, doubled up
    /// to 5 s, with a jitter of 0.2.
    pub open: backoff::Config,
    /// Closes after this many successful probes; at least 1. Default 3.
    pub probe_successes: u32,
    /// Probes run one at a time, but the next one waits at most this long. A later result still
    /// counts. Default 1 s.
    pub probe_timeout: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            consecutive_failures: Some(5),
            failure_rate: Some(50),
            window_seconds: 10,
            minimum_calls: 20,
            open: backoff::Config {
                base: Duration::from_secs(1),
                factor: 2.0,
                jitter: 0.2,
                max: Duration::from_secs(5),
            },
            probe_successes: 3,
            probe_timeout: Duration::from_secs(1),
        }
    }
}

impl Config {
    /// Checks the fields, as [`Breaker::new`](super::Breaker::new) does.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let check = ConfigError::check;
        check(self.consecutive_failures != Some(0), "consecutive_failures", "at least 1")?;
        let is_percent = self.failure_rate.is_none_or(|rate| (1..=100).contains(&rate));
        check(is_percent, "failure_rate", "1 to 100")?;
        check((1..=3_600).contains(&self.window_seconds), "window_seconds", "1 to 3,600")?;
        check(self.minimum_calls > 0, "minimum_calls", "at least 1")?;
        check(self.probe_successes > 0, "probe_successes", "at least 1")?;
        check(!self.probe_timeout.is_zero(), "probe_timeout", "above zero")?;
        self.open.validate()
    }
}
