//! The parameters of a concurrency limit, with the defaults of Netflix's library if it has them.
//!
//! [`Config`] has the values as given, [`ValidConfig`] the validated ones.

use crate::ConfigError;
use quorate_types::Duration;

/// The maximum number of classes of calls: 0 is the most important, 7 the least.
pub const CLASSES: usize = 8;

/// How the limit is determined, and which calls can wait for a slot.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// How the limit adapts. Default Gradient2.
    pub algorithm: Algorithm,
    /// The initial limit, in calls; clamped to `min` and `max`. Default 20.
    pub initial: usize,
    /// The minimum of the limit, at least 1. Default 4.
    pub min: usize,
    /// The maximum of the limit, at least `min`, up to 1,000,000. Default 1,000.
    pub max: usize,
    /// Samples are collected for this long and evaluated together: their mean latency, the maximum
    /// number in flight, and whether any was dropped. Zero evaluates each sample; up to 1 min.
    /// Default 100 ms. Netflix uses 1 s, which is slow for calls of a few milliseconds.
    pub window: Duration,
    /// The minimum number of samples in a window; it is extended if necessary. Default 10.
    pub window_samples: u32,
    /// The maximum number of queued calls; zero disables the queue. Default 100.
    pub queue_max: usize,
    /// The maximum time in the queue. Zero disables the queue. Default 100 ms.
    pub queue_wait_max: Duration,
    /// The percentage of the limit that the calls of each class can use: 1 to 100, never more than
    /// the previous class. Every class gets at least one slot. Default 100 for all.
    pub shares: [u32; CLASSES],
}

/// How a limit adapts to the load.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Algorithm {
    /// Not at all: it is always `initial`.
    Fixed,
    /// Additive increase, multiplicative decrease: the simplest, good if overload shows as dropped
    /// calls or as latency above a known bound.
    Aimd(Aimd),
    /// Keeps a few calls queued, estimated from the ratio of the latency to its minimum. Good if
    /// calls are similar.
    Vegas(Vegas),
    /// Follows the ratio of the long-term to the latest latency. Good if latencies differ and
    /// drift.
    Gradient2(Gradient2),
}

/// Additive increase, multiplicative decrease (`AIMDLimit`).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Aimd {
    /// The factor for the limit after a dropped call; 0.5 to below 1. Default 0.9.
    pub backoff: f64,
    /// A higher latency counts as a dropped call. Default 5 s.
    pub latency_max: Duration,
    /// The fraction by which the limit grows, at least one call; 0 to 1. Default 0: always one
    /// call.
    pub growth: f64,
    /// The minimum number of calls in flight for slow or dropped calls to lower the limit: with
    /// fewer, the calls themselves are slow, not the load too high. Default 0, as in Netflix's
    /// library.
    pub heeded_from: usize,
}

/// After TCP Vegas (`VegasLimit`). With the limit `n`, the estimated number of queued calls is `n
/// * (1 - minimum latency / latency)`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Vegas {
    /// The limit grows if fewer than `alpha * log10(n)` calls are queued. Above zero, below
    /// `beta`. Default 3.
    pub alpha: f64,
    /// It shrinks if more than `beta * log10(n)` calls are queued. Default 6.
    pub beta: f64,
    /// The fraction of each change that is applied; above 0 to 1. Default 1.
    pub smoothing: f64,
    /// The minimum latency is measured again after about this many times the limit in samples, so
    /// that it can also increase; at least 1. Default 30.
    pub probe: u32,
}

/// Uses the gradient of the latency (`Gradient2Limit`).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Gradient2 {
    /// By which factor the latest latency can exceed the long-term average before the limit
    /// shrinks; 1 to 10. Default 1.5.
    pub tolerance: f64,
    /// The fraction of each change that is applied; above 0 to 1. Default 0.2.
    pub smoothing: f64,
    /// The number of calls that can queue, by which the limit grows. 1 to 1,000. Default 4.
    pub queue: u32,
    /// The number of samples in the long-term average; 10 to 1,000,000. Default 600.
    pub long_window: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            algorithm: Algorithm::Gradient2(Gradient2::default()),
            initial: 20,
            min: 4,
            max: 1_000,
            window: Duration::from_millis(100),
            window_samples: 10,
            queue_max: 100,
            queue_wait_max: Duration::from_millis(100),
            shares: [100; CLASSES],
        }
    }
}

impl Default for Aimd {
    fn default() -> Self {
        Self { backoff: 0.9, latency_max: Duration::from_secs(5), growth: 0.0, heeded_from: 0 }
    }
}

impl Default for Vegas {
    fn default() -> Self {
        Self { alpha: 3.0, beta: 6.0, smoothing: 1.0, probe: 30 }
    }
}

impl Default for Gradient2 {
    fn default() -> Self {
        Self { tolerance: 1.5, smoothing: 0.2, queue: 4, long_window: 600 }
    }
}

impl Config {
    /// A fixed limit, with the default queue.
    #[must_use]
    pub fn fixed(limit: usize) -> Self {
        let algorithm = Algorithm::Fixed;
        Self { algorithm, initial: limit, min: limit, max: limit, ..Self::default() }
    }

    /// Validates the parameters.
    ///
    /// # Errors
    /// The first invalid parameter.
    ///
    /// ```
    /// use quorate_resilience::{ConfigError, concurrency_limit::Config};
    ///
    /// assert!(Config::fixed(16).validate().is_ok());
    /// let refused = Config::fixed(0).validate().expect_err("it would reject every call");
    /// assert_eq!(refused, ConfigError::Zero { field: "min" });
    /// ```
    pub fn validate(self) -> Result<ValidConfig, ConfigError> {
        ConfigError::zero(self.min == 0, "min")?;
        ConfigError::range((self.min..=1_000_000).contains(&self.max), "max", "min to 1,000,000")?;
        ConfigError::range(self.window <= Duration::from_mins(1), "window", "0 to 1 min")?;
        ConfigError::zero(self.window_samples == 0, "window_samples")?;
        let mut before = 100;
        for share in self.shares {
            let why = "1 to 100, never rising from class to class";
            ConfigError::range((1..=before).contains(&share), "shares", why)?;
            before = share;
        }
        self.algorithm.validate()?;
        Ok(ValidConfig(Self { initial: self.initial.clamp(self.min, self.max), ..self }))
    }
}

impl Algorithm {
    fn validate(&self) -> Result<(), ConfigError> {
        let share = |figure: f64| figure > 0.0 && figure <= 1.0;
        match self {
            Self::Fixed => Ok(()),
            Self::Aimd(aimd) => {
                let inside = (0.5..1.0).contains(&aimd.backoff);
                ConfigError::range(inside, "backoff", "0.5 to below 1")?;
                ConfigError::zero(aimd.latency_max.is_zero(), "latency_max")?;
                ConfigError::range((0.0..=1.0).contains(&aimd.growth), "growth", "0 to 1")
            }
            Self::Vegas(vegas) => {
                let inside = vegas.alpha > 0.0 && vegas.alpha < vegas.beta;
                ConfigError::range(inside, "alpha", "above 0, below beta")?;
                ConfigError::range(vegas.beta <= 1_000.0, "beta", "alpha to 1,000")?;
                ConfigError::range(share(vegas.smoothing), "smoothing", "above 0 to 1")?;
                ConfigError::zero(vegas.probe == 0, "probe")
            }
            Self::Gradient2(gradient) => {
                let inside = (1.0..=10.0).contains(&gradient.tolerance);
                ConfigError::range(inside, "tolerance", "1 to 10")?;
                ConfigError::range(share(gradient.smoothing), "smoothing", "above 0 to 1")?;
                let inside = (1..=1_000).contains(&gradient.queue);
                ConfigError::range(inside, "queue", "1 to 1,000")?;
                let inside = (10..=1_000_000).contains(&gradient.long_window);
                ConfigError::range(inside, "long_window", "10 to 1,000,000")
            }
        }
    }
}

/// A valid [`Config`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ValidConfig(pub(super) Config);

impl ValidConfig {
    /// How the limit adapts.
    pub(crate) const fn algorithm(&self) -> Algorithm {
        self.0.algorithm
    }
}

impl Default for ValidConfig {
    fn default() -> Self {
        Config::default().validate().expect("the defaults work")
    }
}

impl ValidConfig {
    /// The parameters.
    #[must_use]
    pub const fn config(&self) -> &Config {
        &self.0
    }
}
