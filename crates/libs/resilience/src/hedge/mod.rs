//! Hedging: sends slow calls a second time, so that one slow server does not delay them.
//!
//! After Dean and Barroso, "The Tail at Scale", and gRPC's proposal A6: if there is no response
//! after a delay, another copy is sent, and the first response counts. The delay is fixed, or a
//! percentile of the observed latencies, so that only the slowest calls are sent twice. Unlike in
//! A6, a failed copy is not replaced immediately: that is the task of retries with their pauses.
//!
//! | state of a call | event | result |
//! |---|---|---|
//! | copies in flight, another one planned | the delay has passed and the budget allows it | another copy is sent |
//! | copies in flight, another one planned | the delay has passed but the budget does not allow it | no more copies |
//! | copies in flight | one fails, others are in flight | the others decide |
//! | copies in flight | one fails and requests a pause | the next copy is sent after the pause at the earliest |
//! | copies in flight | one fails and requests no further attempts | no more copies |
//! | copies in flight | the last one fails | the call fails with that error |
//! | copies in flight | one gets a response | the call succeeds and the others are dropped |
//!
//! Deterministic: this module does not send, wait or drop anything.

mod latencies;
#[cfg(test)]
mod tests;

pub use latencies::Latencies;

use crate::{ConfigError, retry::Pushback};
use quorate_types::{Duration, Instant};

/// When and how often to send copies of a call.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// The maximum number of copies, including the first; 1 to 5, where 1 disables hedging.
    /// Default 2.
    pub copies_max: u32,
    /// The delay before the next copy is sent. Default: the 95th percentile.
    pub delay: Delay,
}

/// The delay before the next copy is sent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Delay {
    /// A fixed delay; at most 1 h. Zero sends all copies at once.
    Fixed(Duration),
    /// The latency that this share of calls does not exceed.
    Percentile(Percentile),
}

/// A percentile of the observed latencies.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Percentile {
    /// The share of calls; 0.5 to 0.999. Default 0.95: one call in twenty is sent twice.
    pub share: f64,
    /// The minimum delay. Default 1 ms.
    pub min: Duration,
    /// The maximum delay, also used until there are 32 latencies; at least `min`, at most 1 h.
    /// Default 1 s.
    pub max: Duration,
}

impl Default for Percentile {
    fn default() -> Self {
        Self { share: 0.95, min: Duration::from_millis(1), max: Duration::from_secs(1) }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self { copies_max: 2, delay: Delay::Percentile(Percentile::default()) }
    }
}

impl Config {
    /// Validates the parameters.
    ///
    /// # Errors
    /// The first invalid parameter.
    pub fn validate(self) -> Result<ValidConfig, ConfigError> {
        let hour = Duration::from_hours(1);
        let copies = (1..=5).contains(&self.copies_max);
        ConfigError::range(copies, "copies_max", "1 to 5")?;
        match self.delay {
            Delay::Fixed(delay) => ConfigError::range(delay <= hour, "delay", "0 to 1 h")?,
            Delay::Percentile(Percentile { share, min, max }) => {
                ConfigError::range((0.5..=0.999).contains(&share), "share", "0.5 to 0.999")?;
                ConfigError::range(max >= min && max <= hour, "max", "the minimum to 1 h")?;
            }
        }
        Ok(ValidConfig(self))
    }
}

/// A valid [`Config`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ValidConfig(Config);

impl Default for ValidConfig {
    fn default() -> Self {
        Config::default().validate().expect("the defaults work")
    }
}

/// The latencies of the calls to a service.
///
/// ```
/// use quorate_resilience::{hedge::{Hedge, ValidConfig}, Duration};
///
/// let hedge = Hedge::new(ValidConfig::default());
/// assert_eq!(hedge.delay(), Duration::from_secs(1), "there are no samples yet");
/// for call in 0..1_000 {
///     hedge.took(Duration::from_millis(if call % 100 == 0 { 500 } else { 10 }));
/// }
/// let delay = hedge.delay();
/// assert!(delay >= Duration::from_millis(10) && delay < Duration::from_millis(12));
/// ```
#[derive(Debug)]
pub struct Hedge {
    config: ValidConfig,
    latencies: Latencies,
}

impl Hedge {
    /// Starts without latencies.
    #[must_use]
    pub fn new(config: ValidConfig) -> Self {
        let share = match config.0.delay {
            Delay::Percentile(percentile) => percentile.share,
            Delay::Fixed(_) => 1.0,
        };
        Self { config, latencies: Latencies::new(share) }
    }

    /// Records the latency of a copy, or how long it was in flight when another one was faster.
    pub fn took(&self, latency: Duration) {
        if matches!(self.config.0.delay, Delay::Percentile(_)) {
            self.latencies.record(latency);
        }
    }

    /// The current delay before the next copy is sent.
    #[must_use]
    pub fn delay(&self) -> Duration {
        match self.config.0.delay {
            Delay::Fixed(delay) => delay,
            Delay::Percentile(Percentile { min, max, .. }) => {
                self.latencies.percentile().map_or(max, |seen| seen.clamp(min, max))
            }
        }
    }

    /// Starts a call, whose first copy is sent `now`.
    #[must_use]
    pub fn start(&self, now: Instant) -> Race {
        let delay = self.delay();
        let copies_max = self.config.0.copies_max;
        let next = (copies_max > 1).then(|| now.after(delay));
        Race { copies_max, delay, sent: 1, open: 1, next }
    }
}

/// The copies of one call.
///
/// ```
/// use quorate_resilience::{hedge::{Hedge, ValidConfig}, retry::Pushback, Duration, Instant};
///
/// let hedge = Hedge::new(ValidConfig::default());
/// let mut race = hedge.start(Instant::ZERO);
/// let second = race.next_at().expect("it may be hedged");
/// race.sent(second);
/// assert_eq!(race.next_at(), None, "at most two attempts");
/// race.failed(second, Pushback::None);
/// assert!(!race.is_over(), "the other attempt may succeed");
/// race.failed(second, Pushback::None);
/// assert!(race.is_over());
/// ```
#[derive(Clone, Debug)]
pub struct Race {
    copies_max: u32,
    delay: Duration,
    sent: u32,
    open: u32,
    /// When the next copy is due, if there should be one.
    next: Option<Instant>,
}

impl Race {
    /// When the next copy is due; `None` if there should be none.
    #[must_use]
    pub const fn next_at(&self) -> Option<Instant> {
        self.next
    }

    /// Records that the next copy is sent.
    ///
    /// # Panics
    /// If no copy was planned.
    pub fn sent(&mut self, now: Instant) {
        assert!(self.next.is_some(), "no other copy was due");
        self.sent += 1;
        self.open += 1;
        self.next = (self.sent < self.copies_max).then(|| now.after(self.delay));
    }

    /// Prevents further copies, because the budget is exhausted.
    pub const fn stop(&mut self) {
        self.next = None;
    }

    /// Records that a copy failed in a way that another one may avoid.
    ///
    /// # Panics
    /// If no copy was in flight.
    pub fn failed(&mut self, now: Instant, pushback: Pushback) {
        assert!(self.open > 0, "no copy was open");
        self.open -= 1;
        if self.open == 0 {
            self.next = None;
        }
        match pushback {
            Pushback::None => {}
            Pushback::After(span) => self.next = self.next.map(|next| next.max(now.after(span))),
            Pushback::Never => self.next = None,
        }
    }

    /// The number of copies sent.
    #[must_use]
    pub const fn copies(&self) -> u32 {
        self.sent
    }

    /// Whether all copies have failed.
    #[must_use]
    pub const fn is_over(&self) -> bool {
        self.open == 0
    }
}
