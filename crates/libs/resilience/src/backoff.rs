//! The pauses between attempts to connect.
//!
//! Exponential with jitter, after gRPC's connection backoff protocol (`doc/connection-backoff.md`
//! of gRPC): each failure multiplies the pause up to a maximum, and random jitter keeps the
//! clients of a restarted server from reconnecting all at once. This module only calculates; it
//! does not wait.

use crate::ConfigError;
pub use quorate_types::backoff::doubled;
use quorate_types::{Duration, Instant, Rng};

/// The parameters of the pauses. The defaults are gRPC's. [`Backoff`] has an example.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// The pause after the first failure, before jitter. Default 1 s.
    pub base: Duration,
    /// The factor for each further failure; 1 to 10. Default 1.6.
    pub factor: f64,
    /// The maximum random deviation in both directions, as a fraction of the pause; 0 to 1.
    /// Default 0.2.
    pub jitter: f64,
    /// The maximum pause before jitter; with jitter it is at most `max * (1 + jitter)`. A `max`
    /// below `base` counts as `base`. Default 120 s.
    pub max: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            base: Duration::from_secs(1),
            factor: 1.6,
            jitter: 0.2,
            max: Duration::from_secs(120),
        }
    }
}

impl Config {
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        ConfigError::check(!self.base.is_zero(), "base", "above zero")?;
        ConfigError::check((1.0..=10.0).contains(&self.factor), "factor", "1 to 10")?;
        ConfigError::check((0.0..=1.0).contains(&self.jitter), "jitter", "0 to 1")
    }
}

/// The pauses of one endpoint.
///
/// ```
/// use quorate_resilience::{backoff::Backoff, Duration, Instant, Rng};
///
/// let mut backoff = Backoff::default();
/// let mut rng = Rng::new(7);
/// let again = backoff.failed(Instant::ZERO, &mut rng);
/// assert!(again.since(Instant::ZERO) >= Duration::from_millis(800));
/// assert!(again.since(Instant::ZERO) <= Duration::from_millis(1_200));
/// ```
#[derive(Clone, Debug, Default)]
pub struct Backoff {
    config: Config,
    failures: u32,
}

impl Backoff {
    /// Starts without failures.
    ///
    /// # Errors
    /// The first invalid field of `config`.
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        config.validate()?;
        Ok(Self { config: Config { max: config.max.max(config.base), ..config }, failures: 0 })
    }

    /// Records a failed attempt and returns when to try again.
    ///
    /// gRPC counts the pause from the start of the attempt: pass that time as `now` to do the
    /// same. The result may then be in the past, which means immediately.
    pub fn failed(&mut self, now: Instant, rng: &mut Rng) -> Instant {
        now.after(self.next_pause(rng))
    }

    /// Records a failed attempt and returns the pause before the next one.
    pub fn next_pause(&mut self, rng: &mut Rng) -> Duration {
        let pause = self.pause().as_secs_f64();
        self.failures = self.failures.saturating_add(1);
        // 53 bits fit exactly into an f64: uniformly distributed over [-1, 1).
        let unit = (rng.next_u64() >> 11) as f64 / (1_u64 << 52) as f64 - 1.0;
        let spread = pause * self.config.jitter * unit;
        Duration::try_from_secs_f64(pause + spread).unwrap_or(Duration::MAX)
    }

    /// Resets the failures, so that the next pause is the first again. Call it when a connection
    /// works.
    pub const fn reset(&mut self) {
        self.failures = 0;
    }

    /// The number of failed attempts since the start or the last reset.
    #[must_use]
    pub const fn failures(&self) -> u32 {
        self.failures
    }

    /// The pause after the next failure, before jitter.
    #[must_use]
    pub fn pause(&self) -> Duration {
        let Config { base, factor, max, .. } = self.config;
        step(base, factor, self.failures, max)
    }
}

/// `base * factor^power`, but at most `max`.
pub(crate) fn step(base: Duration, factor: f64, power: u32, max: Duration) -> Duration {
    let power = i32::try_from(power).unwrap_or(i32::MAX);
    // An overflow gives infinity, and therefore the maximum.
    let step = (base.as_secs_f64() * factor.powi(power)).min(max.as_secs_f64());
    Duration::try_from_secs_f64(step).unwrap_or(max).min(max)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use quorate_types::Rng;

    fn seconds(backoff: &mut Backoff, rng: &mut Rng) -> f64 {
        let now = Instant::from_nanos(5_000_000_000);
        backoff.failed(now, rng).since(now).as_secs_f64()
    }

    #[test]
    fn pauses_grow_by_the_factor_up_to_the_maximum() {
        let config = Config { jitter: 0.0, ..Config::default() };
        let mut backoff = Backoff::new(config).unwrap();
        let mut rng = Rng::new(1);
        let pauses: Vec<_> = (0..13).map(|_| seconds(&mut backoff, &mut rng)).collect();
        for (power, pause) in pauses.iter().enumerate() {
            let expected = 1.6_f64.powi(i32::try_from(power).unwrap()).min(120.0);
            assert!((pause - expected).abs() < 1e-6, "pause {power} is {pause}, not {expected}");
        }
        assert_eq!(pauses.last(), Some(&120.0));
        assert_eq!(backoff.failures(), 13);
    }

    #[test]
    fn a_reset_starts_over() {
        let mut backoff = Backoff::default();
        let mut rng = Rng::new(1);
        for _ in 0..20 {
            backoff.failed(Instant::ZERO, &mut rng);
        }
        assert_eq!(backoff.pause(), Duration::from_secs(120));
        backoff.reset();
        assert_eq!((backoff.failures(), backoff.pause()), (0, Duration::from_secs(1)));
    }

    #[test]
    fn jitter_spreads_to_both_sides() {
        let pauses: Vec<_> =
            (0..200).map(|seed| seconds(&mut Backoff::default(), &mut Rng::new(seed))).collect();
        assert!(pauses.iter().any(|pause| *pause < 0.85), "nothing near the lower end");
        assert!(pauses.iter().any(|pause| *pause > 1.15), "nothing near the upper end");
        let mean = pauses.iter().sum::<f64>() / 200.0;
        assert!((mean - 1.0).abs() < 0.05, "the mean is {mean}");
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        let default = Config::default();
        for (config, wrong) in [
            (Config { base: Duration::ZERO, ..default }, "base"),
            (Config { factor: 0.9, ..default }, "factor"),
            (Config { factor: f64::NAN, ..default }, "factor"),
            (Config { jitter: -0.1, ..default }, "jitter"),
            (Config { jitter: 1.1, ..default }, "jitter"),
        ] {
            let refused = Backoff::new(config).expect_err(wrong).to_string();
            assert!(refused.starts_with(wrong), "{refused}");
        }
        let short = Config { max: Duration::from_millis(1), ..default };
        assert_eq!(Backoff::new(short).unwrap().pause(), Duration::from_secs(1));
    }

    proptest! {
        #[test]
        fn every_pause_is_within_the_jitter_of_its_step(
            base_ms in 1_u64..10_000,
            factor in 1.0_f64..4.0,
            jitter in 0.0_f64..=1.0,
            max_ms in 1_u64..1_000_000,
            failures in 0_usize..40,
            seed: u64,
        ) {
            let config = Config {
                base: Duration::from_millis(base_ms),
                factor,
                jitter,
                max: Duration::from_millis(max_ms),
            };
            let mut backoff = Backoff::new(config).unwrap();
            let mut rng = Rng::new(seed);
            let mut before = Duration::ZERO;
            for _ in 0..failures {
                let step = backoff.pause();
                prop_assert!(step >= before);
                prop_assert!(step <= config.max.max(config.base));
                before = step;
                let pause = seconds(&mut backoff, &mut rng);
                let step = step.as_secs_f64();
                prop_assert!(pause >= step * (1.0 - jitter) - 1e-6);
                prop_assert!(pause <= step * (1.0 + jitter) + 1e-6);
            }
        }
    }
}
